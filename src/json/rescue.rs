//! The document of `dfs mount --conflicts`.

use serde::Serialize;

/// The rescue copies on a machine, the oldest first.
#[derive(Serialize)]
pub struct RescueCopiesJson<'a> {
    pub copies: Vec<RescueCopyJson<'a>>,
}

/// A local file with content that the cluster has not taken from a mount.
#[derive(Serialize)]
pub struct RescueCopyJson<'a> {
    /// Its local path.
    pub copy: String,
    /// The local user who owns it.
    pub uid: u32,
    pub saved: String,
    pub size: u64,
    /// `complete`; `partial`; `incomplete` if it lacks changed bytes too; or `unfinished`. An unfinished copy has none of the following fields.
    pub state: &'static str,
    /// The file in the cluster.
    pub path: Option<&'a str>,
    pub cause: Option<&'a str>,
    /// The version of that file which has the missing ranges.
    pub version: Option<u64>,
    /// The offset and the length of each range that a partial copy has as zeros.
    pub missing: &'a [(u64, u64)],
}

//! Pure: maps the ids and names of CSI to paths. An id is a path.

use crate::status::{Reply, required, status_of};
use dfs_client::types::{DfsPath, Name};
use tonic::Status;

/// CSI allows a name 128 bytes.
const PLAIN_NAME_BYTES_MAX: usize = 128;
/// Starts the name of each snapshot that the driver has created, and so may delete.
pub(super) const SNAPSHOT_PREFIX: &str = "csi-";

/// The directories that may be volumes.
#[derive(Clone, Debug)]
pub struct Layout {
    /// The parent of the volumes that the driver creates.
    pub root: DfsPath,
    /// Further volumes may be at or below these.
    pub statics: Vec<DfsPath>,
}

impl Layout {
    /// Returns the directory of a volume. Fails like [`parse_id`], also for a path that is not allowed.
    pub(super) fn volume(&self, id: &str) -> Reply<DfsPath> {
        self.ensure_allowed(parse_id("the volume id", id)?)
    }

    /// Returns the volume and the name of a snapshot. Fails like [`Layout::volume`].
    pub(super) fn snapshot(&self, id: &str) -> Reply<(DfsPath, Name)> {
        let parts = parse_id("the snapshot id", id)?.split_snapshot();
        let parts = parts.filter(|it| it.below.is_empty());
        let Some((dir, name)) = parts.and_then(|it| Some((it.dir, it.name?))) else {
            return Err(Status::invalid_argument(format!(
                "{id}: a snapshot id has the form VOLUME/.snap/NAME"
            )));
        };
        Ok((self.ensure_allowed(dir)?, name))
    }

    /// Returns the directory of the volume that the driver creates for a name.
    pub(super) fn dir_for(&self, name: &str) -> Reply<DfsPath> {
        self.root.join(&name_for("", name)).map_err(status_of)
    }

    pub(super) fn ensure_allowed(&self, dir: DfsPath) -> Reply<DfsPath> {
        let is_allowed = if dir.is_at_or_below(&self.root) {
            // Unfinished volumes have hidden names.
            let name = dir.names().nth(self.root.depth());
            name.is_some_and(|name| !name.as_str().starts_with('.'))
        } else {
            // An ancestor of the root would contain all other volumes.
            !self.root.is_at_or_below(&dir)
                && self.statics.iter().any(|top| dir.is_at_or_below(top))
        };
        if is_allowed && !dir.is_snapshot_path() {
            return Ok(dir);
        }
        let why = format!(
            "{dir}: a volume must be a live directory below {}, or at or below a directory of --static",
            self.root
        );
        Err(Status::invalid_argument(why))
    }
}

/// Parses an id that must be a path in its normal form, so that each volume has one id.
///
/// # Errors
/// NOT_FOUND if it is no absolute path, and so comes from another driver; else INVALID_ARGUMENT.
pub(super) fn parse_id(field: &str, id: &str) -> Reply<DfsPath> {
    if !required(field, id)?.starts_with('/') {
        return Err(Status::not_found(format!(
            "{field} `{id:.128}` is no absolute path"
        )));
    }
    let path = DfsPath::parse(id).map_err(status_of)?;
    if path.as_str() != id {
        return Err(Status::invalid_argument(format!("write {field} as {path}")));
    }
    Ok(path)
}

/// Returns `prefix` with a name of CSI, or with its hash unless it is plain and visible.
pub(super) fn name_for(prefix: &str, name: &str) -> Name {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"._-".contains(&byte);
    if (1..=PLAIN_NAME_BYTES_MAX).contains(&name.len())
        && name.bytes().all(is_plain)
        && !name.starts_with('.')
    {
        return Name::parse(&format!("{prefix}{name}")).expect("it is short and plain");
    }
    // No plain name has this sign.
    hashed_name(&format!("{prefix}+"), name.as_bytes())
}

pub(super) fn hashed_name(prefix: &str, bytes: &[u8]) -> Name {
    let hash = blake3::hash(bytes).to_hex();
    Name::parse(&format!("{prefix}{hash:.32}")).expect("it is short and plain")
}

#[cfg(test)]
mod tests {
    use super::*;
    use tonic::Code;

    fn layout() -> Layout {
        Layout {
            root: DfsPath::parse("/k/volumes").unwrap(),
            statics: vec![
                DfsPath::parse("/data").unwrap(),
                DfsPath::parse("/k").unwrap(),
            ],
        }
    }

    #[test]
    fn an_id_cannot_leave_its_directories() {
        for id in ["/k/volumes/a", "/data", "/data/.x", "/k/other"] {
            assert_eq!(layout().volume(id).unwrap().as_str(), id);
        }
        for id in [
            "",
            "/",
            "/k",
            "/k/volumes",
            "/k/volumes/../x",
            "/k/volumes/a/",
            "/k/volumes/.csi-1",
            "/data/.snap/a",
            "/database",
        ] {
            assert_eq!(
                layout().volume(id).unwrap_err().code(),
                Code::InvalidArgument,
                "{id}"
            );
        }
        assert_eq!(layout().volume("a").unwrap_err().code(), Code::NotFound);
    }

    #[test]
    fn a_snapshot_id_names_exactly_one_snapshot_of_a_volume() {
        assert_eq!(layout().snapshot("/data/.snap/a").unwrap().1.as_str(), "a");
        for id in ["/data", "/data/.snap", "/data/.snap/a/b", "/home/.snap/a"] {
            assert!(layout().snapshot(id).is_err(), "{id}");
        }
    }

    #[test]
    fn every_name_gets_a_volume_directly_in_the_root() {
        for name in ["pvc-1", "..", ".snap", "a/b", "\0", &"x".repeat(300)] {
            let dir = layout().dir_for(name).unwrap();
            assert_eq!(dir.parent(), Some(layout().root));
            assert!(layout().volume(dir.as_str()).is_ok());
        }
    }
}

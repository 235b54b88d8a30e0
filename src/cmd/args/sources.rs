//! Local input: checks the sources of `dfs put` before anything is sent, and reads small files.

use crate::args::targets::{self, Plan, SourceOperand, Target};
use dfs_core::error::{Error, Result};
use dfs_core::types::DfsPath;
use std::io::{self, Read};
use std::path::{Path, PathBuf};

/// How a local source is uploaded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LocalKind {
    /// Its content is read: a file, a pipe or standard input.
    Content,
    Dir,
    /// It is stored as it is: a link or a special file.
    Entry,
}

/// Returns how a source is uploaded. As with `cp`, only a recursive command keeps a link as a link,
/// unless it is told to `dereference`.
///
/// # Errors
/// The I/O error if the source cannot be accessed; `usage` for a directory without `recursive`.
pub fn local_kind(local: &Path, recursive: bool, dereference: bool) -> Result<LocalKind> {
    if local == Path::new("-") {
        return Ok(LocalKind::Content);
    }
    let meta = if recursive && !dereference {
        std::fs::symlink_metadata(local)
    } else {
        std::fs::metadata(local)
    };
    let meta = meta.map_err(|e| Error::io("read", local, &e).hint("specify a readable file"))?;
    match (meta.is_dir(), recursive) {
        (true, true) => Ok(LocalKind::Dir),
        (true, false) => Err(Error::usage("it is a directory")
            .at(local.display())
            .hint("use put -r")),
        (false, true) if !meta.is_file() => Ok(LocalKind::Entry),
        (false, _) => Ok(LocalKind::Content),
    }
}

/// Maps the sources of `put`, each with its kind, to their paths below or at `to`.
///
/// # Errors
/// As for [`targets::remote`]; `usage` for a name that is needed but not valid in the cluster.
pub fn plan(
    locals: &[(PathBuf, Result<LocalKind>)],
    target: Target<'_>,
    to: &DfsPath,
) -> Result<Plan<DfsPath>> {
    let unnamed = |(_, kind): &(_, Result<LocalKind>)| SourceOperand {
        name: None,
        is_dir: *kind == Ok(LocalKind::Dir),
    };
    let mut sources: Vec<SourceOperand> = locals.iter().map(unnamed).collect();
    if targets::goes_into(target, &sources)? {
        for (source, (local, _)) in sources.iter_mut().zip(locals) {
            source.name = targets::local_name(&resolve_dots(local))?;
        }
    }
    targets::remote(target, to, &sources)
}

/// Resolves a path without a final name (`.`, `..`) to its canonical form. Returns other paths
/// unchanged.
fn resolve_dots(local: &Path) -> PathBuf {
    match local.file_name() {
        Some(_) => local.into(),
        None => local.canonicalize().unwrap_or_else(|_| local.into()),
    }
}

/// Reads at most `bytes_max` of a text file, or of standard input for `-`. Blocking.
pub fn read_text(file: &Path, bytes_max: u64) -> io::Result<String> {
    if file == Path::new("-") {
        return io::read_to_string(io::stdin().take(bytes_max));
    }
    io::read_to_string(std::fs::File::open(file)?.take(bytes_max))
}

#[cfg(test)]
mod tests {
    use super::*;
    use dfs_core::error::Code;

    #[test]
    fn directories_need_r_and_missing_files_are_named() {
        let dir = tempfile::tempdir().unwrap();
        assert_eq!(local_kind(dir.path(), true, false), Ok(LocalKind::Dir));
        let rejected = local_kind(dir.path(), false, false).unwrap_err();
        assert_eq!(rejected.code, Code::Usage);
        assert_eq!(rejected.hint.as_deref(), Some("use put -r"));
        let missing = local_kind(&dir.path().join("none"), true, false).unwrap_err();
        assert_eq!(missing.code, Code::NotFound);
        assert_eq!(
            local_kind(Path::new("-"), false, false),
            Ok(LocalKind::Content)
        );
    }

    #[test]
    fn a_link_is_followed_only_on_request_or_with_a_trailing_slash() {
        let dir = tempfile::tempdir().unwrap();
        let link = dir.path().join("link");
        std::os::unix::fs::symlink(".", &link).unwrap();
        assert_eq!(local_kind(&link, true, false), Ok(LocalKind::Entry));
        assert_eq!(local_kind(&link, true, true), Ok(LocalKind::Dir));
        assert_eq!(local_kind(&link.join(""), true, false), Ok(LocalKind::Dir));
    }

    #[test]
    fn a_dot_resolves_to_the_directory_name() {
        assert!(resolve_dots(Path::new(".")).file_name().is_some());
        assert_eq!(resolve_dots(Path::new("a/b")), PathBuf::from("a/b"));
    }
}

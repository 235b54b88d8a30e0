//! Pure: tells apart the remote paths, local paths and URLs that users write. The command line,
//! batches and the Python package all use it.
//!
//! A text is a URL if it starts with `SCHEME:/`, `dfs:` or `s3:`. So `notes:old` is a local name,
//! and so is anything that starts with `./` or `/`.

use crate::local::names;
use dfs_core::error::{Error, Result};
use dfs_core::types::DfsPath;
use std::ffi::OsStr;
use std::path::{Path, PathBuf};

/// Starts the URL of a remote path.
pub const SCHEME: &str = "dfs:";

/// What an operand names that may be local or remote.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Location {
    /// Anything but a URL.
    Local(PathBuf),
    /// `dfs:/PATH` or `dfs:///PATH`.
    Remote(DfsPath),
    /// The `BUCKET/PREFIX` after `s3://`.
    S3(String),
}

impl Location {
    /// Parses an operand.
    ///
    /// # Errors
    /// `usage` for any other URL, and for an invalid remote path.
    pub fn parse(typed: &OsStr) -> Result<Location> {
        let text = names::escape(typed);
        if text.starts_with(SCHEME) {
            return remote_path(&text).map(Location::Remote);
        }
        match typed.to_str().and_then(|text| text.strip_prefix("s3://")) {
            Some(rest) => Ok(Location::S3(rest.to_owned())),
            None => local_path(Path::new(typed)).map(Location::Local),
        }
    }
}

/// Parses `/PATH`, `dfs:/PATH` or `dfs:///PATH`.
///
/// # Errors
/// Those of [`without_scheme`] and [`DfsPath::parse`].
pub fn remote_path(typed: &str) -> Result<DfsPath> {
    DfsPath::parse(without_scheme(typed)?)
}

/// Returns the path of a `dfs:` URL, with its trailing slash and without decoding `%`. Returns a
/// text that is no URL unchanged.
///
/// # Errors
/// `usage` for a URL with a host, with another scheme, or without an absolute path.
pub fn without_scheme(typed: &str) -> Result<&str> {
    if !is_url(typed) {
        return Ok(typed);
    }
    let reject = |why: &str, hint: &str| {
        let error = Error::usage(format!("bad path ({why})"));
        Err(error.at(typed).hint(hint))
    };
    let Some(rest) = typed.strip_prefix(SCHEME) else {
        return reject("a URL outside dfs", "write /PATH or dfs:/PATH");
    };
    match rest.strip_prefix("//") {
        Some(path) if path.starts_with('/') => Ok(path),
        None if rest.starts_with('/') => Ok(rest),
        None | Some("") => reject("not absolute", "write dfs:/PATH"),
        Some(_) => reject(
            "a dfs URL names no host",
            "write dfs:///PATH, and choose the nodes with --cluster",
        ),
    }
}

/// Returns a local path as it was typed.
///
/// # Errors
/// `usage` for a URL.
pub fn local_path(typed: &Path) -> Result<PathBuf> {
    let text = typed.to_string_lossy();
    if !is_url(&text) {
        return Ok(typed.to_owned());
    }
    let hint = format!("give a local path, or write ./{text} if that is its name");
    let error = Error::usage("bad local path (it is a URL)");
    Err(error.at(&text).hint(hint))
}

fn is_url(text: &str) -> bool {
    // fsspec chains schemes with `::`.
    let is_in_scheme = |c: char| c.is_ascii_alphanumeric() || "+-.:".contains(c);
    let is_scheme = |scheme: &str| {
        scheme.starts_with(|c: char| c.is_ascii_alphabetic()) && scheme.chars().all(is_in_scheme)
    };
    let scheme = text.split_once(":/").map(|(scheme, _)| scheme);
    text.starts_with(SCHEME) || text.starts_with("s3:") || scheme.is_some_and(is_scheme)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::ffi::OsStrExt;

    #[test]
    fn a_url_needs_an_absolute_path_and_no_host() {
        for typed in ["/a%20/", "dfs:/a%20/", "dfs:///a%20/"] {
            assert_eq!(without_scheme(typed), Ok("/a%20/"));
        }
        for typed in ["dfs:", "dfs:a", "dfs://", "dfs://host/a", "s3://a"] {
            assert!(without_scheme(typed).is_err(), "{typed}");
        }
    }

    #[test]
    fn a_colon_alone_makes_no_url() {
        for typed in ["-", "notes:old", "12:/a", "./s3://a", "/dfs:/a", "a/b://c"] {
            assert!(local_path(Path::new(typed)).is_ok(), "{typed}");
        }
        for typed in ["dfs:a", "s3:a", "S3://a", "host:/a", "cache::gs://a"] {
            assert!(local_path(Path::new(typed)).is_err(), "{typed}");
        }
    }

    #[test]
    fn a_remote_path_that_is_not_utf8_is_escaped() {
        let location = Location::parse(OsStr::from_bytes(b"dfs:/a\xff"));
        let escaped = DfsPath::parse("/a\u{efff}").unwrap();
        assert_eq!(location, Ok(Location::Remote(escaped)));
    }
}

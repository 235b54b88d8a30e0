//! Pure: the operands of commands that take several sources and one target. Clap parses them as one
//! list. With two lists, an option between them would end the first and make the target an
//! unexpected argument.

use dfs_core::error::{Error, Result};
use std::ffi::OsStr;

/// Splits the paths into at least one source and the target, which is last. `target` is the
/// target's name in the help text.
///
/// # Errors
/// `usage` if there are fewer than two paths.
pub fn split<T>(mut paths: Vec<T>, target: &str) -> Result<(Vec<T>, T)> {
    match paths.pop() {
        Some(last) if !paths.is_empty() => Ok((paths, last)),
        _ => Err(Error::usage(format!(
            "the following required arguments were not provided: <{target}>"
        ))
        .hint("add --help for usage")),
    }
}

/// Returns the error for a remote path that is not UTF-8.
pub fn not_utf8(typed: &OsStr) -> Error {
    Error::usage("bad path (not UTF-8)")
        .at(typed.to_string_lossy())
        .hint("write each invalid byte XX as the character U+EFXX")
}

#[cfg(test)]
mod tests {
    use super::*;
    use dfs_core::error::Code;

    #[test]
    fn the_last_of_several_paths_is_the_target() {
        assert_eq!(split(vec![1, 2, 3], "DST").unwrap(), (vec![1, 2], 3));
        for few in [vec![], vec![1]] {
            let error = split(few, "DST").unwrap_err();
            assert_eq!(error.code, Code::Usage);
            assert!(error.message.ends_with("<DST>"), "{error}");
        }
    }
}

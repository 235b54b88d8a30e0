//! Pure: small formatters that several commands share: escaped names, mode strings and counts. None
//! of them allocates, because a listing can have millions of lines.

use dfs_core::types::Kind;
use std::fmt;

pub use dfs_core::text::{Count, Escaped};

/// `-rw-r--r--`, `drwxr-xr-x`, with the set-id and sticky bits as `ls` shows them.
#[derive(Clone, Copy)]
pub struct ModeString(pub Kind, pub u16);

impl fmt::Display for ModeString {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let ModeString(kind, mode) = *self;
        let mut text = *b"----------";
        text[0] = match kind {
            Kind::File | Kind::DeleteMarker => b'-',
            Kind::Dir => b'd',
            Kind::Symlink => b'l',
            Kind::Fifo => b'p',
            Kind::Socket => b's',
            Kind::CharDevice => b'c',
            Kind::BlockDevice => b'b',
        };
        for (index, letter) in b"rwxrwxrwx".iter().enumerate() {
            if mode & (0o400 >> index) != 0 {
                text[index + 1] = *letter;
            }
        }
        // The special bits replace the execute bits: lowercase if the execute bit is set, uppercase
        // if not.
        for (special, at, letter) in [(0o4000, 3, b's'), (0o2000, 6, b's'), (0o1000, 9, b't')] {
            if mode & special != 0 {
                let execute = text[at] == b'x';
                text[at] = if execute {
                    letter
                } else {
                    letter.to_ascii_uppercase()
                };
            }
        }
        f.write_str(std::str::from_utf8(&text).expect("the letters are ASCII"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn modes_look_as_ls_shows_them() {
        for (kind, mode, text) in [
            (Kind::File, 0o644, "-rw-r--r--"),
            (Kind::Dir, 0o755, "drwxr-xr-x"),
            (Kind::Dir, 0o1777, "drwxrwxrwt"),
            (Kind::Dir, 0o1776, "drwxrwxrwT"),
            (Kind::File, 0o4711, "-rws--x--x"),
            (Kind::File, 0o6600, "-rwS--S---"),
            (Kind::Symlink, 0o777, "lrwxrwxrwx"),
            (Kind::Fifo, 0o600, "prw-------"),
            (Kind::File, 0, "----------"),
        ] {
            assert_eq!(ModeString(kind, mode).to_string(), text);
        }
    }
}

//! Pure: small formatters that several commands share: escaped names, mode strings and counts. None
//! of them allocates, because a listing can have millions of lines.

use dfs_core::types::Kind;
use std::fmt::{self, Write};

/// Displays untrusted text. With `escape`, control characters are written as escape sequences, so
/// that a file name cannot move the cursor or forge a line.
#[derive(Clone, Copy)]
pub struct Escaped<'a> {
    text: &'a str,
    escape: bool,
}

impl<'a> Escaped<'a> {
    /// Escapes the text for a terminal, and leaves it unchanged for a pipe.
    pub fn new(text: &'a str, terminal: bool) -> Self {
        Escaped {
            text,
            escape: terminal,
        }
    }

    /// Always escapes the text.
    pub fn always(text: &'a str) -> Self {
        Self::new(text, true)
    }
}

/// Returns whether `c` changes how a terminal shows the following text: control characters and
/// bidirectional formatting characters.
fn needs_escape(c: char) -> bool {
    c.is_control() || matches!(c, '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

impl fmt::Display for Escaped<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if !self.escape || !self.text.contains(needs_escape) {
            return f.pad(self.text);
        }
        for c in self.text.chars() {
            if needs_escape(c) {
                write!(f, "{}", c.escape_default())?;
            } else {
                f.write_char(c)?;
            }
        }
        Ok(())
    }
}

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

/// `1 file`, `2 files`.
#[derive(Clone, Copy)]
pub struct Count(pub u64, pub &'static str, pub &'static str);

impl fmt::Display for Count {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{} {}",
            self.0,
            if self.0 == 1 { self.1 } else { self.2 }
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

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

    #[test]
    fn names_are_escaped_for_terminals_only() {
        let name = "a\x1b[2J\tb\u{202e}";
        assert_eq!(Escaped::new(name, false).to_string(), name);
        assert_eq!(
            Escaped::new(name, true).to_string(),
            "a\\u{1b}[2J\\tb\\u{202e}"
        );
        assert_eq!(Escaped::new("größe", true).to_string(), "größe");
    }

    proptest! {
        #[test]
        fn escaped_text_has_no_control_characters(text in ".*") {
            let shown = Escaped::always(&text).to_string();
            prop_assert!(!shown.contains(needs_escape));
        }
    }
}

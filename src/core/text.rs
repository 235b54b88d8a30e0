//! Pure: makes text that a user has chosen, such as a file name, safe to show to another user.
//! Also formats counts.

use std::borrow::Cow;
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

/// Returns whether `c` changes how a terminal shows the following text: control characters, line
/// separators and bidirectional formatting characters.
fn needs_escape(c: char) -> bool {
    c.is_control() || matches!(c, '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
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

/// Escapes output that is formatted already, and keeps its line feeds and tabs. It uses the notation
/// of JSON, so a JSON document keeps its meaning. Encoders of JSON escape only U+0000 to U+001F.
pub fn escape_document(text: &str) -> Cow<'_, str> {
    let is_unsafe = |c: char| needs_escape(c) && !matches!(c, '\n' | '\t');
    if !text.contains(is_unsafe) {
        return text.into();
    }
    let mut escaped = String::new();
    for c in text.chars() {
        if is_unsafe(c) {
            escaped += &format!("\\u{:04x}", u32::from(c));
        } else {
            escaped.push(c);
        }
    }
    escaped.into()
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

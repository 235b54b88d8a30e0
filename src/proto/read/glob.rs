//! Pure: the name patterns of `find --name` and of remote paths: `*`, `?`, `[a-z]`, `[!a-z]`, and
//! `\` to escape a character. A pattern must match the entire name and is case-sensitive.
//!
//! The `glob` crate does the matching, by character. globset matches bytes, so its `?` would not
//! match `ö`.

use dfs_core::error::{Error, Result};
use glob::Pattern;
use std::str::Chars;

/// A compiled pattern.
#[derive(Clone, Debug)]
pub struct Glob {
    pattern: Pattern,
    /// Texts with which every match starts and ends, and one that it contains. They reject most names
    /// much faster than the pattern does.
    prefix: String,
    suffix: String,
    infix: String,
}

impl Glob {
    /// Parses a pattern.
    ///
    /// # Errors
    /// `usage` for an unclosed class, a reversed range, or a trailing `\`.
    pub fn parse(text: &str) -> Result<Glob> {
        let pattern = translate(text).and_then(|text| Pattern::new(&text).map_err(|e| e.msg));
        let pattern = pattern.map_err(|why| {
            Error::usage(format!("bad pattern `{text}` ({why})"))
                .hint("use *, ? and [a-z], and \\ to escape a character")
        })?;
        let before_classes = text.split(['[', '\\']).next().unwrap_or_default();
        let mut literals = before_classes.split(['*', '?']);
        let suffix = text.rsplit(['*', '?', ']', '\\']).next();
        Ok(Glob {
            pattern,
            prefix: literals.next().unwrap_or_default().into(),
            suffix: suffix.unwrap_or_default().into(),
            infix: literals
                .max_by_key(|it| it.len())
                .unwrap_or_default()
                .into(),
        })
    }

    /// Returns whether the pattern matches `name`.
    pub fn matches(&self, name: &str) -> bool {
        self.matches_bytes(name.as_bytes())
    }

    /// Like [`matches`](Self::matches), for a name in a key.
    #[inline]
    pub(crate) fn matches_bytes(&self, name: &[u8]) -> bool {
        // The first byte usually differs, so a loop is faster than a call of `memcmp`.
        let is_same = |(one, other): (u8, &u8)| one == *other;
        self.prefix.bytes().zip(name).all(is_same)
            && self
                .suffix
                .bytes()
                .rev()
                .zip(name.iter().rev())
                .all(is_same)
            && str::from_utf8(name)
                .is_ok_and(|name| name.contains(&self.infix) && self.pattern.matches(name))
    }

    /// Returns a text with which every match starts.
    pub(crate) fn prefix(&self) -> &str {
        &self.prefix
    }
}

/// Returns the only name that a pattern matches; `None` if it has a wildcard that is not escaped.
pub fn unescape(text: &str) -> Option<String> {
    let mut name = String::new();
    let mut chars = text.chars();
    while let Some(c) = chars.next() {
        name.push(match c {
            '*' | '?' | '[' => return None,
            '\\' => chars.next()?,
            c => c,
        });
    }
    Some(name)
}

/// Rewrites the shell syntax that the `glob` crate lacks: `\x`, `[^x]`, and `**` as a plain `*`.
fn translate(text: &str) -> Result<String, &'static str> {
    let mut out = String::new();
    let mut chars = text.chars();
    while let Some(c) = chars.next() {
        match c {
            '*' if out.ends_with('*') => {}
            '\\' => out += &Pattern::escape(&chars.next().ok_or("trailing `\\`")?.to_string()),
            '[' => out += &translate_class(&mut chars).ok_or("unclosed class or reversed range")?,
            c => out.push(c),
        }
    }
    Ok(out)
}

/// Consumes a class after its `[` and writes it as a list of ranges. In the `glob` crate a class
/// has no escapes: `]` is a literal only in first position, and `!` only elsewhere.
fn translate_class(chars: &mut Chars) -> Option<String> {
    let negated = chars.as_str().starts_with(['!', '^']);
    if negated {
        chars.next();
    }
    let mut bracket = "";
    let mut ranges = String::new();
    for position in 0.. {
        let from = match chars.next()? {
            ']' if position > 0 => break,
            '\\' => chars.next()?,
            c => c,
        };
        let is_range = chars.as_str().starts_with('-') && !chars.as_str().starts_with("-]");
        let to = if is_range { chars.nth(1)? } else { from };
        match (from, to) {
            _ if from > to => return None,
            (']', ']') => bracket = "]",
            (']', _) => (bracket, ranges) = ("]", format!("{ranges}^-{to}")),
            _ => ranges.extend([from, '-', to]),
        }
    }
    // No name contains `/`. It separates the first position from the ranges.
    let not = if negated { "!" } else { "" };
    Some(format!("[{not}{bracket}/-/{ranges}]"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn matches(pattern: &str, name: &str) -> bool {
        Glob::parse(pattern).unwrap().matches(name)
    }

    #[test]
    fn patterns_match_entire_names() {
        for (pattern, name) in [
            ("*.txt", "a.txt"),
            ("*", ""),
            ("a*b*c", "a-b-b-c"),
            ("?at", "cat"),
            ("[a-c]x", "bx"),
            ("[!a-c]x", "dx"),
            ("[]]", "]"),
            ("[a-]", "-"),
            ("\\*", "*"),
            ("gr?ße", "größe"),
            ("[ä-ü]", "ö"),
            ("[!ä]", "ö"),
            ("[^a]", "日"),
            ("?", "\n"),
            ("{a,b}", "{a,b}"),
            ("a}", "a}"),
            ("a***", "abc"),
            ("\\**", "*a"),
            ("\\[a]", "[a]"),
            ("[a-c-e]", "-"),
            ("[a-z-_]", "_"),
            ("[0-9-.]", "-"),
            ("[a\\]]", "]"),
            ("[\\\\]", "\\"),
            ("[\\!a]", "!"),
            ("[]-a]", "_"),
            ("[!]]", "a"),
        ] {
            assert!(matches(pattern, name), "{pattern} {name}");
        }
        for (pattern, name) in [
            ("*.txt", "a.txt.gz"),
            ("a", "A"),
            ("?", ""),
            ("?", "ab"),
            ("[a-c]x", "dx"),
            ("\\*", "a"),
            ("a*b*c", "acb"),
            ("??", "ö"),
            ("[!ä]", "ä"),
            ("{a,b}", "a"),
            ("**/a", "a"),
            ("[a-c-e]", "d"),
            ("[a\\-c]", "b"),
            ("[\\!a]", "b"),
            ("[!]]", "]"),
            ("[!\0-\u{10ffff}]", "a"),
        ] {
            assert!(!matches(pattern, name), "{pattern} {name}");
        }
    }

    #[test]
    fn bad_patterns_are_rejected() {
        for bad in ["[", "[a", "[z-a]", "a\\", "[]"] {
            assert!(Glob::parse(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn many_stars_do_not_take_exponential_time() {
        assert!(!matches(&"*a".repeat(50), &"a".repeat(49)));
        assert!(!matches("*a*a*a*a*a*a*a*a*b", &"a".repeat(255)));
    }

    /// Reference implementation, in exponential time: `*` consumes nothing or one more character.
    fn model(pattern: &[char], name: &[char]) -> bool {
        match (pattern.first(), name.first()) {
            (None, None) => true,
            (Some('*'), first) => {
                model(&pattern[1..], name) || (first.is_some() && model(pattern, &name[1..]))
            }
            (Some('?'), Some(_)) => model(&pattern[1..], &name[1..]),
            (Some(p), Some(c)) if p == c => model(&pattern[1..], &name[1..]),
            _ => false,
        }
    }

    proptest! {
        #[test]
        fn agrees_with_the_reference_implementation(
            pattern in "[aö{*?]{0,8}",
            name in "[abö{日]{0,8}",
        ) {
            let p: Vec<char> = pattern.chars().collect();
            let n: Vec<char> = name.chars().collect();
            prop_assert_eq!(matches(&pattern, &name), model(&p, &n));
        }

        #[test]
        fn literals_reject_no_match(pattern in r"[ab*?!\[\]\\]{0,5}", name in r"[ab\[\]\\]{0,2}") {
            if let Ok(glob) = Glob::parse(&pattern) {
                prop_assert_eq!(glob.matches(&name), glob.pattern.matches(&name));
            }
        }

        #[test]
        fn no_pattern_causes_a_panic(pattern in ".{0,20}", name in ".{0,20}") {
            if let Ok(glob) = Glob::parse(&pattern) {
                glob.matches(&name);
            }
        }
    }
}

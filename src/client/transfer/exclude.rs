//! Pure: the patterns of `--exclude`, with the rules of rsync.

use dfs_core::error::{Error, Result};
use glob::{MatchOptions, Pattern};

/// `*` and `?` stay within one name; only `**` spans directories.
const WITHIN_NAMES: MatchOptions = MatchOptions {
    case_sensitive: true,
    require_literal_separator: true,
    require_literal_leading_dot: false,
};

/// Selects the entries that a tree transfer leaves out. The default excludes nothing.
///
/// A pattern matches the end of an entry's path, so `*.o` matches names at any depth. One that
/// starts with `/` matches the entire path below the root of the tree, and one that ends in `/`
/// matches only directories.
#[derive(Clone, Debug, Default)]
pub struct Excludes(Vec<Rule>);

#[derive(Clone, Debug)]
struct Rule {
    pattern: Pattern,
    dirs_only: bool,
}

impl Excludes {
    /// Compiles the patterns.
    ///
    /// # Errors
    /// `usage` for a pattern that is empty or malformed, or that can match nothing.
    pub fn parse(patterns: &[String]) -> Result<Excludes> {
        let rules = patterns.iter().map(|text| Rule::parse(text));
        rules.collect::<Result<_>>().map(Excludes)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns whether an entry is excluded. `relative` is its path below the root, such as `a/b`.
    /// The caller must not descend into an excluded directory.
    pub fn matches(&self, relative: &str, is_dir: bool) -> bool {
        let mut rules = self.0.iter().filter(|rule| is_dir || !rule.dirs_only);
        rules.any(|rule| rule.pattern.matches_with(relative, WITHIN_NAMES))
    }
}

impl Rule {
    fn parse(text: &str) -> Result<Rule> {
        let reject = |why: &str| {
            Error::usage(format!("bad pattern `{text}` ({why})"))
                .hint("use *, ? and [a-z] within a name, and /**/ for any directories")
        };
        let names = text.trim_matches('/');
        if names.is_empty() {
            return Err(reject("it has no name"));
        }
        if names.split('/').any(|name| matches!(name, "" | "." | "..")) {
            let why = format!("bad pattern `{text}` (no path in a tree has `.`, `..` or `//`)");
            return Err(Error::usage(why).hint("start it with / to match from the top of the tree"));
        }
        let ancestors = if text.starts_with('/') { "" } else { "**/" };
        Ok(Rule {
            pattern: Pattern::new(&format!("{ancestors}{names}")).map_err(|e| reject(e.msg))?,
            dirs_only: text.ends_with('/'),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use dfs_core::error::Code;

    #[test]
    fn patterns_follow_the_rules_of_rsync() {
        for (pattern, path, is_dir, expected) in [
            ("*.o", "a.o", false, true),
            ("*.o", "x/y/.a.o", false, true),
            ("*.o", "a.o/b", false, false),
            ("git", ".git", true, false),
            ("/build", "build", true, true),
            ("/build", "x/build", true, false),
            ("build/", "x/build", true, true),
            ("build/", "x/build", false, false),
            ("doc/*.md", "x/doc/a.md", false, true),
            ("doc/*.md", "doc/y/a.md", false, false),
            ("/doc/**/a.md", "doc/y/z/a.md", false, true),
        ] {
            let excludes = Excludes::parse(&[pattern.to_owned()]).unwrap();
            assert_eq!(excludes.matches(path, is_dir), expected, "{pattern} {path}");
        }
    }

    #[test]
    fn malformed_pattern_is_a_usage_error() {
        for bad in ["", "/", "[a", "./build", "../a", "a//b"] {
            let error = Excludes::parse(&[bad.to_owned()]).unwrap_err();
            assert_eq!(error.code, Code::Usage, "{bad}");
        }
    }
}

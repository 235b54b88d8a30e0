//! Names and absolute paths, validated once on input.

use crate::error::{Error, Reason, Result};
use crate::limits::{DEPTH_MAX, NAME_BYTES_MAX, PATH_BYTES_MAX, SNAPSHOTS_NAME};
use serde::{Deserialize, Serialize};
use std::fmt;
use std::sync::Arc;

/// One component of a path: 1 to 255 bytes of UTF-8 without `/` and NUL, not `.` or `..`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "String")]
pub struct Name(Box<str>);

impl Name {
    /// Validates a name; the error is `usage`.
    pub fn parse(text: &str) -> Result<Name> {
        Name::validate(text).map(|()| Name(text.into()))
    }

    fn validate(text: &str) -> Result<()> {
        let why = match text {
            "" => "the name is empty",
            "." | ".." => "`.` and `..` are not names here",
            _ if text.len() > NAME_BYTES_MAX => "the name is longer than 255 bytes",
            _ => match text.bytes().find(|byte| matches!(byte, b'/' | 0)) {
                Some(0) => "a name cannot contain NUL",
                Some(_) => "a name cannot contain `/`",
                None => return Ok(()),
            },
        };
        Err(Error::usage(format!("bad name ({why})")).hint("use another name"))
    }

    /// Returns the text.
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// Returns the bytes, by which names are ordered.
    pub fn as_bytes(&self) -> &[u8] {
        self.0.as_bytes()
    }
}

impl TryFrom<String> for Name {
    type Error = Error;
    fn try_from(text: String) -> Result<Name> {
        Name::validate(&text).map(|()| Name(text.into()))
    }
}

impl From<Name> for String {
    fn from(name: Name) -> String {
        name.0.into()
    }
}

impl fmt::Display for Name {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// A normalised absolute path: `/` alone, or names each preceded by a single `/`. At most 4,096
/// bytes and 255 names. Ordered as text. Clones share the text.
///
/// `/.snap/NAME` does not count towards these limits, so every entry of a snapshot has a path.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "String")]
pub struct DfsPath(Arc<str>);

impl DfsPath {
    /// Returns `/`.
    pub fn root() -> DfsPath {
        DfsPath("/".into())
    }

    /// Parses user input. Drops repeated and trailing slashes. Rejects `.` and `..`, so that the
    /// meaning of a remote path does not depend on the contents of the tree.
    pub fn parse(text: &str) -> Result<DfsPath> {
        DfsPath::try_from(text.to_owned())
    }

    fn validate(text: &str) -> Result<()> {
        let reject = |why: &str, hint: &str| {
            // Truncate the path so that a huge one does not fill the screen.
            let shown: String = text.chars().take(120).collect();
            Err(Error::usage(format!("bad path ({why})"))
                .at(shown)
                .hint(hint))
        };
        if text.is_empty() {
            return Err(Error::usage("bad path (empty)").hint("remote paths begin with `/`"));
        }
        if !text.starts_with('/') {
            return reject("not absolute", "remote paths begin with `/`");
        }
        let from_snapshots = components(text).skip_while(|part| *part != SNAPSHOTS_NAME);
        let exempt: Vec<&str> = from_snapshots.take(2).collect();
        let exempt_bytes: usize = exempt.iter().map(|part| 1 + part.len()).sum();
        if text.len() > PATH_BYTES_MAX + exempt_bytes {
            return reject("longer than 4,096 bytes", "use a shorter path");
        }
        let mut depth = 0;
        for part in components(text) {
            Name::validate(part).map_err(|e| e.at(text.chars().take(120).collect::<String>()))?;
            depth += 1;
        }
        if depth > DEPTH_MAX + exempt.len() {
            return reject("more than 255 directories deep", "use a flatter tree");
        }
        Ok(())
    }

    /// Returns the text.
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// Returns whether this path is `/`.
    pub fn is_root(&self) -> bool {
        &*self.0 == "/"
    }

    /// Returns the names from the root down; none for `/`.
    pub fn names(&self) -> impl DoubleEndedIterator<Item = Name> + '_ {
        components(&self.0).map(|part| Name(part.into()))
    }

    /// Returns the number of names; 0 for `/`.
    pub fn depth(&self) -> usize {
        components(&self.0).count()
    }

    /// Returns what resolving the path counts against `limits::READ_NAMES_MAX`: its depth, but at
    /// least one for each 64 bytes, because an error repeats the path.
    pub fn read_cost(&self) -> usize {
        self.depth().max(self.as_str().len().div_ceil(64))
    }

    /// Returns the last name; `None` for `/`.
    pub fn name(&self) -> Option<Name> {
        self.names().next_back()
    }

    /// Returns the parent directory; `None` for `/`.
    pub fn parent(&self) -> Option<DfsPath> {
        if self.is_root() {
            return None;
        }
        let cut = self.0.rfind('/').expect("a path begins with a slash");
        Some(if cut == 0 {
            DfsPath::root()
        } else {
            DfsPath(self.0[..cut].into())
        })
    }

    /// Returns the path that consists of the first `depth` names; `None` unless there are more.
    pub fn ancestor(&self, depth: usize) -> Option<DfsPath> {
        let (cut, _) = self.0.match_indices('/').nth(depth)?;
        (!self.is_root()).then(|| DfsPath(self.0[..cut.max(1)].into()))
    }

    /// Returns the path of the entry `name` in this directory.
    ///
    /// # Errors
    /// `usage` if the result would be too long or too deep.
    pub fn join(&self, name: &Name) -> Result<DfsPath> {
        let head = if self.is_root() { "" } else { &self.0 };
        DfsPath::try_from([head, "/", name.as_str()].concat())
    }

    /// Returns whether this path is `ancestor` or one of its descendants.
    pub fn is_at_or_below(&self, ancestor: &DfsPath) -> bool {
        ancestor.is_root()
            || self
                .0
                .strip_prefix(&*ancestor.0)
                .is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
    }

    /// Returns whether this path is `DIR/.snap` or below it. Nothing there can be changed.
    pub fn is_snapshot_path(&self) -> bool {
        self.0.contains(SNAPSHOTS_NAME) && components(&self.0).any(|part| part == SNAPSHOTS_NAME)
    }

    /// Checks that a change may name this path.
    ///
    /// # Errors
    /// `Reason::SnapshotReadOnly` at or below `.snap`.
    pub fn ensure_live(&self) -> Result<()> {
        if self.is_snapshot_path() {
            return Err(Reason::SnapshotReadOnly.at(self));
        }
        Ok(())
    }

    /// Splits this path at its first `.snap`; `None` if it has none.
    pub fn split_snapshot(&self) -> Option<SnapshotPath> {
        let depth = components(&self.0).position(|part| part == SNAPSHOTS_NAME)?;
        let mut rest = self.names().skip(depth + 1);
        Some(SnapshotPath {
            dir: self.ancestor(depth)?,
            name: rest.next(),
            below: rest.collect(),
        })
    }

    /// Returns `SELF/.snap`, which lists the snapshots of this directory.
    ///
    /// # Errors
    /// `usage` if this path is a snapshot path itself, and the result would be too long.
    pub fn snapshots_dir(&self) -> Result<DfsPath> {
        self.join(&Name(SNAPSHOTS_NAME.into()))
    }

    /// Returns `SELF/.snap/NAME`, the root of a snapshot. Fails like [`Self::snapshots_dir`].
    pub fn snapshot(&self, name: &Name) -> Result<DfsPath> {
        self.snapshots_dir()?.join(name)
    }

    /// Returns whether this path is within the limits only because `/.snap/NAME` does not count.
    /// Such a path must never be stored.
    pub fn exceeds_live_limits(&self) -> bool {
        self.is_snapshot_path() && (self.0.len() > PATH_BYTES_MAX || self.depth() > DEPTH_MAX)
    }
}

/// The parts of a path `DIR/.snap[/NAME[/BELOW]]`. See [`DfsPath::split_snapshot`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SnapshotPath {
    /// The directory that has the snapshots.
    pub dir: DfsPath,
    /// The snapshot; `None` for `DIR/.snap` itself.
    pub name: Option<Name>,
    /// The names from the snapshot's root down to the entry.
    pub below: Vec<Name>,
}

impl SnapshotPath {
    /// Returns `DIR/BELOW`, the corresponding path in the live tree.
    ///
    /// # Errors
    /// `usage` if it is too long, which the result of [`DfsPath::split_snapshot`] never is.
    pub fn live_path(&self) -> Result<DfsPath> {
        let mut below = self.below.iter();
        below.try_fold(self.dir.clone(), |path, name| path.join(name))
    }
}

impl TryFrom<String> for DfsPath {
    type Error = Error;
    fn try_from(text: String) -> Result<DfsPath> {
        if is_normalised(&text) {
            return Ok(DfsPath(text.into()));
        }
        DfsPath::validate(&text)?;
        let names: Vec<&str> = components(&text).collect();
        Ok(DfsPath(format!("/{}", names.join("/")).into()))
    }
}

/// Returns whether the text is a valid path other than `/`, without redundant slashes. Every replica
/// checks every path of a log entry, and `str::split` is slow for short names.
fn is_normalised(text: &str) -> bool {
    let [b'/', rest @ ..] = text.as_bytes() else {
        return false;
    };
    let is_name = |name: &[u8]| !matches!(name, b"" | b"." | b"..") && name.len() <= NAME_BYTES_MAX;
    let mut names = rest.split(|byte| *byte == b'/').enumerate();
    text.len() <= PATH_BYTES_MAX
        && !rest.contains(&0)
        && names.all(|(depth, name)| depth < DEPTH_MAX && is_name(name))
}

fn components(path: &str) -> impl DoubleEndedIterator<Item = &str> {
    path.split('/').filter(|part| !part.is_empty())
}

impl From<DfsPath> for String {
    fn from(path: DfsPath) -> String {
        path.as_str().to_owned()
    }
}

impl fmt::Display for DfsPath {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn normalises_slashes() {
        assert_eq!(DfsPath::parse("//a///b/").unwrap().as_str(), "/a/b");
        assert_eq!(DfsPath::parse("///").unwrap(), DfsPath::root());
    }

    #[test]
    fn rejects_bad_paths() {
        let long = format!("/{}", "x".repeat(256));
        let deep = "/x".repeat(256);
        for bad in [
            "",
            "a",
            "/a/../b",
            "/.",
            "/a\0b",
            &long,
            &deep,
            &"/x".repeat(2100),
        ] {
            assert_eq!(
                DfsPath::parse(bad).unwrap_err().code,
                crate::error::Code::Usage,
                "{bad}"
            );
        }
        assert!(DfsPath::parse(&format!("/{}", "x".repeat(255))).is_ok());
    }

    #[test]
    fn is_at_or_below_compares_entire_names() {
        let path = |text| DfsPath::parse(text).unwrap();
        assert!(path("/a/b").is_at_or_below(&path("/a")));
        assert!(path("/a").is_at_or_below(&path("/a")));
        assert!(!path("/ab").is_at_or_below(&path("/a")));
        assert!(path("/ab").is_at_or_below(&path("/")));
    }

    #[test]
    fn splits_at_the_first_snapshot_directory() {
        let path = |text| DfsPath::parse(text).unwrap();
        for live in ["/", "/a.snap", "/.snapshot/b"] {
            assert!(!path(live).is_snapshot_path());
            assert_eq!(path(live).split_snapshot(), None);
        }
        let list = path("/.snap").split_snapshot().unwrap();
        assert_eq!((list.dir, list.name), (path("/"), None));
        let parts = path("/a/.snap/s/b/.snap").split_snapshot().unwrap();
        assert_eq!(parts.live_path().unwrap(), path("/a/b/.snap"));
        let root = parts.dir.snapshot(&parts.name.unwrap()).unwrap();
        assert_eq!(root, path("/a/.snap/s"));
    }

    #[test]
    fn the_longest_live_paths_fit_in_a_snapshot() {
        let name = format!("/{}", "x".repeat(255));
        for live in [name.repeat(16), "/x".repeat(255)] {
            assert!(!DfsPath::parse(&live).unwrap().exceeds_live_limits());
            let text = format!("/.snap{name}{live}");
            assert!(DfsPath::parse(&text).unwrap().exceeds_live_limits());
            assert!(DfsPath::parse(&format!("{text}/.snap")).is_err());
        }
    }

    proptest! {
        #[test]
        fn the_fast_check_accepts_only_valid_paths(text in r"[/.a\x00]{0,6}|(/a){254,257}|/a{254,257}|(/a{250}){16}/a{78,81}") {
            let is_plain = !text.ends_with('/') && !text.contains("//");
            prop_assert_eq!(is_normalised(&text), is_plain && DfsPath::validate(&text).is_ok());
        }

        #[test]
        fn parent_and_name_join_to_the_path(text in "(/[a-z]{1,3}){1,6}") {
            let path = DfsPath::parse(&text).unwrap();
            let joined = path.parent().unwrap().join(&path.name().unwrap()).unwrap();
            prop_assert_eq!(joined, path);
        }

        #[test]
        fn arbitrary_text_does_not_panic(text in ".*") {
            if let Ok(path) = DfsPath::parse(&text) {
                prop_assert_eq!(DfsPath::parse(path.as_str()).unwrap(), path);
            }
        }
    }
}

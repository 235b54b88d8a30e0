//! Reads the mount table (proc_pid_mountinfo(5)). That never waits for a file system.

use crate::status::{Reply, cannot};
use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt;
use std::path::{Path, PathBuf};

/// One mount.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Mount {
    /// `MAJOR:MINOR`.
    pub device: String,
    /// The directory of the file system that is mounted.
    root: PathBuf,
    pub point: PathBuf,
    /// Such as `ext4` or `fuse.dfs`.
    pub kind: String,
    source: PathBuf,
    /// Those of the file system.
    pub options: String,
}

impl Mount {
    /// Returns whether this shows an entire volume, alive or not.
    pub fn is_of(&self, volume_id: &str) -> bool {
        self.kind == "fuse.dfs"
            && self.root == Path::new("/")
            && self.source.as_os_str() == &*format!("dfs:{volume_id}")
    }
}

/// The mounts of a namespace, each after those that it covers.
pub(super) struct MountTable(pub Vec<Mount>);

impl MountTable {
    pub fn own() -> Reply<MountTable> {
        MountTable::read(Path::new("/proc/self/mountinfo"))
    }

    pub fn read(path: &Path) -> Reply<MountTable> {
        Ok(MountTable::parse(
            &std::fs::read(path).map_err(cannot("read", path))?,
        ))
    }

    fn parse(text: &[u8]) -> MountTable {
        let parse_line = |line: &[u8]| {
            let mut fields = line.split(|&byte| byte == b' ');
            let text = |field| String::from_utf8_lossy(field).into_owned();
            Some(Mount {
                device: text(fields.nth(2)?),
                root: unescape(fields.next()?),
                point: unescape(fields.next()?),
                kind: text(
                    fields
                        .find(|field| *field == b"-")
                        .and_then(|_| fields.next())?,
                ),
                source: unescape(fields.next()?),
                options: text(fields.next()?),
            })
        };
        MountTable(
            text.split(|&byte| byte == b'\n')
                .filter_map(parse_line)
                .collect(),
        )
    }

    /// Returns the mounts on a canonical path, the uppermost first.
    pub fn stack(&self, point: &Path) -> impl Iterator<Item = &Mount> {
        self.0
            .iter()
            .rev()
            .filter(move |mount| mount.point == point)
    }

    /// Returns the uppermost mount on a canonical path, if it is of this volume.
    pub fn volume_at(&self, point: &Path, volume_id: &str) -> Option<&Mount> {
        self.stack(point).next().filter(|it| it.is_of(volume_id))
    }
}

/// The kernel writes some bytes as a backslash and three octal digits.
fn unescape(mut field: &[u8]) -> PathBuf {
    let mut bytes = Vec::with_capacity(field.len());
    while let [first, rest @ ..] = field {
        let digits = rest.get(..3).filter(|_| *first == b'\\');
        let escaped = digits.and_then(|it| u8::from_str_radix(str::from_utf8(it).ok()?, 8).ok());
        bytes.push(escaped.unwrap_or(*first));
        field = if escaped.is_some() { &rest[3..] } else { rest };
    }
    OsString::from_vec(bytes).into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_uppermost_mount_of_an_entire_volume_counts() {
        let table = MountTable::parse(
            b"40 22 0:33 / /a\\040b rw shared:2 - fuse.dfs dfs:/v/x\\040y rw\n\
              41 22 0:33 /sub /part rw - fuse.dfs dfs:/v/x\\040y rw\n\
              42 22 0:33 / /covered rw - fuse.dfs dfs:/v/x\\040y rw\n\
              43 42 0:34 / /covered rw - tmpfs dfs:/v/x\\040y rw\n",
        );
        let device = |point, id| table.volume_at(Path::new(point), id).map(|it| &*it.device);
        assert_eq!(device("/a b", "/v/x y"), Some("0:33"));
        assert_eq!(device("/a b", "/v/x"), None);
        assert_eq!(device("/part", "/v/x y"), None);
        assert_eq!(device("/covered", "/v/x y"), None);
    }
}

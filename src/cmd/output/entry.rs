//! Pure: formats one entry as JSON or as a line of `ls -l`. Every command that prints entries calls
//! it, so that the format is the same everywhere.

use crate::output::text::{Escaped, ModeString, Time};
use base64::prelude::{BASE64_STANDARD, Engine};
use dfs_client::AccountNames;
use dfs_client::Cursor;
use dfs_core::config::units::human_size;
use dfs_core::types::{
    Attrs, Content, Device, DfsPath, FileId, FileInfo, Gid, Kind, Special, Uid, WallTime,
};
use dfs_proto::EntryInfo;
use serde::{Serialize, Serializer};
use std::borrow::Cow;
use std::io::{self, Write};

/// An entry, with the names of its owner and group.
#[derive(Clone, Copy)]
pub struct Entry<'a> {
    pub info: &'a EntryInfo,
    pub names: &'a AccountNames,
}

/// Format of the lines of a listing.
#[derive(Clone, Copy)]
pub struct LineStyle {
    /// Include attributes (`-l`).
    pub long: bool,
    /// Print sizes as `1.5GiB` (`-h`).
    pub human: bool,
    /// Standard output is a terminal.
    pub terminal: bool,
}

impl<'a> Entry<'a> {
    /// Returns the JSON form of the entry at `path`.
    pub fn json(self, path: &'a DfsPath) -> EntryJson<'a> {
        let (file, dir) = match self.info {
            EntryInfo::File(file) => (Some(FileJson::new(file, self.names)), None),
            EntryInfo::Dir(dir) => {
                let dir = DirJson {
                    dir_version: dir.version.0,
                    entries: dir.is_readable().then_some(dir.stats.entries),
                    bytes: dir.is_readable().then_some(dir.stats.bytes),
                    attrs: AttrsJson::new(&dir.attrs, self.names),
                };
                (None, Some(dir))
            }
            EntryInfo::Bare { .. } => (None, None),
        };
        EntryJson {
            path: path.as_str(),
            name: base_name(path),
            kind: self.info.kind(),
            inode: self.info.id(),
            file,
            dir,
        }
    }

    /// Writes one line: the name, and if `long` is set the attributes before it and the target of a
    /// link after it.
    pub fn write_line(self, out: &mut dyn Write, name: &str, style: LineStyle) -> io::Result<()> {
        if style.long {
            self.write_attributes(out, style)?;
        }
        self.write_name(out, name, style.terminal)?;
        if style.long {
            self.write_link_target(out, style.terminal)?;
        }
        out.write_all(b"\n")
    }

    /// Writes the name, with a trailing `/` for a directory.
    pub fn write_name(self, out: &mut dyn Write, name: &str, terminal: bool) -> io::Result<()> {
        let slash = match self.info.kind() {
            Kind::Dir if name != "/" => "/",
            _ => "",
        };
        write!(out, "{}{slash}", Escaped::new(name, terminal))
    }

    /// Writes ` -> TARGET` for a symbolic link, and nothing otherwise.
    pub fn write_link_target(self, out: &mut dyn Write, terminal: bool) -> io::Result<()> {
        let Some(target) = self.file().and_then(link_target) else {
            return Ok(());
        };
        out.write_all(b" -> ")?;
        match terminal {
            true => write!(out, "{}", Escaped::always(&String::from_utf8_lossy(target))),
            false => out.write_all(target),
        }
    }

    /// Returns the number of a device.
    pub fn device(self) -> Option<Device> {
        self.file().and_then(device)
    }

    fn file(self) -> Option<&'a FileInfo> {
        match self.info {
            EntryInfo::File(file) => Some(file),
            EntryInfo::Dir(_) | EntryInfo::Bare { .. } => None,
        }
    }

    fn write_attributes(self, out: &mut dyn Write, style: LineStyle) -> io::Result<()> {
        let (attrs, size) = match self.info {
            EntryInfo::File(file) => (&file.attrs, file.size),
            EntryInfo::Dir(dir) => (&dir.attrs, dir.stats.bytes),
            EntryInfo::Bare { .. } => return Ok(()),
        };
        let mode = ModeString(self.info.kind(), attrs.mode);
        let (owner, group) = (self.names.user(attrs.uid), self.names.group(attrs.gid));
        write!(out, "{mode} {owner:<8} {group:<8} ")?;
        let width = if style.human { 8 } else { 14 };
        match self.device() {
            Some(Device { major, minor }) => write!(out, "{:>width$} ", format!("{major},{minor}")),
            None if matches!(self.info, EntryInfo::Dir(dir) if !dir.is_readable()) => {
                write!(out, "{:>width$} ", "-")
            }
            None if style.human => write!(out, "{:>width$} ", human_size(size)),
            None => write!(out, "{size:>width$} "),
        }?;
        match self.file().and_then(FileInfo::visible_etag) {
            Some(etag) => write!(out, "{:>5} ", etag.version.0)?,
            None => write!(out, "    - ")?,
        }
        write!(out, "{} ", Time::human(attrs.mtime.wall_time()))
    }
}

/// The JSON form of an entry. Borrows its data, because it is serialized at once. An entry that was
/// listed without attributes has neither `file` nor `dir`.
#[derive(Serialize)]
pub struct EntryJson<'a> {
    path: &'a str,
    name: &'a str,
    kind: Kind,
    inode: FileId,
    #[serde(flatten)]
    file: Option<FileJson<'a>>,
    #[serde(flatten)]
    dir: Option<DirJson<'a>>,
}

/// The fields of one version of anything but a directory.
#[derive(Serialize)]
pub struct FileJson<'a> {
    size: u64,
    /// Both are null if the user may neither read nor write the file.
    version: Option<u64>,
    etag: Option<String>,
    #[serde(flatten)]
    attrs: AttrsJson<'a>,
    hash: Option<String>,
    /// The user who committed the version.
    author: Cow<'a, str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    target: Option<Cow<'a, str>>,
    /// The exact target, if it is not UTF-8.
    #[serde(skip_serializing_if = "Option::is_none")]
    target_base64: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    device: Option<Device>,
}

impl<'a> FileJson<'a> {
    pub fn new(file: &'a FileInfo, names: &'a AccountNames) -> Self {
        let target = link_target(file);
        let binary = target.filter(|target| std::str::from_utf8(target).is_err());
        FileJson {
            size: file.size,
            version: file.visible_etag().map(|etag| etag.version.0),
            etag: file.visible_etag().map(|etag| etag.to_string()),
            attrs: AttrsJson::new(&file.attrs, names),
            hash: file.hash().map(|hash| hash.to_string()),
            author: names.user(file.author),
            target: target.map(String::from_utf8_lossy),
            target_base64: binary.map(|target| BASE64_STANDARD.encode(target)),
            device: device(file),
        }
    }
}

#[derive(Serialize)]
struct DirJson<'a> {
    dir_version: u64,
    /// Both are null if the user may not read the directory.
    entries: Option<u64>,
    bytes: Option<u64>,
    #[serde(flatten)]
    attrs: AttrsJson<'a>,
}

#[derive(Serialize)]
struct AttrsJson<'a> {
    #[serde(serialize_with = "time")]
    created: WallTime,
    #[serde(serialize_with = "time")]
    modified: WallTime,
    /// The exact modification time, in nanoseconds since 1970.
    modified_ns: i128,
    #[serde(serialize_with = "time")]
    ctime: WallTime,
    /// The name, or else the number as text.
    owner: Cow<'a, str>,
    group: Cow<'a, str>,
    uid: Uid,
    gid: Gid,
    #[serde(serialize_with = "octal")]
    mode: u16,
}

impl<'a> AttrsJson<'a> {
    fn new(attrs: &Attrs, names: &'a AccountNames) -> Self {
        let mtime = attrs.mtime;
        AttrsJson {
            created: attrs.created.wall_time(),
            modified: mtime.wall_time(),
            modified_ns: i128::from(mtime.seconds()) * 1_000_000_000 + i128::from(mtime.nanos()),
            ctime: attrs.ctime.wall_time(),
            owner: names.user(attrs.uid),
            group: names.group(attrs.gid),
            uid: attrs.uid,
            gid: attrs.gid,
            mode: attrs.mode,
        }
    }
}

fn link_target(file: &FileInfo) -> Option<&[u8]> {
    match &file.content {
        Content::Special(Special::Symlink(target)) => Some(target),
        _ => None,
    }
}

fn device(file: &FileInfo) -> Option<Device> {
    match file.content {
        Content::Special(Special::CharDevice(device) | Special::BlockDevice(device)) => {
            Some(device)
        }
        _ => None,
    }
}

/// The `revision` of a listing or an event: a number if the cursor is one, otherwise a string.
pub struct Revision<'a>(pub &'a Cursor);

impl Serialize for Revision<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self.0.as_number() {
            Some(number) => serializer.serialize_u64(number),
            None => serializer.collect_str(self.0),
        }
    }
}

/// Returns the last component of a path, or `/` for the root.
pub fn base_name(path: &DfsPath) -> &str {
    match path.as_str().rsplit_once('/') {
        Some((_, "")) | None => "/",
        Some((_, name)) => name,
    }
}

/// Serializes a time as RFC 3339 with milliseconds.
pub fn time<S: Serializer>(at: &WallTime, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.collect_str(&Time::exact(*at))
}

/// Serializes a value, such as a hash or an id, through its `Display` implementation.
pub fn text<T: std::fmt::Display, S: Serializer>(
    value: &T,
    serializer: S,
) -> Result<S::Ok, S::Error> {
    serializer.collect_str(value)
}

/// Serializes permission bits as an octal string: `"0644"`.
fn octal<S: Serializer>(mode: &u16, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.collect_str(&format_args!("{mode:04o}"))
}

#[cfg(test)]
pub(crate) mod tests;

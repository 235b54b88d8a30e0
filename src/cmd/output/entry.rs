//! Pure: formats one entry as JSON or as a line of `ls -l`. Every command that prints entries calls
//! it, so that the format is the same everywhere.

use crate::output::text::{Escaped, ModeString};
use dfs_client::AccountNames;
use dfs_client::access::Acls;
use dfs_core::config::units::human_size;
use dfs_core::types::{Device, DfsPath, FileInfo, Kind};
use dfs_json::{EntryJson, Time, device, link_target};
use dfs_proto::EntryInfo;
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
        EntryJson::new(path, self.info, self.names)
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
        if terminal {
            write!(out, "{}", Escaped::always(&String::from_utf8_lossy(target)))
        } else {
            out.write_all(target)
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
        let owner = self.names.user(attrs.uid);
        let group = self.names.group(attrs.gid);
        let mark = if Acls::of(attrs).is_empty() { "" } else { "+" };
        write!(out, "{mode}{mark} {owner:<8} {group:<8} ")?;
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

/// Describes the retention and the legal hold of a version, if it has either.
pub fn lock_text(file: &FileInfo) -> Option<String> {
    let mut parts = Vec::new();
    if let Some(retention) = file.retention() {
        let until = Time::human(retention.until.wall_time());
        parts.push(format!("{} until {until}", retention.mode.name()));
    }
    if file.has_legal_hold() {
        parts.push("legal hold".to_owned());
    }
    (!parts.is_empty()).then(|| parts.join(", "))
}

#[cfg(test)]
pub(crate) mod tests;

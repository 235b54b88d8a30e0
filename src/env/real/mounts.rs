//! Reads the tables of mounted and of configured file systems.

use std::path::{Path, PathBuf};

/// File systems whose contents do not survive a reboot.
pub const VOLATILE: [&str; 2] = ["tmpfs", "ramfs"];

/// A mount point and the type of its file system.
pub type Mount = (PathBuf, String);

/// Returns the mounted file systems; none if the table is missing, as in some containers.
pub fn mounted() -> Vec<Mount> {
    mount_points(&std::fs::read_to_string("/proc/self/mounts").unwrap_or_default())
}

/// Returns the file systems of `/etc/fstab`; none if it is missing.
pub fn configured() -> Vec<Mount> {
    mount_points(&std::fs::read_to_string("/etc/fstab").unwrap_or_default())
}

/// Parses a table in the format of fstab(5).
pub fn mount_points(table: &str) -> Vec<Mount> {
    let entry = |line: &str| {
        let mut fields = line.split_whitespace();
        fields.next().filter(|source| !source.starts_with('#'))?;
        let at = fields.next().filter(|at| at.starts_with('/'))?;
        Some((at.replace("\\040", " ").into(), fields.next()?.to_owned()))
    };
    table.lines().filter_map(entry).collect()
}

/// Returns the mount that holds `dir`. Of several at one point, the last hides the others.
pub fn innermost<'a>(mounts: &'a [Mount], dir: &Path) -> Option<&'a Mount> {
    let above = mounts.iter().filter(|(at, _)| dir.starts_with(at));
    above.max_by_key(|(at, _)| at.components().count())
}

/// Returns the device of the mount that holds `dir`, if its file system has this type.
pub(super) fn source_of(dir: &Path, kind: &str) -> Option<PathBuf> {
    let table = std::fs::read_to_string("/proc/self/mounts").ok()?;
    let mounts = mount_points(&table);
    let mount = innermost(&mounts, dir).filter(|mount| mount.1 == kind)?;
    let line = table
        .lines()
        .rfind(|line| mount_points(line).contains(mount))?;
    line.split_whitespace().next().map(PathBuf::from)
}

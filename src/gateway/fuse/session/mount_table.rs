//! Pure: finds a mount in the text of `/proc/self/mountinfo` (proc(5)).

use std::os::unix::ffi::OsStrExt;
use std::path::Path;

/// A mounted file system.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Mounted {
    /// `MAJOR:MINOR`. No other file system has it while this one exists.
    pub device: String,
    /// Such as `ext4` or `fuse.dfs`.
    pub kind: String,
}

/// Returns the uppermost file system whose mount point is `path`, which must be canonical.
pub fn mounted_at(table: &[u8], path: &Path) -> Option<Mounted> {
    let mut wanted = Vec::new();
    for &byte in path.as_os_str().as_bytes() {
        match byte {
            b' ' | b'\t' | b'\n' | b'\\' => wanted.extend(format!("\\{byte:03o}").bytes()),
            _ => wanted.push(byte),
        }
    }
    let text = |field: &[u8]| String::from_utf8_lossy(field).into_owned();
    table.rsplit(|&byte| byte == b'\n').find_map(|line| {
        let mut fields = line.split(|&byte| byte == b' ');
        let device = fields.nth(2)?;
        fields.nth(1).filter(|&point| point == wanted)?;
        let kind = fields.skip_while(|&field| field != b"-").nth(1)?;
        Some(Mounted {
            device: text(device),
            kind: text(kind),
        })
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_uppermost_mount_is_found_by_its_escaped_path() {
        let table = b"\
            22 1 8:1 / / rw shared:1 - ext4 /dev/sda1 rw\n\
            40 22 0:33 / /mnt/a\\040b rw shared:2 master:1 - autofs systemd-1 rw\n\
            41 40 0:34 / /mnt/a\\040b rw,nosuid - fuse.dfs dfs:/x rw,user_id=0\n\
            42 22 8:1 /mnt /srv/\xff rw - ext4 /dev/sda1 rw\n";
        let found = mounted_at(table, Path::new("/mnt/a b")).unwrap();
        assert_eq!((&*found.device, &*found.kind), ("0:34", "fuse.dfs"));
        assert_eq!(mounted_at(table, Path::new("/")).unwrap().kind, "ext4");
        assert_eq!(mounted_at(table, Path::new("/mnt")), None);
    }
}

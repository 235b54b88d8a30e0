//! Finds out whether a directory is under fscrypt or on dm-crypt, for `dfs doctor`. It reads only
//! sysfs and the mount table, because a node has no privileges and may not see `/dev`.

use super::mounts;
use dfs_core::types::Encryption;
use rustix::fs::{AtFlags, CWD, StatxAttributes, StatxFlags};
use std::ffi::OsStr;
use std::io;
use std::path::{Path, PathBuf};

/// More layers of block devices than any real stack has.
const LAYERS_MAX: usize = 16;
/// sysfs does not show the target of a mapped device, but its creator marks its UUID. These are the
/// marks that cryptsetup gives to dm-crypt.
const ENCRYPTING: [&str; 3] = ["CRYPT-LUKS1-", "CRYPT-LUKS2-", "CRYPT-PLAIN-"];
/// The marks of mapped devices that are known not to encrypt.
const NOT_ENCRYPTING: [&str; 4] = ["LVM-", "mpath-", "part", "CRYPT-INTEGRITY-"];

/// Returns what encrypts a directory. Blocks.
pub fn of_directory(dir: &Path) -> Encryption {
    inspect(dir).unwrap_or_else(|error| {
        Encryption::Unknown(format!("cannot read it or its devices in /sys: {error}"))
    })
}

fn inspect(dir: &Path) -> io::Result<Encryption> {
    let stat = rustix::fs::statx(CWD, dir, AtFlags::empty(), StatxFlags::empty())?;
    if stat.stx_attributes.contains(StatxAttributes::ENCRYPTED) {
        return Ok(Encryption::Fscrypt);
    }
    // A file system that is not on exactly one block device has the major number 0.
    if stat.stx_dev_major != 0 {
        let device = format!(
            "/sys/dev/block/{}:{}",
            stat.stx_dev_major, stat.stx_dev_minor
        );
        return of_device(Path::new(&device), 0);
    }
    if let Some(source) = mounts::source_of(&dir.canonicalize()?, "btrfs") {
        for file_system in entries(Path::new("/sys/fs/btrfs"))? {
            let devices = entries(&file_system.join("devices")).unwrap_or_default();
            let is_source = |device: &PathBuf| source.ends_with(name_of(device));
            if devices.iter().any(is_source) {
                return of_all(&devices, 0);
            }
        }
    }
    Ok(Encryption::Unknown(
        "its file system names no block device".into(),
    ))
}

/// Examines the block device with this directory in sysfs, and those below it.
fn of_device(device: &Path, layer: usize) -> io::Result<Encryption> {
    if layer > LAYERS_MAX {
        return Err(io::Error::other("too many layers"));
    }
    let mut device = device.canonicalize()?;
    let name = name_of(&device);
    if device.join("partition").exists() {
        device.pop();
    }
    if device.join("loop").exists() {
        return Ok(Encryption::Unknown(format!("{name} is backed by a file")));
    }
    let uuid = std::fs::read_to_string(device.join("dm/uuid")).unwrap_or_default();
    let has_mark = |marks: &[&str]| marks.iter().any(|mark| uuid.starts_with(mark));
    if has_mark(&ENCRYPTING) {
        return Ok(Encryption::DmCrypt);
    }
    let below = entries(&device.join("slaves"))?;
    if below.is_empty() {
        return Ok(Encryption::Absent(name));
    }
    Ok(match of_all(&below, layer + 1)? {
        Encryption::Absent(_) if device.join("dm").exists() && !has_mark(&NOT_ENCRYPTING) => {
            Encryption::Unknown(format!("{name} is a mapped device of an unknown kind"))
        }
        found => found,
    })
}

/// Returns the worst result of one or more devices, because data may be on any of them.
fn of_all(devices: &[PathBuf], layer: usize) -> io::Result<Encryption> {
    let mut worst = Encryption::DmCrypt;
    for device in devices {
        match of_device(device, layer)? {
            Encryption::DmCrypt | Encryption::Fscrypt => {}
            absent @ Encryption::Absent(_) => return Ok(absent),
            unknown @ Encryption::Unknown(_) => worst = unknown,
        }
    }
    Ok(worst)
}

/// Returns the name of a device in `/dev/mapper`, or else in `/dev`.
fn name_of(device: &Path) -> String {
    match std::fs::read_to_string(device.join("dm/name")) {
        Ok(name) => name.trim_end().to_owned(),
        Err(_) => device
            .file_name()
            .map(OsStr::to_string_lossy)
            .unwrap_or_default()
            .into(),
    }
}

fn entries(dir: &Path) -> io::Result<Vec<PathBuf>> {
    std::fs::read_dir(dir)?
        .map(|entry| Ok(entry?.path()))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs;

    #[test]
    fn a_stack_is_encrypted_only_if_every_path_passes_through_dm_crypt() {
        let sys = tempfile::tempdir().unwrap();
        let add = |name: &str, (file, text): (&str, &str), below: &[&str]| {
            let device = sys.path().join(name);
            fs::create_dir_all(device.join("slaves")).unwrap();
            fs::create_dir_all(device.join(file).parent().unwrap()).unwrap();
            fs::write(device.join(file), text).unwrap();
            for (index, lower) in below.iter().enumerate() {
                let link = device.join(format!("slaves/{index}"));
                std::os::unix::fs::symlink(sys.path().join(lower), link).unwrap();
            }
            match of_device(&device, 0) {
                Ok(Encryption::Absent(name)) => format!("plain on {name}"),
                Ok(Encryption::Unknown(_)) | Err(_) => "unknown".into(),
                Ok(_) => "encrypted".into(),
            }
        };
        let disk = ("size", "1");
        let partition = ("partition", "1");
        let mapped = |uuid| ("dm/uuid", uuid);
        for (name, file, below, expected) in [
            ("sda", disk, &[][..], "plain on sda"),
            ("sda/sda1", partition, &[], "plain on sda1"),
            ("loop0", ("loop/backing_file", "/f"), &[], "unknown"),
            ("a", mapped("CRYPT-LUKS2-1-a"), &["sda/sda1"], "encrypted"),
            ("b", mapped("CRYPT-PLAIN-b"), &["loop0"], "encrypted"),
            ("md0", disk, &["a", "b"], "encrypted"),
            ("md0/md0p1", partition, &[], "encrypted"),
            ("lv0", mapped("LVM-0"), &["md0/md0p1"], "encrypted"),
            ("lv1", mapped("LVM-1"), &["a", "sda", "b"], "plain on sda"),
            ("md1", disk, &["a", "loop0", "b"], "unknown"),
            (
                "sums",
                mapped("CRYPT-INTEGRITY-s"),
                &["sda"],
                "plain on sda",
            ),
            ("manual", mapped(""), &["sda"], "unknown"),
            ("cycle", disk, &["cycle"], "unknown"),
        ] {
            assert_eq!(add(name, file, below), expected, "{name}");
        }
    }
}

//! Finds out whether a directory is on a disk that seeks, for `RealDisk`. It blocks.
//!
//! Neither source suffices alone. A hard disk serves a repeated read from its own cache, so the
//! measurement misses it. Virtual disks claim to rotate whatever they are, and others claim nothing.

use crate::clock::Clock;
use crate::disk::WRITE_ALIGN;
use crate::real::clock::RealClock;
use crate::real::file;
use bytes::Bytes;
use std::fs::{self, OpenOptions};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::Path;
use std::time::Duration;

/// An idle SSD reads a block in a twentieth of this time, and a hard disk in twice as much.
const SEEK_TIME_MIN: Duration = Duration::from_millis(4);
/// All of this many reads must be slow.
const TRIALS: usize = 4;
/// The pause after a slow read, so that one burst of other I/O does not make an SSD look slow.
const TRIAL_PAUSE: Duration = Duration::from_millis(80);

/// Returns true if the kernel reports a physical disk that rotates, or if reads are measured as slow.
pub fn disk_seeks(dir: &Path) -> bool {
    is_rotational(dir) == Some(true) || reads_slowly(dir) == Some(true)
}

fn is_rotational(dir: &Path) -> Option<bool> {
    let id = fs::metadata(dir).ok()?.dev();
    let major = rustix::fs::major(id);
    let minor = rustix::fs::minor(id);
    device_rotates(&fs::canonicalize(format!("/sys/dev/block/{major}:{minor}")).ok()?)
}

/// Looks at a device's directory in sysfs. A partition's is within that of its disk.
fn device_rotates(device: &Path) -> Option<bool> {
    let has_queue = |dir: &&Path| dir.join("queue").exists();
    let disk = device.ancestors().take(2).find(has_queue)?;
    // The device mapper and md only repeat what their members claim.
    let members = fs::read_dir(disk.join("slaves")).into_iter().flatten();
    if let Some(member) = members.flatten().next() {
        return device_rotates(&fs::canonicalize(member.path()).ok()?);
    }
    let name = disk.to_string_lossy();
    let is_virtual = ["/virtual/", "/virtio", "/vbd-", "/VMBUS"].map(|part| name.contains(part));
    let flag = fs::read_to_string(disk.join("queue/rotational")).ok()?;
    Some(flag.trim() == "1" && !is_virtual.contains(&true))
}

/// Reads a block of a file without a name, so that no crash leaves one behind.
fn reads_slowly(dir: &Path) -> Option<bool> {
    let mut options = OpenOptions::new();
    options.read(true).write(true).mode(0o600);
    let probe = options.custom_flags(libc::O_TMPFILE).open(dir).ok()?;
    file::write(&probe, 0, &[Bytes::from_static(&[1; WRITE_ALIGN])]).ok()?;
    let clock = RealClock::new();
    // The first read also writes the block to the disk.
    for trial in 0..TRIALS {
        if trial > 1 {
            std::thread::sleep(TRIAL_PAUSE);
        }
        let started = clock.now();
        file::read_direct(&probe, 0, WRITE_ALIGN).ok()??;
        if clock.now().saturating_sub(started) < SEEK_TIME_MIN {
            return Some(false);
        }
    }
    Some(true)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_flag_of_a_physical_disk_counts() {
        let sys = tempfile::tempdir().unwrap();
        let disk = |name: &str, flag: &str| {
            let dir = sys.path().join(name);
            fs::create_dir_all(dir.join("queue")).unwrap();
            fs::create_dir_all(dir.join("slaves")).unwrap();
            fs::write(dir.join("queue/rotational"), flag).unwrap();
            dir
        };
        let cases = [
            (disk("ata1/sda", "1\n").join("sda1"), true),
            (disk("ata2/sdb", "0\n"), false),
            (disk("virtio1/vda", "1\n"), false),
        ];
        for (at, (device, rotates)) in cases.into_iter().enumerate() {
            fs::create_dir_all(&device).unwrap();
            assert_eq!(device_rotates(&device), Some(rotates));
            let mapped = disk(&format!("virtual/dm-{at}"), "1\n");
            std::os::unix::fs::symlink(&device, mapped.join("slaves/member")).unwrap();
            assert_eq!(device_rotates(&mapped), Some(rotates));
        }
    }

    #[test]
    fn the_measurement_leaves_no_file() {
        let dir = tempfile::tempdir().unwrap();
        reads_slowly(dir.path());
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 0);
        assert!(!disk_seeks(&dir.path().join("missing")));
    }
}

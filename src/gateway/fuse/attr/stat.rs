//! The attributes of a file or directory, and their conversion to and from the kernel's types.

use bytes::Bytes;
use dfs_client::access::{Acl, Acls, PublicObject, UnderPolicy};
use dfs_client::types::{
    AccessTime, Attrs, BlobId, Content, Device, FileId, FileInfo, Generation, Gid, Kind,
    SET_ID_BITS, Special, Timestamp, Uid,
};
use dfs_client::{AttrChanges, Effect, EntryInfo, OpOutput};
use fuser::{FileAttr, FileType, INodeNo};
use serde::{Deserialize, Serialize};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// `st_size` of every directory, as on ext4.
const DIR_BYTES: u64 = 4_096;
/// `st_blksize`. Programs size their buffers by it, and read that much to get one byte.
const BLOCK_BYTES: u32 = 64 << 10;

/// The attributes of a file or directory, with the cluster's user and group ids.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Stat {
    /// Below `.snap`, a local id: see `Inodes::local_id`.
    pub id: FileId,
    pub kind: Kind,
    /// The permission bits, at most 0o7777.
    pub mode: u16,
    pub uid: Uid,
    pub gid: Gid,
    #[serde(with = "AclsLayout")]
    pub acls: Acls,
    /// A bucket policy or an S3 ACL may overrule the mode and the ACL.
    pub is_under_policy: bool,
    /// In bytes.
    pub size: u64,
    /// How many of them are known to be in holes.
    pub hole_bytes: u64,
    /// The time of creation, unless a program has set one.
    pub atime: Timestamp,
    pub mtime: Timestamp,
    pub ctime: Timestamp,
    pub created: Timestamp,
    /// The version of a file, or that of a directory when it was read. 0: not known.
    pub version: u64,
    pub generation: Generation,
    /// Names the extended attributes, and changes with them. `None`: there are none.
    pub xattrs: Option<BlobId>,
    /// 0 once it is removed. For a directory, 1 means that its subdirectories are not counted.
    pub nlink: u32,
    /// The number of a device, in the kernel's encoding.
    pub rdev: u32,
    /// The entries at any depth below a directory, saturating.
    pub entries: u32,
    /// The target of a symbolic link.
    pub target: Option<Bytes>,
}

#[derive(Serialize, Deserialize)]
#[serde(remote = "Acls")]
struct AclsLayout {
    access: Option<Acl>,
    default: Option<Acl>,
}

impl Stat {
    /// Returns placeholder attributes for an entry of which only the id and the type are known.
    pub fn bare(id: FileId, kind: Kind) -> Stat {
        Stat {
            id,
            kind,
            mode: 0,
            uid: Uid(0),
            gid: Gid(0),
            acls: Acls::default(),
            is_under_policy: false,
            size: 0,
            hole_bytes: 0,
            atime: Timestamp::default(),
            mtime: Timestamp::default(),
            ctime: Timestamp::default(),
            created: Timestamp::default(),
            version: 0,
            generation: Generation::default(),
            xattrs: None,
            nlink: 1,
            rdev: 0,
            entries: 0,
            target: None,
        }
    }

    /// Returns the attributes of an entry; `None` if the response has none.
    pub fn of(info: &EntryInfo) -> Option<Stat> {
        match info {
            EntryInfo::File(file) => Some(Stat::of_file(file)),
            EntryInfo::Dir(dir) => Some(Stat {
                version: dir.version.0,
                nlink: dir.links().unwrap_or(1),
                entries: u32::try_from(dir.stats.entries).unwrap_or(u32::MAX),
                ..Stat::of_attrs(&dir.attrs, Kind::Dir)
            }),
            EntryInfo::Bare { .. } => None,
        }
    }

    /// Returns the attributes of a file version.
    pub fn of_file(file: &FileInfo) -> Stat {
        let mut stat = Stat {
            size: file.size,
            nlink: file.links(),
            hole_bytes: file.hole_bytes(),
            version: file.version.0,
            generation: file.generation(),
            ..Stat::of_attrs(&file.attrs, file.kind())
        };
        if let Content::Special(special) = &file.content {
            stat.set_special(special);
        }
        stat
    }

    fn of_attrs(attrs: &Attrs, kind: Kind) -> Stat {
        let atime = attrs.extensions.get::<AccessTime>();
        Stat {
            mode: attrs.mode,
            uid: attrs.uid,
            gid: attrs.gid,
            acls: Acls::of(attrs),
            is_under_policy: attrs.extensions.contains::<UnderPolicy>()
                || attrs.extensions.contains::<PublicObject>(),
            atime: atime.map_or(attrs.created, |time| time.0),
            mtime: attrs.mtime,
            ctime: attrs.ctime,
            created: attrs.created,
            xattrs: attrs.xattrs,
            ..Stat::bare(attrs.id, kind)
        }
    }

    /// Returns whether this is a file with several names.
    pub fn is_linked(&self) -> bool {
        self.kind != Kind::Dir && self.nlink > 1
    }

    /// Takes over the target of a link or the number of a device.
    pub fn set_special(&mut self, special: &Special) {
        match special {
            // A copy, because the bytes may share their allocation with an entire response.
            Special::Symlink(target) => self.target = Some(Bytes::copy_from_slice(target)),
            Special::CharDevice(device) | Special::BlockDevice(device) => {
                let Device { major, minor } = *device;
                self.rdev = (minor & 0xff) | ((major & 0xfff) << 8) | ((minor & !0xff) << 12);
            }
            Special::Fifo | Special::Socket => {}
        }
    }

    /// Takes over the attributes that the reply to a change has. Returns false if it has none.
    pub fn set(&mut self, output: &OpOutput) -> bool {
        let Effect::Attrs(attrs) = output.effect else {
            return false;
        };
        self.mode = attrs.mode;
        self.uid = attrs.uid;
        self.gid = attrs.gid;
        self.mtime = attrs.mtime;
        self.ctime = attrs.ctime;
        if self.kind != Kind::Dir {
            if self.version != output.etag.version.0 {
                self.hole_bytes = 0;
            }
            self.size = attrs.size;
            self.generation = attrs.generation;
            self.version = output.etag.version.0;
        }
        true
    }

    /// Applies changes as the cluster will, except those of extended attributes.
    pub fn apply(&mut self, changes: &AttrChanges, now: Timestamp) {
        if self.kind != Kind::Dir && (changes.uid.is_some() || changes.gid.is_some()) {
            self.mode &= !SET_ID_BITS;
        }
        self.apply_acls(changes);
        self.mode = changes.mode.apply(self.mode);
        self.uid = changes.uid.unwrap_or(self.uid);
        self.gid = changes.gid.unwrap_or(self.gid);
        self.atime = changes.atime.unwrap_or(self.atime);
        self.mtime = changes.mtime.unwrap_or(self.mtime);
        self.ctime = now;
    }

    /// Applies only the changes of ACLs, which the cluster's reply does not show.
    pub fn apply_acls(&mut self, changes: &AttrChanges) {
        if let Some(change) = &changes.acls
            && let Ok((acls, _)) = change.apply(self.kind, self.acls.clone(), self.mode)
        {
            self.acls = acls;
        }
    }

    /// Returns the attributes for the kernel, with this local owner and group.
    pub(super) fn file_attr(&self, uid: u32, gid: u32) -> FileAttr {
        let size = match self.kind {
            Kind::Dir => DIR_BYTES,
            _ => self.size,
        };
        FileAttr {
            ino: INodeNo(self.id.0),
            size,
            // At least one block: `tar -S` archives zeros for a file without any, and a mapping or
            // another machine may just have written to it.
            blocks: (size - self.hole_bytes.min(size.saturating_sub(1))).div_ceil(512),
            atime: system_time(self.atime),
            mtime: system_time(self.mtime),
            ctime: system_time(self.ctime),
            crtime: system_time(self.created),
            kind: match self.kind {
                Kind::File | Kind::DeleteMarker => FileType::RegularFile,
                Kind::Dir => FileType::Directory,
                Kind::Symlink => FileType::Symlink,
                Kind::Fifo => FileType::NamedPipe,
                Kind::Socket => FileType::Socket,
                Kind::CharDevice => FileType::CharDevice,
                Kind::BlockDevice => FileType::BlockDevice,
            },
            perm: self.mode,
            nlink: self.nlink,
            uid,
            gid,
            rdev: self.rdev,
            blksize: BLOCK_BYTES,
            flags: 0,
        }
    }
}

/// Decodes a device number of the kernel: 12 bits of major number between the 8 low and the 12 high
/// bits of the minor number.
pub fn device(rdev: u32) -> Device {
    Device {
        major: (rdev >> 8) & 0xfff,
        minor: (rdev & 0xff) | ((rdev >> 12) & !0xff),
    }
}

/// Converts a time from the kernel, also one before 1970.
pub(super) fn timestamp(time: SystemTime) -> Timestamp {
    const NANOS_PER_SECOND: i128 = 1_000_000_000;
    let nanos = match time.duration_since(UNIX_EPOCH) {
        Ok(after) => after.as_nanos() as i128,
        Err(before) => -(before.duration().as_nanos() as i128),
    };
    // Linux keeps the seconds in 64 bits too.
    let seconds = nanos.div_euclid(NANOS_PER_SECOND) as i64;
    Timestamp::new(seconds, nanos.rem_euclid(NANOS_PER_SECOND) as u32)
        .expect("the remainder is less than a second")
}

/// Converts a time for the kernel.
pub fn system_time(time: Timestamp) -> SystemTime {
    let seconds = Duration::from_secs(time.seconds().unsigned_abs());
    let whole = if time.seconds() < 0 {
        UNIX_EPOCH.checked_sub(seconds)
    } else {
        UNIX_EPOCH.checked_add(seconds)
    };
    let nanos = Duration::from_nanos(time.nanos().into());
    (whole.and_then(|whole| whole.checked_add(nanos))).unwrap_or(UNIX_EPOCH)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_time_survives_the_conversion() {
        for seconds in [i64::MIN, -2, -1, 0, 1 << 33, i64::MAX] {
            for nanos in [0, 750_000_000, 999_999_999] {
                let time = Timestamp::new(seconds, nanos).unwrap();
                assert_eq!(timestamp(system_time(time)), time);
            }
        }
    }

    #[test]
    fn device_numbers_have_the_encoding_of_linux() {
        let major = 0xabc;
        let minor = 0x12345;
        let mut stat = Stat::bare(FileId(2), Kind::CharDevice);
        stat.set_special(&Special::CharDevice(Device { major, minor }));
        assert_eq!(u64::from(stat.rdev), libc::makedev(major, minor));
        assert_eq!(device(stat.rdev), Device { major, minor });
    }
}

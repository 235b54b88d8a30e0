//! The messages of a takeover. All times in them are those of the predecessor's clock.

use crate::files::SavedFiles;
use crate::filesystem::{KernelInit, LockRequest};
use crate::inodes::{Inodes, SavedInodes};
use crate::namespace::SavedNamespace;
use dfs_client::types::{ClusterId, DfsPath, FileId, Gid, Uid};
use dfs_client::{Code, Error, Result};
use serde::{Deserialize, Serialize};
use std::path::PathBuf;
use std::time::Duration;

/// Raise it with any change of these messages, or of a type in them. The golden file shows most changes.
pub const FORMAT: u32 = 2;

/// The successor's last message.
pub const TAKEN: u8 = b'T';

/// What the successor needs before it connects to the cluster.
#[derive(Serialize, Deserialize)]
pub struct Offer {
    /// The time at which it was sent.
    pub now: Duration,
    pub init: KernelInit,
    /// The flags with which the predecessor replies to that INIT.
    pub negotiated: u64,
    /// The pid namespace in which the kernel names callers: that of the first process. `None`: not known.
    pub callers_namespace: Option<PathBuf>,
    /// The predecessor's pid namespace, if all processes in that are killed when it exits.
    pub ending_namespace: Option<PathBuf>,
}

/// What both processes must agree on.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Settings {
    cluster: ClusterId,
    identity: (Uid, Gid),
    /// The primary group of the process, for which the kernel checks without `--allow-other`.
    local_gid: u32,
    root: (FileId, FileId),
    /// The path of a root below `.snap`, whose id is local.
    snapshot: Option<DfsPath>,
    /// The kernel keeps these options from the first process.
    read_only: bool,
    allow_other: bool,
    export: bool,
    suid: bool,
    dev: bool,
    exec: bool,
}

/// All that the kernel and the programs rely on.
#[derive(Serialize, Deserialize)]
pub struct State {
    pub inodes: SavedInodes,
    pub namespace: SavedNamespace,
    pub files: SavedFiles,
    pub lock_waits: Vec<LockRequest>,
}

impl Settings {
    pub fn of(inodes: &Inodes) -> Settings {
        let hello = inodes.client.who_am_i();
        let options = &inodes.options;
        Settings {
            cluster: hello.cluster,
            identity: (hello.user.0, hello.group.0),
            local_gid: rustix::process::getegid().as_raw(),
            root: (inodes.root, inodes.live_root),
            snapshot: Some(options.root.clone()).filter(DfsPath::is_snapshot_path),
            read_only: options.read_only,
            allow_other: options.allow_other,
            export: options.export_dir.is_some(),
            suid: options.suid,
            dev: options.dev,
            exec: options.exec,
        }
    }

    /// Checks that a successor with these settings can continue a mount with the `running` ones.
    pub fn ensure_continues(&self, running: &Settings) -> Result<()> {
        let hint =
            "use the identity, the directory and the flags of the running mount, or unmount it";
        if (self.cluster, self.identity) != (running.cluster, running.identity) {
            let why = "the running mount has the identity of another user or cluster";
            return Err(Error::new(Code::Denied, why).hint(hint));
        }
        let is_same_root = (self.root, &self.snapshot) == (running.root, &running.snapshot);
        let checks = [
            (is_same_root, "the remote directory"),
            (self.local_gid == running.local_gid, "the local group"),
            (self.read_only == running.read_only, "--read-only"),
            (self.export == running.export, "--export"),
            (self.allow_other == running.allow_other, "--allow-other"),
            (self.suid == running.suid, "--allow-suid"),
            (self.dev == running.dev, "--allow-dev"),
            (self.exec == running.exec, "--no-exec"),
        ];
        match checks.into_iter().find(|(is_same, _)| !is_same) {
            None => Ok(()),
            Some((_, what)) => {
                Err(Error::usage(format!("a takeover cannot change {what}")).hint(hint))
            }
        }
    }
}

/// Returns the name of this process's pid namespace, such as `pid:[4026531836]`.
pub fn pid_namespace() -> Option<PathBuf> {
    std::fs::read_link("/proc/self/ns/pid").ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use dfs_client::codec;
    use proptest::prelude::*;
    use serde::de::DeserializeOwned;

    /// The messages of a real mount, one in each line. `test_takeover.py` records them with `MOUNT_BLESS=1`.
    const GOLDEN: &str = include_str!("../../../../../testdata/golden/mount-takeover-2.hex");

    fn golden(index: usize) -> Vec<u8> {
        let text = GOLDEN.lines().nth(index).unwrap();
        let byte = |at| u8::from_str_radix(&text[at..at + 2], 16).unwrap();
        (0..text.len()).step_by(2).map(byte).collect()
    }

    /// Ignores the order of the bytes, because that of a hash map varies.
    fn assert_round_trip<T: Serialize + DeserializeOwned>(mut bytes: Vec<u8>) {
        let mut encoded = codec::encode(&codec::decode::<T>(&bytes).unwrap());
        encoded.sort_unstable();
        bytes.sort_unstable();
        assert_eq!(encoded, bytes);
    }

    #[test]
    fn the_recorded_messages_keep_their_layout() {
        assert_eq!(FORMAT, 2, "record the messages of the new format");
        assert_round_trip::<Offer>(golden(0));
        assert_round_trip::<Settings>(golden(1));
        assert_round_trip::<Result<State>>(golden(2));
    }

    proptest! {
        #[test]
        fn a_corrupt_state_causes_no_panic(changes: Vec<(prop::sample::Index, u8)>) {
            let mut bytes = golden(2);
            for (at, byte) in changes.into_iter().take(3) {
                *at.get_mut(&mut bytes) = byte;
            }
            drop(codec::decode::<Result<State>>(&bytes));
        }
    }
}

//! Starts a session of fuser on a connection that is in use.
//!
//! fuser expects INIT, which the kernel sends once, and passes on an interrupt only for a request that it
//! has read. So the session starts on a socket, over which it gets that INIT and the waiting lock requests
//! again. Then the device replaces the socket under the same descriptor. `linux/fuse.h` has the layouts.

#![allow(unsafe_code, reason = "calls dup3")]

use crate::filesystem::{Filesystem, KernelInit, LockRequest};
use dfs_client::RangeMode;
use fuser::{Config, InitFlags, Session};
use rustix::net::{AddressFamily, RecvFlags, SendFlags, SocketFlags, SocketType};
use std::io;
use std::os::fd::{AsFd, AsRawFd, OwnedFd, RawFd};

const FUSE_FORGET: u32 = 2;
const FUSE_INIT: u32 = 26;
const FUSE_SETLKW: u32 = 33;
const IN_HEADER_BYTES: usize = 40;
/// Where the reply to INIT has `flags` and `flags2`.
const FLAGS_OFFSETS: [usize; 2] = [28, 48];

/// The kernel's end of a session on a socket.
pub struct Replay {
    kernel: OwnedFd,
    /// The session's end, which it owns.
    descriptor: RawFd,
    readers: usize,
    /// The flags of the session's reply to INIT.
    pub negotiated: u64,
}

impl Replay {
    /// Returns a session that has got `init`. Dropping it unmounts nothing.
    pub fn start(
        filesystem: Filesystem,
        init: KernelInit,
        config: &Config,
    ) -> io::Result<(Replay, Session<Filesystem>)> {
        let kind = SocketType::SEQPACKET;
        let (kernel, own) =
            rustix::net::socketpair(AddressFamily::UNIX, kind, SocketFlags::CLOEXEC, None)?;
        rustix::net::send(&kernel, &init_request(init), SendFlags::NOSIGNAL)?;
        let session = Session::from_fd(filesystem, own, config.acl, config.clone())?;
        let mut reply = [0; 128];
        rustix::net::recv(&kernel, &mut reply, RecvFlags::DONTWAIT)?;
        let word = |at: usize| u32::from_ne_bytes(std::array::from_fn(|index| reply[at + index]));
        let [low, high] = FLAGS_OFFSETS.map(word).map(u64::from);
        let replay = Replay {
            kernel,
            descriptor: session.as_fd().as_raw_fd(),
            readers: config.n_threads.unwrap_or(1),
            negotiated: high << 32 | low,
        };
        Ok((replay, session))
    }

    /// Sends a lock wait to the running session. Its handler must not reply before the switch.
    pub fn send(&self, wait: &LockRequest) -> io::Result<()> {
        let lock = wait.lock;
        let kind = match lock.mode {
            Some(RangeMode::Shared) => libc::F_RDLCK,
            Some(RangeMode::Exclusive) => libc::F_WRLCK,
            None => libc::F_UNLCK,
        };
        let longs = [wait.handle, lock.owner, lock.start, lock.end].map(u64::to_ne_bytes);
        let words = [kind as u32, lock.pid, wait.is_flock.into(), 0].map(u32::to_ne_bytes);
        let body = [longs.as_flattened(), words.as_flattened()].concat();
        let caller = [wait.uid, wait.gid, wait.thread];
        let request = request(FUSE_SETLKW, wait.id, wait.inode, caller, &body);
        rustix::net::send(&self.kernel, &request, SendFlags::NOSIGNAL)?;
        Ok(())
    }

    /// Connects the session to the kernel. It must be running, and have read all that was sent.
    pub fn switch_to(self, device: &OwnedFd) -> io::Result<()> {
        // SAFETY: the session closes its descriptor only when it ends, and it runs for as long as `kernel`
        // is open. The number stays open, so no other file can get it.
        if unsafe { libc::dup3(device.as_raw_fd(), self.descriptor, libc::O_CLOEXEC) } < 0 {
            return Err(io::Error::last_os_error());
        }
        // A reader that is blocked on the socket needs one more request, which must have no reply.
        let nothing = request(FUSE_FORGET, 0, 1, [0; 3], &0u64.to_ne_bytes());
        for _ in 0..self.readers {
            // The socket is closed once no reader is blocked on it.
            let _ = rustix::net::send(&self.kernel, &nothing, SendFlags::NOSIGNAL);
        }
        Ok(())
    }
}

fn init_request(init: KernelInit) -> Vec<u8> {
    let flags = init.capabilities | InitFlags::FUSE_INIT_EXT.bits();
    let mut words = [0; 16];
    // The third is the read-ahead, which only the reply would change.
    words[..5].copy_from_slice(&[
        init.major,
        init.minor,
        0,
        flags as u32,
        (flags >> 32) as u32,
    ]);
    let body = words.map(u32::to_ne_bytes);
    request(FUSE_INIT, 1, 0, [0; 3], body.as_flattened())
}

/// `caller` has the uid, the gid and the thread.
fn request(opcode: u32, id: u64, inode: u64, caller: [u32; 3], body: &[u8]) -> Vec<u8> {
    let len = (IN_HEADER_BYTES + body.len()) as u32;
    let parts: [&[u8]; 5] = [
        &[len, opcode].map(u32::to_ne_bytes).concat(),
        &[id, inode].map(u64::to_ne_bytes).concat(),
        &caller.map(u32::to_ne_bytes).concat(),
        &[0; 4],
        body,
    ];
    parts.concat()
}

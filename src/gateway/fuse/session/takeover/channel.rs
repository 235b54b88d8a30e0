//! The Unix socket between the two processes of a takeover.
//!
//! ```text
//! greeting:   "dfsmount" | format, u32 LE      the same in all versions
//! secret:     16 bytes                         from the successor, after its greeting
//! message:    length, u64 LE | the codec's encoding
//! descriptor: one byte with SCM_RIGHTS
//! ```

use super::messages::{FORMAT, TAKEN};
use dfs_client::{Code, Error, Result, codec};
use rustix::net::{RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, Shutdown};
use rustix::net::{SendAncillaryBuffer, SendAncillaryMessage, SendFlags};
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::io::{self, IoSlice, IoSliceMut};
use std::mem::MaybeUninit;
use std::os::fd::{BorrowedFd, OwnedFd};
use tokio::io::{AsyncReadExt, AsyncWriteExt, Interest};
use tokio::net::UnixStream;

const MAGIC: &[u8; 8] = b"dfsmount";

/// A connection to a process of the same local user.
pub struct Channel(UnixStream);

impl Channel {
    /// # Errors
    /// `denied` if another user has the other end, even root. Anyone can connect to an abstract socket, and
    /// take its name once it is free.
    pub fn new(stream: UnixStream) -> Result<Channel> {
        let uid = stream.peer_cred().map_err(broken)?.uid();
        if uid == rustix::process::geteuid().as_raw() {
            Ok(Channel(stream))
        } else {
            let why = format!("the other process belongs to the local user {uid}");
            Err(Error::new(Code::Denied, why).hint("run both as the same user"))
        }
    }

    pub async fn send_greeting(&mut self) -> Result<()> {
        let greeting = [&MAGIC[..], &FORMAT.to_le_bytes()].concat();
        self.0.write_all(&greeting).await.map_err(broken)
    }

    /// # Errors
    /// The other process has another format.
    pub async fn receive_greeting(&mut self) -> Result<()> {
        let mut magic = [0; MAGIC.len()];
        self.0.read_exact(&mut magic).await.map_err(broken)?;
        let format = self.0.read_u32_le().await.map_err(broken)?;
        if (&magic, format) == (MAGIC, FORMAT) {
            return Ok(());
        }
        let why =
            format!("the other process has the takeover format {format}, and this one {FORMAT}");
        Err(Error::failed(why).hint("unmount, and mount again"))
    }

    pub async fn send_secret(&mut self, secret: [u8; 16]) -> Result<()> {
        self.0.write_all(&secret).await.map_err(broken)
    }

    /// # Errors
    /// `denied` if the other process sends another.
    pub async fn receive_secret(&mut self, secret: [u8; 16]) -> Result<()> {
        // A comparison of two integers takes constant time.
        if self.0.read_u128_le().await.map_err(broken)? == u128::from_le_bytes(secret) {
            return Ok(());
        }
        Err(Error::new(
            Code::Denied,
            "the other process lacks the mount's secret",
        ))
    }

    pub async fn send<T: Serialize>(&mut self, message: &T) -> Result<()> {
        let bytes = codec::encode(message);
        let len = bytes.len() as u64;
        self.0.write_u64_le(len).await.map_err(broken)?;
        self.0.write_all(&bytes).await.map_err(broken)
    }

    /// The buffer grows only as bytes arrive.
    pub async fn receive<T: DeserializeOwned>(&mut self) -> Result<T> {
        let len = self.0.read_u64_le().await.map_err(broken)?;
        let mut bytes = Vec::new();
        let mut message = (&mut self.0).take(len);
        if message.read_to_end(&mut bytes).await.map_err(broken)? as u64 != len {
            return Err(broken(io::ErrorKind::UnexpectedEof.into()));
        }
        codec::decode(&bytes)
    }

    pub async fn send_descriptor(&self, descriptor: BorrowedFd<'_>) -> Result<()> {
        let send = || {
            let descriptors = [descriptor];
            let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
            let mut control = SendAncillaryBuffer::new(&mut space);
            control.push(SendAncillaryMessage::ScmRights(&descriptors));
            let data = [IoSlice::new(&[0])];
            rustix::net::sendmsg(&self.0, &data, &mut control, SendFlags::NOSIGNAL)?;
            Ok(())
        };
        (self.0.async_io(Interest::WRITABLE, send).await).map_err(broken)
    }

    pub async fn receive_descriptor(&self) -> Result<OwnedFd> {
        let receive = || {
            let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
            let mut control = RecvAncillaryBuffer::new(&mut space);
            let mut byte = [0];
            let mut data = [IoSliceMut::new(&mut byte)];
            rustix::net::recvmsg(&self.0, &mut data, &mut control, RecvFlags::CMSG_CLOEXEC)?;
            let descriptor = control.drain().find_map(|message| match message {
                RecvAncillaryMessage::ScmRights(mut descriptors) => descriptors.next(),
                _ => None,
            });
            descriptor.ok_or_else(|| io::ErrorKind::UnexpectedEof.into())
        };
        (self.0.async_io(Interest::READABLE, receive).await).map_err(broken)
    }

    /// If this succeeds, the predecessor never serves again.
    pub async fn send_taken(&mut self) -> Result<()> {
        self.0.write_u8(TAKEN).await.map_err(broken)
    }

    /// Returns once the successor has taken the mount.
    pub async fn receive_taken(&mut self) -> Result<()> {
        match self.0.read_u8().await.map_err(broken)? {
            TAKEN => Ok(()),
            _ => Err(broken(io::ErrorKind::InvalidData.into())),
        }
    }

    /// Makes [`send_taken`](Self::send_taken) fail from now on. Returns false if it has just succeeded.
    pub fn revoke(&self) -> bool {
        // This cannot fail on a connected Unix socket.
        let _ = rustix::net::shutdown(&self.0, Shutdown::Read);
        let mut byte = [0];
        let _ = rustix::net::recv(&self.0, &mut byte, RecvFlags::DONTWAIT);
        byte != [TAKEN]
    }

    pub fn end_sending(&self) {
        let _ = rustix::net::shutdown(&self.0, Shutdown::Write);
    }

    /// Completes once the other process sends no more.
    pub async fn ended(&mut self) {
        while self.0.read_u8().await.is_ok() {}
    }
}

#[allow(clippy::needless_pass_by_value, reason = "for `map_err`")]
fn broken(error: io::Error) -> Error {
    let error = Error::failed(format!(
        "the other process has ended the takeover ({error})"
    ));
    error.hint("its log has the cause")
}

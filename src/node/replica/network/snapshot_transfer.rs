//! Transfers Raft snapshots between nodes. The sender streams a spooled file over the bulk
//! connection; the receiver spools it again and passes it to `raft` for installation.
use crate::peers::Peers;
use crate::replica::manager::Replicas;
use crate::replica::state_machine::spool::SpoolFile;
use bytes::Bytes;
use dfs_core::codec;
use dfs_core::error::{Code, Error, Result};
use dfs_core::limits::GIB;
use dfs_core::types::{GroupId, ReplicaId};
use dfs_env::{DiskFile, Env, OpenMode};
use dfs_net::Stream;
use dfs_proto::PeerResponse;
use dfs_proto::call::{self, PeerCall};
use dfs_raft::{ReceivedRaftSnapshot, Route};
use std::path::Path;
use std::time::Duration;

/// Bytes read, sent and written at a time.
const PIECE_BYTES: usize = 512 << 10;
/// How long the receiver may acknowledge nothing.
const STALL_MAX: Duration = Duration::from_secs(10);
/// A larger Raft snapshot is rejected before any of it is received.
const RAFT_SNAPSHOT_BYTES_MAX: u64 = 16_384 * GIB;
/// Timeout for the receiver to install a Raft snapshot: this base time, plus one second for every
/// `INSTALL_BYTES_PER_SECOND` bytes.
const INSTALL_TIMEOUT_BASE: Duration = Duration::from_secs(60);
const INSTALL_BYTES_PER_SECOND: u64 = 4 << 20;

/// Sends a Raft snapshot to a replica on another node, and returns the replica's response.
pub async fn send(
    env: &Env,
    peers: &Peers,
    route: Route,
    header: Bytes,
    path: &Path,
) -> Result<Bytes> {
    let failed = |e: std::io::Error| Error::io("read", path, &e);
    let file = env.disk.open(path, OpenMode::Read).await.map_err(failed)?;
    let len = file.len().await.map_err(failed)?;
    let mut stream = peers.open(route.node).await?;
    let request = call::RaftSnapshot {
        group: route.group,
        from: route.from,
        to: route.to,
        header,
        len,
    };
    stream.set_stall_timeout(STALL_MAX);
    stream.send_frame(&request.encode()).await?;
    let mut at = 0;
    while at < len {
        let piece = file.read_at(at, PIECE_BYTES).await.map_err(failed)?;
        if piece.is_empty() {
            return Err(Error::corrupt("the Raft snapshot file is truncated").at(path.display()));
        }
        at += piece.len() as u64;
        if let Err(error) = stream.send_bytes(piece).await {
            // A receiver that rejects the snapshot sends the reason and stops reading.
            let response = stream.recv_response().await;
            return match response.and_then(|frame| codec::decode(&frame)) {
                Ok(PeerResponse::Failed(why)) => Err(why),
                _ => Err(error),
            };
        }
    }
    let install = INSTALL_TIMEOUT_BASE + Duration::from_secs(len / INSTALL_BYTES_PER_SECOND);
    stream.set_stall_timeout(install);
    call::RaftSnapshot::decode_response(&stream.recv_response().await?)
}

/// Returns true if there is space for a Raft snapshot twice: in the spool and in the store.
pub(crate) fn fits(len: u64, available: u64) -> bool {
    len <= RAFT_SNAPSHOT_BYTES_MAX && len.saturating_mul(2) <= available
}

impl Replicas {
    /// Receives a Raft snapshot from the stream and has it installed.
    pub(crate) async fn receive_raft_snapshot(
        &self,
        group: GroupId,
        to: ReplicaId,
        header: Bytes,
        len: u64,
        stream: &mut Stream,
    ) -> Result<Bytes> {
        let raft = self.raft(group).ok_or_else(|| {
            Error::not_found(format!("no replica {to} of group {group} on this node"))
        })?;
        let space = self.env.disk.space(&self.local.data).await;
        let available = space.map_or(0, |space| space.available);
        if !fits(len, available) {
            let why = format!("no space for a Raft snapshot of {len} bytes");
            return Err(Error::new(Code::NoSpace, why));
        }
        let spool = SpoolFile::new(&self.env, &self.context.machines.spool, group);
        let path = spool.path().to_owned();
        let failed = |e: std::io::Error| Error::io("write", &path, &e);
        let opened = self.env.disk.open(&path, OpenMode::CreateNew).await;
        let file = opened.map_err(failed)?;
        spool_stream(&*file, len, stream).await?;
        let received = ReceivedRaftSnapshot {
            file: path.clone(),
            guard: Box::new(spool),
        };
        raft.receive_raft_snapshot(header, received).await
    }
}

/// Writes exactly `len` bytes from the stream to the file.
async fn spool_stream(file: &dyn DiskFile, len: u64, stream: &mut Stream) -> Result<()> {
    stream.set_stall_timeout(STALL_MAX);
    let mut at = 0;
    let mut packets = Vec::new();
    while at < len {
        let max = usize::try_from(len - at)
            .unwrap_or(PIECE_BYTES)
            .min(PIECE_BYTES);
        let count = stream.recv_packets(&mut packets, max).await? as u64;
        if count == 0 {
            return Err(Error::unavailable("the Raft snapshot stream ended early"));
        }
        let written = file.write_behind(at, std::mem::take(&mut packets)).await;
        written.map_err(|e| Error::failed(format!("cannot write the Raft snapshot ({e})")))?;
        at += count;
    }
    Ok(())
}

//! Encodes Raft messages without copying their log entries.

use super::{PeerRequest, RaftMessage};
use bytes::Bytes;
use dfs_core::codec;
use dfs_core::codec::segments::Segments;
use dfs_core::types::{GroupId, ReplicaId};

/// A [`RaftMessage`] as its sender holds it, with log entries that were not copied.
#[derive(Debug)]
pub struct OutgoingRaftMessage {
    pub group: GroupId,
    pub to: ReplicaId,
    pub encoded: Segments,
}

impl OutgoingRaftMessage {
    /// Encodes a batch. `kind` is [`PeerRequest::Raft`] or [`PeerRequest::RaftHeartbeats`].
    pub fn encode_all(kind: fn(Vec<RaftMessage>) -> PeerRequest, batch: Vec<Self>) -> Vec<Bytes> {
        let (variant, _): (u32, usize) =
            codec::with_encoded(&kind(Vec::new()), |it| codec::decode(it))
                .expect("an empty batch is a variant number and a length");
        let mut frame = Segments::encode(&(variant, batch.len()), &[]);
        for message in batch {
            frame.push(&(message.group, message.to));
            frame.push_nested(&message.encoded);
        }
        frame.finish()
    }
}

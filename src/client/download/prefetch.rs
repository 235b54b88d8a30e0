//! Loads small files into the cache before they are opened, for a program that reads a tree in order.

use crate::client::Client;
use crate::download::cache::{ChunkCache, Purpose};
use crate::download::fetch::Fetcher;
use crate::download::piece::{Piece, PieceSource};
use crate::transfer::pacer::Pacer;
use crate::version::place_extents;
use dfs_core::limits::{KIB, MIB};
use dfs_proto::Resolved;
use futures::future::join_all;

/// A program may want only the start of a larger file, whose transfer also dwarfs a round trip.
const FILE_BYTES_MAX: u64 = 256 * KIB;
/// A small file with more extents, such as a log, is left to its reader.
const FILE_EXTENTS_MAX: usize = 4;
/// Bytes of one prefetch, and so the most that a wrong guess wastes.
const PREFETCH_BYTES_MAX: u64 = 4 * MIB;

/// Starts to load the chunks of the first small `files`, as far as memory is free. Errors are ignored:
/// the read that needs those bytes fetches them again.
pub(crate) fn prefetch<'a>(
    client: &Client,
    cache: &ChunkCache,
    files: impl Iterator<Item = &'a Resolved>,
) {
    let is_wanted = |it: &&Resolved| {
        it.ticket.is_some()
            && it.file.size <= FILE_BYTES_MAX
            && it.first.extents.len() <= FILE_EXTENTS_MAX
    };
    let pages = files
        .filter(is_wanted)
        .flat_map(|it| place_extents(client, it.first.clone(), it.file.size));
    let mut sources = Vec::new();
    let mut bytes = 0;
    for extent in pages.flatten() {
        let piece = Piece::new(extent, &(0..u64::MAX));
        if bytes + piece.fetched_bytes() > PREFETCH_BYTES_MAX.min(cache.capacity_bytes() / 4) {
            break;
        }
        bytes += piece.fetched_bytes();
        if let PieceSource::Chunk(source) = piece.source {
            sources.push(source);
        }
    }
    if sources.is_empty() {
        return;
    }
    let Some(memory) = client.memory().read.try_acquire(bytes) else {
        return;
    };
    let owned = (client.clone(), cache.clone(), memory);
    let task = async move {
        let (client, cache, _memory) = owned;
        let fetcher = Fetcher {
            client: &client,
            version: None,
            pacer: &Pacer::new(PREFETCH_BYTES_MAX, None),
        };
        let mut reads = Vec::new();
        for source in &sources {
            let all = 0..source.range.len as usize;
            reads.push(fetcher.read_cached(&cache, source, all, Purpose::ReadAhead));
        }
        join_all(reads).await;
    };
    client.env().spawn.spawn("prefetch", Box::pin(task));
}

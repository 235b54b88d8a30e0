//! Pure: adds up what the nodes and shards report in a count, in bounded memory.
//!
//! The tally remembers each chunk with its first holder. When that would be too many chunks, it
//! halves the probability with which it keeps one, and scales the figures to match.

use dfs_proto::ChunkBytes;
use dfs_proto::space::{Content, Holder, SampledChunk, Sampling, WalkPage};
use std::collections::BTreeMap;

/// What is known about one chunk.
struct ChunkUse {
    /// Its first holder.
    holder: Holder,
    /// The bytes of it that files and uploads name.
    named: u64,
    /// A shard retains it for a snapshot.
    is_retained: bool,
}

impl ChunkUse {
    fn is_only_in_snapshots(&self) -> bool {
        self.is_retained && self.holder >= Holder::Released
    }
}

/// A count in progress.
pub(super) struct Tally {
    sampling: Sampling,
    chunks_max: usize,
    chunks: BTreeMap<SampledChunk, ChunkUse>,
    /// Inline bytes by holder.
    inline: [u64; 5],
    /// Inline bytes that are retained for snapshots.
    retained_inline: u64,
    /// See [`WalkPage::shared`].
    shared: u64,
}

impl Tally {
    /// Starts a count that is exact for up to `chunks_max` distinct chunks.
    pub fn new(chunks_max: usize) -> Tally {
        Tally {
            sampling: Sampling::ALL,
            chunks_max,
            chunks: BTreeMap::new(),
            inline: [0; 5],
            retained_inline: 0,
            shared: 0,
        }
    }

    /// Returns which chunks are still of interest. They only become fewer.
    pub fn sampling(&self) -> Sampling {
        self.sampling
    }

    /// Adds chunks that a node stores.
    pub fn add_stored(&mut self, chunks: &[SampledChunk]) {
        for chunk in chunks {
            self.add(*chunk, Holder::Unreferenced, 0);
        }
    }

    /// Adds what a step of a shard's walk has found.
    pub fn add_walked(&mut self, page: &WalkPage) {
        for (chunk, holder, len) in &page.extents {
            let is_needed = *holder < Holder::Released;
            self.add(*chunk, *holder, if is_needed { *len } else { 0 });
        }
        for (sum, bytes) in self.inline.iter_mut().zip(page.inline) {
            *sum = sum.saturating_add(bytes);
        }
        self.shared = self.shared.saturating_add(page.shared);
    }

    /// Adds what a step of the walk of a shard's retained records has found.
    pub fn add_retained(&mut self, page: &WalkPage) {
        for (chunk, holder, _) in &page.extents {
            self.add(*chunk, *holder, 0);
            if let Some(known) = self.chunks.get_mut(chunk) {
                known.is_retained = true;
            }
        }
        let inline = page.inline[Holder::Released as usize];
        self.retained_inline = self.retained_inline.saturating_add(inline);
    }

    fn add(&mut self, chunk: SampledChunk, holder: Holder, named: u32) {
        if !self.sampling.selects(chunk) {
            return;
        }
        let known = self.chunks.entry(chunk).or_insert(ChunkUse {
            holder,
            named: 0,
            is_retained: false,
        });
        known.holder = known.holder.min(holder);
        known.named = known.named.saturating_add(named.into());
        while self.chunks.len() > self.chunks_max && self.sampling.0 < u64::MAX {
            let sampling = Sampling(self.sampling.0.saturating_mul(2));
            self.chunks.retain(|chunk, _| sampling.selects(*chunk));
            self.sampling = sampling;
        }
    }

    /// Returns the bytes that a chunk represents. One below the threshold stands for others like it.
    fn weight(&self, chunk: &SampledChunk) -> u64 {
        self.sampling.0.max(chunk.len.into())
    }

    /// Returns the bytes that only snapshots need.
    pub fn snapshot_bytes(&self) -> u64 {
        self.chunks
            .iter()
            .filter(|(_, known)| known.is_only_in_snapshots())
            .map(|(chunk, _)| self.weight(chunk))
            .fold(self.retained_inline, u64::saturating_add)
    }

    /// Returns the length of the chunks of each redundancy, whatever holds them.
    pub fn bytes_by_redundancy(&self) -> ChunkBytes {
        let mut bytes = ChunkBytes::default();
        for chunk in self.chunks.keys() {
            let sum = bytes.0.entry(chunk.redundancy).or_default();
            *sum = sum.saturating_add(self.weight(chunk));
        }
        bytes
    }

    /// Returns the other figures. Unreferenced chunks are known only if all nodes have listed theirs.
    pub fn finish(&self, has_all_nodes: bool) -> Content {
        let mut held = [0; 6];
        let mut saved = u128::from(self.shared);
        held[..5].copy_from_slice(&self.inline.map(u128::from));
        for (chunk, known) in &self.chunks {
            if known.is_only_in_snapshots() {
                continue;
            }
            let len = u128::from(chunk.len);
            let weight = u128::from(self.weight(chunk));
            held[known.holder as usize] += weight;
            saved += u128::from(known.named).saturating_sub(len) * weight / len;
        }
        let narrow = |bytes: u128| u64::try_from(bytes).unwrap_or(u64::MAX);
        let [live, versions, trash, uploads, released, unreferenced] = held.map(narrow);
        Content {
            live,
            versions,
            trash,
            uploads,
            released,
            unreferenced: has_all_nodes.then_some(unreferenced),
            inline: self
                .inline
                .into_iter()
                .fold(self.retained_inline, u64::saturating_add),
            dedup_saved: narrow(saved),
            is_estimate: self.sampling != Sampling::ALL,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use dfs_core::types::ChunkHash;

    fn chunk(number: u32, len: u32) -> SampledChunk {
        SampledChunk::new(ChunkHash::of(&number.to_be_bytes()).into(), len)
    }

    fn page(extents: Vec<(SampledChunk, Holder, u32)>) -> WalkPage {
        WalkPage {
            extents,
            ..WalkPage::default()
        }
    }

    #[test]
    fn a_chunk_counts_once_for_its_first_holder() {
        let mut tally = Tally::new(10);
        let [shared, cut, dropped, loose] = [100, 20, 4, 3].map(|len| chunk(len, len));
        for _copy in 0..3 {
            tally.add_stored(&[shared, cut, dropped, loose]);
        }
        tally.add_walked(&page(vec![
            (shared, Holder::Trash, 100),
            (shared, Holder::Live, 100),
            (shared, Holder::Released, 100),
            (cut, Holder::Version, 5),
            (dropped, Holder::Released, 4),
        ]));
        let content = tally.finish(true);
        let expected = Content {
            live: 100,
            versions: 20,
            released: 4,
            unreferenced: Some(3),
            dedup_saved: 100,
            ..Content::default()
        };
        assert_eq!((content, content.stored()), (expected, Some(127)));
        assert_eq!(tally.finish(false).stored(), None);
    }

    #[test]
    fn equal_content_with_two_redundancies_is_stored_twice() {
        let mut tally = Tally::new(10);
        let replicated = chunk(1, 100);
        let coded = SampledChunk {
            redundancy: "2+1".parse().unwrap(),
            ..replicated
        };
        tally.add_stored(&[replicated, coded, coded]);
        tally.add_walked(&page(vec![(coded, Holder::Live, 100)]));
        let content = tally.finish(true);
        assert_eq!((content.live, content.unreferenced), (100, Some(100)));
        let expected = [(replicated.redundancy, 100), (coded.redundancy, 100)];
        assert_eq!(tally.bytes_by_redundancy(), ChunkBytes(expected.into()));
    }

    #[test]
    fn snapshots_count_only_what_nothing_else_needs() {
        let mut tally = Tally::new(10);
        let chunks = [100, 20, 4].map(|len| chunk(len, len));
        tally.add_stored(&chunks);
        tally.add_walked(&page(vec![
            (chunks[0], Holder::Trash, 100),
            (chunks[1], Holder::Released, 20),
        ]));
        let mut retained = page(chunks.map(|it| (it, Holder::Released, it.len)).into());
        retained.inline[Holder::Released as usize] = 3;
        tally.add_retained(&retained);
        assert_eq!(tally.snapshot_bytes(), 27);
        let content = tally.finish(true);
        assert_eq!((content.stored(), content.inline), (Some(100), 3));
    }

    /// A sample by hash alone would have few of the large chunks, which hold most of the bytes.
    #[test]
    fn a_sample_estimates_chunks_of_very_different_sizes() {
        let mut tally = Tally::new(8_000);
        let mut exact = Tally::new(usize::MAX);
        for number in 0..60_000 {
            let len = if number % 99 == 0 { 16 << 20 } else { 60_000 };
            let chunk = chunk(number, len);
            let is_live = number % 2 == 0;
            let twice = page(vec![(chunk, Holder::Live, len); 2 * usize::from(is_live)]);
            for tally in [&mut tally, &mut exact] {
                tally.add_stored(&[chunk]);
                tally.add_walked(&twice);
            }
            assert!(tally.chunks.len() <= 8_000);
        }
        let estimate = tally.finish(true);
        let exact = exact.finish(true);
        assert!(estimate.is_estimate && !exact.is_estimate);
        let figures = |it: Content| [it.live, it.unreferenced.unwrap(), it.dedup_saved];
        for (estimate, exact) in figures(estimate).into_iter().zip(figures(exact)) {
            assert!(estimate.abs_diff(exact) < exact / 40, "{estimate} {exact}");
        }
    }
}

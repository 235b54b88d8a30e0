//! Pure: adds up what the nodes and shards report in a count, in bounded memory.
//!
//! The tally remembers each chunk with its first holder. When that would be too many chunks, it
//! halves the probability with which it keeps one, and scales the figures to match.

use dfs_proto::space::{Content, Holder, SampledChunk, Sampling, WalkPage};
use std::collections::BTreeMap;

/// A count in progress.
pub(super) struct Tally {
    sampling: Sampling,
    chunks_max: usize,
    /// Each chunk's first holder, and the bytes of it that files and uploads name.
    chunks: BTreeMap<SampledChunk, (Holder, u64)>,
    /// Inline bytes by holder.
    inline: [u64; 5],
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

    fn add(&mut self, chunk: SampledChunk, holder: Holder, named: u32) {
        if !self.sampling.selects(chunk) {
            return;
        }
        let known = self.chunks.entry(chunk).or_insert((holder, 0));
        *known = (known.0.min(holder), known.1.saturating_add(named.into()));
        while self.chunks.len() > self.chunks_max && self.sampling.0 < u64::MAX {
            let sampling = Sampling(self.sampling.0.saturating_mul(2));
            self.chunks.retain(|chunk, _| sampling.selects(*chunk));
            self.sampling = sampling;
        }
    }

    /// Returns the figures. Unreferenced chunks are known only if all nodes have listed theirs.
    pub fn finish(&self, has_all_nodes: bool) -> Content {
        let mut held = [0; 6];
        let mut saved = u128::from(self.shared);
        held[..5].copy_from_slice(&self.inline.map(u128::from));
        for (chunk, (holder, named)) in &self.chunks {
            // A chunk below the threshold represents that many bytes of chunks like it.
            let len = u128::from(chunk.len);
            let weight = len.max(self.sampling.0.into());
            held[*holder as usize] += weight;
            saved += u128::from(*named).saturating_sub(len) * weight / len;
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
            inline: self.inline.into_iter().fold(0, u64::saturating_add),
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
        SampledChunk::new(&ChunkHash::of(&number.to_be_bytes()), len)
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

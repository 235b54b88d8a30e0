//! Pure: decides which bytes of a file become new chunks. Planning the result again finds nothing.
//!
//! An extent with another redundancy becomes one chunk, so an entire chunk keeps its hash, and backups
//! and mirrors recognise it. Adjacent extents that are too short for the policy's erasure code are
//! merged if they are long enough together.

use dfs_core::limits::CHUNK_BYTES_DEFAULT;
use dfs_core::types::{Extent, Settings};
use std::ops::Range;

/// Takes the extents of a file in order.
pub(super) struct RewritePlanner {
    settings: Settings,
    /// A chunk that has the policy's code keeps it, even if it is below the policy's minimum.
    keeps_code: bool,
    /// A merged chunk takes no more extents once it has this size.
    merged_bytes: u64,
    /// Chunks with the right redundancy are rewritten too.
    rewrites_all: bool,
    /// The short extents that may be merged. It ends where the next extent starts.
    run: Range<u64>,
    spans: Vec<Range<u64>>,
}

impl RewritePlanner {
    /// Starts the plan for a file of `size` bytes.
    pub(super) fn new(settings: &Settings, size: u64, rewrites_all: bool) -> RewritePlanner {
        RewritePlanner {
            settings: *settings,
            // A busy gateway cuts the chunks of a slow upload short.
            keeps_code: settings.cold.is_some() || size >= settings.coded_bytes_min.into(),
            merged_bytes: settings.chunk_bytes.min(CHUNK_BYTES_DEFAULT),
            rewrites_all,
            run: 0..0,
            spans: Vec::new(),
        }
    }

    /// Adds the next extent.
    pub(super) fn push(&mut self, extent: &Extent) {
        let span = self.run.end..self.run.end + extent.bytes();
        let is_rewritten = extent.chunk().is_some_and(|range| {
            let present = range.chunk.redundancy;
            let is_kept = self.keeps_code && present == self.settings.redundancy;
            self.rewrites_all || !is_kept && present != self.settings.redundancy_of(range.chunk_len)
        });
        let stays_coded = !is_rewritten
            && extent
                .chunk()
                .is_some_and(|range| range.chunk.redundancy.is_erasure_coded());
        let may_merge = self.is_coded(self.merged_bytes)
            && !matches!(extent, Extent::Hole(_))
            && !stays_coded
            && !self.is_coded(extent.bytes());
        if !may_merge {
            self.end_run();
            self.run.start = span.end;
        }
        self.run.end = span.end;
        if is_rewritten {
            self.spans.push(span);
        }
        if self.run.end - self.run.start >= self.merged_bytes {
            self.end_run();
        }
    }

    /// Returns the spans of the file that become one chunk each, in order.
    pub(super) fn finish(mut self) -> Vec<Range<u64>> {
        self.end_run();
        self.spans
    }

    /// Replaces the spans in the run with the run itself, if that is long enough to be coded.
    fn end_run(&mut self) {
        if self.is_coded(self.run.end - self.run.start) {
            let before = self
                .spans
                .partition_point(|span| span.start < self.run.start);
            self.spans.truncate(before);
            self.spans.push(self.run.clone());
        }
        self.run.start = self.run.end;
    }

    /// Returns whether a new chunk of this length is erasure coded.
    fn is_coded(&self, bytes: u64) -> bool {
        self.settings.redundancy_of(bytes as u32).is_erasure_coded()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use dfs_core::limits::{CHUNK_BYTES_MAX, GROUP_BYTES, MIB};
    use dfs_core::types::{ChunkHash, ChunkId, ChunkRange, Redundancy};
    use proptest::prelude::*;

    fn chunk(redundancy: Redundancy, bytes: u64) -> Extent {
        let hash = ChunkHash([0; 32]);
        let redundancy = redundancy.for_chunk(bytes as u32);
        Extent::Chunk(ChunkRange::entire(
            ChunkId { hash, redundancy },
            bytes as u32,
        ))
    }

    fn plan(extents: &[Extent], settings: &Settings) -> Vec<Range<u64>> {
        let size = extents.iter().map(Extent::bytes).sum();
        let mut planner = RewritePlanner::new(settings, size, false);
        extents.iter().for_each(|extent| planner.push(extent));
        planner.finish()
    }

    fn redundancies() -> impl Strategy<Value = Redundancy> {
        prop::sample::select(vec!["1x", "3x", "2+1", "4+2", "14+2"])
            .prop_map(|text| text.parse().unwrap())
    }

    fn extents() -> impl Strategy<Value = Extent> {
        prop_oneof![
            1 => (1..1u64 << 40).prop_map(Extent::Hole),
            1 => Just(Extent::Inline("text".into())),
            9 => (redundancies(), 1..3 * MIB).prop_map(|(it, bytes)| chunk(it, bytes)),
            3 => (redundancies(), 1..=128u64).prop_map(|(it, groups)| chunk(it, 8 * MIB).slice(0, groups * GROUP_BYTES).unwrap()),
        ]
    }

    #[test]
    fn short_chunks_are_merged_only_if_the_result_is_coded() {
        let settings = Settings {
            redundancy: "4+2".parse().unwrap(),
            coded_bytes_min: 2 << 20,
            ..Settings::default()
        };
        let mut extents = vec![chunk(Redundancy::DEFAULT, MIB); 17];
        extents.push(chunk(Redundancy::DEFAULT, 3 * MIB));
        assert_eq!(plan(&extents, &settings), [0..16 * MIB, 17 * MIB..20 * MIB]);
        assert!(plan(&extents[..1], &settings).is_empty());
        assert!(plan(&extents, &Settings::default()).is_empty());
    }

    #[test]
    fn a_higher_minimum_replicates_only_the_coded_files_below_it() {
        let code = "4+2".parse().unwrap();
        let settings = Settings {
            redundancy: code,
            coded_bytes_min: 2 << 20,
            ..Settings::default()
        };
        let extents = vec![chunk(code, MIB); 2];
        assert!(plan(&extents, &settings).is_empty());
        assert_eq!(plan(&extents[..1], &settings).len(), 1);
    }

    proptest! {
        #[test]
        fn one_run_converts_everything_and_keeps_the_holes(
            extents in prop::collection::vec(extents(), 0..40),
            redundancy in redundancies(),
            chunk_bytes in prop::sample::select(vec![MIB, 2 * MIB, 16 * MIB, 64 * MIB]),
        ) {
            let settings = Settings { redundancy, chunk_bytes, ..Settings::default() };
            let mut spans = plan(&extents, &settings).into_iter().peekable();
            let mut rewritten = Vec::new();
            let mut end = 0;
            for extent in extents {
                end += extent.bytes();
                if spans.peek().is_none_or(|span| span.start >= end) {
                    rewritten.push(extent);
                    continue;
                }
                prop_assert!(!matches!(extent, Extent::Hole(_)));
                if let Some(span) = spans.next_if(|span| span.end == end) {
                    prop_assert!(span.end - span.start <= CHUNK_BYTES_MAX);
                    rewritten.push(chunk(redundancy, span.end - span.start));
                }
            }
            prop_assert_eq!(rewritten.iter().map(Extent::bytes).sum::<u64>(), end);
            for range in rewritten.iter().filter_map(Extent::chunk) {
                prop_assert_eq!(range.chunk.redundancy, redundancy.for_chunk(range.chunk_len));
            }
            prop_assert!(plan(&rewritten, &settings).is_empty());
        }
    }
}

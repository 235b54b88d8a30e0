//! Finds the data of a sparse local file with `SEEK_DATA` and `SEEK_HOLE`. Blocking.

use dfs_core::limits::{KIB, MIB};
use rustix::fs::{SeekFrom, seek};
use rustix::io::Errno;
use std::fs::File;
use std::ops::Range;

/// A smaller hole is stored as zeros. Keeping it would cost two extents and one more chunk.
const HOLE_BYTES_MIN: u64 = 64 * KIB;
/// After this many runs of data, only holes of `LARGE_HOLE_BYTES_MIN` are kept. That bounds the
/// extents of a fragmented file.
const RUNS_WITH_SMALL_HOLES_MAX: usize = 1_024;
const LARGE_HOLE_BYTES_MIN: u64 = MIB;

/// The parts of a file that must be read. Everything between them is a hole.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct DataRuns {
    /// In order, not empty and not adjacent.
    pub(crate) runs: Vec<Range<u64>>,
    /// The runs include holes that are too small to keep.
    pub(crate) has_filled_holes: bool,
}

impl DataRuns {
    /// Returns the layout of `size` bytes without holes.
    pub(crate) fn dense(size: u64) -> DataRuns {
        let mut dense = DataRuns::default();
        dense.add(0..size);
        dense
    }

    /// Scans the first `size` bytes of a file. If its file system cannot tell, it has no holes.
    pub(crate) fn scan(file: &File, size: u64) -> DataRuns {
        let mut found = DataRuns::default();
        let mut at = 0;
        while at < size {
            let start = match seek(file, SeekFrom::Data(at)) {
                Ok(start) if start < size => start,
                // No more data follows.
                Ok(_) | Err(Errno::NXIO) => break,
                Err(_) => return DataRuns::dense(size),
            };
            match seek(file, SeekFrom::Hole(start)) {
                Ok(end) if at <= start && start < end => at = end.min(size),
                _ => return DataRuns::dense(size),
            }
            found.add(start..at);
        }
        found.add(size..size);
        found
    }

    /// Returns the total length of the runs.
    pub(crate) fn bytes(&self) -> u64 {
        self.runs.iter().map(|run| run.end - run.start).sum()
    }

    /// Adds the next run, together with the hole before it if that is small.
    fn add(&mut self, mut run: Range<u64>) {
        let hole_bytes_min = if self.runs.len() < RUNS_WITH_SMALL_HOLES_MAX {
            HOLE_BYTES_MIN
        } else {
            LARGE_HOLE_BYTES_MIN
        };
        let hole_bytes = run.start - self.runs.last().map_or(0, |last| last.end);
        if hole_bytes < hole_bytes_min {
            self.has_filled_holes |= hole_bytes > 0;
            run.start = self.runs.pop().map_or(0, |last| last.start);
        }
        if !run.is_empty() {
            self.runs.push(run);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::FileExt;

    fn scan(size: u64, data_at: &[u64]) -> DataRuns {
        let file = tempfile::tempfile().unwrap();
        file.set_len(size).unwrap();
        for offset in data_at {
            file.write_all_at(&[1; 4_096], *offset).unwrap();
        }
        DataRuns::scan(&file, size)
    }

    #[test]
    fn large_holes_are_kept_and_small_ones_filled() {
        assert_eq!(scan(100 << 30, &[]), DataRuns::default());
        assert_eq!(scan(8_192, &[0, 4_096]), DataRuns::dense(8_192));
        let found = scan(9 * MIB, &[8_192, MIB, MIB + 8_192]);
        assert_eq!(found.runs, [0..12_288, MIB..MIB + 12_288]);
        assert!(found.has_filled_holes);
        assert_eq!(scan(8_192, &[0]).runs, DataRuns::dense(8_192).runs);
    }

    #[test]
    fn many_small_holes_do_not_become_many_extents() {
        let mut found = DataRuns::default();
        for start in (0..100_000).map(|index| index * 128 * KIB) {
            found.add(start..start + 4_096);
        }
        assert_eq!(found.runs.len(), RUNS_WITH_SMALL_HOLES_MAX);
        found.add(1 << 40..(1 << 40) + 1);
        assert_eq!(found.runs.len(), RUNS_WITH_SMALL_HOLES_MAX + 1);
    }
}

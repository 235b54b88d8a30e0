//! Pure: decides what to fetch ahead of a reader. As in Linux, the window starts small and doubles
//! while reads are sequential, so that a random read costs nothing extra.

use dfs_core::limits::{GROUP_BYTES, KIB};
use std::ops::Range;

/// The first window.
const WINDOW_BYTES_MIN: u64 = 256 * KIB;

/// The recent reads of one version.
#[derive(Debug, Default)]
pub(super) struct ReadAhead {
    window_bytes_max: u64,
    /// 0: reads are not sequential.
    window_bytes: u64,
    /// Where the sequential reads have arrived; `None` before the first read.
    position: Option<u64>,
    /// The end of what has been requested ahead of them.
    requested: u64,
}

impl ReadAhead {
    pub(super) fn new(window_bytes_max: u64) -> ReadAhead {
        ReadAhead {
            window_bytes_max,
            ..ReadAhead::default()
        }
    }

    /// Records a read, and returns the bytes to fetch now. They may be none, or beyond the end.
    pub(super) fn after(&mut self, read: &Range<u64>) -> Range<u64> {
        // Concurrent reads of one stream, such as the kernel's, arrive slightly out of order.
        let is_near = |position: &u64| position.abs_diff(read.start) <= self.window_bytes / 2;
        let Some(position) = self.position.filter(is_near) else {
            *self = ReadAhead::new(self.window_bytes_max);
            self.position = Some(read.end);
            return 0..0;
        };
        let position = *self.position.insert(position.max(read.end));
        let start = self.requested.max(position);
        // Refill once half is consumed, so that requests are large and none is awaited.
        if start - position > self.window_bytes / 2 {
            return 0..0;
        }
        let doubled = 2 * self.window_bytes.max(read.end - read.start);
        self.window_bytes = doubled.max(WINDOW_BYTES_MIN).min(self.window_bytes_max);
        let end = position.saturating_add(self.window_bytes);
        self.requested = start.max(end - end % GROUP_BYTES);
        start..self.requested
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use dfs_core::limits::MIB;

    #[test]
    fn sequential_reads_are_covered_once_and_within_the_window() {
        let (mut ahead, mut requested, mut farthest) = (ReadAhead::new(MIB), 8 * KIB, 0);
        for start in (0..8 * MIB).step_by(4 * KIB as usize) {
            let read = start..start + 4 * KIB;
            assert!(read.end <= requested);
            let more = ahead.after(&read);
            if !more.is_empty() {
                assert_eq!(more.start, requested);
                (requested, farthest) = (more.end, more.end - read.end);
            }
        }
        assert!((MIB / 2..=MIB).contains(&farthest), "{farthest}");
    }

    #[test]
    fn random_reads_fetch_nothing_ahead() {
        let mut ahead = ReadAhead::new(MIB);
        assert!(ahead.after(&(0..10)).is_empty());
        assert!(!ahead.after(&(10..20)).is_empty());
        for start in [9 * MIB, MIB, MIB + 100, 0] {
            assert!(ahead.after(&(start..start + 10)).is_empty());
        }
    }
}

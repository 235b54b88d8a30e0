//! Pure: decides how far to fetch ahead of a consumer. As in Linux, the window doubles whenever the
//! consumer catches up, so a slow consumer holds little memory and a random read costs nothing extra.

use dfs_core::limits::{GROUP_BYTES, KIB, MIB};
use std::ops::Range;

/// The largest window of a gateway's stream or a handle. It saturates a fast local network.
pub(crate) const READ_AHEAD_BYTES_DEFAULT: u64 = 16 * MIB;
/// The first window of positional reads.
const WINDOW_BYTES_MIN: u64 = 256 * KIB;
/// A window is fetched in about this many pieces, because a piece is usable only once it is complete.
const PIECES_PER_WINDOW: u64 = 4;
/// With smaller pieces, the cost of each request would dominate.
const PIECE_BYTES_MIN: u64 = 512 * KIB;

/// The read-ahead window of one consumer.
#[derive(Debug, Default)]
pub(crate) struct ReadAhead {
    window_bytes_max: u64,
    /// 0: reads are not sequential.
    window_bytes: u64,
    /// Where the sequential reads have arrived; `None` before the first read.
    position: Option<u64>,
    /// The end of what has been requested ahead of them.
    requested: u64,
}

impl ReadAhead {
    /// Creates a window of `window_bytes` that may grow to `window_bytes_max`.
    pub(crate) fn new(window_bytes: u64, window_bytes_max: u64) -> ReadAhead {
        ReadAhead {
            window_bytes_max,
            window_bytes,
            ..ReadAhead::default()
        }
    }

    /// Creates a window that has its full size from the start.
    pub(super) fn fixed(window_bytes: u64) -> ReadAhead {
        ReadAhead::new(window_bytes, window_bytes)
    }

    pub(super) fn limited_to(self, bytes: u64) -> ReadAhead {
        ReadAhead::new(
            self.window_bytes.min(bytes),
            self.window_bytes_max.min(bytes),
        )
    }

    pub(super) fn window_bytes(&self) -> u64 {
        self.window_bytes
    }

    /// Returns whether the last read has followed the one before it.
    pub(super) fn is_sequential(&self) -> bool {
        self.window_bytes > 0
    }

    /// Returns whether reads have been sequential for long enough to open the window fully.
    pub(super) fn is_scanning(&self) -> bool {
        self.window_bytes > 0 && self.window_bytes == self.window_bytes_max
    }

    /// Returns the most bytes to fetch with one request: a multiple of the verification group.
    pub(super) fn piece_bytes(&self) -> u64 {
        let bytes = self.window_bytes / PIECES_PER_WINDOW;
        bytes.next_power_of_two().max(PIECE_BYTES_MIN)
    }

    /// Doubles the window, because the consumer has caught up.
    pub(super) fn grow(&mut self) {
        let doubled = WINDOW_BYTES_MIN.max(2 * self.window_bytes);
        self.window_bytes = doubled.min(self.window_bytes_max);
    }

    /// Records a positional read, and returns the bytes to fetch now: perhaps none, or beyond the end.
    pub(super) fn after(&mut self, read: &Range<u64>) -> Range<u64> {
        // Concurrent reads of one stream, such as the kernel's, arrive slightly out of order.
        let is_near = |position: &u64| position.abs_diff(read.start) <= self.window_bytes / 2;
        let Some(position) = self.position.filter(is_near) else {
            *self = ReadAhead::new(0, self.window_bytes_max);
            self.position = Some(read.end);
            return 0..0;
        };
        let position = *self.position.insert(position.max(read.end));
        let start = self.requested.max(position);
        // Refill once half is consumed, so that requests are large and none is awaited.
        if start - position > self.window_bytes / 2 {
            return 0..0;
        }
        self.window_bytes = self.window_bytes.max(read.end - read.start);
        self.grow();
        let end = position.saturating_add(self.window_bytes);
        self.requested = start.max(end - end % GROUP_BYTES);
        start..self.requested
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sequential_reads_are_covered_once_and_within_the_window() {
        let mut ahead = ReadAhead::new(0, MIB);
        let mut requested = 8 * KIB;
        let mut farthest = 0;
        for start in (0..8 * MIB).step_by(4 * KIB as usize) {
            let read = start..start + 4 * KIB;
            assert!(read.end <= requested);
            let more = ahead.after(&read);
            if !more.is_empty() {
                assert_eq!(more.start, requested);
                requested = more.end;
                farthest = more.end - read.end;
            }
        }
        assert!((MIB / 2..=MIB).contains(&farthest), "{farthest}");
    }

    #[test]
    fn random_reads_fetch_nothing_ahead() {
        let mut ahead = ReadAhead::new(0, MIB);
        assert!(ahead.after(&(0..10)).is_empty());
        assert!(!ahead.after(&(10..20)).is_empty());
        for start in [9 * MIB, MIB, MIB + 100, 0] {
            assert!(ahead.after(&(start..start + 10)).is_empty());
        }
    }
}

//! The timestamps of files and directories.

use crate::values::ids::WallTime;
use serde::{Deserialize, Serialize};

const NANOS_PER_SECOND: u32 = 1_000_000_000;
const NANOS_PER_MILLI: u32 = 1_000_000;

/// A point in time with nanosecond resolution, like POSIX's `struct timespec`. It holds every time
/// that a local file system can, including those before 1970.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
#[serde(try_from = "(i64, u32)", into = "(i64, u32)")]
pub struct Timestamp {
    seconds: i64,
    nanos: u32,
}

impl Timestamp {
    /// The earliest timestamp.
    pub const MIN: Timestamp = Timestamp {
        seconds: i64::MIN,
        nanos: 0,
    };

    /// Returns the time `nanos` after the start of a second, which is counted from 1970 UTC. So
    /// -1.25 s is `new(-2, 750_000_000)`. Returns `None` unless `nanos` is less than a second.
    pub fn new(seconds: i64, nanos: u32) -> Option<Timestamp> {
        (nanos < NANOS_PER_SECOND).then_some(Timestamp { seconds, nanos })
    }

    /// Returns the seconds since 1970 UTC, rounded down.
    pub fn seconds(self) -> i64 {
        self.seconds
    }

    /// Returns the nanoseconds since the start of the second.
    pub fn nanos(self) -> u32 {
        self.nanos
    }

    /// Returns the time `ms` later, rounded down to a millisecond and saturating.
    pub fn plus_ms(self, ms: u64) -> Timestamp {
        WallTime(self.wall_time().0.saturating_add_unsigned(ms)).into()
    }

    /// Returns the time in milliseconds, rounded down and saturating.
    pub fn wall_time(self) -> WallTime {
        let millis = i64::from(self.nanos / NANOS_PER_MILLI);
        WallTime(self.seconds.saturating_mul(1_000).saturating_add(millis))
    }
}

impl From<WallTime> for Timestamp {
    fn from(time: WallTime) -> Timestamp {
        Timestamp {
            seconds: time.0.div_euclid(1_000),
            nanos: time.0.rem_euclid(1_000) as u32 * NANOS_PER_MILLI,
        }
    }
}

impl TryFrom<(i64, u32)> for Timestamp {
    type Error = &'static str;

    fn try_from((seconds, nanos): (i64, u32)) -> Result<Timestamp, &'static str> {
        Timestamp::new(seconds, nanos).ok_or("the nanoseconds of a timestamp exceed a second")
    }
}

impl From<Timestamp> for (i64, u32) {
    fn from(time: Timestamp) -> (i64, u32) {
        (time.seconds, time.nanos)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_time_before_1970_rounds_down() {
        let time = Timestamp::from(WallTime(-1_250));
        assert_eq!(Some(time), Timestamp::new(-2, 750_000_000));
        assert_eq!(time.wall_time(), WallTime(-1_250));
    }

    #[test]
    fn excess_nanoseconds_do_not_decode() {
        let bytes = crate::codec::encode(&(0i64, NANOS_PER_SECOND));
        assert!(crate::codec::decode::<Timestamp>(&bytes).is_err());
    }
}

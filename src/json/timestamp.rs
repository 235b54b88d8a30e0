//! Pure: formats times as RFC 3339.

use dfs_core::types::WallTime;
use serde::Serializer;
use std::fmt;

/// Displays a time as RFC 3339 in UTC: with milliseconds for JSON, without them for text output.
#[derive(Clone, Copy)]
pub struct Time {
    at: WallTime,
    digits: usize,
}

impl Time {
    pub fn exact(at: WallTime) -> Self {
        Time { at, digits: 3 }
    }

    pub fn human(at: WallTime) -> Self {
        Time { at, digits: 0 }
    }
}

impl serde::Serialize for Time {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl fmt::Display for Time {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // A time outside the years -9999 to 9999 is clamped to that range, which the formatter
        // requires. The last second at each end is excluded, because not all of its fractions are
        // in range.
        let min = jiff::Timestamp::MIN.as_second() * 1_000 + 1_000;
        let max = jiff::Timestamp::MAX.as_second() * 1_000 - 1_000;
        let ms = self.at.0.clamp(min, max);
        let time = jiff::Timestamp::from_millisecond(ms).unwrap_or(jiff::Timestamp::UNIX_EPOCH);
        write!(f, "{time:.digits$}", digits = self.digits)
    }
}

/// Serializes a time as RFC 3339 with milliseconds.
pub fn time<S: Serializer>(at: &WallTime, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.collect_str(&Time::exact(*at))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_are_utc_with_milliseconds() {
        let at = WallTime(1_700_000_000_007);
        assert_eq!(Time::exact(at).to_string(), "2023-11-14T22:13:20.007Z");
        assert_eq!(Time::human(at).to_string(), "2023-11-14T22:13:20Z");
        assert_eq!(
            Time::exact(WallTime(0)).to_string(),
            "1970-01-01T00:00:00.000Z"
        );
        assert_eq!(
            Time::exact(WallTime(-1)).to_string(),
            "1969-12-31T23:59:59.999Z"
        );
    }

    #[test]
    fn out_of_range_times_are_clamped() {
        assert_eq!(
            Time::human(WallTime(i64::MAX)).to_string(),
            "9999-12-30T21:59:59Z"
        );
        assert!(
            Time::exact(WallTime(i64::MIN))
                .to_string()
                .starts_with("-009999")
        );
    }
}

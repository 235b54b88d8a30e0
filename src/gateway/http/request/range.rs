//! Pure: parses `Range` (RFC 9110, section 14).

use std::ops::Range;

/// The bytes of a file that a request asks for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Selection {
    All,
    /// Not empty, and within the file.
    Part(Range<u64>),
    Unsatisfiable,
}

/// Applies a header to a file of `size` bytes. A malformed header, or one with several ranges,
/// selects all of it, as the RFC allows.
pub(crate) fn select(header: &str, size: u64) -> Selection {
    let Some((unit, range)) = header.split_once('=') else {
        return Selection::All;
    };
    let ends = range.trim().split_once('-');
    let Some((first, last)) = ends.filter(|_| unit.eq_ignore_ascii_case("bytes")) else {
        return Selection::All;
    };
    let range = match (number(first), number(last)) {
        (Some(first), Some(last)) if first <= last => first..size.min(last.saturating_add(1)),
        (Some(first), None) if last.is_empty() => first..size,
        // The RFC calls this satisfiable, but no Content-Range can describe it.
        (None, Some(1..)) if size == 0 => return Selection::All,
        (None, Some(suffix)) if first.is_empty() => size.saturating_sub(suffix)..size,
        _ => return Selection::All,
    };
    if range.is_empty() {
        Selection::Unsatisfiable
    } else {
        Selection::Part(range)
    }
}

/// Parses digits. A number that overflows is beyond the end of every file.
fn number(text: &str) -> Option<u64> {
    let is_number = !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit());
    is_number.then(|| text.parse().unwrap_or(u64::MAX))
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn each_form_of_range_selects_its_bytes() {
        use Selection::{All, Part, Unsatisfiable};
        for (header, size, expected) in [
            ("bytes=2-4", 10, Part(2..5)),
            ("bytes=2-", 10, Part(2..10)),
            ("bytes=-3", 10, Part(7..10)),
            ("bytes=-30", 10, Part(0..10)),
            ("bytes=9-99999999999999999999", 10, Part(9..10)),
            ("bytes=10-", 10, Unsatisfiable),
            ("bytes=-0", 10, Unsatisfiable),
            ("bytes=0-", 0, Unsatisfiable),
            ("bytes=-1", 0, All),
            ("bytes=4-2", 10, All),
            ("bytes=0-1,4-5", 10, All),
            ("lines=0-1", 10, All),
        ] {
            assert_eq!(select(header, size), expected, "{header} of {size}");
        }
    }

    proptest! {
        #[test]
        fn a_part_is_within_the_file(header in "bytes=[0-9, +-]{0,6}", size in 0..200u64) {
            if let Selection::Part(part) = select(&header, size) {
                prop_assert!(part.start < part.end && part.end <= size);
            }
        }
    }
}

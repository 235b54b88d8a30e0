//! Pure: where a shard's keys end in a directory that is divided by name range.

use crate::schema::ranges::Layout;

/// Returns the first key after `position` that belongs to another name range. Both are relative to the
/// divided directory.
///
/// The owner changes at each boundary. It also changes around the keys of a directory whose name is a
/// prefix of a boundary: `a` is stored before `a-b`, but `a/x` is listed after it.
pub(super) fn next_foreign_key(layout: &Layout, position: &[u8]) -> Option<Vec<u8>> {
    let intervals = layout.intervals();
    let mut candidates = Vec::new();
    for name in intervals
        .iter()
        .flat_map(|it| it.start.iter().chain(&it.end))
    {
        let name = name.as_bytes();
        candidates.push(name.to_vec());
        for len in (0..name.len()).filter(|len| name[*len] < b'/') {
            candidates.extend([b"/", b"0"].map(|next| [&name[..len], next].concat()));
        }
    }
    let is_foreign = |key: &Vec<u8>| {
        let name = key.strip_suffix(b"/").unwrap_or(key);
        key[..] > *position && !intervals.iter().any(|it| it.contains(name))
    };
    candidates.into_iter().filter(is_foreign).min()
}

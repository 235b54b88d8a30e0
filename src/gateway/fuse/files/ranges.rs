//! Pure: the byte ranges that local owners have locked in one file, with the rules of `fcntl`.

use dfs_client::{ByteRange, RangeMode};
use serde::{Deserialize, Serialize};

/// What holds a lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(super) enum Owner {
    /// A process or an open file description, by the kernel's lock owner.
    Fcntl(u64),
    /// A descriptor, by its handle. The kernel's lock owner would not do: it is reused at once,
    /// possibly before the RELEASE that ends its lock has arrived.
    Flock(u64),
}

/// One locked range.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Locked {
    pub owner: Owner,
    pub range: ByteRange,
    pub mode: RangeMode,
    pub pid: u32,
}

/// The ranges of one owner are disjoint, and those of one mode do not touch.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct Ranges(Vec<Locked>);

impl Ranges {
    pub(super) fn count(&self) -> usize {
        self.0.len()
    }

    /// Adds the ranges of other owners.
    pub(super) fn extend(&mut self, other: Ranges) {
        self.0.extend(other.0);
    }

    /// Returns the first lock of another owner that conflicts with `wanted`.
    pub(super) fn blocker(&self, wanted: &Locked) -> Option<Locked> {
        let blocks = |held: &&Locked| {
            held.owner != wanted.owner
                && held.range.overlaps(wanted.range)
                && held.mode.conflicts_with(wanted.mode)
        };
        let blockers = self.0.iter().filter(blocks);
        blockers.min_by_key(|held| held.range.start).copied()
    }

    pub(super) fn of(&self, owner: Owner) -> impl Iterator<Item = &Locked> {
        self.0.iter().filter(move |held| held.owner == owner)
    }

    /// Replaces the owner's locks in the range. The caller has checked for conflicts.
    pub(super) fn lock(&mut self, mut new: Locked) {
        self.unlock(new.owner, new.range);
        self.0.retain(|held| {
            let touches = held.range.end == new.range.start || held.range.start == new.range.end;
            let joins = touches && (held.owner, held.mode) == (new.owner, new.mode);
            if joins {
                new.range.start = new.range.start.min(held.range.start);
                new.range.end = new.range.end.max(held.range.end);
            }
            !joins
        });
        self.0.push(new);
    }

    pub(super) fn unlock(&mut self, owner: Owner, cut: ByteRange) {
        for held in std::mem::take(&mut self.0) {
            if held.owner != owner || !held.range.overlaps(cut) {
                self.0.push(held);
                continue;
            }
            for (start, end) in [(held.range.start, cut.start), (cut.end, held.range.end)] {
                if start < end {
                    let range = ByteRange { start, end };
                    self.0.push(Locked { range, ..held });
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const BYTES: usize = 12;

    proptest! {
        #[test]
        fn ranges_behave_like_a_lock_on_each_byte(
            steps in prop::collection::vec((0..3usize, 0..BYTES, 1..BYTES, 0..3usize), 0..40)
        ) {
            let mut ranges = Ranges::default();
            let mut model = [[None; BYTES]; 3];
            for (who, start, len, mode) in steps {
                let owner = Owner::Fcntl(who as u64);
                let end = BYTES.min(start + len);
                let range = ByteRange { start: start as u64, end: end as u64 };
                let mode = [None, Some(RangeMode::Shared), Some(RangeMode::Exclusive)][mode];
                match mode {
                    None => ranges.unlock(owner, range),
                    Some(mode) => {
                        let others = (0..3).filter(|other| *other != who);
                        let mut held = others.flat_map(|other| model[other][start..end].to_vec());
                        let is_blocked = held.any(|it| it.is_some_and(|it| mode.conflicts_with(it)));
                        let wanted = Locked { owner, range, mode, pid: 0 };
                        prop_assert_eq!(ranges.blocker(&wanted).is_some(), is_blocked);
                        if is_blocked {
                            continue;
                        }
                        ranges.lock(wanted);
                    }
                }
                model[who][start..end].fill(mode);

                let mut bytes = [None; BYTES];
                for held in ranges.of(owner) {
                    bytes[held.range.start as usize..held.range.end as usize].fill(Some(held.mode));
                }
                prop_assert_eq!(bytes, model[who]);
                let runs = bytes.chunk_by(|a, b| a == b).filter(|run| run[0].is_some());
                prop_assert_eq!(ranges.of(owner).count(), runs.count());
            }
        }
    }
}

//! Pure: derives the state of a mirror from the snapshots of its two sides.
//!
//! A snapshot is named `mirror-ID-TIME`, where ID stands for both clusters and both paths, in order.
//! A mirror also accepts the snapshots of the reverse mirror as its base, so that failing back is
//! incremental. If entries have failed, the target's snapshot is `mirror-ID-TIME-partial`.

use dfs_core::codec;
use dfs_core::types::{ChunkHash, ClusterId, DfsPath, SnapshotOrigin};
use dfs_proto::SnapshotInfo;

/// Ends the name of a target's snapshot that lacks entries of the source's.
pub const PARTIAL_SUFFIX: &str = "-partial";

/// One side of a mirror.
pub(super) type MirrorEnd<'a> = (ClusterId, &'a DfsPath);

/// The snapshots that a mirror and its reverse have left.
pub(super) struct MirrorHistory {
    /// `mirror-ID-`
    pub(super) prefix: String,
    /// Oldest first.
    pub(super) source: Vec<SnapshotInfo>,
    pub(super) target: Vec<SnapshotInfo>,
    /// The target also has snapshots of another mirror.
    pub(super) has_other_mirror: bool,
}

impl MirrorHistory {
    /// Selects the mirror's own from all snapshots of both sides, which are ordered oldest first.
    pub(super) fn new(
        from: MirrorEnd<'_>,
        to: MirrorEnd<'_>,
        mut source: Vec<SnapshotInfo>,
        mut target: Vec<SnapshotInfo>,
    ) -> MirrorHistory {
        let prefix = name_prefix(from, to);
        let reverse = name_prefix(to, from);
        let is_mirrors = |it: &SnapshotInfo| it.attrs.origin == SnapshotOrigin::Mirror;
        let is_own = |it: &SnapshotInfo| {
            let name = it.name.as_str();
            is_mirrors(it) && (name.starts_with(&prefix) || name.starts_with(&reverse))
        };
        let has_other_mirror = target.iter().any(|it| is_mirrors(it) && !is_own(it));
        source.retain(is_own);
        target.retain(is_own);
        MirrorHistory {
            prefix,
            source,
            target,
            has_other_mirror,
        }
    }

    /// Returns whether a run in this direction has created the snapshot.
    pub(super) fn is_forward(&self, snapshot: &SnapshotInfo) -> bool {
        snapshot.name.as_str().starts_with(&self.prefix)
    }

    /// Returns the target's snapshot of the same name, or its partial one.
    pub(super) fn copy_of(&self, snapshot: &SnapshotInfo) -> Option<&SnapshotInfo> {
        let name = snapshot.name.as_str();
        let is_copy = |it: &&SnapshotInfo| {
            let rest = it.name.as_str().strip_prefix(name);
            rest.is_some_and(|rest| rest.is_empty() || rest == PARTIAL_SUFFIX)
        };
        self.target.iter().find(is_copy)
    }

    /// Returns whether the target has all of a snapshot.
    pub(super) fn is_complete(&self, snapshot: &SnapshotInfo) -> bool {
        self.target.iter().any(|it| it.name == snapshot.name)
    }

    /// Returns the source's snapshots that the target has too, newest first. The first is the *base*.
    pub(super) fn common(&self) -> Vec<&SnapshotInfo> {
        self.source
            .iter()
            .rev()
            .filter(|it| self.copy_of(it).is_some())
            .collect()
    }

    /// Returns the snapshots of the runs since the base, none of which has completed, newest first.
    pub(super) fn pending(&self) -> Vec<SnapshotInfo> {
        let newer = self
            .source
            .iter()
            .rev()
            .take_while(|it| self.copy_of(it).is_none());
        newer.filter(|it| self.is_forward(it)).cloned().collect()
    }

    /// Returns the source's snapshots from which the target may have settings, newest first: the newest
    /// complete one, and those of all later runs.
    pub(super) fn since_complete(&self) -> Vec<&SnapshotInfo> {
        let start = self.source.iter().rposition(|it| self.is_complete(it));
        let all = self.source[start.unwrap_or(0)..].iter().rev();
        all.filter(|it| self.is_forward(it) || self.copy_of(it).is_some())
            .collect()
    }

    /// Returns the source's snapshots that are superseded. Those that it has received as a target, and
    /// that only it has, stay: they are the history that `--keep` has asked for.
    pub(super) fn obsolete_in_source(&self) -> Vec<SnapshotInfo> {
        let from_base = self
            .source
            .iter()
            .rev()
            .skip_while(|it| self.copy_of(it).is_none());
        // Failing back starts from the newest complete one.
        let complete = self.source.iter().rfind(|it| self.is_complete(it));
        let older = from_base
            .skip(1)
            .filter(|it| Some(*it) != complete)
            .filter(|it| self.is_forward(it) || self.copy_of(it).is_some());
        older
            .cloned()
            .chain(self.pending().into_iter().skip(1))
            .collect()
    }

    /// Returns the target's snapshots that precede its `keep` newest complete ones up to the base, and
    /// the partial ones that precede the base.
    pub(super) fn obsolete_in_target(&self, keep: usize) -> Vec<SnapshotInfo> {
        let base = self.common().first().and_then(|base| self.copy_of(base));
        let from_base = self.target.iter().rev().skip_while(|it| Some(*it) != base);
        let mut complete = 0;
        let is_obsolete = |it: &&SnapshotInfo| {
            if it.name.as_str().ends_with(PARTIAL_SUFFIX) {
                return Some(*it) != base;
            }
            complete += 1;
            complete > keep.max(1)
        };
        from_base.filter(is_obsolete).cloned().collect()
    }
}

/// Returns `mirror-ID-`. This must never change, or running mirrors would lose their bases.
fn name_prefix(from: MirrorEnd<'_>, to: MirrorEnd<'_>) -> String {
    let hash = ChunkHash::of(&codec::encode(&(from, to))[1..]).to_string();
    format!("mirror-{}-", &hash[..12])
}

#[cfg(test)]
mod tests {
    use super::*;
    use dfs_core::types::{Name, SnapshotId, Uid, WallTime};
    use dfs_proto::SnapshotAttrs;

    /// Each letter is a snapshot: a lowercase one of this mirror, an uppercase one of its reverse.
    /// In the target, `p` and `q` are partial.
    fn history(source: &str, target: &str) -> MirrorHistory {
        let root = DfsPath::root();
        let [from, to] = [1, 2].map(|byte| (ClusterId([byte; 16]), &root));
        let snapshot = |letter: char, suffix: &str| {
            let suffix = if "pq".contains(letter) { suffix } else { "" };
            let prefix = if letter.is_lowercase() {
                name_prefix(from, to)
            } else {
                name_prefix(to, from)
            };
            SnapshotInfo {
                name: Name::parse(&format!("{prefix}{letter}{suffix}")).unwrap(),
                attrs: SnapshotAttrs {
                    id: SnapshotId(letter.into()),
                    created: WallTime(0),
                    author: Uid(0),
                    entries: 0,
                    bytes: 0,
                    origin: SnapshotOrigin::Mirror,
                    temporary: false,
                },
            }
        };
        let [source, target] = [(source, ""), (target, PARTIAL_SUFFIX)]
            .map(|(all, suffix)| all.chars().map(|it| snapshot(it, suffix)).collect());
        MirrorHistory::new(from, to, source, target)
    }

    fn letters(all: Vec<SnapshotInfo>) -> String {
        all.iter()
            .filter_map(|it| char::from_u32(it.attrs.id.0 as u32))
            .collect()
    }

    #[test]
    fn the_base_and_the_newest_pending_snapshot_are_never_obsolete() {
        // The source, the target; the pending snapshots; the obsolete ones of each side.
        for [source, target, pending, in_source, in_target] in [
            ["a", "", "a", "", ""],
            ["bc", "ab", "c", "", "a"],
            ["bcd", "b", "dc", "c", ""],
            ["bcd", "bd", "", "cb", "b"],
            ["bpq", "abpq", "", "p", "pa"],
            ["bpr", "bpr", "", "pb", "pb"],
            // Failing back, after the reverse mirror has left C unfinished.
            ["AB", "BC", "", "", ""],
            ["ABd", "BCd", "", "B", "CB"],
            ["BC", "B", "", "", ""],
        ] {
            let history = history(source, target);
            let found = [
                history.pending(),
                history.obsolete_in_source(),
                history.obsolete_in_target(1),
            ];
            assert_eq!(
                found.map(letters),
                [pending, in_source, in_target],
                "{source} {target}"
            );
        }
    }
}

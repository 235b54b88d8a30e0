//! Pure: the renames that lead from an old state of a tree to its present one. All paths are relative.

use dfs_core::types::{DfsPath, Name};
use std::collections::{BTreeMap, HashMap};

/// Maps the paths of the old state to the present ones, and back. What is below a renamed directory
/// moves with it, unless it was renamed itself.
#[derive(Clone, Debug, Default)]
pub(crate) struct RenameMap {
    /// The present path of each renamed entry, by its old one.
    present: HashMap<DfsPath, DfsPath>,
    /// The reverse, sorted so that the entries below a directory are adjacent.
    former: BTreeMap<String, DfsPath>,
}

impl RenameMap {
    pub(crate) fn is_empty(&self) -> bool {
        self.present.is_empty()
    }

    /// Records where an entry is in the end, without moving other records.
    pub(crate) fn insert(&mut self, former: DfsPath, present: DfsPath) {
        self.former.insert(present.to_string(), former.clone());
        self.present.insert(former, present);
    }

    /// Records one rename, or the two halves of an exchange. Each is an old path and a new one.
    pub(in crate::tree) fn apply(&mut self, moves: &[(DfsPath, DfsPath)]) {
        let mut records = Vec::new();
        for (former, to) in moves {
            records.push((former.clone(), to.clone()));
            let Some(from) = self.present_path(former) else {
                continue;
            };
            for (path, below) in self.below(&from) {
                let moved = DfsPath::try_from(format!("{to}{}", &path[from.as_str().len()..]));
                records.extend(moved.map(|moved| (below.clone(), moved)));
            }
        }
        for (former, _) in &records {
            if let Some(path) = self.present.remove(former) {
                self.former.remove(path.as_str());
            }
        }
        for (former, present) in records {
            self.insert(former, present);
        }
    }

    /// Returns where an entry of the old state is now; `None` if that path is too long.
    pub(in crate::tree) fn present_path(&self, former: &DfsPath) -> Option<DfsPath> {
        if self.is_empty() {
            return Some(former.clone());
        }
        translate(former, |path| self.present.get(path))
    }

    /// Returns the old path of what is at `present` now; `None` if the name was vacated.
    pub(crate) fn former_path(&self, present: &DfsPath) -> Option<DfsPath> {
        if self.is_empty() {
            return Some(present.clone());
        }
        let former = translate(present, |path| self.former.get(path.as_str()))?;
        (self.present_path(&former)? == *present).then_some(former)
    }

    /// Returns whether the entry `name` of the old directory `dir` was renamed.
    pub(super) fn has_left(&self, dir: &DfsPath, name: &Name) -> bool {
        dir.join(name)
            .is_ok_and(|it| self.present.contains_key(&it))
    }

    /// Returns the names that renames have given in a directory, in order, with their old paths.
    pub(super) fn arrivals(&self, dir: &DfsPath) -> Vec<(Name, DfsPath)> {
        let start = dir.as_str().trim_end_matches('/').len() + 1;
        let named = |(path, former): (&String, &DfsPath)| {
            Some((Name::parse(&path[start..]).ok()?, former.clone()))
        };
        let children = self.below(dir).filter(|it| !it.0[start..].contains('/'));
        children.filter_map(named).collect()
    }

    fn below(&self, dir: &DfsPath) -> impl Iterator<Item = (&String, &DfsPath)> + use<'_> {
        let head = dir.as_str().trim_end_matches('/');
        // `0` follows `/`.
        self.former.range(format!("{head}/")..format!("{head}0"))
    }
}

/// Replaces the longest prefix of `path` that `map` knows.
fn translate<'a>(path: &DfsPath, map: impl Fn(&DfsPath) -> Option<&'a DfsPath>) -> Option<DfsPath> {
    let mut ancestors = std::iter::successors(Some(path.clone()), DfsPath::parent);
    match ancestors.find_map(|ancestor| Some((map(&ancestor)?, ancestor.as_str().len()))) {
        Some((head, len)) => DfsPath::try_from(format!("{head}{}", &path.as_str()[len..])).ok(),
        None => Some(path.clone()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn path(text: &str) -> DfsPath {
        DfsPath::parse(text).unwrap()
    }

    fn moved(path: &DfsPath, from: &DfsPath, to: &DfsPath) -> Option<DfsPath> {
        let rest = path.as_str().get(from.as_str().len()..)?;
        let is_below = path.is_at_or_below(from);
        is_below.then(|| DfsPath::parse(&format!("{to}{rest}")).unwrap())
    }

    proptest! {
        #[test]
        fn paths_follow_any_renames_and_exchanges(
            renames in prop::collection::vec((0..7usize, 0..8usize, "[ab]"), 0..12),
        ) {
            let old = ["/a", "/a/a", "/a/b", "/a/b/a", "/b", "/b/a", "/b/a/b"].map(path);
            let mut present = old.clone();
            let mut map = RenameMap::default();
            for (entry, dir, name) in renames {
                let from = present[entry].clone();
                let dir = present.get(dir).cloned().unwrap_or_else(DfsPath::root);
                let to = dir.join(&Name::parse(&name).unwrap()).unwrap();
                if to.is_at_or_below(&from) || from.is_at_or_below(&to) {
                    continue;
                }
                let mut moves = vec![(old[entry].clone(), to.clone())];
                let occupant = present.iter().position(|it| *it == to);
                moves.extend(occupant.map(|it| (old[it].clone(), from.clone())));
                map.apply(&moves);
                present = present.map(|it| {
                    moved(&it, &from, &to).or(moved(&it, &to, &from)).unwrap_or(it)
                });
            }
            for (old, present) in old.iter().zip(&present) {
                prop_assert_eq!(map.present_path(old), Some(present.clone()));
                prop_assert_eq!(map.former_path(present), Some(old.clone()));
            }
        }
    }
}

//! Pure: the encoding of a list of paths to shards. Hundreds of them may lead through one bucket, so
//! equal documents and ACLs are encoded only once. The list could otherwise exceed a frame.

use crate::schema::records::{Inherited, PathStep};
use dfs_core::codec;
use serde::de::Error;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use std::collections::BTreeMap;

/// An item of such a list.
pub(super) trait HasSteps: Clone {
    fn steps_mut(&mut self) -> impl Iterator<Item = &mut PathStep>;
}

/// A list whose steps have no documents and no ACLs.
#[derive(Serialize, Deserialize)]
pub(super) struct Shared<T> {
    items: Vec<T>,
    /// With the positions of the steps that have them, among those of all items.
    dirs: Vec<(Inherited, Vec<usize>)>,
}

/// Takes the directories with documents or ACLs out of a copy of a list.
pub(super) fn share<T: HasSteps>(items: &[T]) -> Shared<T> {
    let mut items = items.to_vec();
    let mut dirs = BTreeMap::new();
    for (at, step) in items.iter_mut().flat_map(|it| it.steps_mut()).enumerate() {
        let dir = &mut step.within;
        if dir.settings.documents.is_some()
            || dir.permissions.acl.is_some()
            || dir.default_acl.is_some()
        {
            let dir = std::mem::take(dir);
            let (_, positions) = dirs.entry(codec::encode(&dir)).or_insert((dir, Vec::new()));
            positions.push(at);
        }
    }
    let dirs = dirs.into_values().collect();
    Shared { items, dirs }
}

pub(super) fn serialize<T: HasSteps + Serialize, S: Serializer>(
    items: &[T],
    serializer: S,
) -> Result<S::Ok, S::Error> {
    share(items).serialize(serializer)
}

pub(super) fn deserialize<'de, T: HasSteps + Deserialize<'de>, D: Deserializer<'de>>(
    deserializer: D,
) -> Result<Vec<T>, D::Error> {
    let mut shared = Shared::<T>::deserialize(deserializer)?;
    let mut steps = Vec::from_iter(shared.items.iter_mut().flat_map(|it| it.steps_mut()));
    for (dir, positions) in shared.dirs {
        for at in positions {
            let step = steps
                .get_mut(at)
                .ok_or_else(|| D::Error::custom("no such step"))?;
            step.within = dir.clone();
        }
    }
    Ok(shared.items)
}

//! Pure: the encoding of a list of paths to shards. Hundreds of them may lead through one bucket, so
//! its documents are encoded only once. The list could otherwise exceed a frame.

use crate::schema::records::PathStep;
use dfs_access::Documents;
use serde::de::Error;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use std::sync::Arc;

/// An item of such a list.
pub(super) trait HasSteps: Clone {
    fn steps_mut(&mut self) -> impl Iterator<Item = &mut PathStep>;
}

/// A list whose steps have no documents.
#[derive(Serialize, Deserialize)]
pub(super) struct Shared<T> {
    items: Vec<T>,
    /// With the positions of the steps that have them, among those of all items.
    documents: Vec<(Arc<Documents>, Vec<usize>)>,
}

/// Takes the documents out of a copy of a list.
pub(super) fn share<T: HasSteps>(items: &[T]) -> Shared<T> {
    let mut items = items.to_vec();
    let mut documents: Vec<(_, Vec<_>)> = Vec::new();
    for (at, step) in items.iter_mut().flat_map(|it| it.steps_mut()).enumerate() {
        let Some(own) = step.within.settings.documents.take() else {
            continue;
        };
        match documents.iter_mut().find(|(known, _)| *known == own) {
            Some((_, positions)) => positions.push(at),
            None => documents.push((own, vec![at])),
        }
    }
    Shared { items, documents }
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
    for (documents, positions) in shared.documents {
        for at in positions {
            let step = steps
                .get_mut(at)
                .ok_or_else(|| D::Error::custom("no such step"))?;
            step.within.settings.documents = Some(Arc::clone(&documents));
        }
    }
    Ok(shared.items)
}

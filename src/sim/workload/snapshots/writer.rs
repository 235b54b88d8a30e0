//! A writer of the snapshot workload. It changes only its own entries, so it knows the result of each
//! change. After an unknown outcome it leaves them as they are, and goes on as a new writer.

use crate::harness::config::{CHUNK_BYTES, INLINE_BYTES};
use crate::workload::cross_shard_rename::{path, pause};
use crate::workload::edits::{random_bytes, toggle_shard};
use crate::workload::recorder::Recorder;
use crate::workload::snapshots::model::{
    ModelEntry, ModelTree, OUTSIDE, SharedModel, VOLUME, XATTR,
};
use bytes::Bytes;
use dfs_client::{
    AttrChanges, Client, Input, NoProgress, Op, OpIds, Overwrite, PutOptions, Removal, XattrChange,
};
use dfs_core::error::Result;
use dfs_core::types::{DfsPath, Precondition, Replacement};
use rand::rngs::StdRng;
use rand::seq::IteratorRandom;
use rand::{RngExt, SeedableRng};

/// The longest pause between two changes. It is short, so that changes overlap with snapshots.
const PAUSE_MAX_MS: u64 = 120;
/// A writer with this many entries creates no more.
const ENTRIES_MAX: usize = 8;
/// A writer's names in one directory. There are few, so that they are reused.
const NAMES: u32 = 3;
/// A directory is split off or merged before one in this many changes.
const RESHARD_ONE_IN: u32 = 12;

/// One change, as the client sends it.
enum TreeChange {
    Put(DfsPath, Bytes),
    Append(DfsPath, Bytes),
    Metadata(Box<Op>),
}

/// Changes the tree until the run stops.
pub async fn work(client: Client, recorder: Recorder, model: SharedModel, seed: u64) {
    let mut rng = StdRng::seed_from_u64(seed);
    let mut writer = model.lock().add_writer();
    let mut tree = ModelTree::new();
    while !recorder.is_stopping() {
        let mut next = tree.clone();
        let Some(change) = choose(&mut rng, writer, &mut next) else {
            continue;
        };
        let dir = dirs_of(&tree).into_iter().choose(&mut rng);
        if let Some(dir) = dir.filter(|_| rng.random_ratio(1, RESHARD_ONE_IN)) {
            let is_shard = toggle_shard(&client, &dir).await;
            recorder.trace(format_args!("{dir} is a shard: {is_shard:?}"));
        }
        recorder.trace(format_args!("writer {writer} goes to {next:?}"));
        model.lock().begin_change(writer, &next);
        match send(&client, change).await {
            Ok(()) => {
                model.lock().end_change(writer, true);
                tree = next;
            }
            Err(error) if error.may_have_happened => {
                writer = model.lock().add_writer();
                tree.clear();
            }
            Err(error) if recorder.is_excused(&error) => model.lock().end_change(writer, false),
            Err(error) => return recorder.violation(format!("writer {writer} failed: {error}")),
        }
        pause(&mut rng, &recorder, PAUSE_MAX_MS).await;
    }
}

/// Draws a change and applies it to `tree`. `None`: the change does not fit the tree.
fn choose(rng: &mut StdRng, writer: usize, tree: &mut ModelTree) -> Option<TreeChange> {
    let parents = [VOLUME, VOLUME, OUTSIDE].map(path).into_iter();
    let parent = parents.chain(dirs_of(tree)).choose(rng)?;
    let target = path(&format!(
        "{parent}/w{writer}-{}",
        rng.random_range(0..NAMES)
    ));
    if !tree.contains_key(&target) && rng.random_range(0..ENTRIES_MAX) >= tree.len() {
        return Some(create(rng, tree, target));
    }
    let at = tree.keys().choose(rng)?.clone();
    let entry = tree.get_mut(&at)?;
    let precondition = Precondition::Any;
    let op = match rng.random_range(0..12) {
        0..=1 => {
            let content = entry.content.as_mut()?;
            *content = some_bytes(rng);
            return Some(TreeChange::Put(at, content.clone()));
        }
        2..=3 => {
            let content = entry.content.as_mut()?;
            let added = some_bytes(rng);
            *content = [&content[..], &added[..]].concat().into();
            return Some(TreeChange::Append(at, added));
        }
        4..=5 => Op::SetAttrs {
            path: at,
            precondition,
            attrs: change_attrs(rng, entry),
            posix: None,
        },
        6..=7 => {
            tree.retain(|path, _| !path.is_at_or_below(&at));
            Op::Remove {
                path: at,
                what: Removal::Tree,
                precondition,
                purge: rng.random_ratio(2, 3),
                posix: None,
            }
        }
        _ => rename(tree, at, target)?,
    };
    Some(TreeChange::Metadata(Box::new(op)))
}

fn create(rng: &mut StdRng, tree: &mut ModelTree, at: DfsPath) -> TreeChange {
    let content = rng.random_ratio(3, 5).then(|| some_bytes(rng));
    let entry = ModelEntry {
        mode: if content.is_some() { 0o644 } else { 0o755 },
        content: content.clone(),
        xattr: None,
    };
    tree.insert(at.clone(), entry);
    match content {
        Some(content) => TreeChange::Put(at, content),
        None => TreeChange::Metadata(Box::new(Op::Mkdir {
            path: at,
            parents: false,
            attrs: AttrChanges::default(),
            posix: None,
        })),
    }
}

fn change_attrs(rng: &mut StdRng, entry: &mut ModelEntry) -> AttrChanges {
    let name = XATTR.to_owned();
    let value = Bytes::from(rng.random::<u32>().to_string());
    entry.mode ^= 0o020;
    entry.xattr = Some(value.clone());
    AttrChanges {
        xattrs: Some(Box::new(XattrChange::Set { name, value })),
        ..AttrChanges::mode(entry.mode)
    }
}

/// Moves an entry to a free name, or a file over another.
fn rename(tree: &mut ModelTree, from: DfsPath, to: DfsPath) -> Option<Op> {
    let is_dir = |at: &DfsPath| tree[at].content.is_none();
    if to.is_at_or_below(&from) || (tree.contains_key(&to) && (is_dir(&from) || is_dir(&to))) {
        return None;
    }
    tree.remove(&to);
    for (mut at, entry) in std::mem::take(tree) {
        if at.is_at_or_below(&from) {
            at = path(&at.as_str().replacen(from.as_str(), to.as_str(), 1));
        }
        tree.insert(at, entry);
    }
    let replace = Replacement::Posix;
    Some(Op::Rename {
        from,
        to,
        replace,
        posix: None,
    })
}

async fn send(client: &Client, change: TreeChange) -> Result<()> {
    let files = client.files();
    let mut options = PutOptions::default();
    match change {
        TreeChange::Put(at, bytes) => {
            options.overwrite = Overwrite::Current;
            files.put_bytes(bytes, &at, &options).await?;
        }
        TreeChange::Append(at, bytes) => {
            files
                .append(Input::Bytes(bytes), &at, &options, &NoProgress)
                .await?;
        }
        TreeChange::Metadata(op) => {
            client.fs().change(*op, &OpIds::Automatic).await?;
        }
    }
    Ok(())
}

fn dirs_of(tree: &ModelTree) -> Vec<DfsPath> {
    let dirs = tree.iter().filter(|(_, entry)| entry.content.is_none());
    dirs.map(|(at, _)| at.clone()).collect()
}

/// Returns content that is inline, or has a chunk or two.
fn some_bytes(rng: &mut StdRng) -> Bytes {
    let max = [INLINE_BYTES, 2 * CHUNK_BYTES][rng.random_range(0..2)];
    let len = rng.random_range(1..=max);
    random_bytes(rng, len)
}

//! Lookups and scans over all runs, for read views.

use crate::meta::runs::block::{Block, starts_by, table_of};
use crate::meta::runs::manifest::{Manifest, Run};
use bytes::Bytes;
use dfs_core::error::{Error, Result};
use dfs_env::KvRead;
use dfs_env::kv::Visit;
use smallvec::SmallVec;

/// The records of all runs in one state of the engine. Its keys start with their keyspace, and its
/// values end in their checksum, which it does not verify.
pub struct RunReader {
    engine: Box<dyn KvRead>,
    manifest: Manifest,
}

impl RunReader {
    /// # Errors
    /// `corrupt` if the manifest is.
    pub fn new(engine: Box<dyn KvRead>) -> Result<RunReader> {
        let manifest = Manifest::load(&*engine)?;
        Ok(RunReader { engine, manifest })
    }
}

impl KvRead for RunReader {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>> {
        for run in &self.manifest.runs {
            let found = with_next_block(&*self.engine, run, key, |last_key, bytes| {
                if table_of(last_key) != table_of(key) {
                    return Ok::<_, Error>(None);
                }
                let block = parse(last_key, bytes)?;
                let at = block.search(key).ok();
                Ok(at.map(|at| Bytes::copy_from_slice(block.value(at))))
            })?;
            if let Some(value) = found.transpose()?.flatten() {
                return Ok(Some(value));
            }
        }
        Ok(None)
    }

    fn scan(&self, from: &[u8], to: Option<&[u8]>, visit: &mut Visit<'_>) -> Result<()> {
        let engine = &*self.engine;
        let mut cursors = Vec::new();
        for run in &self.manifest.runs {
            cursors.extend(Cursor::seek(engine, run, from, to)?);
        }
        // Of equal keys, the first is the newest run's.
        while let Some(lowest) = cursors.iter().min_by_key(|cursor| &cursor.key) {
            let is_in_range = to.is_none_or(|to| lowest.key[..] < *to);
            if !is_in_range || !visit(&lowest.key, lowest.block.value(lowest.at)) {
                break;
            }
            let visited = SmallVec::<u8, 96>::from(&lowest.key[..]);
            for at in (0..cursors.len()).rev() {
                if cursors[at].key[..] == visited[..] && !cursors[at].advance(engine, to)? {
                    cursors.remove(at);
                }
            }
        }
        Ok(())
    }
}

/// A record of one run.
struct Cursor<'a> {
    run: &'a Run,
    block: Block<'static>,
    at: usize,
    key: Vec<u8>,
}

impl<'a> Cursor<'a> {
    /// Finds the first record from a key on. It reads no block of a table that starts at `to` or later.
    fn seek(
        engine: &dyn KvRead,
        run: &'a Run,
        from: &[u8],
        to: Option<&[u8]>,
    ) -> Result<Option<Cursor<'a>>> {
        if to.is_some_and(|to| from >= to) {
            return Ok(None);
        }
        let found = with_next_block(engine, run, from, |last_key, bytes| {
            let is_needed = to.is_none_or(|to| table_of(last_key) < to);
            is_needed.then(|| parse(last_key, bytes).map(Block::into_owned))
        })?;
        Ok(found.flatten().transpose()?.map(|block| {
            let (Ok(at) | Err(at)) = block.search(from);
            let mut key = Vec::new();
            block.read_key(at, &mut key);
            Cursor {
                run,
                block,
                at,
                key,
            }
        }))
    }

    /// Moves to the next record. Returns false if there is none.
    fn advance(&mut self, engine: &dyn KvRead, to: Option<&[u8]>) -> Result<bool> {
        self.at += 1;
        if self.at < self.block.len() {
            self.block.read_key(self.at, &mut self.key);
            return Ok(true);
        }
        let next = Cursor::seek(engine, self.run, &successor(&self.key), to)?;
        Ok(next.map(|next| *self = next).is_some())
    }
}

/// Calls `read` with the last key and the bytes of the first block of a run that ends at `from` or later.
/// A block that the engine has lost has no bytes, and is thus corrupt (invariant 5).
///
/// # Errors
/// `corrupt` if the engine's keys are out of order, so that no caller loops for ever.
pub(super) fn with_next_block<T>(
    engine: &dyn KvRead,
    run: &Run,
    from: &[u8],
    mut read: impl FnMut(&[u8], &[u8]) -> T,
) -> Result<Option<T>> {
    let prefix = run.id.to_be_bytes();
    let mut start = SmallVec::<u8, 96>::from(&prefix[..]);
    start.extend(from);
    let mut visit = |stored: Option<(&[u8], &[u8])>| {
        // A lost block can have held `from` only if that lies between two others.
        let is_inside = stored.is_some_and(|(last_key, bytes)| starts_by(last_key, bytes, from));
        let before = stored.map(|(last_key, _)| last_key);
        if !is_inside && let Some(lost) = first_listed(engine, run, from, before)? {
            return Ok(Some(read(&lost, &[])));
        }
        Ok(stored.map(|(last_key, bytes)| read(last_key, bytes)))
    };
    let mut found = None;
    engine.scan(&start, None, &mut |key, bytes| {
        found = Some(if *key < start[..] {
            Err(corrupt_block(from))
        } else {
            visit(key.strip_prefix(&prefix).map(|last_key| (last_key, bytes)))
        });
        false
    })?;
    found.unwrap_or_else(|| visit(None))
}

/// Returns the first key in a run's block list from `from` on, unless it is `before` or later.
fn first_listed(
    engine: &dyn KvRead,
    run: &Run,
    from: &[u8],
    before: Option<&[u8]>,
) -> Result<Option<Vec<u8>>> {
    let prefix = run.list_prefix();
    let mut start = SmallVec::<u8, 96>::from(&prefix[..]);
    start.extend(from);
    let is_in_range = |key: &&[u8]| *key >= from && before.is_none_or(|before| *key < before);
    let mut found = None;
    engine.scan(&start, None, &mut |key, _| {
        found = (key.strip_prefix(&prefix).filter(is_in_range)).map(<[u8]>::to_vec);
        false
    })?;
    Ok(found)
}

/// Returns the smallest key that is greater than this one.
pub(super) fn successor(key: &[u8]) -> Vec<u8> {
    [key, &[0]].concat()
}

fn parse<'a>(last_key: &'a [u8], bytes: &'a [u8]) -> Result<Block<'a>> {
    Block::parse(last_key, bytes).ok_or_else(|| corrupt_block(last_key))
}

pub(super) fn corrupt_block(key: &[u8]) -> Error {
    let shown: String = key.iter().take(64).map(|b| format!("{b:02x}")).collect();
    Error::corrupt(format!(
        "the block of metadata records at {shown} is corrupt"
    ))
}

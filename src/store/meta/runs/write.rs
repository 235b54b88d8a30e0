//! The changes of the runs within one engine transaction: a flush, a step of a merge, a batch of a
//! Raft snapshot, or a removal.

use crate::meta::runs::block::Block;
use crate::meta::runs::editor::RunEditor;
use crate::meta::runs::manifest::{Manifest, MergeBacklog, Run};
use crate::meta::runs::read::{corrupt_block, successor, with_next_block};
use bytes::Bytes;
use dfs_core::error::{Error, Result};
use dfs_env::KvRead;
use dfs_env::kv::Emit;
use std::collections::BTreeMap;

/// Blocks that one transaction removes. It takes a few milliseconds.
const REMOVED_BLOCKS_MAX: usize = 2_000;

/// A key with its keyspace, and its value with the checksum. `None` is a deletion.
type Change<'a> = (&'a [u8], Option<&'a [u8]>);

/// Makes one change of the runs. Each method consumes it, because it does not see its own writes.
pub struct RunWriter<'a, 'e> {
    engine: &'a dyn KvRead,
    manifest: Manifest,
    emit: &'a mut Emit<'e>,
}

impl<'a, 'e> RunWriter<'a, 'e> {
    /// `engine` must be the newest state, and stay so until the emitted operations are committed.
    ///
    /// # Errors
    /// `corrupt` if the manifest is.
    pub fn new(engine: &'a dyn KvRead, emit: &'a mut Emit<'e>) -> Result<Self> {
        let mut manifest = Manifest::load(engine)?;
        for run in std::mem::take(&mut manifest.runs) {
            let first = with_next_block(engine, &run, &[], |_, _| ())?;
            manifest.runs.extend(first.map(|()| run));
        }
        Ok(RunWriter {
            manifest,
            engine,
            emit,
        })
    }

    /// Writes changes, which come in key order, into the newest run or a new one.
    ///
    /// # Errors
    /// `corrupt` if the engine does not find a block of that run by the key of a change.
    pub fn write<'c>(mut self, changes: impl Iterator<Item = Change<'c>>) -> Result<MergeBacklog> {
        if !self.can_extend_newest()? {
            self.add_run()?;
        }
        let runs = self.manifest.runs.iter_mut();
        let mut editors = Vec::from_iter(runs.map(|run| RunEditor::new(self.engine, run)));
        for (key, value) in changes {
            // A deletion skips a corrupt block, which fails all reads of the key anyway.
            let affected = if value.is_some() { 1 } else { editors.len() };
            for editor in &mut editors[..affected] {
                if !editor.apply(key, value, self.emit)? && value.is_some() {
                    return Err(corrupt_block(key));
                }
            }
        }
        for editor in editors {
            editor.finish(self.emit)?;
        }
        self.finish()
    }

    /// Writes records of a new keyspace into the oldest run. No merge has to
    /// move them from there.
    ///
    /// # Errors
    /// `corrupt` as the inner error if an earlier block of the keyspace is.
    pub fn ingest(mut self, records: &BTreeMap<Bytes, Bytes>) -> Result<Result<()>> {
        if self.manifest.runs.is_empty() {
            self.add_run()?;
        }
        let oldest = self.manifest.runs.last_mut().expect("there is one");
        let mut editor = RunEditor::new(self.engine, oldest);
        let mut is_complete = true;
        for (key, value) in records {
            is_complete &= editor.apply(key, Some(value), self.emit)?;
        }
        editor.finish(self.emit)?;
        self.finish()?;
        let corrupt = || Error::corrupt("a block that was just written is corrupt");
        Ok(is_complete.then_some(()).ok_or_else(corrupt))
    }

    /// Moves the next blocks of the run that is due into the next older one, until it has read and
    /// written `step_bytes`.
    pub fn merge_step(mut self, step_bytes: usize) -> Result<MergeBacklog> {
        let Some(at) = self.manifest.next_merge() else {
            return self.finish();
        };
        let [newer, older, ..] = &mut self.manifest.runs[at..] else {
            unreachable!("the oldest run is never due");
        };
        let before = newer.clone();
        let mut from = Some(before.merging_from.clone().unwrap_or_default());
        let mut source = RunEditor::new(self.engine, newer);
        let mut target = RunEditor::new(self.engine, older);
        let mut read_bytes = 0;
        while read_bytes + target.written_bytes < step_bytes
            && let Some(start) = from.take()
        {
            let load = |last_key: &[u8], bytes: &[u8]| {
                read_bytes += bytes.len();
                from = Some(successor(last_key).into());
                Block::parse(last_key, bytes).map(Block::into_owned)
            };
            if let Some(Some(block)) = with_next_block(self.engine, &before, &start, load)? {
                move_block(&block, &mut source, &mut target, self.emit)?;
            }
        }
        target.finish(self.emit)?;
        source.finish(self.emit)?;
        if from.is_none() {
            newer.left_bytes = newer.bytes;
        }
        newer.merging_from = from;
        self.finish()
    }

    /// Removes some of the blocks in ranges of entire tables. Returns false if there are none. A corrupt
    /// block comes last and alone, because the engine may be unable to free it.
    pub fn remove_tables(mut self, ranges: &[(Bytes, Bytes)]) -> Result<bool> {
        let mut intact = Vec::new();
        let mut corrupt = None;
        for (at, run) in self.manifest.runs.iter().enumerate() {
            for (from, to) in ranges {
                let mut next = Some(from.to_vec());
                while intact.len() < REMOVED_BLOCKS_MAX
                    && let Some(start) = next.take()
                {
                    with_next_block(self.engine, run, &start, |last_key, bytes| {
                        if *last_key < to[..] {
                            next = Some(successor(last_key));
                            let block = (at, last_key.to_vec(), bytes.len());
                            match Block::parse(last_key, bytes) {
                                Some(_) => intact.push(block),
                                None => corrupt = Some(block),
                            }
                        }
                    })?;
                }
            }
        }
        let mut removed = intact;
        if removed.is_empty()
            && let Some(block) = corrupt
        {
            ensure_deletable(self.engine, &self.manifest.runs[block.0], &block.1)?;
            removed.push(block);
        }
        for (at, last_key, bytes) in &removed {
            self.manifest.runs[*at].delete_block(last_key, *bytes, self.emit)?;
        }
        self.finish().map(|_| !removed.is_empty())
    }

    /// Adds an empty run as the newest. A corrupt key may have put a block under an unused id.
    fn add_run(&mut self) -> Result<()> {
        let if_empty = |run: Run| {
            let first = with_next_block(self.engine, &run, &[], |_, _| ());
            first.map(|it| it.is_none().then_some(run)).transpose()
        };
        let run = self.manifest.unused_runs().find_map(if_empty);
        self.manifest
            .runs
            .insert(0, run.expect("there are few runs")?);
        Ok(())
    }

    fn can_extend_newest(&self) -> Result<bool> {
        let Some(newest) = self.manifest.runs.first().filter(|it| it.is_small()) else {
            return Ok(false);
        };
        is_intact(self.engine, newest)
    }

    fn finish(self) -> Result<MergeBacklog> {
        (self.emit)(self.manifest.save())?;
        Ok(self.manifest.backlog())
    }
}

/// Moves the records of a block to an older run, except those whose place there is corrupt.
fn move_block(
    block: &Block<'_>,
    source: &mut RunEditor<'_>,
    target: &mut RunEditor<'_>,
    emit: &mut Emit<'_>,
) -> Result<()> {
    source.delete_block(block, emit)?;
    let mut key = Vec::new();
    for at in 0..block.len() {
        block.read_key(at, &mut key);
        if !target.apply(&key, Some(block.value(at)), emit)? {
            source.append(&key, block.value(at), emit)?;
        }
    }
    source.end_block(emit)
}

fn is_intact(engine: &dyn KvRead, run: &Run) -> Result<bool> {
    let check =
        |last_key: &[u8], bytes: &[u8]| Block::parse(last_key, bytes).map(|_| successor(last_key));
    let mut from = Vec::new();
    loop {
        match with_next_block(engine, run, &from, check)? {
            Some(Some(next)) => from = next,
            Some(None) => return Ok(false),
            None => return Ok(true),
        }
    }
}

/// Fails for a key that is so far out of order that a scan finds it, but a deletion would not. Its
/// removal would never end.
fn ensure_deletable(engine: &dyn KvRead, run: &Run, last_key: &[u8]) -> Result<()> {
    for key in [run.key(last_key), run.list_key(last_key)] {
        if engine.get(&key)?.is_some() {
            return Ok(());
        }
    }
    Err(corrupt_block(last_key))
}

//! Changes one run by rewriting the blocks that the changed keys fall into.

use crate::meta::runs::block::{Block, BlockBuilder, table_of};
use crate::meta::runs::manifest::Run;
use crate::meta::runs::read::{successor, with_next_block};
use dfs_core::error::Result;
use dfs_env::KvRead;
use dfs_env::kv::Emit;

/// Takes changes in ascending key order. Consecutive blocks that change are packed together again.
///
/// `engine` is the state before the transaction, so one transaction edits a run only once.
pub(super) struct RunEditor<'a> {
    engine: &'a dyn KvRead,
    run: &'a mut Run,
    /// The place of the latest key.
    target: Option<Target>,
    builder: BlockBuilder,
    /// The size of the blocks that were written.
    pub written_bytes: usize,
    key: Vec<u8>,
}

enum Target {
    Block {
        block: Block<'static>,
        /// The first record that is not copied or dropped yet; `None`: the block is unchanged.
        next: Option<usize>,
    },
    Corrupt {
        last_key: Vec<u8>,
    },
    /// Beyond the last block of a table.
    End {
        table: Vec<u8>,
    },
}

impl Target {
    fn covers(&self, key: &[u8]) -> bool {
        match self {
            Target::Block { block, .. } => key <= block.last_key(),
            Target::Corrupt { last_key } => key <= &last_key[..],
            Target::End { table } => table_of(key) == table,
        }
    }
}

impl<'a> RunEditor<'a> {
    pub fn new(engine: &'a dyn KvRead, run: &'a mut Run) -> RunEditor<'a> {
        RunEditor {
            engine,
            run,
            target: None,
            builder: BlockBuilder::default(),
            written_bytes: 0,
            key: Vec::new(),
        }
    }

    /// Stores a record, or with `None` deletes it. Returns false, without a change, if its place is in
    /// a corrupt block (invariant 4).
    pub fn apply(&mut self, key: &[u8], value: Option<&[u8]>, emit: &mut Emit<'_>) -> Result<bool> {
        let mut target = match self.target.take() {
            Some(target) if target.covers(key) => target,
            previous => self.seek(previous, key, emit)?,
        };
        if let Target::Block { block, next } = &mut target {
            let found = block.search(key);
            if value.is_some() || found.is_ok() {
                if next.is_none() {
                    self.delete_block(block, emit)?;
                }
                let (Ok(at) | Err(at)) = found;
                self.copy(block, next.unwrap_or(0)..at, emit)?;
                *next = Some(at + usize::from(found.is_ok()));
            }
        }
        let is_intact = !matches!(target, Target::Corrupt { .. });
        self.target = Some(target);
        if is_intact && let Some(value) = value {
            self.append(key, value, emit)?;
        }
        Ok(is_intact)
    }

    /// Adds a record in a key range whose blocks the caller has deleted.
    pub fn append(&mut self, key: &[u8], value: &[u8], emit: &mut Emit<'_>) -> Result<()> {
        if !self.builder.has_space_for(key, value) {
            self.end_block(emit)?;
        }
        self.builder.push(key, value);
        Ok(())
    }

    pub fn delete_block(&mut self, block: &Block<'_>, emit: &mut Emit<'_>) -> Result<()> {
        (self.run).delete_block(block.last_key(), block.stored_bytes(), emit)
    }

    /// Writes the records that were appended since the last block.
    pub fn end_block(&mut self, emit: &mut Emit<'_>) -> Result<()> {
        let Some((last_key, block)) = self.builder.finish() else {
            return Ok(());
        };
        self.written_bytes += block.len();
        self.run.put_block(&last_key, block, emit)
    }

    /// Writes what is left. Must be called after the last change.
    pub fn finish(mut self, emit: &mut Emit<'_>) -> Result<()> {
        let last = self.target.take();
        self.leave(last, emit)?;
        self.end_block(emit)
    }

    /// Completes the previous target, and returns that of a key.
    fn seek(
        &mut self,
        previous: Option<Target>,
        key: &[u8],
        emit: &mut Emit<'_>,
    ) -> Result<Target> {
        // The unfinished block may go on only into the very next one.
        let is_adjacent = match self.leave(previous, emit)? {
            Some(after) => {
                let skips = |last_key: &[u8], _: &[u8]| last_key < key;
                with_next_block(self.engine, self.run, &after, skips)? != Some(true)
            }
            None => false,
        };
        if !is_adjacent {
            self.end_block(emit)?;
        }
        let found = with_next_block(self.engine, self.run, key, |last_key, bytes| {
            (table_of(last_key) == table_of(key)).then(|| match Block::parse(last_key, bytes) {
                Some(block) => Target::Block {
                    block: block.into_owned(),
                    next: None,
                },
                None => Target::Corrupt {
                    last_key: last_key.to_vec(),
                },
            })
        })?;
        Ok(found.flatten().unwrap_or_else(|| Target::End {
            table: table_of(key).to_vec(),
        }))
    }

    /// Copies the rest of a changed block, and returns the key after it. Returns `None` for any other
    /// target.
    fn leave(&mut self, target: Option<Target>, emit: &mut Emit<'_>) -> Result<Option<Vec<u8>>> {
        let Some(Target::Block {
            block,
            next: Some(next),
        }) = target
        else {
            return Ok(None);
        };
        self.copy(&block, next..block.len(), emit)?;
        Ok(Some(successor(block.last_key())))
    }

    fn copy(
        &mut self,
        block: &Block<'_>,
        records: std::ops::Range<usize>,
        emit: &mut Emit<'_>,
    ) -> Result<()> {
        let mut key = std::mem::take(&mut self.key);
        for at in records {
            block.read_key(at, &mut key);
            self.append(&key, block.value(at), emit)?;
        }
        self.key = key;
        Ok(())
    }
}

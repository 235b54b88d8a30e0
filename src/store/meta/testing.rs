//! Changes flushed records behind the back of their replica, for tests of other crates.

use crate::meta::runs::{RunReader, RunWriter};
use crate::record;
use dfs_core::error::Result;
use dfs_env::{KvEngine, KvRead};

/// Replaces bytes in every record that has them, under a valid checksum. Returns the number of such
/// records. No store may have the engine open.
pub fn replace_in_records(engine: &dyn KvEngine, old: &[u8], new: &[u8]) -> Result<usize> {
    let mut changed = Vec::new();
    RunReader::new(engine.begin_read()?)?.scan(&[], None, &mut |key, stored| {
        let mut value = stored[..stored.len() - record::CHECKSUM_BYTES].to_vec();
        if let Some(at) = value.windows(old.len()).position(|it| it == old) {
            value.splice(at..at + old.len(), new.iter().copied());
            changed.push((key.to_vec(), record::with_checksum(&key[4..], &value)));
        }
        true
    })?;
    let before = engine.begin_read()?;
    engine.commit_with(&mut |emit| {
        let changes = changed.iter().map(|(key, it)| (&key[..], Some(&it[..])));
        RunWriter::new(&*before, emit)?.write(changes).map(drop)
    })?;
    Ok(changed.len())
}

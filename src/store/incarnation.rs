//! Counts the incarnations of a data directory, so that a stale copy or a clone of it is detected.
//! A peer rejects this node if it has seen a higher incarnation number, or the same number with
//! another nonce. Used by `node` at startup.
//!
//! `DIR/starts` is a state file whose body is number (u64), nonce (u64) and confirmed (u8, 0 or 1),
//! little-endian.
//!
//! An incarnation counts only once the cluster has confirmed it; until then, restarts reuse its
//! number and nonce. If every start counted, a stale copy that is restarted repeatedly (by a
//! service manager, say) would reach a number that no peer has seen.

use crate::state_file::{BodyBytes, Contents, StateFile};
use dfs_core::error::{Error, Result};
use dfs_env::Disk;
use std::path::Path;

const FILE: StateFile<IncarnationRecord> = StateFile {
    name: "starts",
    description: "the incarnation file",
    magic: b"",
    body_bytes: BodyBytes::Fixed(BODY_BYTES),
    encode,
    decode,
};
const BODY_BYTES: usize = 8 + 8 + 1;

/// One incarnation of a data directory.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct IncarnationRecord {
    /// The first is 1.
    pub number: u64,
    /// Chosen at random, once per number.
    pub nonce: u64,
    /// True once the cluster has confirmed this incarnation.
    pub confirmed: bool,
}

/// Durably records and returns the incarnation of this process: a new one with `nonce` if the
/// previous one was confirmed, otherwise the previous one.
///
/// # Errors
/// `corrupt` if the file is corrupt.
pub async fn begin(disk: &dyn Disk, dir: &Path, nonce: u64) -> Result<IncarnationRecord> {
    let last = read(disk, dir).await?;
    if last.number > 0 && !last.confirmed {
        return Ok(last);
    }
    let incarnation = IncarnationRecord {
        number: last
            .number
            .checked_add(1)
            .ok_or_else(|| corruption_error(dir))?,
        nonce,
        confirmed: false,
    };
    FILE.write(disk, dir, &incarnation).await?;
    Ok(incarnation)
}

/// Records that the cluster has confirmed the current incarnation, so that the next start gets a
/// new one.
///
/// # Errors
/// `corrupt` if the file is corrupt.
pub async fn confirm(disk: &dyn Disk, dir: &Path) -> Result<()> {
    let last = read(disk, dir).await?;
    if last.confirmed {
        return Ok(());
    }
    let incarnation = IncarnationRecord {
        confirmed: true,
        ..last
    };
    FILE.write(disk, dir, &incarnation).await
}

async fn read(disk: &dyn Disk, dir: &Path) -> Result<IncarnationRecord> {
    match FILE.read(disk, dir).await? {
        Contents::Intact(incarnation) => Ok(incarnation),
        Contents::Missing => Ok(IncarnationRecord::default()),
        Contents::Corrupt => Err(corruption_error(dir)),
        Contents::Unreadable(error) => Err(error),
    }
}

fn encode(incarnation: &IncarnationRecord) -> Vec<u8> {
    let mut bytes = incarnation.number.to_le_bytes().to_vec();
    bytes.extend_from_slice(&incarnation.nonce.to_le_bytes());
    bytes.push(u8::from(incarnation.confirmed));
    bytes
}

fn decode(body: &[u8]) -> Option<IncarnationRecord> {
    let word = |at: usize| Some(u64::from_le_bytes(body.get(at..at + 8)?.try_into().ok()?));
    Some(IncarnationRecord {
        number: word(0)?,
        nonce: word(8)?,
        confirmed: *body.get(16)? == 1,
    })
}

fn corruption_error(dir: &Path) -> Error {
    Error::corrupt(format!(
        "{} is corrupt (checksum mismatch)",
        FILE.description
    ))
    .at(FILE.path(dir).display())
    .hint("start from a backup of the data directory, or join the node again with an empty one")
}

#[cfg(test)]
mod tests {
    use super::*;
    use dfs_env::real;

    #[tokio::test]
    async fn unconfirmed_incarnation_is_reused_after_a_restart() {
        let dir = tempfile::tempdir().unwrap();
        let env = real::env(tokio::runtime::Handle::current());
        let begin = |nonce| {
            let disk = env.disk.clone();
            let dir = dir.path().to_owned();
            async move { begin(&*disk, &dir, nonce).await.unwrap() }
        };
        let first = begin(7).await;
        assert_eq!((first.number, first.nonce), (1, 7));
        assert_eq!(begin(8).await, first);
        confirm(&*env.disk, dir.path()).await.unwrap();
        let second = begin(9).await;
        assert_eq!((second.number, second.nonce), (2, 9));
        assert_eq!(begin(10).await, second);
    }

    #[test]
    fn corruption_is_detected() {
        let incarnation = IncarnationRecord {
            number: 3,
            nonce: 4,
            confirmed: true,
        };
        FILE.assert_detects_corruption(incarnation);
    }
}

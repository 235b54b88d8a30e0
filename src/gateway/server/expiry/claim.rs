//! Pure: the record by which gateways share the runs of a bucket, in the attribute [`XATTR`]:
//!
//! ```text
//! TIME_MS HOLDER POSITION
//! ```
//!
//! It only saves work. Two runs at once are safe, because their deletes are conditional.

use bytes::Bytes;
use dfs_client::types::{WallTime, Xattrs};
use std::time::Duration;

pub(super) use crate::bucket::LIFECYCLE_RUN_XATTR as XATTR;

/// The state of a bucket's schedule.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Claim {
    /// When the record was written.
    pub at: WallTime,
    /// A random number that names the unfinished run; 0: there is none.
    pub holder: u64,
    /// All keys before it are done.
    pub position: Vec<u8>,
}

impl Claim {
    /// Returns the record of a bucket that waits for its next run.
    pub fn idle(at: WallTime) -> Claim {
        Claim {
            at,
            holder: 0,
            position: Vec::new(),
        }
    }

    pub fn find(xattrs: &Xattrs) -> Option<Claim> {
        let mut fields = xattrs.0.get(XATTR)?.splitn(3, |byte| *byte == b' ');
        Some(Claim {
            at: WallTime(str::from_utf8(fields.next()?).ok()?.parse().ok()?),
            holder: str::from_utf8(fields.next()?).ok()?.parse().ok()?,
            position: fields.next()?.to_vec(),
        })
    }

    pub fn encode(&self) -> Bytes {
        [
            format!("{} {} ", self.at.0, self.holder).as_bytes(),
            &self.position,
        ]
        .concat()
        .into()
    }

    /// Returns whether a gateway may start or take over a run. A time far ahead is that of a clock
    /// that was wrong.
    pub fn is_free(&self, now: WallTime, interval: Duration, lease: Duration) -> bool {
        let age = Duration::from_millis(now.0.abs_diff(self.at.0));
        age >= if self.holder == 0 { interval } else { lease }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_claim_keeps_its_bytes_and_ends_sooner_than_a_wait() {
        let value = Bytes::from_static(b"100 7 a b\0");
        let claim = Claim::find(&Xattrs([(XATTR.to_owned(), value.clone())].into())).unwrap();
        assert_eq!((claim.holder, claim.encode()), (7, value));
        let [interval, lease] = [60, 5].map(Duration::from_millis);
        let free = |claim: &Claim| {
            [0, 104, 105, 160].map(|now| claim.is_free(WallTime(now), interval, lease))
        };
        assert_eq!(free(&claim), [true, false, true, true]);
        assert_eq!(free(&Claim::idle(claim.at)), [true, false, false, true]);
    }
}

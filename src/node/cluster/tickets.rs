//! Issues and verifies the tickets and proofs that give a user access to content.
//!
//! Each is a [`Signed`] right. Its MAC is a keyed BLAKE3 hash over the kind of right, the user, the
//! right itself, the expiry and the key's epoch. The keys are records of the root group that every
//! node has, and expiry is in cluster time, so any node verifies what any other has issued.

use dfs_core::codec;
use dfs_core::error::{Code, Error, Reason, Result};
use dfs_core::limits::TICKET_TTL_MS;
use dfs_core::types::{ChunkRange, Mac, ShardTime, Uid, UploadId};
use dfs_proto::{OpenFile, Proof, Signed, VersionRef};
use dfs_root::TicketKey;
use parking_lot::RwLock;
use serde::Serialize;
use std::sync::Arc;

/// Something that a ticket or proof grants.
pub(crate) trait Right: Serialize {
    /// Keeps the MAC of one kind of right from fitting another kind with the same encoding.
    const KIND: &'static str;
}

impl Right for ChunkRange {
    const KIND: &'static str = "chunk";
}

impl Right for UploadId {
    const KIND: &'static str = "upload";
}

impl Right for VersionRef {
    const KIND: &'static str = "version";
}

impl Right for OpenFile {
    const KIND: &'static str = "open file";
}

/// The ticket keys of the last few days, newest last.
#[derive(Default)]
pub struct Tickets {
    keys: RwLock<Arc<[TicketKey]>>,
}

impl Tickets {
    /// Replaces the keys with those of the root group.
    pub fn set_keys(&self, keys: Vec<TicketKey>) {
        *self.keys.write() = keys.into();
    }

    /// Returns the signer for a user at a cluster time.
    pub(crate) fn signer(&self, user: Uid, now: ShardTime) -> Signer {
        let keys = self.keys.read().clone();
        let expires = now.plus_ms(TICKET_TTL_MS);
        Signer {
            keys,
            user,
            now,
            expires,
        }
    }
}

/// Signs and verifies the rights of one user at one moment.
pub(crate) struct Signer {
    keys: Arc<[TicketKey]>,
    user: Uid,
    now: ShardTime,
    /// When the rights that it grants expire.
    expires: ShardTime,
}

impl Signer {
    /// Makes the rights that it grants expire by `expires`. A right that is derived from another
    /// must not outlive it.
    pub fn until(mut self, expires: ShardTime) -> Signer {
        self.expires = self.expires.min(expires);
        self
    }

    /// Grants a right for `TICKET_TTL_MS`.
    ///
    /// # Errors
    /// `unavailable` if the node has no key yet.
    pub fn sign<T: Right>(&self, right: T) -> Result<Signed<T>> {
        let no_key = || Error::unavailable("this node has no ticket key yet").hint("try again");
        let key = self.keys.last().ok_or_else(no_key)?;
        let expires = self.expires;
        Ok(Signed {
            mac: self.mac(key, &right, expires),
            right,
            expires,
            key_epoch: key.epoch,
        })
    }

    /// Checks that a right was granted to this user and has not expired.
    ///
    /// # Errors
    /// As [`Self::authenticate`]; `Reason::TicketExpired`.
    pub fn verify<T: Right>(&self, signed: &Signed<T>) -> Result<()> {
        self.authenticate(signed)?;
        if self.now < signed.expires {
            Ok(())
        } else {
            Err(Reason::TicketExpired.into())
        }
    }

    /// Checks that a proof is valid and contains a range.
    ///
    /// # Errors
    /// As [`Self::verify`]; `Reason::BadProof` if the proof is for other bytes.
    pub fn verify_range(&self, proof: &Proof, range: &ChunkRange) -> Result<()> {
        if proof.right.contains(range) {
            self.verify(proof)
        } else {
            Err(Reason::BadProof.into())
        }
    }

    /// Checks that a right was granted to this user, whether or not it has expired since.
    ///
    /// # Errors
    /// `Reason::BadProof` if it was not; `Reason::TicketExpired` if its key has been discarded;
    /// `busy` if its key has not arrived yet.
    pub fn authenticate<T: Right>(&self, signed: &Signed<T>) -> Result<()> {
        let Some(key) = self.keys.iter().find(|key| key.epoch == signed.key_epoch) else {
            if self.keys.iter().any(|key| key.epoch > signed.key_epoch) {
                return Err(Reason::TicketExpired.into());
            }
            let why = "this node has not received the ticket's key yet";
            return Err(Error::new(Code::Busy, why).hint("try again"));
        };
        let expected = self.mac(key, &signed.right, signed.expires);
        if constant_time_eq(expected, signed.mac) {
            Ok(())
        } else {
            Err(Reason::BadProof.into())
        }
    }

    fn mac<T: Right>(&self, key: &TicketKey, right: &T, expires: ShardTime) -> Mac {
        let statement = (T::KIND, self.user, right, expires, key.epoch);
        let hash = codec::with_encoded(&statement, |bytes| blake3::keyed_hash(&key.key, bytes));
        Mac(*hash.as_bytes().first_chunk().expect("a hash has 32 bytes"))
    }
}

/// Compares two MACs in constant time.
fn constant_time_eq(ours: Mac, presented: Mac) -> bool {
    let pairs = ours.0.iter().zip(presented.0);
    pairs.fold(0, |different, (a, b)| different | (a ^ b)) == 0
}

#[cfg(test)]
mod tests {
    use super::*;
    use dfs_core::limits::GROUP_BYTES;
    use dfs_core::types::ChunkHash;

    const ANN: Uid = Uid(5);
    const NOW: ShardTime = ShardTime(8);
    const GROUP: u32 = GROUP_BYTES as u32;

    fn with_keys(epochs: &[u8]) -> Tickets {
        let key = |epoch: &u8| TicketKey {
            epoch: u64::from(*epoch),
            key: [*epoch; 32],
            created: ShardTime(0),
        };
        let tickets = Tickets::default();
        tickets.set_keys(epochs.iter().map(key).collect());
        tickets
    }

    fn groups(first: u32, count: u32) -> ChunkRange {
        ChunkRange {
            offset: first * GROUP,
            len: count * GROUP,
            ..ChunkRange::entire(ChunkHash([1; 32]), 4 * GROUP)
        }
    }

    fn reason(result: Result<()>) -> Option<Reason> {
        result.unwrap_err().reason
    }

    #[test]
    fn a_proof_grants_only_its_range_to_only_its_user() {
        let tickets = with_keys(&[4]);
        let ann = tickets.signer(ANN, NOW);
        let bob = tickets.signer(Uid(6), NOW);
        let proof = ann.sign(groups(1, 2)).unwrap();
        ann.verify_range(&proof, &groups(1, 2)).unwrap();
        ann.verify_range(&proof, &groups(2, 1)).unwrap();
        let other_chunk = ChunkRange {
            chunk: ChunkHash([2; 32]).into(),
            ..groups(1, 2)
        };
        for range in [groups(0, 2), groups(2, 2), other_chunk] {
            let rejected = ann.verify_range(&proof, &range);
            assert_eq!(reason(rejected), Some(Reason::BadProof));
        }
        assert_eq!(reason(bob.verify(&proof)), Some(Reason::BadProof));
    }

    #[test]
    fn a_change_of_any_field_is_detected() {
        let signer = with_keys(&[4, 5]).signer(ANN, NOW);
        let changes: [fn(&mut Proof); 4] = [
            |proof| proof.right = groups(0, 4),
            |proof| proof.expires.0 += 1,
            |proof| proof.key_epoch = 4,
            |proof| proof.mac.0[15] ^= 1,
        ];
        for change in changes {
            let mut proof = signer.sign(groups(1, 2)).unwrap();
            change(&mut proof);
            assert_eq!(reason(signer.verify(&proof)), Some(Reason::BadProof));
        }
    }

    #[test]
    fn a_ticket_is_valid_on_the_nodes_that_have_its_key() {
        let signer = |epochs| with_keys(epochs).signer(ANN, NOW);
        let ticket = signer(&[4]).sign(UploadId([0; 16])).unwrap();
        signer(&[4, 5]).verify(&ticket).unwrap();
        assert_eq!(signer(&[3]).verify(&ticket).unwrap_err().code, Code::Busy);
        let discarded = signer(&[5]).verify(&ticket);
        assert_eq!(reason(discarded), Some(Reason::TicketExpired));
    }

    #[test]
    fn an_expired_ticket_is_still_authentic() {
        let tickets = with_keys(&[4]);
        let after = |ms| tickets.signer(ANN, NOW.plus_ms(ms));
        let ticket = after(0).sign(UploadId([0; 16])).unwrap();
        after(TICKET_TTL_MS - 1).verify(&ticket).unwrap();
        let late = after(TICKET_TTL_MS);
        assert_eq!(reason(late.verify(&ticket)), Some(Reason::TicketExpired));
        late.authenticate(&ticket).unwrap();
    }
}

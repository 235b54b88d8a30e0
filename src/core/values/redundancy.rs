//! Pure: how a chunk is protected, by replicas or by an erasure code.

use crate::limits::{
    COPIES, DATA_FRAGMENTS_MAX, FRAGMENT_BYTES_MIN, PARITY_FRAGMENTS_MAX, REPLICAS_MAX,
};
use serde::{Deserialize, Serialize};
use std::fmt;

/// A chunk is stored on `data` + `parity` nodes, of which any `data` suffice. N replicas are
/// 1 + (N − 1), except that three replicas are always [`Redundancy::DEFAULT`].
///
/// Decoding accepts any numbers, so check a received value with [`Redundancy::is_valid`].
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
pub struct Redundancy {
    pub data: u8,
    pub parity: u8,
}

impl Redundancy {
    /// Three replicas, or one on each node of a smaller cluster.
    pub const DEFAULT: Redundancy = Redundancy { data: 0, parity: 0 };

    /// Returns what new content gets in a cluster that tolerates this many failures, unless a
    /// directory's policy says otherwise: three replicas, or one more than the failures.
    pub fn default_for(failures: usize) -> Redundancy {
        let parity = failures.clamp(COPIES - 1, PARITY_FRAGMENTS_MAX.into()) as u8;
        Redundancy { data: 1, parity }.replicated()
    }

    /// Returns whether the numbers are in range, and not a second spelling of three replicas.
    pub fn is_valid(self) -> bool {
        match self.data {
            0 => self.parity == 0,
            1 => self.parity < REPLICAS_MAX && self.width() != COPIES,
            2..=DATA_FRAGMENTS_MAX => (1..=PARITY_FRAGMENTS_MAX).contains(&self.parity),
            _ => false,
        }
    }

    /// Returns whether a chunk of `len` bytes may have this redundancy in its id.
    pub fn is_valid_for(self, len: u32) -> bool {
        self.is_valid() && self.for_chunk(len) == self
    }

    /// Returns whether nodes store different fragments instead of replicas.
    pub fn is_erasure_coded(self) -> bool {
        self.data > 1
    }

    /// Returns how many distinct fragments are needed to read a chunk: k, or 1 for replicas.
    pub fn needed(self) -> usize {
        usize::from(self.data.max(1))
    }

    /// Returns the number of owners of a chunk: k + m, or the number of replicas.
    pub fn width(self) -> usize {
        self.needed() + self.tolerance()
    }

    /// Returns how many owners of a chunk may be lost: m, or one less than the replicas.
    pub fn tolerance(self) -> usize {
        if self == Redundancy::DEFAULT {
            COPIES - 1
        } else {
            usize::from(self.parity)
        }
    }

    /// Returns the length of the shortest chunk that this code can have, with [`FRAGMENT_BYTES_MIN`]
    /// in each data fragment. Its multiples have fragments of equal length. 0 for replicas.
    pub fn coded_bytes_min(self) -> u32 {
        if self.is_erasure_coded() {
            u32::from(self.data) * FRAGMENT_BYTES_MIN as u32
        } else {
            0
        }
    }

    /// Returns the redundancy of a chunk of `len` bytes. One that is too short for the code is
    /// replicated.
    pub fn for_chunk(self, len: u32) -> Redundancy {
        self.for_chunk_from(0, len)
    }

    /// Like [`for_chunk`](Self::for_chunk), under a policy that codes nothing below `coded_bytes_min`.
    pub fn for_chunk_from(self, coded_bytes_min: u32, len: u32) -> Redundancy {
        if self.is_erasure_coded() && len < coded_bytes_min.max(self.coded_bytes_min()) {
            self.replicated()
        } else {
            self
        }
    }

    /// Returns the replica count with the same tolerance, which small chunks get.
    pub fn replicated(self) -> Redundancy {
        if self.tolerance() == COPIES - 1 {
            Redundancy::DEFAULT
        } else {
            Redundancy { data: 1, ..self }
        }
    }
}

impl fmt::Display for Redundancy {
    /// Writes `3x` or `4+2`.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.is_erasure_coded() {
            f.pad(&format!("{}+{}", self.data, self.parity))
        } else {
            f.pad(&format!("{}x", self.width()))
        }
    }
}

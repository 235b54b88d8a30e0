//! Golden bytes of everything that a shard stores in its records and its log. A change here means
//! that stored data can no longer be read; `DFS_BLESS=1` rewrites the files.
//!
//! Adjacent fields get different values, so that swapping them changes the bytes.

mod changelog;
mod chunk_writes;
mod commands;
mod delegations;
mod find;
mod history;
mod leases;
mod multipart;
mod objects;
mod ops;
mod posix;
mod quotas;
mod ranges;
mod records;
mod snapshot_history;
mod snapshot_home;
mod snapshot_messages;
mod snapshot_ops;
mod values;
mod versioning;

use dfs_core::codec::{self, golden};
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::fmt::Debug;

fn golden<T: Serialize + DeserializeOwned + PartialEq + Debug>(name: &str, value: &T) {
    golden::value(&format!("shard-{name}"), value);
}

/// Like [`golden`], for one value of each variant of an enum, in order. Fails if the enum has a
/// further variant whose fields can be zero.
fn golden_variants<T: Serialize + DeserializeOwned + PartialEq + Debug>(name: &str, all: Vec<T>) {
    for (value, index) in all.iter().zip(0_u32..) {
        let position = codec::decode_start::<u32>(&codec::encode(value)).unwrap().0;
        assert_eq!(position, index, "the position of {value:?}");
    }
    let mut next = [0; 256];
    postcard::to_slice(&all.len(), &mut next).unwrap();
    let missing = postcard::from_bytes::<T>(&next).ok();
    assert_eq!(missing, None, "a variant has no golden bytes");
    golden(name, &all);
}

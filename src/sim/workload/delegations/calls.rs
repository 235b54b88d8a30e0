//! The requests with which a mount uses delegations. The scenarios use them too.

use crate::workload::cross_shard_rename::path;
use crate::workload::edits::toggle_shard;
use bytes::Bytes;
use dfs_client::{
    AttrChanges, Body, Client, DelegationOptions, Edit, HandleOptions, Op, OpIds, OpOutput,
    PosixOptions, Removal, Target, Write,
};
use dfs_core::error::Result;
use dfs_core::types::{
    DfsPath, FileInfo, Name, Precondition, ReadLevel, Replacement, SnapshotOrigin,
};
use futures::future::join_all;

/// Calls in a row after which a holder asks for a delegation.
const CALLS_FOR_GRANT: usize = 16;

/// Returns a new holder on the connections of `client`.
pub fn holder(client: &Client, root: &str, write_behind: bool) -> Client {
    let root = path(root);
    let cache = dfs_client::ChunkCache::new(0);
    client.with_delegations(DelegationOptions {
        root,
        write_behind,
        cache,
    })
}

/// Makes a holder ask for a read delegation that covers `dir`. The calls share one request.
pub async fn ask_to_read(holder: &Client, dir: &str) {
    let missing = path(&format!("{dir}/missing"));
    join_all((0..CALLS_FOR_GRANT).map(|_| holder.fs().stat_without_ranges(&missing))).await;
}

/// Like [`ask_to_read`], for a write delegation.
pub async fn ask_to_write(holder: &Client, dir: &str) {
    let op = remove(path(&format!("{dir}/missing")), Removal::File);
    join_all((0..CALLS_FOR_GRANT).map(|_| change(holder, op.clone()))).await;
}

/// Executes an operation as a system call.
pub async fn change(client: &Client, op: Op) -> Result<OpOutput> {
    client
        .fs()
        .change_shared(op.posix(PosixOptions::default()))
        .await
}

/// Opens a file, and reads all of it.
pub async fn read(client: &Client, file: &DfsPath, level: ReadLevel) -> Result<(FileInfo, Bytes)> {
    let options = HandleOptions {
        posix: true,
        level,
        ..HandleOptions::default()
    };
    let handle = client.files().open(file, &options).await?;
    let content = handle.read_at(0, handle.size() as usize).await?;
    Ok((handle.info().unwrap().clone(), content))
}

/// The name of the snapshot that [`reshard`] takes. A fault can leave it behind.
pub const BRIEF_SNAPSHOT: &str = "brief";

/// Makes a directory a shard for a moment, by a split or by a snapshot. Ignores failures.
pub async fn reshard(admin: &Client, dir: &DfsPath, by_snapshot: bool) {
    if by_snapshot {
        let name = Name::parse(BRIEF_SNAPSHOT).unwrap();
        let ids = &OpIds::Automatic;
        let _ = admin
            .snapshots()
            .create(dir, Some(&name), SnapshotOrigin::Manual, ids)
            .await;
        let _ = admin.snapshots().remove(dir, &name, false, ids).await;
    } else {
        toggle_shard(admin, dir).await;
    }
    toggle_shard(admin, dir).await;
}

pub fn write(file: DfsPath, precondition: Precondition, body: Body) -> Op {
    Op::Write(Box::new(Write {
        target: Target::Path(file),
        precondition,
        attrs: AttrChanges::default(),
        body,
        skip_if_equal: false,
        posix: None,
    }))
}

pub fn put(file: DfsPath, precondition: Precondition, content: Bytes) -> Op {
    let data = content.into();
    write(
        file,
        precondition,
        Body::Replace {
            data,
            hash: None,
            checksum: None,
        },
    )
}

pub fn append(file: DfsPath, precondition: Precondition, content: Bytes) -> Op {
    write(
        file,
        precondition,
        Body::Edit(vec![Edit::Append(content.into())]),
    )
}

pub fn mkdir(path: DfsPath) -> Op {
    Op::Mkdir {
        path,
        parents: false,
        attrs: AttrChanges::default(),
        posix: None,
    }
}

pub fn remove(path: DfsPath, what: Removal) -> Op {
    Op::Remove {
        path,
        what,
        precondition: Precondition::Any,
        purge: false,
        posix: None,
    }
}

pub fn rename(from: DfsPath, to: DfsPath) -> Op {
    Op::Rename {
        from,
        to,
        replace: Replacement::Posix,
        posix: None,
    }
}

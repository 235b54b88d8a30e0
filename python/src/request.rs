//! The calls that have one result, which is a JSON document.

use crate::change;
use crate::convert::to_json;
use bytes::Bytes;
use dfs_client::types::{DfsPath, Kind, Name, ReadLevel, SnapshotOrigin};
use dfs_client::{AccountNames, ApplyOptions, BatchError, Client, Code, Error, GetOptions, OpIds};
use dfs_client::{Overwrite, Progress, PutOptions, Result};
use dfs_json::batch::Operation;
use dfs_json::{EntryJson, SnapshotJson, VersionsJson, learn_names};
use futures::FutureExt;
use serde::Deserialize;
use std::path::PathBuf;
use std::sync::OnceLock;
use tokio::sync::Mutex;

const LEVEL: ReadLevel = ReadLevel::Linearizable;

#[derive(Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub enum Request {
    Change(Operation),
    Batch {
        operations: Vec<Operation>,
        op_id: Option<String>,
    },
    Read(String, Read),
    Tree(String, Tree),
    Snapshot(String, Snapshot),
}

/// A read of a path's metadata.
#[derive(Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Read {
    Stat,
    /// A stat that follows symbolic links.
    Follow,
    Versions,
}

/// A transfer of the tree at a path.
#[derive(Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Tree {
    Upload { local: PathBuf, overwrite: bool },
    Download { local: PathBuf, overwrite: bool },
    Copy { to: String, overwrite: bool },
}

/// A call on the snapshots of a directory.
#[derive(Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Snapshot {
    List,
    Create(Option<Name>),
    Remove(Name),
    Rollback(Name),
}

/// What concurrent requests share.
pub struct Executor {
    client: Client,
    names: Mutex<AccountNames>,
}

/// The first failure of a single entry of a tree.
#[derive(Default)]
struct FirstFailure(OnceLock<Error>);

impl Executor {
    pub fn new(client: Client) -> Executor {
        let names = Mutex::new(client.fs().account_names());
        Executor { client, names }
    }

    /// `contents` has the bytes of the request's writes, in order.
    pub async fn execute(
        &self,
        request: Request,
        contents: Vec<Bytes>,
    ) -> Result<String, BatchError> {
        let client = &self.client;
        // The futures are boxed, because a thousand small requests may run at once.
        Ok(match request {
            Request::Change(operation) => {
                let op = change::prepare(client, operation, &mut contents.into_iter()).await?;
                to_json(&change::etag_text(
                    change::single(client, op).boxed().await?,
                ))
            }
            Request::Batch { operations, op_id } => to_json(
                &change::batch(client, operations, contents, op_id)
                    .boxed()
                    .await?,
            ),
            Request::Read(path, read) => self.read(&DfsPath::parse(&path)?, read).boxed().await?,
            Request::Tree(path, tree) => {
                self.transfer(&DfsPath::parse(&path)?, tree).boxed().await?;
                to_json(&())
            }
            Request::Snapshot(dir, call) => {
                self.snapshot(&DfsPath::parse(&dir)?, call).boxed().await?
            }
        })
    }

    async fn read(&self, path: &DfsPath, read: Read) -> Result<String> {
        let client = &self.client;
        let (path, info) = match read {
            Read::Stat => {
                let mut infos = client.fs().stat_shared(vec![path.clone()]).await?;
                (path.clone(), infos.remove(0)?)
            }
            Read::Follow => client.fs().follow_links(path, LEVEL).await?,
            Read::Versions => {
                let versions = client.fs().versions(path, LEVEL).await?;
                let names = client.fs().all_account_names().await?;
                return Ok(to_json(&VersionsJson::new(path, &versions, &names)));
            }
        };
        let mut names = self.names.lock().await;
        learn_names(&mut names, client, &info).await?;
        Ok(to_json(&EntryJson::new(&path, &info, &names)))
    }

    async fn transfer(&self, path: &DfsPath, tree: Tree) -> Result<()> {
        let files = self.client.files();
        let failure = FirstFailure::default();
        let put_options = |overwrite| PutOptions {
            overwrite: if overwrite {
                Overwrite::Current
            } else {
                Overwrite::IfAbsent
            },
            ..PutOptions::default()
        };
        let report = match tree {
            Tree::Upload { local, overwrite } => {
                files
                    .put_tree(&local, path, &put_options(overwrite), &failure)
                    .await?
            }
            Tree::Copy { to, overwrite } => {
                let to = DfsPath::parse(&to)?;
                files
                    .copy_tree(path, &to, &put_options(overwrite), &failure)
                    .await?
            }
            Tree::Download { local, overwrite } => {
                let options = GetOptions {
                    force: overwrite,
                    ..GetOptions::default()
                };
                if self.client.fs().stat(path, LEVEL).await?.kind() != Kind::Dir {
                    return files
                        .get_file(path, &local, &options, &failure)
                        .await
                        .map(drop);
                }
                files.get_tree(path, &local, &options, &failure).await?
            }
        };
        failure.ensure_none(path, report.failures())
    }

    async fn snapshot(&self, dir: &DfsPath, call: Snapshot) -> Result<String> {
        let snapshots = self.client.snapshots();
        let ids = &OpIds::Automatic;
        match call {
            Snapshot::List => {
                let all = snapshots.list(dir).await?.snapshots;
                let names = self.client.fs().all_account_names().await?;
                let documents = all.iter().map(|one| SnapshotJson::new(dir, one, &names));
                Ok(to_json(&Vec::from_iter(documents)))
            }
            Snapshot::Create(name) => {
                let creating = snapshots.create(dir, name.as_ref(), SnapshotOrigin::Manual, ids);
                let snapshot = creating.await?.snapshot;
                let names = self.client.fs().account_names();
                Ok(to_json(&SnapshotJson::new(dir, &snapshot, &names)))
            }
            Snapshot::Remove(name) => {
                snapshots.remove(dir, &name, false, ids).await?;
                Ok(to_json(&()))
            }
            Snapshot::Rollback(name) => {
                let failure = FirstFailure::default();
                let options = ApplyOptions::default();
                let report = snapshots.rollback(dir, &name, &options, &failure).await?;
                failure.ensure_none(dir, report.changes.failures())?;
                Ok(to_json(&report.saved_as))
            }
        }
    }
}

impl FirstFailure {
    fn ensure_none(&self, top: &DfsPath, count: u64) -> Result<()> {
        if count == 0 {
            return Ok(());
        }
        let unnamed = || Error::new(Code::Partial, "the tree is incomplete").at(top);
        let mut error = self.0.get().cloned().unwrap_or_else(unnamed);
        error.message = format!("{} (failed entries: {count})", error.message);
        Err(error)
    }
}

impl Progress for FirstFailure {
    fn failed(&self, error: &Error) {
        self.0.get_or_init(|| error.clone());
    }
}

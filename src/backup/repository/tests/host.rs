//! A simulated machine with a repository, and a minimal backup and restore of a model tree.

use crate::format::{
    BackupEntry, BackupExtent, BlobRef, Hex, ListingEncoder, Manifest, RepositoryKey,
};
use crate::repository::{Backup, BackupSession, BlobKind, BlobReader, BlobWriter, PruneReport};
use crate::repository::{Repository, RepositoryOptions, Retention, VerifyOptions, VerifyReport};
use bytes::Bytes;
use dfs_client::NoProgress;
use dfs_core::error::Result;
use dfs_core::types::{DfsPath, Kind, Name, WallTime};
use dfs_env::Env;
use dfs_env::sim::{self, SimDisk};
use futures::TryStreamExt;
use std::ops::Range;
use std::path::PathBuf;

/// A tree that has the file `/dir/N` for each of these numbers. Its end is its backup's time.
pub type ModelTree = Range<u32>;

pub const FILE_BYTES: usize = 300;

/// Returns a file's content. That of an even number is incompressible.
pub fn content(number: u32) -> Bytes {
    let mut bytes = vec![0; FILE_BYTES];
    let random = &mut bytes[..FILE_BYTES >> (number % 2)];
    blake3::Hasher::new()
        .update(&number.to_le_bytes())
        .finalize_xof()
        .fill(random);
    bytes.into()
}

pub fn file(name: &str, blob: BlobRef) -> BackupEntry {
    BackupEntry {
        size: blob.len.into(),
        extents: vec![BackupExtent::Blob(blob)],
        ..BackupEntry::new(Name::parse(name).unwrap(), Kind::File)
    }
}

pub fn encode(entries: &[BackupEntry]) -> Vec<Bytes> {
    let mut encoder = ListingEncoder::default();
    let mut parts: Vec<_> = entries
        .iter()
        .filter_map(|it| encoder.push(it).unwrap())
        .collect();
    parts.extend(encoder.finish());
    parts
}

pub async fn dir(writer: &BlobWriter, entries: &[BackupEntry]) -> Result<BackupEntry> {
    let mut dir = BackupEntry::new(Name::parse("dir")?, Kind::Dir);
    dir.parts = writer.add(BlobKind::Listing, encode(entries)).await?;
    Ok(dir)
}

pub fn manifest(root: BackupEntry, tree: ModelTree) -> Manifest {
    let json = serde_json::json!({
        "cluster": Hex([7; 16]), "path": "/data", "created": WallTime(tree.end.into()),
        "user": "admin", "excludes": [], "root": root, "files": tree.len(), "dirs": 2,
        "bytes": 0, "failed": 0, "failures": [], "index": [],
    });
    Manifest::decode(json.to_string().as_bytes()).unwrap()
}

/// Stores the blobs of a tree, and returns the manifest to commit.
pub async fn store(session: &BackupSession, tree: ModelTree) -> Result<Manifest> {
    let writer = &session.writer;
    let blobs = writer
        .add(BlobKind::Data, tree.clone().map(content).collect())
        .await?;
    let files = tree
        .clone()
        .zip(blobs)
        .map(|(number, blob)| file(&format!("{number:05}"), blob));
    let inner = dir(writer, &files.collect::<Vec<_>>()).await?;
    Ok(manifest(dir(writer, &[inner]).await?, tree))
}

/// Reads a backup, and asserts that what it reads is the tree that was stored.
pub async fn restore(reader: &BlobReader, backup: &Backup) -> Result<ModelTree> {
    let end = backup.manifest.created.0 as u32;
    let tree = end - backup.manifest.files as u32..end;
    let dir = reader
        .lookup(&backup.manifest, &DfsPath::parse("/dir")?)
        .await?;
    let entries = reader.entries(&dir).try_concat().await?;
    let blobs = entries.iter().filter_map(|entry| entry.extents[0].blob());
    let contents: Vec<_> = reader.read_many(blobs.collect()).try_collect().await?;
    assert!(contents.into_iter().eq(tree.clone().map(content)));
    Ok(tree)
}

#[derive(Clone)]
pub struct Host {
    pub env: Env,
    pub disk: SimDisk,
    /// The byte that the key repeats.
    pub key: Option<u8>,
}

impl Host {
    /// Returns a host with a backup of each tree.
    pub async fn new(key: Option<u8>, trees: impl IntoIterator<Item = ModelTree>) -> Host {
        let (env, handles) = sim::env(1);
        let host = Host {
            env,
            disk: handles.disk,
            key,
        };
        for tree in trees {
            host.backup(tree).await.unwrap();
        }
        host
    }

    /// Starts a new process on `disk`, and removes the locks of the earlier one.
    pub async fn restart(&self, disk: SimDisk) -> Host {
        disk.clear_faults();
        let (env, _) = sim::env_on(self.env.rng.u64(), disk.clone());
        let host = Host {
            env,
            disk,
            key: self.key,
        };
        host.remove_all("locks").await;
        host
    }

    /// Returns another host with what a power loss would leave now.
    pub async fn after_power_loss(&self) -> Host {
        self.restart(self.disk.if_crashed(self.env.rng.u64())).await
    }

    pub fn with_key(&self, key: Option<u8>) -> Host {
        Host {
            key,
            ..self.clone()
        }
    }

    pub fn repository(&self) -> Repository {
        let key = self.key.map(|byte| RepositoryKey::new([byte; 32]));
        let options = RepositoryOptions {
            key,
            bytes_per_second: None,
        };
        Repository::new(self.env.clone(), "/repo", options).unwrap()
    }

    pub async fn backup(&self, tree: ModelTree) -> Result<Backup> {
        let session = self.repository().begin_backup().await?;
        let backup = async { session.commit(store(&session, tree).await?).await }.await;
        session.close().await;
        backup
    }

    /// Restores every backup, and returns the end of each tree.
    pub async fn restore_all(&self) -> Result<Vec<u32>> {
        let list = self.repository().backups().await?;
        assert!(list.unreadable.is_empty(), "{:?}", list.unreadable);
        let reader = self.repository().reader().await?;
        let mut ends = Vec::new();
        for backup in &list.backups {
            ends.push(restore(&reader, backup).await?.end);
        }
        Ok(ends)
    }

    pub async fn prune(&self, keep_last: u64) -> Result<PruneReport> {
        let retention = Retention {
            keep_last: Some(keep_last),
            keep_for: None,
        };
        self.repository().prune(retention, &NoProgress).await
    }

    pub async fn verify(&self) -> VerifyReport {
        self.repository()
            .verify(&VerifyOptions::default(), &NoProgress)
            .await
            .unwrap()
    }

    /// Returns the number of blobs in all packs, with duplicates.
    pub async fn stored_blobs(&self) -> usize {
        self.repository().load_index().await.unwrap().0.rows()
    }

    /// Returns the pack and the offset of each copy of a blob.
    pub async fn copies(&self, blob: BlobRef) -> Vec<(PathBuf, u64)> {
        let repository = self.repository();
        let (index, _) = repository.load_index().await.unwrap();
        let copies = index.copies(&blob.hash);
        copies
            .map(|copy| (repository.path(copy.pack).into(), copy.range.start))
            .collect()
    }

    /// Returns the pack and the offset of a file's content.
    pub async fn locate(&self, number: u32) -> (PathBuf, u64) {
        self.copies(BlobRef::of(&content(number))).await.remove(0)
    }

    pub fn files(&self, folder: &str) -> Vec<PathBuf> {
        let paths = self.disk.files().into_iter().map(|(path, _)| path);
        paths
            .filter(|path| path.starts_with(format!("/repo/{folder}")))
            .collect()
    }

    pub async fn remove_all(&self, folder: &str) {
        for path in self.files(folder) {
            self.env.disk.remove(&path).await.unwrap();
        }
    }
}

/// Returns the affected paths of all backups.
pub fn affected(report: &VerifyReport) -> Vec<&str> {
    report
        .affected
        .iter()
        .map(|(_, path)| path.as_str())
        .collect()
}

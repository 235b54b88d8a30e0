//! The edit workload: changes parts of a file while its directory is renamed, exchanged, split off
//! and merged. Only one client changes each file, so it knows the bytes, the ETag and the ids that
//! it must find after every step. Started by the run.

use crate::harness::config::{CHUNK_BYTES, INLINE_BYTES};
use crate::workload::cross_shard_rename::{parent_dirs, path, pause};
use crate::workload::recorder::Recorder;
use bytes::Bytes;
use dfs_client::{
    Client, DirtyBuffers, GetOptions, HandleOptions, Input, MemoryPool, NoProgress, OpIds,
    Overwrite, PutOptions, XattrChange, admin,
};
use dfs_core::error::{Code, Error, Result};
use dfs_core::types::{
    ChunkHash, Content, DfsPath, ETag, FileId, FileInfo, ReadLevel, Replacement, Special,
};
use dfs_proto::EntryInfo;
use rand::rngs::StdRng;
use rand::{Rng, RngExt, SeedableRng};
use tokio::io::AsyncWriteExt;

/// The longest pause between two steps.
const PAUSE_MAX_MS: u64 = 400;
/// A file above this size is cut.
const FILE_BYTES_MAX: usize = 6 * CHUNK_BYTES as usize;
const LINK_TARGET: Bytes = Bytes::from_static(b"../elsewhere");
const IDS: &OpIds = &OpIds::Automatic;

/// One file, and what its client knows about it.
struct Editor<'a> {
    client: &'a Client,
    recorder: &'a Recorder,
    rng: &'a mut StdRng,
    is_sharded: bool,
    /// The file's directory, and the one that it is exchanged with, which has a symbolic link.
    dirs: [DfsPath; 2],
    dir_id: FileId,
    etag: ETag,
    bytes: Vec<u8>,
    /// The value of its extended attribute.
    xattr: Option<Bytes>,
}

/// Edits one file after another until the run stops. Any failure ends the work on a file. The
/// client must upload content of more than one chunk, and not embed it.
pub async fn work(client: Client, recorder: Recorder, is_sharded: bool, seed: u64) {
    let mut rng = StdRng::seed_from_u64(seed);
    while !recorder.is_stopping() {
        let name: u32 = rng.random();
        let mut editor = Editor {
            client: &client,
            recorder: &recorder,
            rng: &mut rng,
            is_sharded,
            dirs: [0, 1].map(|at| path(&format!("{}/e{name}-{at}", parent_dirs()[at]))),
            dir_id: FileId::default(),
            etag: ETag::default(),
            bytes: Vec::new(),
            xattr: None,
        };
        if let Err(error) = editor.run().await
            && !recorder.is_excused(&error)
        {
            recorder.violation(format!(
                "editing in {}: {:?} {error}",
                editor.dirs[0], error.code
            ));
        }
        pause(&mut rng, &recorder, PAUSE_MAX_MS).await;
    }
}

/// Renames a file or directory into a random one of the parent directories. Returns its new path.
pub async fn move_randomly(client: &Client, rng: &mut StdRng, from: &DfsPath) -> Result<DfsPath> {
    let name = from.name().expect("the path is not the root");
    let to = parent_dirs()[rng.random_range(0..3)].join(&name)?;
    client
        .fs()
        .rename(from, &to, Replacement::Posix, IDS)
        .await?;
    Ok(to)
}

/// Splits off a directory, or merges its shard. Ignores errors, since it may be in either state.
pub async fn reshard(client: &Client, rng: &mut StdRng, dir: &DfsPath) {
    if rng.random() {
        let _ = client.admin().call(admin::SplitShard(dir.clone())).await;
    } else {
        let _ = client.admin().call(admin::MergeShard(dir.clone())).await;
    }
}

/// Splits off a directory, or merges it if it is a shard. Returns whether it is a shard now; `None`
/// if neither succeeded.
pub async fn toggle_shard(client: &Client, dir: &DfsPath) -> Option<bool> {
    match client.admin().call(admin::SplitShard(dir.clone())).await {
        Ok(_) => Some(true),
        Err(error) if error.code == Code::Exists => {
            let merged = client.admin().call(admin::MergeShard(dir.clone())).await;
            merged.is_ok().then_some(false)
        }
        Err(_) => None,
    }
}

pub fn random_bytes(rng: &mut StdRng, len: u64) -> Bytes {
    let mut bytes = vec![0; len as usize];
    rng.fill_bytes(&mut bytes);
    bytes.into()
}

impl Editor<'_> {
    fn file(&self) -> DfsPath {
        path(&format!("{}/file", self.dirs[0]))
    }

    fn link(&self) -> DfsPath {
        path(&format!("{}/link", self.dirs[1]))
    }

    fn some_bytes(&mut self) -> Bytes {
        let max = [20, INLINE_BYTES, 2 * CHUNK_BYTES][self.rng.random_range(0..3)];
        let len = self.rng.random_range(1..=max);
        random_bytes(self.rng, len)
    }

    fn expect(&self, holds: bool, what: &str) {
        if !holds {
            let text = format!("{} at {}: wrong {what}", self.file(), self.etag);
            self.recorder.violation(text);
        }
    }

    /// Notes a write, which must have made exactly one version of the same file.
    fn wrote(&mut self, etag: ETag) {
        let version = self.etag.version.next();
        self.expect(
            etag == ETag {
                version,
                ..self.etag
            },
            "ETag of a write",
        );
        self.etag = etag;
    }

    async fn run(&mut self) -> Result<()> {
        let client = self.client;
        let options = PutOptions::default();
        for dir in parent_dirs().iter().chain(&self.dirs) {
            client.fs().mkdir(dir, 0o755, true, IDS).await?;
        }
        self.dir_id = client
            .fs()
            .stat(&self.dirs[0], ReadLevel::Linearizable)
            .await?
            .id();
        client.fs().symlink(LINK_TARGET, &self.link(), IDS).await?;
        let first = self.some_bytes();
        self.bytes = first.to_vec();
        self.etag = client
            .files()
            .put_bytes(first, &self.file(), &options)
            .await?
            .etag;
        self.recorder.new_file(self.etag.id);
        while !self.recorder.is_stopping() {
            match self.rng.random_range(0..10) {
                0..2 => self.write_at().await?,
                2 => self.write_concurrently().await?,
                3 => self.double().await?,
                4 => self.set_xattr().await?,
                5..7 => self.append_while_moving().await?,
                _ => self.move_dir().await?,
            }
            self.verify().await?;
            self.recorder.checked("edits");
            pause(self.rng, self.recorder, PAUSE_MAX_MS).await;
        }
        Ok(())
    }

    /// Overwrites a few ranges, perhaps beyond the end, and commits them as one version.
    async fn write_at(&mut self) -> Result<()> {
        let options = HandleOptions {
            // With the smallest budget, all but the shortest writes are spilled to an upload.
            dirty: DirtyBuffers::new(
                &MemoryPool::default(),
                [0, 1 << 20][self.rng.random_range(0..2)],
            ),
            ..HandleOptions::default()
        };
        let mut handle = self.client.files().open(&self.file(), &options).await?;
        for _ in 0..self.rng.random_range(1..=3) {
            let data = self.some_bytes();
            let start = self
                .rng
                .random_range(0..self.bytes.len() + CHUNK_BYTES as usize);
            let end = start + data.len();
            handle.write_at(start as u64, &data).await?;
            self.bytes.resize(self.bytes.len().max(end), 0);
            self.bytes[start..end].copy_from_slice(&data);
        }
        if self.bytes.len() > FILE_BYTES_MAX {
            self.bytes
                .truncate(self.rng.random_range(1..FILE_BYTES_MAX / 2));
            handle.truncate(self.bytes.len() as u64).await?;
        }
        if self.rng.random_ratio(1, 3) {
            self.move_dir().await?;
            handle.set_path(self.file());
        }
        self.wrote(handle.commit().await?);
        handle.close().await;
        Ok(())
    }

    /// Lets handles that share the base commit at once, as those of several mounts do. Two overwrite
    /// the halves of the file, and two append.
    async fn write_concurrently(&mut self) -> Result<()> {
        let options = HandleOptions {
            posix: true,
            ..HandleOptions::default()
        };
        let size = self.bytes.len();
        let mut writes = Vec::new();
        for half in [Some(0..size / 2), Some(size / 2..size), None, None] {
            let mut handle = self.client.files().open(&self.file(), &options).await?;
            let mut data = self.some_bytes();
            match &half {
                Some(half) => {
                    data.truncate(half.len());
                    handle.write_at(half.start as u64, &data).await?;
                }
                None => handle.append(&data).await?,
            }
            if !data.is_empty() {
                writes.push(async move { handle.commit().await.map(|etag| (etag, half, data)) });
            }
        }
        let results = futures::future::join_all(writes).await;
        let mut committed = results.into_iter().collect::<Result<Vec<_>>>()?;
        committed.sort_by_key(|(etag, ..)| etag.version);
        for (etag, half, data) in committed {
            self.wrote(etag);
            match half {
                Some(half) => self.bytes[half.start..][..data.len()].copy_from_slice(&data),
                None => self.bytes.extend(data),
            }
        }
        Ok(())
    }

    /// Concatenates the file with itself.
    async fn double(&mut self) -> Result<()> {
        if self.bytes.len() > FILE_BYTES_MAX {
            return self.write_at().await;
        }
        let options = PutOptions {
            overwrite: Overwrite::IfMatch(self.etag),
            ..PutOptions::default()
        };
        let both = [self.file(), self.file()];
        self.wrote(
            self.client
                .files()
                .concat(&both, &both[0], &options)
                .await?
                .etag,
        );
        self.bytes.extend_from_within(..);
        Ok(())
    }

    async fn set_xattr(&mut self) -> Result<()> {
        let before = self.stat(&self.file()).await?;
        let name = "user.note".to_owned();
        let value = random_bytes(self.rng, 40);
        self.xattr = Some(value.clone());
        let change = XattrChange::Set { name, value };
        self.client
            .fs()
            .change_xattrs(&self.file(), change, IDS)
            .await?;
        let after = self.stat(&self.file()).await?;
        self.expect(
            after.attr_changes == before.attr_changes + 1,
            "count of attribute changes",
        );
        Ok(())
    }

    /// Appends from a pipe, and moves the directory once the upload has been reserved.
    async fn append_while_moving(&mut self) -> Result<()> {
        let head = random_bytes(self.rng, 2 * CHUNK_BYTES);
        let tail = self.some_bytes();
        let (mut writer, mut reader) = tokio::io::duplex(1 << 10);
        let client = self.client;
        let file = self.file();
        let options = PutOptions::default();
        let append = async move {
            client
                .files()
                .append(Input::Reader(&mut reader), &file, &options, &NoProgress)
                .await
        };
        let feed = async {
            // A write fails only if the append has.
            let mut moved = Ok(());
            if writer.write_all(&head).await.is_ok() {
                moved = self.move_dir().await;
            }
            let _ = writer.write_all(&tail).await;
            drop(writer);
            moved
        };
        let (appended, moved) = tokio::join!(append, feed);
        self.wrote(appended?.etag);
        self.bytes.extend(head.into_iter().chain(tail));
        moved
    }

    /// Changes the path or the shard of the file's directory.
    async fn move_dir(&mut self) -> Result<()> {
        let [own, other] = &self.dirs;
        match self.rng.random_range(0..4) {
            0 if self.is_sharded => reshard(self.client, self.rng, own).await,
            1 => {
                self.client
                    .fs()
                    .rename(own, other, Replacement::Exchange, IDS)
                    .await?;
                self.dirs.reverse();
            }
            _ => self.dirs[0] = move_randomly(self.client, self.rng, own).await?,
        }
        Ok(())
    }

    async fn stat(&self, path: &DfsPath) -> Result<FileInfo> {
        match self.client.fs().stat(path, ReadLevel::Linearizable).await? {
            EntryInfo::File(file) => Ok(file),
            _ => Err(Error::usage("it has become a directory").at(path)),
        }
    }

    /// Reads everything back.
    async fn verify(&self) -> Result<()> {
        let client = self.client;
        let file = self.file();
        let level = ReadLevel::Linearizable;
        let mut bytes = Vec::new();
        let options = GetOptions::default();
        let read = client
            .files()
            .cat(&file, &mut bytes, &options, &NoProgress)
            .await?;
        self.expect(bytes == self.bytes, "content");
        self.expect(read.etag == self.etag, "ETag");
        self.expect(
            read.hash.is_none_or(|hash| hash == ChunkHash::of(&bytes)),
            "hash",
        );
        let xattrs = client.fs().xattrs(&file, level).await?;
        self.expect(xattrs.0.values().eq(&self.xattr), "extended attributes");
        let dir = client.fs().stat(&self.dirs[0], level).await?;
        self.expect(dir.id() == self.dir_id, "id of the directory");
        let link = self.stat(&self.link()).await?;
        self.expect(
            link.content == Content::Special(Special::Symlink(LINK_TARGET)),
            "link",
        );
        Ok(())
    }
}

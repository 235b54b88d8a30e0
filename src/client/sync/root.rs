//! Starts a sync: finds out what its two paths mean, and sets up the run.

use crate::api::options::OpIds;
use crate::client::{Client, Files};
use crate::download::place::Download;
use crate::download::tree::TreeGet;
use crate::local::names;
use crate::local::{Entry, remote_path};
use crate::sync::compare::Rules;
use crate::sync::item::{Item, is_dir};
use crate::sync::options::{Direction, SyncOptions};
use crate::sync::pull::Pull;
use crate::sync::push::Push;
use crate::sync::report::{SyncProgress, SyncReport, Tally};
use crate::sync::run::Run;
use crate::sync::target::Target;
use crate::upload::write::writer::Writer;
use dfs_core::error::{Code, Error, Reason, Result};
use dfs_core::types::{DfsPath, Gid, Kind, ReadLevel, Uid};
use dfs_proto::snapshot_of;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;
use tokio::time::Instant;

impl<'a> Files<'a> {
    /// Makes `remote` like `local`, or `local` like `remote`. The source is a directory or a single
    /// file; a file goes into the target if that is a directory. Links are never followed, except
    /// for `local` if it ends in a slash.
    ///
    /// Files of equal size and modification time count as equal. A file whose content is equal gets
    /// no new version. An entry that another writer changes meanwhile is left alone. Such conflicts,
    /// and the failures of single entries, are passed to `progress` and counted in the report. The
    /// sync is not atomic, and running it again completes one that was interrupted.
    ///
    /// # Errors
    /// Only failures of the whole sync, for example: the cluster is unavailable, the source is
    /// missing or unreadable, or it is a directory and the target is a file. For a single file, any
    /// failure.
    pub fn sync(
        self,
        local: &'a Path,
        remote: &'a DfsPath,
        direction: Direction,
        options: &'a SyncOptions,
        progress: &'a dyn SyncProgress,
    ) -> BoxFuture<'a, Result<SyncReport>> {
        Box::pin(async move {
            if direction == Direction::Push {
                remote.ensure_live()?;
            }
            let started = Instant::now();
            let root = Roots {
                client: self.client,
                direction,
                options,
            };
            let item = root.item(local, remote).await?;
            let snapshot = item.info.as_ref().and_then(|it| snapshot_of(it.attrs()?));
            let rules = root.rules(item.entry().clone()).await;
            let is_tree = is_dir(item.states(direction).0);
            let tally = Tally {
                progress,
                report: Mutex::default(),
                sole_failure: (!is_tree).then(Mutex::default),
            };
            let put = options.for_put();
            let get = options.for_get();
            let target = match direction {
                Direction::Push => {
                    Target::Remote(Push::new(Writer::new(self.client, &put, &tally)))
                }
                Direction::Pull => Target::Local(Pull {
                    tree: TreeGet::new(Download::new(self.client, &get, &tally)),
                    env: self.client.env(),
                }),
            };
            let run = Run {
                client: self.client,
                direction,
                options,
                rules,
                started,
                target,
                tally: &tally,
                hashing: tokio::sync::Mutex::default(),
            };
            let tasks = if is_tree {
                run.enter(&None, item).await?
            } else {
                run.decide(&None, vec![item]).await?
            };
            run.run_tasks(tasks).await?;
            let fs = self.client.fs();
            fs.ensure_snapshot_unchanged(remote, snapshot, ReadLevel::Linearizable)
                .await?;
            let failure = tally.sole_failure.as_ref().and_then(|f| f.lock().take());
            failure.map_or_else(|| Ok(tally.report.lock().clone()), Err)
        })
    }
}

/// Interprets the two paths that the user has named.
struct Roots<'a> {
    client: &'a Client,
    direction: Direction,
    options: &'a SyncOptions,
}

impl Roots<'_> {
    /// Returns the source with the entry that must become like it.
    async fn item(&self, local: &Path, remote: &DfsPath) -> Result<Item> {
        let item = self.inspect(local, remote).await?;
        let (source, target) = item.states(self.direction);
        let names = (local.display().to_string(), remote.to_string());
        let (source_name, target_name) = self.direction.order(names.0, names.1);
        let Some(source) = source else {
            let error = Reason::NoSuchEntry.at(source_name);
            return Err(match self.direction {
                Direction::Push => error.hint("check the local path"),
                Direction::Pull => error,
            });
        };
        let needs_dir = source.kind == Kind::Dir || self.options.into_dir;
        match target.map(|target| target.kind) {
            Some(kind) if needs_dir && kind != Kind::Dir => {
                Err(Reason::NotDir { kind }.at(target_name))
            }
            _ if source.kind == Kind::Dir => Ok(item),
            Some(Kind::Dir) => self.item_in_target(local, remote, item).await,
            None if needs_dir && !self.options.dry_run => {
                self.make_target(local, remote).await?;
                self.item_in_target(local, remote, item).await
            }
            _ => self.as_file(item, &target_name),
        }
    }

    /// Returns the source file with the entry of the same name in the target directory.
    async fn item_in_target(&self, local: &Path, remote: &DfsPath, file: Item) -> Result<Item> {
        let (local, remote) = match (self.direction, remote.name()) {
            (Direction::Pull, Some(name)) => {
                (local.join(names::to_local(name.as_str())), remote.clone())
            }
            _ => (local.to_owned(), remote_path(remote, file.entry().name())?),
        };
        let item = self.inspect(&local, &remote).await?;
        let names = (local.display().to_string(), remote.to_string());
        self.as_file(item, &self.direction.order(names.0, names.1).1)
    }

    /// Checks the target of a single file, which replaces neither a directory nor a device such as
    /// `/dev/null`.
    fn as_file(&self, mut item: Item, target_name: &str) -> Result<Item> {
        let (source, target) = item.states(self.direction);
        match target.map(|target| target.kind) {
            None | Some(Kind::File | Kind::Symlink) => {}
            kind if kind == source.map(|source| source.kind) => {}
            Some(kind) => return Err(Reason::NotRegularFile { kind }.at(target_name)),
        }
        item.relative = names::escape(item.entry().name()).into_owned();
        Ok(item)
    }

    async fn make_target(&self, local: &Path, remote: &DfsPath) -> Result<()> {
        if self.direction == Direction::Push {
            let made = self
                .client
                .fs()
                .mkdir(remote, 0o755, false, &OpIds::Automatic);
            return made.await.map(drop);
        }
        let local = local.to_owned();
        let make = move || {
            std::fs::create_dir(&local).map_err(|e| Error::io("make the directory", &local, &e))
        };
        self.client.env().run_blocking(make).await
    }

    /// Reads both sides of a pair of paths.
    async fn inspect(&self, local: &Path, remote: &DfsPath) -> Result<Item> {
        let info = match self.client.fs().stat(remote, ReadLevel::Linearizable).await {
            Err(error) if error.code == Code::NotFound => None,
            info => Some(info?).filter(|info| info.kind() != Kind::DeleteMarker),
        };
        let local = local.to_owned();
        let path = remote.clone();
        let archive = self.options.archive;
        let inspect = move || {
            let mut item = Item::new(".".into(), Some(entry_at(&local)?), Ok(path), info);
            item.inspect()?;
            if archive {
                item.read_local_xattrs()?;
            }
            Ok::<_, Error>(item)
        };
        let mut item = self.client.env().run_blocking(inspect).await?;
        if item.is_incomplete(archive) {
            item.complete(self.client, archive).await?;
        }
        Ok(item)
    }

    async fn rules(&self, local: Entry) -> Rules {
        let env = self.client.env();
        let time_step_ns = env.run_blocking(move || local.time_step_ns()).await;
        let (user, is_privileged) = match self.direction {
            Direction::Push => (self.client)
                .rpc
                .with_hello(|hello| ((hello.user.0, hello.group.0), hello.admin)),
            Direction::Pull => {
                let uid = rustix::process::geteuid();
                let gid = rustix::process::getegid();
                ((Uid(uid.as_raw()), Gid(gid.as_raw())), uid.is_root())
            }
        };
        Rules {
            archive: self.options.archive,
            delete: self.options.delete,
            checksum: self.options.checksum,
            user,
            is_privileged,
            time_step_ns,
        }
    }
}

/// Returns the entry at a path that the user has named. A trailing slash follows a link, as in
/// other programs. Blocking.
fn entry_at(path: &Path) -> Result<Entry> {
    let follows =
        path.as_os_str().as_bytes().ends_with(b"/") || path.as_os_str().as_bytes().ends_with(b"/.");
    if follows && path.is_dir() && path.components().as_path().is_symlink() {
        Entry::at(
            &path
                .canonicalize()
                .map_err(|e| Error::io("open it", path, &e))?,
        )
    } else {
        Entry::at(path)
    }
}

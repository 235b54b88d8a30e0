//! The course of an import: lists the source, stats each page in the cluster, and copies what differs.
//! It keeps no state of its own, because each copy records the time and the ETag of its source.

use crate::keys::{KeyChecker, is_excluded};
use crate::listing::Listing;
use crate::run::{ImportReport, Run};
use crate::source::Source;
use crate::xml::Listed;
use dfs_client::types::{DfsPath, DirOrigin, FileInfo, Precondition, ReadLevel, Uid, WallTime};
use dfs_client::{AttrChanges, Client, Code, EntryInfo, Error, ListOptions, Op, OpIds, Pacer};
use dfs_client::{Progress, Reason, Result, SyncOptions, TreeChange, XattrChange};
use futures::future::BoxFuture;
use futures::stream::{self, BoxStream};
use futures::{FutureExt, StreamExt, TryStreamExt};
use parking_lot::Mutex;
use std::sync::Arc;

/// The default directory of all buckets, which must get its usual mode if the import creates it.
const BUCKET_DIR: &str = "/s3";
/// For a user who may not create that directory.
const NO_BUCKET_DIR_HINT: &str =
    "create the bucket through S3 first, or have an administrator run `dfs mkdir --mode 1777 /s3`";
/// The mode of a new target, which is private like a new bucket.
const TARGET_MODE: u16 = 0o700;
/// Objects that wait for `--delete` to free their names. Further ones are left to the next sync.
const DEFERRED_MAX: usize = 10_000;

/// Objects, each with its path in the cluster.
type Batch = Vec<(Listed, DfsPath)>;

/// An object, and what the cluster has at its path.
struct Item {
    object: Listed,
    path: DfsPath,
    found: Result<EntryInfo>,
}

/// Makes the directory `target` like `source`, and creates it if it is missing. A failure of a single
/// key is passed to `progress` and counted in the report. `owner` is the name or the number of another
/// user to whom the target and its bucket may belong.
///
/// # Errors
/// Only failures of the whole import: the listing fails, a side is unavailable, the cluster is full,
/// or the target cannot be a directory or is another user's.
pub fn import_objects<'a>(
    client: &'a Client,
    source: Source,
    target: &'a DfsPath,
    owner: Option<&'a str>,
    options: &'a SyncOptions,
    progress: &'a dyn Progress,
) -> BoxFuture<'a, Result<ImportReport>> {
    Box::pin(async move {
        if options.checksum {
            let error = Error::usage("--checksum does not apply to a source in S3");
            return Err(error.hint("leave it out: ETags are always compared"));
        }
        if target.depth() == 0 {
            let error = Error::usage("cannot import into the root directory");
            return Err(error.hint("name a directory, such as dfs:/s3/BUCKET"));
        }
        source.probe().await?;
        ensure_owner(client, target, owner).await?;
        let started = open_target(client, target, options.dry_run).await?;
        // Another user may have been the first to create it.
        let trusted = ensure_owner(client, target, owner).await?;
        let run = Run {
            client,
            source: Arc::new(source),
            target,
            options,
            progress,
            started,
            trusted,
            pacer: Arc::new(Pacer::new(options.window_bytes, options.bytes_per_second)),
            memory: client.memory().add_share("import", options.window_bytes),
            report: Mutex::default(),
        };
        let deletes = options.delete && run.started.is_some();
        let deferred_max = if deletes { DEFERRED_MAX } else { 0 };
        let deferred = run.sync_all(run.batches(), deferred_max).await?;
        if deletes {
            run.delete_extra_keys().await?;
            run.sync_all(stream::iter([Ok(deferred)]).boxed(), 0)
                .await?;
        }
        Ok(run.report.into_inner())
    })
}

/// Checks that the target and its bucket are missing, or belong to the caller, to the first administrator
/// or to `owner`. Any user can create a bucket, and would be able to read what is imported into it.
/// Returns those users.
async fn ensure_owner(client: &Client, target: &DfsPath, owner: Option<&str>) -> Result<Vec<Uid>> {
    let names = client.fs().all_account_names().await?;
    let mut trusted = vec![Uid(0), client.who_am_i().user.0];
    if let Some(owner) = owner {
        let unknown = || Error::not_found(format!("there is no user {owner}"));
        trusted.push(names.uid(owner).ok_or_else(unknown)?);
    }
    let bucket_dir = DfsPath::parse(BUCKET_DIR)?;
    let mut dirs = vec![target.clone()];
    if target.is_at_or_below(&bucket_dir) {
        dirs.extend(target.ancestor(bucket_dir.depth() + 1));
    }
    for path in &dirs {
        let uid = match client.fs().stat(path, ReadLevel::Linearizable).await {
            Ok(EntryInfo::Dir(dir)) => dir.attrs.uid,
            Err(error) if error.code != Code::NotFound => return Err(error),
            _ => continue,
        };
        if !trusted.contains(&uid) {
            let user = names.user(uid);
            let why = format!("it belongs to {user}, who could read the imported objects");
            let hint = format!("choose another target, or accept that with --owner {user}");
            return Err(Error::new(Code::Conflict, why).at(path).hint(hint));
        }
    }
    Ok(trusted)
}

/// Creates the target unless it exists, and returns the cluster's time. `None`: a dry run has found no
/// target.
async fn open_target(client: &Client, target: &DfsPath, dry_run: bool) -> Result<Option<WallTime>> {
    let fs = client.fs();
    let options = ListOptions::default();
    let mut page = fs.list_page(target, None, 1, None, &options).await;
    if page
        .as_ref()
        .is_err_and(|error| error.code == Code::NotFound)
    {
        if dry_run {
            return Ok(None);
        }
        let bucket_dir = DfsPath::parse(BUCKET_DIR)?;
        if target.is_at_or_below(&bucket_dir) {
            let created = client.objects().create_bucket_dir(&bucket_dir).await;
            created.map_err(|error| match error.code {
                Code::Denied => Error {
                    hint: Some(NO_BUCKET_DIR_HINT.to_owned()),
                    ..error
                },
                _ => error,
            })?;
            // As a mere parent of the target, a new bucket would be readable by all users.
            if let Some(bucket) = target.ancestor(bucket_dir.depth() + 1) {
                fs.mkdir(&bucket, TARGET_MODE, true, &OpIds::Automatic)
                    .await?;
            }
        }
        fs.mkdir(target, TARGET_MODE, true, &OpIds::Automatic)
            .await?;
        page = fs.list_page(target, None, 1, None, &options).await;
    }
    Ok(page?.map(|page| page.time))
}

impl Run<'_> {
    /// Returns the objects of each page that are to be compared.
    fn batches(&self) -> BoxStream<'_, Result<Batch>> {
        let pages = stream::try_unfold(Listing::start(&self.source), |mut listing| async {
            Ok(listing.next_page().await?.map(|page| (page, listing)))
        });
        let mut checker = KeyChecker::default();
        let select = move |page: Result<Vec<Listed>>| self.select(page?, &mut checker);
        pages.map(select).boxed()
    }

    /// Leaves out the excluded keys, and reports those that a tree cannot hold.
    fn select(&self, page: Vec<Listed>, checker: &mut KeyChecker) -> Result<Batch> {
        let mut batch = Vec::with_capacity(page.len());
        for object in page {
            let is_target = object.key.is_empty() && object.size == 0;
            if is_target || is_excluded(&self.options.excludes, &object.key) {
                continue;
            }
            match checker.path_of(self.target, &object) {
                Ok(path) => batch.push((object, path)),
                Err(error) => {
                    self.report.lock().invalid_keys += 1;
                    self.fail(error.at(self.source.url(&object.key)))?;
                }
            }
        }
        Ok(batch)
    }

    /// Syncs objects, except for up to `deferred_max` blocked ones, which it returns.
    async fn sync_all(
        &self,
        batches: BoxStream<'_, Result<Batch>>,
        deferred_max: usize,
    ) -> Result<Batch> {
        let deferred = &Mutex::new(Vec::new());
        let sync = |item: Item| async move {
            if item.is_blocked() && deferred.lock().len() < deferred_max {
                deferred.lock().push((item.object, item.path));
                return Ok(());
            }
            self.sync(item).await.or_else(|error| self.fail(error))
        };
        let items = batches.and_then(|batch| self.stat(batch)).try_flatten();
        items
            .try_for_each_concurrent(self.objects_in_flight(), sync)
            .boxed()
            .await?;
        Ok(std::mem::take(&mut *deferred.lock()))
    }

    async fn stat(&self, batch: Batch) -> Result<BoxStream<'static, Result<Item>>> {
        let (objects, paths): (Vec<_>, Vec<_>) = batch.into_iter().unzip();
        let found = self
            .client
            .fs()
            .stat_many(&paths, ReadLevel::Linearizable)
            .await?;
        let items = objects.into_iter().zip(paths).zip(found);
        Ok(stream::iter(items.map(|((object, path), found)| {
            Ok(Item {
                object,
                path,
                found,
            })
        }))
        .boxed())
    }

    async fn sync(&self, item: Item) -> Result<()> {
        let is_blocked = item.is_blocked();
        let Item {
            object,
            path,
            found,
        } = item;
        let found = match found {
            // A dry run has not removed what is in the way.
            _ if is_blocked && self.options.dry_run && self.options.delete => None,
            _ if is_blocked => {
                let why = "it or a name above it is a directory on only one side";
                let error = Error::new(Code::Conflict, why).at(&path);
                return Err(error.hint("remove what is in the way, or sync again with --delete"));
            }
            Err(error) if error.code == Code::NotFound => None,
            found => Some(found?),
        };
        let precondition = match found {
            _ if object.is_marker() => return self.sync_marker(&object, &path, found).await,
            Some(EntryInfo::File(file)) if is_copy(&file, &object, &self.trusted) => {
                return self.sync_metadata(&object, &path, &file).await;
            }
            Some(EntryInfo::File(file)) => {
                self.ensure_before_start(&path, file.attrs.ctime)?;
                Precondition::Matches(file.etag())
            }
            _ => Precondition::Absent,
        };
        let copy = self.copy(&object, &path, precondition);
        self.change(TreeChange::Copy, &object.key, copy).await
    }

    async fn sync_metadata(&self, object: &Listed, path: &DfsPath, file: &FileInfo) -> Result<()> {
        let Some(xattrs) = self.changed_xattrs(object, path).await? else {
            self.report.lock().sync.unchanged += 1;
            return Ok(());
        };
        // A change of tags keeps the ETag, and the page's stat may be old.
        let fs = self.client.fs();
        if let EntryInfo::File(now) = fs.stat(path, ReadLevel::Linearizable).await? {
            self.ensure_before_start(path, now.attrs.ctime)?;
        }
        let update = fs.change_shared(Op::SetAttrs {
            path: path.clone(),
            precondition: Precondition::Matches(file.etag()),
            attrs: AttrChanges {
                xattrs: Some(Box::new(XattrChange::Replace(xattrs))),
                ..AttrChanges::default()
            },
            posix: None,
        });
        self.change(TreeChange::Update, &object.key, update).await
    }

    async fn sync_marker(
        &self,
        object: &Listed,
        path: &DfsPath,
        found: Option<EntryInfo>,
    ) -> Result<()> {
        let put = |precondition, xattrs| {
            self.client
                .objects()
                .put_dir_marker(self.target, path, precondition, xattrs, None)
        };
        let precondition = match found {
            Some(EntryInfo::Dir(dir)) if dir.origin() == Some(DirOrigin::Marker) => {
                let Some(xattrs) = self.changed_xattrs(object, path).await? else {
                    return Ok(());
                };
                self.ensure_before_start(path, dir.attrs.created)?;
                let update = put(Precondition::Exists, xattrs);
                return self.change(TreeChange::Update, &object.key, update).await;
            }
            // Such a directory is a key while it is empty.
            Some(EntryInfo::Dir(dir)) if dir.origin() == Some(DirOrigin::Plain) => {
                Precondition::Supersede
            }
            _ => Precondition::Absent,
        };
        let create = async { put(precondition, self.metadata(object).await?).await };
        self.change(TreeChange::Mkdir, &object.key, create).await
    }
}

impl Item {
    /// Returns whether the cluster has a file where the key needs a directory, or the reverse.
    fn is_blocked(&self) -> bool {
        match &self.found {
            Ok(EntryInfo::Dir(dir)) => {
                let is_hidden = dir.origin().is_some_and(|it| dir.stats.is_replaceable(it));
                !self.object.is_marker() && !is_hidden
            }
            Ok(_) => self.object.is_marker(),
            Err(error) => matches!(error.reason, Some(Reason::AncestorNotDir { .. })),
        }
    }
}

/// Any other write to the file drops the record of its source. The record is its writer's claim, so it
/// counts only if that is a `trusted` user.
fn is_copy(file: &FileInfo, object: &Listed, trusted: &[Uid]) -> bool {
    trusted.contains(&file.author)
        && file.size == object.size
        && file.attrs.extensions.get() == Some(object.identity())
}

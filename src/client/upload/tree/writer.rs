//! Writes the entries of a tree, whether they come from a local walk or from a listing: creates
//! directories and counts the results. `files` commits the other entries.
//!
//! Each new entry changes the modification time of its directory. So directories get their times
//! last, and one operation per directory is held until then.
//!
//! # Operation ids
//! With an automatic id, many files share a request. Under a supplied id each file and directory
//! is a step of its own, so that the id means the same entry however the tree has changed. A
//! repeated run first looks up their replies, with one request per batch. A run without a supplied
//! id only records its start, under `PutOptions::root_op`. A run that finds this record accepts the
//! files that the same user has already written, if they equal their sources.

use crate::api::error::is_transient;
use crate::api::options::OpIds;
use crate::rpc::change::{ChangeRequest, digest_of};
use crate::transfer::report::{NotKept, PutReport, TreeReport};
use crate::transfer::small_files::in_batches;
use crate::upload::attrs::CopiedAttrs;
use crate::upload::options::Overwrite;
use crate::upload::tree::read_only::{OWNER_RIGHTS, TemporaryRights, chmod};
use crate::upload::write::replay::EarlierReply;
use crate::upload::write::target::WriteTarget;
use crate::upload::write::writer::Writer;
use dfs_core::error::{Code, Error, Reason, Result};
use dfs_core::types::{DfsPath, Kind, Precondition, ReadLevel, SET_ID_BITS};
use dfs_proto::{AttrChanges, EntryInfo, ModeChange, Op, OpOutput};
use futures::{FutureExt, StreamExt, TryStreamExt, stream};
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};

/// Directories that may fail, and have their contents skipped, before the whole tree fails.
const FAILED_DIRS_MAX: usize = 10_000;
/// Files of one batch that are committed concurrently if each needs its own request.
pub(super) const SINGLE_COMMITS_MAX: usize = 8;

/// A directory to create, or to merge into if it exists.
pub(crate) struct NewDir {
    pub(crate) path: DfsPath,
    pub(crate) attrs: CopiedAttrs,
}

impl NewDir {
    /// Returns the rights that its mode denies its owner.
    fn missing_rights(&self) -> u16 {
        OWNER_RIGHTS & !self.attrs.changes.mode.apply(OWNER_RIGHTS)
    }

    /// Returns its attributes, with a mode that lets its owner fill it.
    fn writable_attrs(&self) -> AttrChanges {
        let mut attrs = self.attrs.changes.clone();
        attrs.mode.set |= self.missing_rights();
        attrs
    }
}

/// The state of one tree upload or copy. An `Err` of any method ends the tree; the failure of a
/// single entry is reported and counted instead.
pub(crate) struct TreeWriter<'a> {
    pub(crate) writer: &'a Writer<'a>,
    /// The top of the tree, if a failure to create it ends the command.
    root: Option<DfsPath>,
    /// An earlier run with the same id has started on this tree.
    pub(super) is_resuming: bool,
    /// A full quota ends the tree only in `finish`, so that the writes in flight are counted. The
    /// caller starts no others once `is_over_quota`.
    pub(super) defers_quota_error: bool,
    quota_error: Mutex<Option<Error>>,
    report: Mutex<TreeReport>,
    failed_dirs: Mutex<BTreeSet<DfsPath>>,
    /// The operations that finish the directories.
    last_ops: Mutex<Vec<Op>>,
    /// The directories that become read-only after those.
    temporary: Mutex<Vec<TemporaryRights>>,
}

impl<'a> TreeWriter<'a> {
    /// Starts writing entries that have no common root.
    pub(crate) fn new(writer: &'a Writer<'a>) -> TreeWriter<'a> {
        TreeWriter {
            writer,
            root: None,
            is_resuming: false,
            defers_quota_error: false,
            quota_error: Mutex::default(),
            report: Mutex::default(),
            failed_dirs: Mutex::default(),
            last_ops: Mutex::default(),
            temporary: Mutex::default(),
        }
    }

    /// Starts or resumes the tree at `root`.
    ///
    /// # Errors
    /// `usage` for `Overwrite::IfMatch`.
    pub(crate) async fn begin(writer: &'a Writer<'a>, root: &DfsPath) -> Result<TreeWriter<'a>> {
        root.ensure_live()?;
        let client = writer.client;
        let options = writer.options;
        if matches!(options.overwrite, Overwrite::IfMatch(_)) {
            let why = "an ETag names one file, and cannot apply to a tree";
            return Err(Error::usage(why).hint("use --if-match with single files"));
        }
        let mut tree = TreeWriter::new(writer);
        tree.root = Some(root.clone());
        let ids = match &options.op {
            OpIds::Automatic => &options.root_op,
            given => given,
        };
        let step = format!("begin {root}");
        let marker = [(step.as_str(), &DfsPath::root())];
        tree.is_resuming = client.files().earlier_replies(ids, &marker).await?[0].is_some();
        if !tree.is_resuming {
            client.ops().begin_tree(ids, &step).await?;
        }
        Ok(tree)
    }

    /// Creates up to `BATCH_ITEMS_MAX` directories, of which parents come before their children.
    pub(crate) async fn make_dirs(&self, mut dirs: Vec<NewDir>) -> Result<()> {
        dirs.retain(|dir| !self.is_below_failed_dir(&dir.path));
        let may_change = self.is_resuming || self.writer.options.overwrite == Overwrite::Current;
        if may_change {
            self.make_writable(&dirs).await?;
        }
        let mkdir = |dir: &NewDir| Op::Mkdir {
            path: dir.path.clone(),
            parents: false,
            attrs: dir.writable_attrs(),
            posix: None,
        };
        let ops = dirs.iter().map(mkdir).collect();
        let results = self.send_dir_ops("mkdir", ops).await?;
        for (dir, result) in dirs.into_iter().zip(results) {
            match result {
                Ok(done) => {
                    let time = AttrChanges {
                        mtime: dir.attrs.changes.mtime,
                        ..AttrChanges::default()
                    };
                    self.finish_later(&dir, Precondition::Is(done.etag.id), Some(time));
                }
                Err(error) if error.is(Reason::DirExists) || error.is(Reason::IsRoot) => {
                    let mut attrs = dir.writable_attrs();
                    if !self.writer.options.archive {
                        // A shared directory keeps its set-group-id bit.
                        attrs.mode.clear &= !SET_ID_BITS;
                    }
                    self.finish_later(&dir, Precondition::Any, may_change.then_some(attrs));
                }
                Err(error) => self.dir_failed(dir.path, error)?,
            }
        }
        Ok(())
    }

    /// Gives the user all rights in those directories that an earlier copy has left read-only.
    async fn make_writable(&self, dirs: &[NewDir]) -> Result<()> {
        let read_only = dirs.iter().filter(|dir| dir.missing_rights() != 0);
        let paths: Vec<DfsPath> = read_only.map(|dir| dir.path.clone()).collect();
        if paths.is_empty() {
            return Ok(());
        }
        let client = self.writer.client;
        let stats = client
            .rpc
            .stat_many(&paths, ReadLevel::Linearizable)
            .await?;
        let clear = 0;
        let set = OWNER_RIGHTS;
        let grant = |(path, stat): (DfsPath, Result<EntryInfo>)| match stat {
            Ok(EntryInfo::Dir(dir)) if dir.attrs.mode & set != set => {
                let precondition = Precondition::Is(dir.attrs.id);
                Some(chmod(path, precondition, ModeChange { clear, set }))
            }
            _ => None,
        };
        let ops = paths.into_iter().zip(stats).filter_map(grant).collect();
        // If a directory stays read-only, its entries report that.
        self.writer.send_unnamed(ops).await.map(drop)
    }

    /// `attrs` are those that the directory still lacks; `None`: it stays as it is.
    fn finish_later(&self, dir: &NewDir, precondition: Precondition, attrs: Option<AttrChanges>) {
        self.report.lock().count(Kind::Dir, 0);
        self.count_not_kept(dir.attrs.not_kept);
        let Some(attrs) = attrs else {
            return;
        };
        if dir.missing_rights() != 0 {
            self.temporary.lock().push(TemporaryRights {
                path: dir.path.clone(),
                precondition,
                bits: dir.missing_rights(),
            });
        }
        if attrs != AttrChanges::default() {
            self.last_ops.lock().push(Op::SetAttrs {
                path: dir.path.clone(),
                precondition,
                attrs,
                posix: None,
            });
        }
    }

    /// Adds operations to send once the directories that were created so far have their attributes.
    pub(crate) fn finish_with(&self, mut ops: Vec<Op>) {
        ops.retain(|op| !op.path().is_some_and(|dir| self.is_below_failed_dir(dir)));
        self.last_ops.lock().extend(ops);
    }

    fn dir_failed(&self, path: DfsPath, mut error: Error) -> Result<()> {
        if error.current_etag().is_some() || error.is(Reason::NameTaken) {
            error = Error::new(
                Code::Conflict,
                "it is a file, but the source is a directory",
            )
            .at(&path)
            .hint("remove it first, or choose another name");
        }
        let too_many = self.failed_dirs.lock().len() >= FAILED_DIRS_MAX;
        if too_many || self.root.as_ref() == Some(&path) {
            return Err(error);
        }
        // Report only the topmost failure, which causes those below it.
        if !self.is_below_failed_dir(&path) {
            self.fail(error)?;
            self.failed_dirs.lock().insert(path);
        }
        Ok(())
    }

    fn is_below_failed_dir(&self, path: &DfsPath) -> bool {
        let failed = self.failed_dirs.lock();
        let mut ancestors = std::iter::successors(path.parent(), DfsPath::parent);
        !failed.is_empty() && ancestors.any(|dir| failed.contains(&dir))
    }

    /// Returns the target of a file of the tree, still without attributes.
    pub(crate) fn target(&self, path: &DfsPath) -> WriteTarget {
        WriteTarget {
            is_in_tree: true,
            is_first_run: self.is_first_run(),
            ..self.writer.replacing(path, CopiedAttrs::default())
        }
    }

    fn is_first_run(&self) -> bool {
        self.root.is_some() && !self.is_resuming
    }

    /// Returns the reply that an earlier run has got for each of these steps.
    pub(super) async fn earlier_replies(
        &self,
        steps: &[(&str, &DfsPath)],
    ) -> Result<Vec<Option<EarlierReply>>> {
        let Writer {
            client, options, ..
        } = self.writer;
        if self.is_first_run() {
            Ok(steps.iter().map(|_| None).collect())
        } else {
            client.files().earlier_replies(&options.op, steps).await
        }
    }

    /// Returns whether a file is to be written. Counts it otherwise.
    pub(crate) fn admits(&self, path: &DfsPath, kind: Kind) -> Result<bool> {
        if !self.writer.fidelity.keeps(kind) {
            let note = format!("{path}: left out (it is a {})", kind.noun());
            self.writer.progress.note(&note);
            self.report.lock().not_kept.special_files += 1;
            return Ok(false);
        }
        if self.is_below_failed_dir(path) {
            self.fail(Error::failed("its directory could not be created").at(path))?;
            return Ok(false);
        }
        Ok(true)
    }

    /// Counts the result of one file.
    pub(crate) fn record(&self, kind: Kind, result: Result<PutReport>) -> Result<()> {
        let file = match result {
            Ok(file) => file,
            // Unlike a file that exists, this is not what an earlier upload leaves behind.
            Err(error) if error.is(Reason::DirExists) => {
                return self.fail(Reason::IsDir.at(error.path.unwrap_or_default()));
            }
            Err(error) => return self.fail(error),
        };
        self.writer.progress.put(&file);
        let mut report = self.report.lock();
        report.count(kind, file.size);
        report.transferred_bytes += file.sent_bytes;
        report.reused_bytes += file.reused_bytes;
        report.not_kept += file.not_kept;
        Ok(())
    }

    /// Counts an entry that exists already, and is not written.
    pub(crate) fn record_existing(&self, kind: Kind, size: u64, not_kept: NotKept) {
        self.writer.progress.advance(size);
        let mut report = self.report.lock();
        report.count(kind, size);
        report.reused_bytes = report.reused_bytes.saturating_add(size);
        report.not_kept += not_kept;
    }

    /// Reports and counts the failure of one entry. A transient one ends the tree, because each
    /// further entry would wait for the same timeout. So does a full quota.
    pub(crate) fn fail(&self, error: Error) -> Result<()> {
        if is_transient(&error) || error.exceeds_quota() && !self.defers_quota_error {
            return Err(error);
        }
        if error.exceeds_quota() {
            self.quota_error.lock().get_or_insert_with(|| error.clone());
        } else {
            self.writer.progress.failed(&error);
        }
        let mut report = self.report.lock();
        report.failed += 1;
        report.already_existing += u64::from(error.code == Code::Exists);
        Ok(())
    }

    pub(super) fn is_over_quota(&self) -> bool {
        self.quota_error.lock().is_some()
    }

    fn ensure_within_quota(&self) -> Result<()> {
        let Some(error) = self.quota_error.lock().clone() else {
            return Ok(());
        };
        self.writer.progress.stopped(&self.report.lock());
        Err(error)
    }

    fn count_not_kept(&self, not_kept: NotKept) {
        self.report.lock().not_kept += not_kept;
    }

    /// Sets the remaining attributes of the directories.
    pub(crate) async fn finish(&self) -> Result<TreeReport> {
        self.ensure_within_quota()?;
        let ops = std::mem::take(&mut *self.last_ops.lock());
        // A later run may add the entries that have failed, and must then set the times again.
        let is_complete = self.report.lock().failed == 0;
        let mut results = if is_complete {
            self.send_dir_ops("finish", ops).await?
        } else {
            self.writer.send_unnamed(ops).await?
        };
        let temporary = std::mem::take(&mut *self.temporary.lock());
        results.extend(self.writer.revoke(temporary).await?);
        for error in results.into_iter().filter_map(Result::err) {
            // Without `archive`, merging into another user's directory leaves it as it is.
            if error.code == Code::Denied && !self.writer.options.archive {
                self.writer.progress.note(&error.to_string())
            } else {
                self.fail(error)?
            }
        }
        self.ensure_within_quota()?;
        Ok(self.report.lock().clone())
    }

    /// Sends operations on directories, parents first. Under a supplied id each is a step, which is
    /// named by `verb` and its path.
    async fn send_dir_ops(&self, verb: &str, ops: Vec<Op>) -> Result<Vec<Result<OpOutput>>> {
        let client = self.writer.client;
        let ids = &self.writer.options.op;
        if *ids == OpIds::Automatic {
            return self.writer.send_unnamed(ops).await;
        }
        let paths: Vec<&DfsPath> = ops.iter().filter_map(Op::path).collect();
        let names: Vec<String> = paths.iter().map(|at| format!("{verb} {at}")).collect();
        let steps = names.iter().map(String::as_str).zip(paths.iter().copied());
        let replies = self.earlier_replies(&Vec::from_iter(steps)).await?;
        let mut results = BTreeMap::new();
        let mut by_depth = BTreeMap::<_, Vec<_>>::new();
        for (index, (op, reply)) in ops.iter().zip(replies).enumerate() {
            let digest = digest_of(&names[index]);
            if let Some(reply) = reply {
                let result = reply.result(digest)?;
                results.insert(index, result.map_err(|why| why.to_error(op, None)));
                continue;
            }
            let change = ChangeRequest {
                digest: Some(digest),
                ..ChangeRequest::new(vec![op.clone()]).under(ids, &names[index])
            };
            let send =
                async move { Ok((index, client.rpc.send(&change).await?.results.remove(0))) };
            let level = by_depth.entry(paths[index].depth()).or_default();
            level.push(send.boxed());
        }
        for level in by_depth.into_values() {
            let sent = stream::iter(level).buffer_unordered(SINGLE_COMMITS_MAX);
            let sent: Result<Vec<_>> = sent.boxed().try_collect().await;
            results.extend(sent?);
        }
        Ok(results.into_values().collect())
    }
}

impl Writer<'_> {
    /// Sends operations without content under automatic ids. Repeating them does no harm, and another
    /// run may form other batches.
    pub(crate) async fn send_unnamed(&self, ops: Vec<Op>) -> Result<Vec<Result<OpOutput>>> {
        let cost = |op: &Op| dfs_core::codec::with_encoded(op, |bytes| bytes.len() as u64);
        let mut results = Vec::with_capacity(ops.len());
        for batch in in_batches(ops, cost) {
            let reports = self
                .client
                .fs()
                .change_many(batch, &OpIds::Automatic)
                .await?;
            results.extend(reports.into_iter().map(|report| Ok(report?.done)));
        }
        Ok(results)
    }
}

//! Atomic batches: operations that all commit or none.
//!
//! Content is uploaded first, and the sources of copies are read first. So that a copy still takes
//! effect at the same instant as the rest, the request starts with a guard for each source: a check
//! that it is still the version that was read. If a guard fails, the sources are read again.

mod op;
mod size;

pub use op::{BatchContent, BatchError, BatchOp};

use crate::api::error::is_transient;
use crate::api::options::OpIds;
use crate::client::Fs;
use crate::rpc::change::{ChangeRequest, digest_of};
use crate::state::opid::display_id;
use crate::transfer::progress::Progress;
use crate::upload::attrs::CopiedAttrs;
use crate::upload::copy::{CopySource, SourceOpener};
use crate::upload::options::{Overwrite, PutOptions};
use crate::upload::pipeline::store::LastChunk;
use crate::upload::source::UploadSource;
use crate::upload::write::commit::PendingWrite;
use crate::upload::write::target::{Placement, WriteTarget};
use crate::upload::write::writer::Writer;
use crate::version::OpenVersion;
use dfs_core::error::{Error, Reason, Result};
use dfs_core::limits::ATOMIC_BATCH_OPS_MAX;
use dfs_core::types::{DfsPath, Precondition, Special, VersionHistory};
use dfs_proto::{ModeChange, Op, OpOutput};
use futures::future::BoxFuture;
use op::Independent;
use size::Size;
use std::collections::BTreeMap;
use std::path::Path;

/// How often the sources of copies are read before their changes count as a conflict.
const READS_MAX: u32 = 16;

/// The operation id of a batch, and one output per operation.
type Applied = (String, Vec<OpOutput>);

/// An operation that writes a file.
struct FileWrite<'b> {
    index: usize,
    op: &'b BatchOp,
    target: WriteTarget,
    precondition: Precondition,
}

/// A batch that is being prepared.
struct Batch<'a> {
    writer: &'a Writer<'a>,
    ops: &'a [BatchOp],
    digest: u64,
    /// By the index of their operation. Boxed, because half of the map's slots stay empty.
    writes: BTreeMap<usize, Box<PendingWrite>>,
    /// The check of each source, with the index of an operation that copies it.
    guards: Vec<(usize, Op)>,
}

impl<'a> Fs<'a> {
    /// Executes 1 to 10,000 operations atomically: all or none. Returns the operation id and one
    /// output per operation. `options` gives the id and the limits of uploads.
    ///
    /// No two operations may change the same path, and no path may lead through an entry that
    /// another operation changes. As exceptions, an operation may use a directory that an earlier
    /// one creates, and a copy may have any source. A file of over 256 KiB needs a directory that
    /// exists before the batch.
    ///
    /// # Errors
    /// The rejected operation and its error; `usage` for an empty or too large batch, or for
    /// conflicting operations. `unavailable` with `may_have_happened` if the outcome is unknown.
    pub fn atomic_batch(
        self,
        ops: &'a [BatchOp],
        options: &'a PutOptions,
        progress: &'a dyn Progress,
    ) -> BoxFuture<'a, Result<Applied, BatchError>> {
        Box::pin(async move {
            if !(1..=ATOMIC_BATCH_OPS_MAX).contains(&ops.len()) {
                let count = ops.len();
                let why =
                    format!("{count} operations in one batch (1 to {ATOMIC_BATCH_OPS_MAX} fit)");
                return Err(Error::usage(why).into());
            }
            let traced = Independent::new(ops)?.trace_copies()?;
            let writer = Writer::new(self.client, options, progress);
            let mut batch = Batch {
                writer: &writer,
                ops: &traced,
                digest: digest_of_batch(&writer, ops).await?,
                writes: BTreeMap::new(),
                guards: Vec::new(),
            };
            if let Some(earlier) = batch.earlier_result().await? {
                return earlier;
            }
            let rejected = match batch.run().await {
                // While the cluster is unavailable, each abort would wait for the timeout.
                Err(rejected) if !is_transient(&rejected.error) => rejected,
                done => return done,
            };
            for write in std::mem::take(&mut batch.writes).into_values() {
                write.chunks.abort().await;
            }
            // An earlier run may have been executed since the lookup, and have caused the failure.
            match batch.earlier_result().await? {
                Some(Ok(applied)) => Ok(applied),
                _ => Err(rejected),
            }
        })
    }
}

/// Returns the digest of a batch. Only a repetition needs it, so only then are local files hashed.
async fn digest_of_batch(writer: &Writer<'_>, ops: &[BatchOp]) -> Result<u64, BatchError> {
    let mut hashes = Vec::new();
    for (index, op) in ops.iter().enumerate() {
        if let Some(BatchContent::LocalFile(local)) = op.content()
            && writer.options.op != OpIds::Automatic
        {
            let hash = async {
                let (mut source, _) = open_regular(writer, local.as_ref()).await?;
                source.identity(writer.client.env()).await
            };
            hashes.push(hash.await.map_err(|error| BatchError::at(index, error))?);
        }
    }
    Ok(digest_of(&(ops, hashes)))
}

async fn open_regular(
    writer: &Writer<'_>,
    local: &Path,
) -> Result<(UploadSource<'static>, CopiedAttrs)> {
    let (source, attrs) = writer.open(local).await?;
    let why = "is not a regular file (a batch may have to read a file more than once)";
    source
        .size()
        .ok_or_else(|| Error::usage(why).at(local.display()))?;
    Ok((source, attrs))
}

impl<'a> Batch<'a> {
    async fn run(&mut self) -> Result<Applied, BatchError> {
        let is_copy = |write: &mut FileWrite| source_of(write.op).is_some();
        let mut others = self.file_writes().await?;
        let copies = Vec::from_iter(others.extract_if(.., is_copy));
        let mut size = Size::default();
        for op in self.ops {
            if let BatchOp::Plain(op) = op {
                size.add(op)?;
            }
        }
        for write in others {
            let prepared = self.prepare(&write, None).await?;
            self.add(write.index, prepared, &mut size).await?;
        }
        // The rejection of a supplied id is final, so only an automatic one can try again.
        let mut reads_left = match self.writer.options.op {
            OpIds::Automatic => READS_MAX,
            OpIds::Given(_) | OpIds::Generated(_) => 1,
        };
        loop {
            self.prepare_copies(&copies, size).await?;
            reads_left -= 1;
            let sent = self
                .writer
                .client
                .files()
                .send_references(&self.change())
                .await?;
            let cause = sent.cause_of_abort().map(|(at, error)| (at, error.clone()));
            match cause.map(|(at, error)| (at.checked_sub(self.guards.len()), at, error)) {
                None => {
                    let op_id = display_id(&self.writer.options.op, "", sent.ids[0]);
                    let outputs = sent.results.into_iter().skip(self.guards.len());
                    return Ok((op_id, outputs.collect::<Result<_>>()?));
                }
                Some((Some(index), _, error)) => return Err(BatchError::at(index, error)),
                Some((None, at, error)) if reads_left == 0 || error.current_etag().is_none() => {
                    return Err(BatchError::at(self.guards[at].0, error));
                }
                Some(_) => {}
            }
        }
    }

    /// Returns the operations that write files, with their preconditions.
    async fn file_writes(&self) -> Result<Vec<FileWrite<'a>>, BatchError> {
        let target_of = |op: &BatchOp| {
            let (path, placement) = match op {
                BatchOp::Plain(_) => return None,
                BatchOp::Put { to, overwrite, .. } => (to, Placement::Replace(*overwrite)),
                BatchOp::Append { to, .. } => (to, Placement::Append),
                BatchOp::Restore { path, .. } => (path, Placement::Replace(Overwrite::Current)),
            };
            Some(WriteTarget::new(path, placement))
        };
        let mut indices = Vec::new();
        let mut targets = Vec::with_capacity(self.ops.len());
        for (index, op) in self.ops.iter().enumerate() {
            if let Some(target) = target_of(op) {
                indices.push(index);
                targets.push(target);
            }
        }
        let preconditions = self.writer.client.files().preconditions(&targets).await?;
        let all = indices.into_iter().zip(targets).zip(preconditions);
        let mut writes = Vec::with_capacity(all.len());
        for ((index, target), precondition) in all {
            writes.push(FileWrite {
                index,
                op: &self.ops[index],
                target,
                precondition: precondition.map_err(|error| BatchError::at(index, error))?,
            });
        }
        Ok(writes)
    }

    /// Reads the sources of the copies, and replaces the guards and any earlier writes of them.
    /// `size` is that of the other operations.
    async fn prepare_copies(
        &mut self,
        copies: &[FileWrite<'a>],
        mut size: Size,
    ) -> Result<(), BatchError> {
        let sources: Vec<CopySource> = copies
            .iter()
            .filter_map(|copy| source_of(copy.op))
            .collect();
        let mut opener = SourceOpener::new(self.writer.client, &sources);
        let mut guards: BTreeMap<&CopySource, (usize, Op)> = BTreeMap::new();
        for (copy, source) in copies.iter().zip(&sources) {
            let opened = opener.open_next().await?;
            let opened = opened.map_err(|error| BatchError::at(copy.index, error))?;
            let prepared = self.prepare(copy, Some(&opened)).await?;
            self.add(copy.index, prepared, &mut size).await?;
            // The precondition of a restore already names the file, and a snapshot cannot change.
            // In a versioned tree, a version belongs to its name, whichever file has that now.
            let is_history =
                source.1.is_some() && opened.file.attrs.extensions.contains::<VersionHistory>();
            if !is_history
                && !matches!(copy.op, BatchOp::Restore { .. })
                && !source.0.is_snapshot_path()
            {
                let precondition = match source.1 {
                    None => Precondition::Matches(opened.file.etag()),
                    Some(_) => Precondition::Is(opened.file.attrs.id),
                };
                let path = source.0.clone();
                guards.entry(source).or_insert((
                    copy.index,
                    Op::Check {
                        path,
                        precondition,
                        posix: None,
                    },
                ));
            }
        }
        self.guards = guards.into_values().collect();
        Ok(self
            .guards
            .iter()
            .try_for_each(|(_, check)| size.add(check))?)
    }

    /// Sets the write of an operation, and fails as soon as the batch is too large.
    async fn add(&mut self, index: usize, write: PendingWrite, size: &mut Size) -> Result<()> {
        let fits = size.add(&write.op_by_path());
        // It is kept in any case, so that its upload is aborted with the others.
        if let Some(outdated) = self.writes.insert(index, Box::new(write)) {
            outdated.chunks.abort().await;
        }
        fits
    }

    /// Embeds, uploads or refers to the content of one write. `source` is that of a copy.
    async fn prepare(
        &self,
        write: &FileWrite<'a>,
        source: Option<&OpenVersion>,
    ) -> Result<PendingWrite, BatchError> {
        let writer = self.writer;
        let precondition = write.precondition;
        let mut target = write.target.clone();
        let prepare = async {
            let mut source = match (write.op.content(), source) {
                (None, Some(old)) => {
                    return writer.prepare_restore(target, precondition, old).await;
                }
                (_, Some(source)) => {
                    return writer.prepare_copy(target, precondition, source).await;
                }
                (Some(BatchContent::Symlink(link)), _) => {
                    let link = Special::Symlink(link.clone());
                    return Ok(PendingWrite::special(target, precondition, link));
                }
                (Some(BatchContent::Bytes(bytes)), _) => UploadSource::Memory(bytes.clone()),
                (Some(BatchContent::LocalFile(local)), _) => {
                    let source;
                    (source, target.attrs) = open_regular(writer, local.as_ref()).await?;
                    source
                }
                (None | Some(BatchContent::Copy { .. }), None) => {
                    unreachable!("a copy has a source")
                }
            };
            writer.progress.expect(1, source.size().unwrap_or(0));
            writer
                .prepare_put(&target, precondition, &mut source, LastChunk::Staged)
                .await
        };
        let failed = |error| BatchError::at(write.index, upload_error(error, &write.target.path));
        let mut prepared = Box::pin(prepare).await.map_err(failed)?;
        match write.op {
            BatchOp::Put {
                mode: Some(mode), ..
            } => {
                prepared.target.attrs.changes.mode = ModeChange::to(*mode);
            }
            BatchOp::Append { .. } => prepared.target.attrs = CopiedAttrs::default(),
            _ => {}
        }
        Ok(prepared)
    }

    /// Returns the request: the guards, and then the operations.
    fn change(&self) -> ChangeRequest {
        let op_of = |(index, op): (usize, &BatchOp)| match op {
            BatchOp::Plain(op) => op.clone(),
            _ => self.writes[&index].op_by_path(),
        };
        let guards = self.guards.iter().map(|(_, check)| check.clone());
        let ops: Vec<Op> = guards
            .chain(self.ops.iter().enumerate().map(op_of))
            .collect();
        let options = self.writer.options;
        ChangeRequest {
            proofs: self
                .writes
                .values()
                .flat_map(|write| write.chunks.proofs.clone())
                .collect(),
            atomic: true,
            ack: options.ack,
            digest: Some(self.digest),
            ..ChangeRequest::new(ops).under(&options.op, "")
        }
    }

    /// Returns the result of an earlier run under the same caller-supplied id, if there was one.
    ///
    /// # Errors
    /// `usage` if the id was used for another request.
    async fn earlier_result(&self) -> Result<Option<Result<Applied, BatchError>>> {
        let client = self.writer.client;
        let ids = &self.writer.options.op;
        let first = match &self.ops[0] {
            // A rename goes to the shard of its source, unlike a copy.
            BatchOp::Plain(op) => op.path(),
            write => write.path(),
        };
        let first = first.cloned().unwrap_or_else(DfsPath::root);
        // The request begins with the check of a source, if it has any.
        let sources = self.ops.iter().filter_map(source_of).map(|(path, _)| path);
        let paths = sources.chain([first.clone()]);
        let Some(reply) = client.files().earlier_reply(ids, paths).await? else {
            return Ok(None);
        };
        let results = reply.results(self.digest)?;
        let guards = results.len().checked_sub(self.ops.len());
        let guards = guards.ok_or(Reason::OpIdReused)?;
        let mut outputs = Vec::with_capacity(self.ops.len());
        for (at, result) in results.iter().enumerate() {
            match (result, at.checked_sub(guards)) {
                (Ok(output), index) => outputs.extend(index.map(|_| *output)),
                (Err(rejection), _) if rejection.reason == Reason::NotExecuted => {}
                (Err(rejection), None) => {
                    return Ok(Some(Err(Error::from(rejection.reason).into())));
                }
                (Err(rejection), Some(index)) => {
                    let error = match &self.ops[index] {
                        BatchOp::Plain(op) => rejection.to_error(op, None),
                        write => rejection.reason.at(write.path().unwrap_or(&first)),
                    };
                    return Ok(Some(Err(BatchError::at(index, error))));
                }
            }
        }
        Ok(Some(Ok((
            ids.text().unwrap_or_default().to_owned(),
            outputs,
        ))))
    }
}

/// Returns the file of the cluster whose content an operation writes, if any.
fn source_of(op: &BatchOp) -> Option<CopySource> {
    match (op, op.content()) {
        (BatchOp::Restore { path, version }, _) => Some((path.clone(), Some(*version))),
        (_, Some(BatchContent::Copy { from, version })) => Some((from.clone(), *version)),
        _ => None,
    }
}

fn upload_error(mut error: Error, to: &DfsPath) -> Error {
    if matches!(error.reason, Some(Reason::NoSuchAncestor { .. })) {
        error.message += " (a large file needs a directory that exists before the batch)";
    }
    error.at(to)
}

//! Changes the remote side, each entry under the condition that it is still as listed.

use crate::local::LocalEntry;
use crate::sync::item::{Item, is_dir};
use crate::transfer::local::changed_error;
use crate::transfer::report::{NotKept, TreeReport};
use crate::upload::attrs::Fidelity;
use crate::upload::options::Overwrite;
use crate::upload::tree::read_only::{OWNER_RIGHTS, chmod};
use crate::upload::write::writer::Writer;
use dfs_core::error::{Code, Error, Reason, Result};
use dfs_core::types::{Kind, Precondition, ReadLevel, SET_ID_BITS};
use dfs_proto::{AttrChanges, EntryInfo, ModeChange, Op, OpOutput, Removal};
use parking_lot::Mutex;
use std::collections::HashSet;

const OWNER_WRITE: u16 = 0o200;

pub(super) struct Push<'a> {
    writer: Writer<'a>,
    /// Device and inode of the files with several names that were copied.
    linked: Mutex<HashSet<(u64, u64)>>,
}

impl<'a> Push<'a> {
    pub(super) fn new(writer: Writer<'a>) -> Push<'a> {
        let linked = Mutex::default();
        Push { writer, linked }
    }

    pub(super) async fn copy(&self, items: Vec<Item>) -> Result<TreeReport> {
        self.make_writable(&items).await?;
        let read = move || items.iter().map(upload_of).collect::<Vec<_>>();
        let mut uploads = Vec::new();
        for upload in self.writer.client.env().run_blocking(read).await {
            match upload {
                Ok((mut entry, overwrite)) => {
                    entry.is_hard_link = entry.stat.has_other_names
                        && !self.linked.lock().insert(entry.stat.identity);
                    uploads.push((entry, overwrite));
                }
                Err(error) => self.writer.progress.failed(&error),
            }
        }
        self.writer.put_entries(uploads).await
    }

    /// Lets the user change those remote files and directories that are the user's own and
    /// read-only. They get the mode of their source with the change, or after it.
    pub(super) async fn make_writable(&self, items: &[Item]) -> Result<()> {
        let client = self.writer.client;
        let (user, is_admin) = client.rpc.with_hello(|hello| (hello.user.0, hello.admin));
        let grant = |item: &Item| {
            let remote = item.remote.as_ref()?;
            let path = item.path.as_ref().ok()?;
            let set = match remote.kind {
                Kind::Dir => OWNER_RIGHTS,
                Kind::File => OWNER_WRITE,
                _ => return None,
            };
            let is_needed = !is_admin && remote.owner.0 == user && remote.mode & set != set;
            let mode = ModeChange { clear: 0, set };
            is_needed.then(|| chmod(path.clone(), item.precondition(), mode))
        };
        let ops = items.iter().filter_map(grant).collect();
        // If an entry stays read-only, the change that follows reports that.
        self.writer.send_unnamed(ops).await.map(drop)
    }

    pub(super) async fn set_attrs(&self, items: Vec<Item>) -> Result<Vec<Result<NotKept>>> {
        let fidelity = self.writer.fidelity;
        let archive = self.writer.options.archive;
        let read = move || {
            let ops = items.iter().map(|item| set_attrs(item, fidelity, archive));
            ops.collect::<Vec<_>>()
        };
        let mut ops = Vec::new();
        let mut rest = Vec::new();
        let mut results = Vec::new();
        for read in self.writer.client.env().run_blocking(read).await {
            match read {
                Ok((op, fallback, lost)) => {
                    ops.push(op);
                    rest.push((fallback, lost));
                }
                Err(error) => results.push(Err(error)),
            }
        }
        let sent = self.writer.send_unnamed(ops).await?.into_iter();
        let mut retries = Vec::new();
        for (done, (fallback, lost)) in sent.zip(rest) {
            match (done, fallback) {
                (Err(error), Some(op)) if error.code == Code::Denied => retries.push((op, lost)),
                (done, _) => results.push(done.map(|_| lost)),
            }
        }
        let (ops, not_kept): (Vec<Op>, Vec<NotKept>) = retries.into_iter().unzip();
        let sent = self.writer.send_unnamed(ops).await?.into_iter();
        results.extend(sent.zip(not_kept).map(|(done, lost)| done.map(|_| lost)));
        Ok(results)
    }

    pub(super) async fn remove(&self, items: &[Item]) -> Result<Vec<Result<()>>> {
        let remove = |item: &Item| {
            Ok(Op::Remove {
                path: item.path.clone()?,
                what: if is_dir(item.remote.as_ref()) {
                    Removal::EmptyDir
                } else {
                    Removal::File
                },
                precondition: match item.precondition() {
                    // The ETag is withheld, but removing a file needs no permission on it.
                    Precondition::Matches(etag) if etag.version.0 == 0 => Precondition::Is(etag.id),
                    precondition => precondition,
                },
                purge: false,
                posix: None,
            })
        };
        let ops = items.iter().map(remove).collect::<Result<_>>()?;
        let unless_gone = |done: Result<OpOutput>| match done {
            Err(error) if error.code == Code::NotFound || error.is(Reason::ExpectedFileGone) => {
                Ok(())
            }
            done => done.map(drop),
        };
        let sent = self.writer.send_unnamed(ops).await?;
        Ok(sent.into_iter().map(unless_gone).collect())
    }

    /// Creates the directory, and makes `item` refer to it. One that another writer has just
    /// created is used as if it were empty: nothing in it is replaced or removed.
    pub(super) async fn make_dir(&self, item: &mut Item, mode: u16) -> Result<()> {
        let client = self.writer.client;
        let path = item.path.clone()?;
        let mkdir = Op::Mkdir {
            path: path.clone(),
            parents: false,
            attrs: AttrChanges::mode(mode & !SET_ID_BITS | OWNER_RIGHTS),
            posix: None,
        };
        let id = match client.fs().change(mkdir, &self.writer.options.op).await {
            Ok(made) => made.done.etag.id,
            Err(error) if error.is(Reason::DirExists) => {
                client.fs().stat(&path, ReadLevel::Linearizable).await?.id()
            }
            Err(error) => return Err(error),
        };
        let kind = Kind::Dir;
        item.info = Some(EntryInfo::Bare { id, kind });
        Ok(())
    }
}

/// Returns the local side of an item as it is now. Blocking.
fn local_entry(item: &Item) -> Result<LocalEntry> {
    let local = item.entry().path();
    let meta = std::fs::symlink_metadata(&local).map_err(|e| Error::io("stat it", &local, &e))?;
    // The path leads out of the source if a directory on it has been replaced by a link.
    let stat = item
        .entry()
        .clone()
        .inspect()?
        .filter(|stat| stat.is_same_file(&meta) && meta.is_dir() == is_dir(item.local.as_ref()))
        .ok_or_else(|| changed_error(&local))?;
    Ok(LocalEntry {
        local,
        remote: item.path.clone()?,
        stat,
        is_hard_link: false,
        requires_identity: true,
    })
}

fn upload_of(item: &Item) -> Result<(LocalEntry, Overwrite)> {
    let overwrite = match item.precondition() {
        Precondition::Matches(etag) => Overwrite::IfMatch(etag),
        _ => Overwrite::IfAbsent,
    };
    Ok((local_entry(item)?, overwrite))
}

/// Returns the operation that gives the remote side the attributes of the local side, and one for a
/// user who may write but not set modes, unless that would leave the entry more open. Blocking.
fn set_attrs(item: &Item, fidelity: Fidelity, archive: bool) -> Result<(Op, Option<Op>, NotKept)> {
    let entry = local_entry(item)?;
    let mut copied = fidelity.of_local(&entry.local, &entry.stat)?;
    if entry.stat.kind != Kind::Dir {
        // The time of newer content would hide that content from the next sync.
        item.entry().ensure_unchanged()?;
    } else if !archive {
        // A shared directory keeps its set-group-id bit.
        copied.changes.mode.clear &= !SET_ID_BITS;
    }
    let op = |attrs| Op::SetAttrs {
        path: entry.remote.clone(),
        precondition: item.precondition(),
        attrs,
        posix: None,
    };
    let present = item.remote.as_ref().map_or(0, |remote| remote.mode);
    let takes_rights = present & !copied.changes.mode.apply(present) != 0;
    let only_time = AttrChanges {
        mtime: copied.changes.mtime,
        ..AttrChanges::default()
    };
    let fallback = (!archive && !takes_rights).then(|| op(only_time));
    Ok((op(copied.changes), fallback, copied.not_kept))
}

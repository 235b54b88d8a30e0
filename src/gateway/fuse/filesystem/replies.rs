//! Sends the result of a handler to the kernel, or undoes it if the kernel already has an error.

use crate::files::Files;
use crate::kernel::{Attr, Entry, Lock, Opened, Statfs};
use crate::namespace::Namespace;
use bytes::Bytes;
use dfs_client::RangeMode;
use dfs_client::limits::NAME_BYTES_MAX;
use fuser::{Errno, FileHandle, Generation, LockType, StatxAttr};
use fuser::{ReplyAttr, ReplyCreate, ReplyData, ReplyDirectoryPlus, ReplyEmpty, ReplyEntry};
use fuser::{ReplyCopyFileRange, ReplyWrite, ReplyXattr};
use fuser::{ReplyDirectory, ReplyLock, ReplyLseek, ReplyOpen, ReplyStatfs, ReplyStatx};
use parking_lot::Mutex;
use std::ffi::OsStr;
use std::io::IoSlice;
use std::sync::Arc;

/// The unit of `statfs`.
const BLOCK_BYTES: u32 = 4_096;

/// What serves the requests.
pub struct Handlers {
    pub namespace: Namespace,
    pub files: Arc<Files>,
}

/// What a result keeps alive until the kernel forgets or releases it.
#[derive(Default)]
pub struct References {
    inode: Option<u64>,
    file: Option<u64>,
    directory: Option<u64>,
}

impl References {
    /// Does what the kernel would have done in time, had it received the result.
    pub async fn release(self, handlers: &Handlers) {
        if let Some(handle) = self.file {
            // A failed commit is logged, and the caller already has an error.
            let _ = handlers.files.release(handle).await;
        }
        if let Some(handle) = self.directory {
            handlers.namespace.releasedir(handle);
        }
        if let Some(inode) = self.inode {
            handlers.namespace.forget(inode, 1);
        }
    }
}

/// The reply to one request.
pub trait Reply: Send + 'static {
    /// What the handler returns.
    type Value: Send + 'static;

    fn send(self, result: Result<Self::Value, Errno>);

    fn references(_: &Self::Value) -> References {
        References::default()
    }
}

/// Implements [`Reply`] for a reply of fuser, given how it sends a value, and optionally what the value
/// references.
macro_rules! reply {
    ($type:ty, $value:ty, |$reply:ident, $ok:pat_param| $send:expr $(, $references:expr)?) => {
        impl Reply for $type {
            type Value = $value;

            fn send(self, result: Result<$value, Errno>) {
                let $reply = self;
                match result {
                    Ok($ok) => $send,
                    Err(errno) => $reply.error(errno),
                }
            }

            $(fn references($ok: &$value) -> References {
                $references
            })?
        }
    };
}

reply!(ReplyEmpty, (), |reply, ()| reply.ok());
reply!(ReplyData, Vec<Bytes>, |reply, parts| {
    reply.data_vectored(&Vec::from_iter(parts.iter().map(|it| IoSlice::new(it))));
});
reply!(ReplyWrite, u32, |reply, bytes| reply.written(bytes));
reply!(ReplyCopyFileRange, u64, |reply, bytes| reply.copied(bytes));
reply!(ReplyLseek, u64, |reply, offset| reply.offset(offset));
reply!(ReplyAttr, Attr, |reply, it| reply.attr(&it.ttl, &it.attr));

reply!(ReplyStatx, Attr, |reply, it| {
    let mut attr = StatxAttr::from(it.attr);
    attr.btime = Some(it.attr.crtime);
    reply.statx(&it.ttl, &attr);
});

reply!(ReplyStatfs, Statfs, |reply, it| {
    let blocks = |bytes| bytes / u64::from(BLOCK_BYTES);
    let total = blocks(it.total_bytes);
    let free = blocks(it.free_bytes);
    let unit = BLOCK_BYTES;
    let name = NAME_BYTES_MAX as u32;
    reply.statfs(total, free, free, it.files, it.free_files, unit, name, unit);
});

reply!(ReplyLock, Lock, |reply, lock| {
    let kind = match lock.mode {
        Some(RangeMode::Shared) => LockType::Read,
        Some(RangeMode::Exclusive) => LockType::Write,
        None => LockType::Unlock,
    };
    reply.locked(lock.start, lock.end, kind, lock.pid);
});

reply!(
    ReplyEntry,
    Entry,
    |reply, it| {
        let generation = Generation(it.generation);
        reply.entry_with_ttls(&it.attr_ttl, &it.entry_ttl, &it.attr, generation);
    },
    References {
        inode: Some(it.attr.ino.0),
        ..References::default()
    }
);

reply!(
    ReplyOpen,
    Opened,
    |reply, it| reply.opened(FileHandle(it.handle), it.flags),
    References {
        file: Some(it.handle),
        ..References::default()
    }
);

reply!(
    ReplyCreate,
    (Entry, Opened),
    |reply, (it, opened)| {
        let generation = Generation(it.generation);
        let handle = FileHandle(opened.handle);
        let attr_ttl = &it.attr_ttl;
        let entry_ttl = &it.entry_ttl;
        reply.created_with_ttls(
            attr_ttl,
            entry_ttl,
            &it.attr,
            generation,
            handle,
            opened.flags,
        );
    },
    References {
        inode: Some(it.attr.ino.0),
        file: Some(opened.handle),
        directory: None,
    }
);

/// The reply to OPENDIR.
pub struct ReplyOpenDir(pub ReplyOpen);

impl Reply for ReplyOpenDir {
    type Value = Opened;

    fn send(self, result: Result<Opened, Errno>) {
        self.0.send(result);
    }

    fn references(opened: &Opened) -> References {
        References {
            directory: Some(opened.handle),
            ..References::default()
        }
    }
}

/// The reply to GETXATTR or LISTXATTR, and the size of the caller's buffer. 0 asks for the length.
pub struct ReplySized(pub ReplyXattr, pub u32);

impl Reply for ReplySized {
    type Value = Vec<u8>;

    fn send(self, result: Result<Vec<u8>, Errno>) {
        let ReplySized(reply, size) = self;
        match result {
            Ok(data) if size == 0 => reply.size(data.len() as u32),
            Ok(data) if data.len() <= size as usize => reply.data(&data),
            Ok(_) => reply.error(Errno::ERANGE),
            Err(errno) => reply.error(errno),
        }
    }
}

/// The buffer of READDIR or READDIRPLUS.
pub enum Entries {
    Plain(ReplyDirectory),
    Plus(ReplyDirectoryPlus),
}

/// The reply to READDIR or READDIRPLUS. The handler fills a clone, which is full once it is sent.
#[derive(Clone)]
pub struct ReplyEntries(Arc<Mutex<Option<Entries>>>);

impl ReplyEntries {
    pub fn new(entries: Entries) -> ReplyEntries {
        ReplyEntries(Arc::new(Mutex::new(Some(entries))))
    }

    /// Adds an entry, after which the listing continues at `offset`. Returns `false` if it does not fit.
    pub fn add(&self, offset: u64, name: &OsStr, entry: &Entry) -> bool {
        let attr = &entry.attr;
        let generation = Generation(entry.generation);
        let is_full = match &mut *self.0.lock() {
            Some(Entries::Plain(reply)) => reply.add(attr.ino, offset, attr.kind, name),
            Some(Entries::Plus(reply)) => {
                let attr_ttl = &entry.attr_ttl;
                let entry_ttl = &entry.entry_ttl;
                reply.add_with_ttls(offset, name, attr_ttl, entry_ttl, attr, generation)
            }
            None => true,
        };
        !is_full
    }
}

impl Reply for ReplyEntries {
    type Value = ();

    fn send(self, result: Result<(), Errno>) {
        match (self.0.lock().take(), result) {
            (Some(Entries::Plain(reply)), Ok(())) => reply.ok(),
            (Some(Entries::Plus(reply)), Ok(())) => reply.ok(),
            (Some(Entries::Plain(reply)), Err(errno)) => reply.error(errno),
            (Some(Entries::Plus(reply)), Err(errno)) => reply.error(errno),
            (None, _) => {}
        }
    }
}

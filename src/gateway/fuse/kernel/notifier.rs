//! Tells the kernel to drop what it has cached.
//!
//! Dropping pages waits for the READs and WRITEs in flight on that inode, which this process must
//! answer. So it runs on threads of its own, which no other reply needs.

use bytes::Bytes;
use dfs_client::names;
use dfs_client::types::Name;
use dfs_client::{Env, real_env};
use fuser::{Errno, INodeNo};
use parking_lot::RwLock;
use std::io;
use std::sync::{Arc, OnceLock};
use tokio::runtime::Handle;
use tokio_util::sync::CancellationToken;

/// The offset of `inval_inode` that selects no pages.
const NO_PAGES: i64 = -1;

/// Sends invalidations to the kernel. It does nothing before `attach` and after `close`.
#[derive(Clone, Default)]
pub struct Notifier(Arc<OnceLock<Attached>>);

/// The notifier of a notification that is queued or in flight.
struct Queued {
    notifier: Notifier,
    _count: Arc<()>,
}

struct Attached {
    /// Each notification holds the lock for reading.
    kernel: RwLock<Option<fuser::Notifier>>,
    /// Of these two, only the thread pools are used. They are separate because dropping a name waits for
    /// the requests in its directory, and those may wait for pages to be dropped.
    for_pages: Env,
    for_names: Env,
    /// Each [`Queued`] has a reference.
    queued: Arc<()>,
}

impl Notifier {
    /// Connects the notifier to a session. Needs a tokio runtime.
    pub fn attach(&self, kernel: fuser::Notifier) {
        self.0.get_or_init(|| Attached {
            kernel: RwLock::new(Some(kernel)),
            for_pages: real_env(Handle::current()),
            for_names: real_env(Handle::current()),
            queued: Arc::default(),
        });
    }

    /// Blocks until the notifications in flight have ended. A process cannot exit while one of them
    /// waits in the kernel for a reply.
    pub fn close(&self) {
        if let Some(attached) = self.0.get() {
            *attached.kernel.write() = None;
        }
    }

    /// Returns whether a notification is queued or in flight.
    pub fn is_busy(&self) -> bool {
        (self.0.get()).is_some_and(|attached| Arc::strong_count(&attached.queued) > 1)
    }

    /// Drops the attributes of an inode, including its size. Never waits.
    pub fn invalidate_attrs(&self, inode: u64) {
        // The failure is logged, and the attributes expire within a second.
        let _ = self.send(inode, |kernel| {
            kernel.inval_inode(INodeNo(inode), NO_PAGES, 0)
        });
    }

    /// Drops the attributes and all pages of an inode. The caller must hold no lock that a READ or
    /// WRITE of the inode needs.
    ///
    /// Unless `tail` is empty, also raises the inode's size so that it ends with those bytes, at
    /// `offset`. Mappings and `sendfile` use that size without asking for a newer one.
    ///
    /// # Errors
    /// EIO if the kernel rejects it.
    pub async fn invalidate_pages(
        &self,
        inode: u64,
        offset: u64,
        tail: Bytes,
    ) -> Result<(), Errno> {
        let Some(attached) = self.0.get() else {
            return Ok(());
        };
        let notifier = self.queued(attached);
        let send = move || {
            if !tail.is_empty() {
                // Dirty pages must be written back at the old size, and the stored byte must not stay.
                notifier.send_pages(inode)?;
                notifier.send(inode, |kernel| kernel.store(INodeNo(inode), offset, &tail))?;
            }
            notifier.send_pages(inode)
        };
        attached.for_pages.run_blocking(send).await
    }

    /// Like [`Notifier::invalidate_pages`], without waiting. The token is cancelled when the pages are
    /// gone.
    pub fn invalidate_pages_later(&self, inode: u64) -> CancellationToken {
        let done = CancellationToken::new();
        let guard = done.clone().drop_guard();
        if let Some(attached) = self.0.get() {
            let notifier = self.queued(attached);
            let send = move || {
                // The failure is logged.
                let _ = notifier.send_pages(inode);
                drop(guard);
            };
            attached.for_pages.spawn.blocking(Box::new(send));
        }
        done
    }

    /// Makes the kernel look up a name again at its next use. Does not wait. Before Linux 6.2 it does
    /// nothing, and the name expires within a second.
    pub fn expire_entry(&self, parent: u64, name: &Name) {
        if let Some(attached) = self.0.get() {
            let notifier = self.queued(attached);
            let name = names::to_local(name.as_str()).into_owned();
            let expire =
                move |kernel: &fuser::Notifier| kernel.expire_entry(INodeNo(parent), &name);
            let send = move || _ = notifier.send(parent, expire);
            attached.for_names.spawn.blocking(Box::new(send));
        }
    }

    /// Like [`Notifier::expire_entry`] for the name of a file, but waits, and works on all kernels. The
    /// caller must hold no lock that a request in that directory needs.
    pub async fn drop_entry(&self, parent: u64, name: &Name) {
        if let Some(attached) = self.0.get() {
            let notifier = self.queued(attached);
            let name = names::to_local(name.as_str()).into_owned();
            let expire = move |kernel: &fuser::Notifier| {
                let expired = kernel.expire_entry(INodeNo(parent), &name);
                expired.or_else(|_| kernel.inval_entry(INodeNo(parent), &name))
            };
            let send = move || _ = notifier.send(parent, expire);
            attached.for_names.run_blocking(send).await;
        }
    }

    fn queued(&self, attached: &Attached) -> Queued {
        Queued {
            notifier: self.clone(),
            _count: attached.queued.clone(),
        }
    }

    fn send_pages(&self, inode: u64) -> Result<(), Errno> {
        self.send(inode, |kernel| kernel.inval_inode(INodeNo(inode), 0, 0))
    }

    fn send(
        &self,
        inode: u64,
        notify: impl FnOnce(&fuser::Notifier) -> io::Result<()>,
    ) -> Result<(), Errno> {
        // Only `close` writes. Waiting for it could hold up the reply that it waits for.
        let kernel = self.0.get().and_then(|attached| attached.kernel.try_read());
        match kernel.as_deref().and_then(Option::as_ref).map(notify) {
            // ENODEV: unmounted, so nothing is cached. ENOTSUP: see `expire_entry`.
            Some(Err(error))
                if !matches!(error.raw_os_error(), Some(libc::ENODEV | libc::ENOTSUP)) =>
            {
                tracing::warn!(inode, %error, "cannot invalidate the kernel's cache of a file");
                Err(Errno::EIO)
            }
            _ => Ok(()),
        }
    }
}

impl std::ops::Deref for Queued {
    type Target = Notifier;

    fn deref(&self) -> &Notifier {
        &self.notifier
    }
}

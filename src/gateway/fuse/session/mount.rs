//! Attaches the file system to its mount point, serves it, and ends it without losing a write.

#![allow(unsafe_code, reason = "calls poll")]

use super::mount_point::MountPoint;
use super::mount_table::Mounted;
use super::superblock::Superblock;
use super::takeover::{Listener, Predecessor, pid_namespace};
use crate::files::Files;
use crate::filesystem::{Filesystem, Handlers, Metrics, Requests};
use crate::inodes::Inodes;
use crate::kernel::{Connection, Notifier};
use crate::namespace::Namespace;
use crate::options::MountOptions;
use dfs_client::{ChunkCache, DiskCache, real_env};
use dfs_client::{Client, Code, DelegationOptions, Env, Error, Result};
use fuser::{Config, MountOption, Session, SessionACL};
use std::io;
use std::os::fd::{AsFd, AsRawFd, OwnedFd};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::sync::oneshot;
use tokio::time::timeout;

/// Threads that read requests. They also answer from caches, which includes copying content.
const SESSION_THREADS_MAX: usize = 4;

/// The kernel's read-ahead: its largest READ. INIT cannot ask for more than 128 KiB.
const READ_AHEAD_KIB: u32 = 1_024;

/// How long an unmount waits for the calls in flight before it fails them.
const CALLS_TIMEOUT: Duration = Duration::from_secs(1);

/// A directory of a cluster, ready to be mounted.
pub struct Mount {
    env: Env,
    options: Arc<MountOptions>,
    notifier: Notifier,
    inodes: Arc<Inodes>,
    requests: Arc<Requests>,
    disk_cache: Option<DiskCache>,
    predecessor: Option<Predecessor>,
}

/// Why a process has stopped serving its mount.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Ending {
    /// The mount is gone.
    Unmounted,
    /// Another process serves it now. This one must exit without shutting its runtime down: fuser would
    /// reply EIO to the lock waits that it has passed on.
    TakenOver,
}

/// The result of the session, once it has ended.
type Running = oneshot::Receiver<io::Result<()>>;

impl Mount {
    /// Checks that the cluster can serve `options.root`. The client should wait for a lost quorum.
    /// With a `predecessor`, this will take its mount over, and needs its [`env`](Predecessor::env).
    ///
    /// # Errors
    /// The root is missing, no directory or not accessible.
    pub async fn new(
        mut client: Client,
        env: Env,
        options: MountOptions,
        predecessor: Option<Predecessor>,
    ) -> Result<Mount> {
        let options = Arc::new(options);
        let notifier = Notifier::default();
        let disk_cache = closed_disk_cache(&client, &options);
        // A predecessor still has the file.
        if let (Some(cache), None) = (&disk_cache, &predecessor) {
            cache.reopen().await;
        }
        let cache = ChunkCache::with_disk(options.cache_bytes, disk_cache.clone());
        if !options.strict {
            client = client.with_delegations(DelegationOptions {
                root: options.root.clone(),
                write_behind: options.write_behind,
                cache: cache.clone(),
            });
        }
        let client = client.with_owner_override();
        let inodes = Inodes::new(client, env.clone(), options.clone(), notifier.clone()).await?;
        let files = Files::new(inodes.clone(), cache.clone());
        let metrics = Metrics::new(inodes.clone(), files.clone(), cache, disk_cache.clone());
        let namespace = Namespace::new(inodes.clone(), files.clone());
        let requests = Requests::new(
            Arc::new(Handlers { namespace, files }),
            metrics,
            env.clone(),
        );
        Ok(Mount {
            env,
            options,
            notifier,
            inodes,
            requests,
            disk_cache,
            predecessor,
        })
    }

    /// Mounts, calls `ready`, and serves until `stop` completes or another process unmounts. Then frees
    /// the mount point at once, even if it is in use, and commits the files that are still open, unless
    /// `give_up` completes first. Returns early if another process takes the mount over. The process must
    /// exit afterwards.
    ///
    /// # Errors
    /// Mounting or taking over failed, or the content of an open file could not be committed.
    pub async fn run(
        mut self,
        point: MountPoint,
        ready: impl FnOnce(),
        stop: impl Future<Output = ()>,
        give_up: impl Future<Output = ()>,
    ) -> Result<Ending> {
        let mut stop = pin!(stop);
        let mut predecessor = self.predecessor.take();
        let listener = Listener::bind(
            self.inodes.clone(),
            self.requests.clone(),
            config(&self.options),
            point.clone(),
            (predecessor.as_ref()).map_or_else(pid_namespace, Predecessor::callers_namespace),
        );
        let (mut running, device, mounted) = match &mut predecessor {
            Some(predecessor) => self.take_over(predecessor, &point, &mut stop).await?,
            None => self.mount(&point).await?,
        };
        let superblock = Superblock::of(&mounted);
        ready();
        if let Some(predecessor) = predecessor {
            predecessor.dismiss(self.disk_cache.clone());
        }
        let served = loop {
            let successor = tokio::select! {
                biased;
                () = &mut stop => break Ok(()),
                ended = &mut running => break ended.unwrap_or_else(|e| Err(io::Error::other(e))),
                successor = Box::pin(listener.accept()) => successor,
            };
            if Box::pin(successor.hand_over(device.as_fd(), self.disk_cache.as_ref())).await {
                self.close_export().await;
                return Ok(Ending::TakenOver);
            }
        };
        drop(listener);
        let served = served.map_err(|e| Error::io("serve the mount", point.path(), &e));
        let detach = move || (detach_own(&point, &mounted, &device), device);
        let (detached, device) = self.env.run_blocking(detach).await;
        let connection = async {
            match detached {
                _ if is_connected(&device) => Connection::Open,
                Ok(Connection::Aborted) | Err(_) => Connection::Aborted,
                Ok(_) if superblock.may_stay_in_use().await => Connection::Aborted,
                Ok(_) => Connection::Unmounted,
            }
        };
        let closed = self.close(connection, give_up).await;
        closed.and(served).and(detached)?;
        Ok(Ending::Unmounted)
    }

    async fn mount(&self, point: &MountPoint) -> Result<(Running, OwnedFd, Mounted)> {
        let (session, mounted) = self.attach(point).await?;
        let device = session.as_fd().try_clone_to_owned();
        let device = device.map_err(|e| Error::io("mount", point.path(), &e))?;
        Ok((self.serve(session)?, device, mounted))
    }

    async fn take_over(
        &self,
        predecessor: &mut Predecessor,
        point: &MountPoint,
        stop: impl Future<Output = ()>,
    ) -> Result<(Running, OwnedFd, Mounted)> {
        let gone = || Error::failed("it was unmounted").at(point.path().display());
        let mounted = point.mounted()?.ok_or_else(gone)?;
        let config = config(&self.options);
        let serve = |session| self.serve(session);
        let taken = tokio::select! {
            biased;
            () = stop => Err(Error::new(Code::Interrupted, "interrupted")),
            taken = Box::pin(predecessor.take(&self.inodes, &self.requests, &config, serve)) => taken,
        };
        match taken {
            Ok((running, device)) => Ok((running, device, mounted)),
            Err(error) => {
                // Dropping the open files would release the locks that the predecessor still holds.
                std::mem::forget(self.requests.clone());
                Err(error.at(point.path().display()))
            }
        }
    }

    fn serve(&self, session: Session<Filesystem>) -> Result<Running> {
        self.notifier.attach(session.notifier());
        let (end, ended) = oneshot::channel();
        let thread = std::thread::Builder::new().name("dfs-mount".into());
        let started = thread.spawn(move || drop(end.send(session.run())));
        started.map_err(|e| Error::failed(format!("cannot start threads ({e})")))?;
        Ok(ended)
    }

    async fn attach(&self, point: &MountPoint) -> Result<(Session<Filesystem>, Mounted)> {
        let filesystem = Filesystem(self.requests.clone());
        let point = point.clone();
        let config = config(&self.options);
        let attach = move || {
            let session = Session::new(filesystem, point.path(), &config);
            let session = session.map_err(|e| cannot_mount(&point, &e))?;
            let gone = || Error::failed("the mount was removed at once").at(point.path().display());
            let mounted = point.mounted()?.ok_or_else(gone)?;
            let setting = format!("/sys/class/bdi/{}/read_ahead_kb", mounted.device);
            if let Err(error) = std::fs::write(setting, READ_AHEAD_KIB.to_string()) {
                tracing::debug!(%error, "keeping the kernel's read-ahead, which only root can raise");
            }
            Ok((session, mounted))
        };
        self.env.run_blocking(attach).await
    }

    async fn close_export(&self) {
        if let Some(export) = &self.inodes.export {
            export.close().await;
        }
    }

    /// Commits what is left. No call succeeds once the last commits have started.
    async fn close(
        self,
        connection: impl Future<Output = Connection>,
        give_up: impl Future<Output = ()>,
    ) -> Result<()> {
        let requests = &self.requests;
        requests.close();
        let commit = async {
            let _ = timeout(CALLS_TIMEOUT, requests.all_ended()).await;
            let files = &requests.handlers().files;
            let written = files.write_back_mappings(connection).await;
            requests.abandon_all();
            Box::pin(files.close_all()).await.and(written)
        };
        let committed = tokio::select! {
            committed = commit => committed,
            () = give_up => {
                requests.abandon_all();
                let error = Error::new(Code::Interrupted, "the unmount was interrupted");
                Err(error.hint("writes to files that were still open may be lost"))
            }
        };
        if let Some(cache) = &self.disk_cache {
            cache.flush().await;
        }
        self.close_export().await;
        let notifier = self.notifier;
        self.env.run_blocking(move || notifier.close()).await;
        committed
    }
}

/// The cache gets its own threads, so that a disk that hangs stops nothing else.
fn closed_disk_cache(client: &Client, options: &MountOptions) -> Option<DiskCache> {
    let dir = options.cache_dir.clone()?;
    let env = real_env(Handle::current());
    let cluster = client.who_am_i().cluster;
    Some(DiskCache::closed(
        env,
        dir,
        cluster,
        options.cache_dir_bytes,
    ))
}

/// Detaches the mount, unless another process has done so. The directory may have another mount by now,
/// and once a connection has ended, that one may also have its device number. Returns the state that the
/// connection had before.
fn detach_own(point: &MountPoint, own: &Mounted, device: &OwnedFd) -> Result<Connection> {
    let is_listed = point.mounted()?.as_ref() == Some(own);
    let connection = if is_connected(device) {
        Connection::Open
    } else if is_listed && point.is_dead() {
        Connection::Aborted
    } else {
        return Ok(Connection::Unmounted);
    };
    if is_listed {
        point.detach()?;
    }
    Ok(connection)
}

/// The device reports an error once its file system is unmounted or its connection aborted.
fn is_connected(device: &OwnedFd) -> bool {
    let mut poll = libc::pollfd {
        fd: device.as_raw_fd(),
        events: 0,
        revents: 0,
    };
    // SAFETY: the pointer is to one valid `pollfd`.
    unsafe { libc::poll(&raw mut poll, 1, 0) };
    poll.revents & libc::POLLERR == 0
}

fn config(options: &MountOptions) -> Config {
    let is_read_only = options.read_only || options.root.is_snapshot_path();
    let optional = [
        (is_read_only, MountOption::RO),
        (options.allow_other, MountOption::DefaultPermissions),
        (options.suid, MountOption::Suid),
        (options.dev, MountOption::Dev),
        (!options.exec, MountOption::NoExec),
    ];
    let mut config = Config::default();
    config.mount_options = vec![
        // As in /etc/fstab, so that `mount -a` recognizes it.
        MountOption::FSName(format!("dfs:{}", options.root)),
        MountOption::Subtype("dfs".into()),
        MountOption::NoAtime,
    ];
    let chosen = optional.into_iter().filter(|(is_chosen, _)| *is_chosen);
    config.mount_options.extend(chosen.map(|(_, it)| it));
    config.acl = if options.allow_other {
        SessionACL::All
    } else {
        SessionACL::Owner
    };
    let processors = std::thread::available_parallelism().map_or(1, usize::from);
    config.n_threads = Some((processors / 2).clamp(1, SESSION_THREADS_MAX));
    config
}

fn cannot_mount(point: &MountPoint, error: &io::Error) -> Error {
    let cause = error.to_string();
    let message = format!("cannot mount ({})", cause.trim());
    let error = match error.kind() {
        io::ErrorKind::PermissionDenied => Error::new(Code::Denied, message),
        _ => Error::failed(message),
    };
    error.at(point.path().display()).hint(
        "without root's CAP_SYS_ADMIN, mounting needs fusermount3 (package fuse3), an entry in \
         /etc/passwd and write permission on the mount point; --allow-other also needs \
         `user_allow_other` in /etc/fuse.conf",
    )
}

//! The predecessor's part of a takeover. After any failure, it serves on.

use super::channel::Channel;
use super::messages::{Offer, Settings, State, pid_namespace};
use super::replay::Replay;
use crate::filesystem::{Filesystem, Requests, TakeoverAccess};
use crate::inodes::Inodes;
use crate::session::mount_point::MountPoint;
use dfs_client::{DiskCache, Error, Result};
use fuser::Config;
use std::io;
use std::os::fd::BorrowedFd;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::UnixListener;
use tokio::sync::Semaphore;
use tokio::time::{sleep, timeout};

/// How long a process may take to show that it is a successor. Others wait meanwhile.
const ADMISSION_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a successor may take to connect to the cluster. Others wait meanwhile.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(120);
/// How long the commits before the pause may take.
const COMMIT_TIMEOUT: Duration = Duration::from_secs(30);
/// How long the calls in flight may take, while all others wait.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(3);
/// How long the successor may take to restore the state, and then to report that it is ready.
const RESTORE_TIMEOUT: Duration = Duration::from_secs(10);
/// Interval between checks whether the calls have ended.
const TICK: Duration = Duration::from_millis(1);
/// After this many, an invalidation is taken to wait for a request that is still in the kernel.
const STALLED_TICKS: u32 = 5;
/// Pause after a failure to accept a connection, as without free descriptors.
const ACCEPT_PAUSE: Duration = Duration::from_secs(1);

/// Waits for successors, and serves one at a time.
pub struct Listener {
    /// `None` if it cannot be created.
    socket: Option<UnixListener>,
    inodes: Arc<Inodes>,
    requests: Arc<Requests>,
    config: Config,
    point: MountPoint,
    callers_namespace: Option<PathBuf>,
    /// A permit for each call that wakes a reader.
    wakers: Arc<Semaphore>,
}

/// A process that is ready to take the mount. Dropping it undoes all preparations.
pub struct Successor<'a> {
    listener: &'a Listener,
    channel: Channel,
}

impl Listener {
    /// Listens at a random abstract address, which the mounted directory then has as an attribute. So a
    /// successor finds exactly the process that serves it, and no user can take the address first.
    pub fn bind(
        inodes: Arc<Inodes>,
        requests: Arc<Requests>,
        config: Config,
        point: MountPoint,
        callers_namespace: Option<PathBuf>,
    ) -> Listener {
        let access = TakeoverAccess::random(&inodes.env);
        let socket = listen(&access.address).inspect_err(|error| {
            tracing::warn!(%error, "cannot listen for a takeover, so there can be none");
        });
        if socket.is_ok() {
            requests.takeover.get_or_init(|| access);
        }
        Listener {
            socket: socket.ok(),
            wakers: Arc::new(Semaphore::new(config.n_threads.unwrap_or(1))),
            inodes,
            requests,
            config,
            point,
            callers_namespace,
        }
    }

    /// Returns the next successor, once all changes are committed and the delegations returned. Requests
    /// are served meanwhile, and the future may be dropped.
    pub async fn accept(&self) -> Successor<'_> {
        let Some(socket) = &self.socket else {
            return std::future::pending().await;
        };
        loop {
            match socket.accept().await.map(|(it, _)| Channel::new(it)) {
                Ok(Ok(channel)) => match self.prepare(channel).await {
                    Ok(successor) => return successor,
                    Err(error) => tracing::warn!(%error, "refused a takeover; serving on"),
                },
                // Any local user could fill the log with these.
                Ok(Err(error)) => tracing::debug!(%error, "refused a takeover"),
                Err(error) => {
                    tracing::warn!(%error, "cannot accept a connection for a takeover");
                    sleep(ACCEPT_PAUSE).await;
                }
            }
        }
    }

    async fn prepare(&self, mut channel: Channel) -> Result<Successor<'_>> {
        let admitted = timeout(ADMISSION_TIMEOUT, self.admit(&mut channel)).await;
        admitted.unwrap_or_else(|_| Err(late("the new process")))?;
        let own = Settings::of(&self.inodes);
        let offered = timeout(CONNECT_TIMEOUT, self.offer(&mut channel, &own)).await;
        let settings = offered.unwrap_or_else(|_| Err(late("the new process")))?;
        let listener = self;
        let mut successor = Successor { listener, channel };
        let committed = async {
            settings.ensure_continues(&own)?;
            let files = &self.requests.handlers().files;
            files.commit_early().await?;
            self.inodes.client.delegations().suspend().await?;
            files.await_saved_losses().await;
            Ok(())
        };
        let committed = timeout(COMMIT_TIMEOUT, committed).await;
        match committed.unwrap_or_else(|_| Err(late("the cluster"))) {
            Ok(()) => Ok(successor),
            Err(error) => Err(successor.refuse(error).await),
        }
    }

    async fn admit(&self, channel: &mut Channel) -> Result<()> {
        channel.send_greeting().await?;
        channel.receive_greeting().await?;
        let access = self.requests.takeover.get().expect("it has a socket");
        channel.receive_secret(access.secret).await
    }

    /// Returns the settings of the successor, which sends them once it has reached the cluster.
    async fn offer(&self, channel: &mut Channel, own: &Settings) -> Result<Settings> {
        let init = *self.requests.init.get().expect("the session has started");
        let replay = Replay::start(Filesystem(self.requests.clone()), init, &self.config);
        let replay = replay.map_err(|e| Error::io("offer", self.point.path(), &e));
        let negotiated = replay?.0.negotiated;
        let offer = Offer {
            now: self.inodes.start(),
            init,
            negotiated,
            callers_namespace: self.callers_namespace.clone(),
            ending_namespace: pid_namespace().filter(|_| std::process::id() == 1),
        };
        channel.send(&offer).await?;
        channel.send(own).await?;
        channel.receive().await
    }

    /// Stops reading requests, and returns the state once nothing changes it.
    async fn pause(&self) -> Result<State> {
        let requests = &self.requests;
        let handlers = requests.handlers();
        handlers.files.pause_timer();
        requests.lock_waits.set_paused(true);
        let mut stalled = 0;
        loop {
            requests.readers.pause();
            let are_parked = requests.readers.parked() == self.config.n_threads.unwrap_or(1);
            // In this order, because each can start only the later ones.
            let is_idle = are_parked && requests.are_suspended() && handlers.files.is_idle();
            if self.inodes.notifier.is_busy() {
                stalled += 1;
            } else if is_idle {
                break;
            } else {
                stalled = 0;
            }
            if stalled == STALLED_TICKS {
                tracing::debug!("reading on, because an invalidation may wait for a request");
                stalled = 0;
                requests.readers.resume();
            } else if !are_parked {
                self.wake_reader();
            }
            sleep(TICK).await;
        }
        Ok(State {
            files: handlers.files.save_all().await?,
            namespace: handlers.namespace.save().await,
            inodes: self.inodes.save(),
            lock_waits: requests.lock_waits.suspended(),
        })
    }

    /// Makes a request that needs no cluster. If no reader is left, the next process answers it.
    fn wake_reader(&self) {
        if let Ok(permit) = self.wakers.clone().try_acquire_owned() {
            let point = self.point.clone();
            self.inodes.env.spawn.blocking(Box::new(move || {
                let _ =
                    rustix::fs::getxattr(point.path(), TakeoverAccess::ADDRESS_NAME, &mut [0u8; 0]);
                drop(permit);
            }));
        }
    }
}

impl Successor<'_> {
    /// Pauses the mount and passes it on. Returns true if the successor has it, and this process must exit
    /// without dropping its open files.
    pub async fn hand_over(mut self, device: BorrowedFd<'_>, cache: Option<&DiskCache>) -> bool {
        let clock = &self.listener.inodes.env.clock;
        let paused_at = clock.now();
        if let Err(error) = self.pass(device).await {
            tracing::warn!(%error, "a takeover has failed; serving on");
            return false;
        }
        let paused_ms = clock.now().saturating_sub(paused_at).as_millis();
        tracing::info!(paused_ms, "another process has taken the mount over");
        // systemd must know the new main process before this one exits.
        let _ = timeout(RESTORE_TIMEOUT, self.channel.ended()).await;
        if let Some(cache) = cache {
            cache.close().await;
        }
        self.channel.end_sending();
        std::mem::forget(self);
        true
    }

    async fn pass(&mut self, device: BorrowedFd<'_>) -> Result<()> {
        let paused = timeout(DRAIN_TIMEOUT, self.listener.pause()).await;
        let state = match paused.unwrap_or_else(|_| Err(late("a call in flight"))) {
            Ok(state) => state,
            Err(error) => return Err(self.refuse(error).await),
        };
        let channel = &mut self.channel;
        let taken = async {
            channel.send(&Ok::<_, Error>(&state)).await?;
            channel.send_descriptor(device).await?;
            channel.receive_taken().await
        };
        let taken = timeout(RESTORE_TIMEOUT, taken).await;
        match taken.unwrap_or_else(|_| Err(late("the new process"))) {
            Err(error) if self.channel.revoke() => Err(error),
            _ => Ok(()),
        }
    }

    async fn refuse(&mut self, error: Error) -> Error {
        // It fits in the socket's buffer. If it cannot be sent, the successor is gone.
        let _ = self.channel.send(&Err::<State, _>(error.clone())).await;
        error
    }
}

impl Drop for Successor<'_> {
    fn drop(&mut self) {
        self.listener.inodes.client.delegations().resume();
        self.listener.requests.resume();
    }
}

fn listen(address: &str) -> io::Result<UnixListener> {
    let address = SocketAddr::from_abstract_name(address)?;
    let socket = std::os::unix::net::UnixListener::bind_addr(&address)?;
    socket.set_nonblocking(true)?;
    UnixListener::from_std(socket)
}

fn late(what: &str) -> Error {
    Error::unavailable(format!("{what} has taken too long for a takeover"))
        .hint("the mount serves on; try again")
}

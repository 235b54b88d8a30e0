//! The successor's part of a takeover.

use super::channel::Channel;
use super::messages::{Offer, Settings, State, pid_namespace};
use super::replay::Replay;
use crate::filesystem::{Filesystem, LockRequest, Requests, TakeoverAccess};
use crate::inodes::Inodes;
use crate::kernel::Caller;
use crate::options::MountOptions;
use crate::session::mount_point::MountPoint;
use dfs_client::types::WallTime;
use dfs_client::{Clock, Code, DiskCache, Env, Error, Result};
use fuser::{Config, Session};
use std::io;
use std::os::fd::OwnedFd;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tokio::net::UnixStream;
use tokio::time::{sleep, timeout};

/// How long the predecessor may take to send its state. It gives up sooner by itself.
const STATE_TIMEOUT: Duration = Duration::from_secs(60);
/// How long the disk cache waits for the predecessor's file. After that it takes another.
const CACHE_TIMEOUT: Duration = Duration::from_secs(10);
/// Interval between checks whether the session has read the lock waits.
const TICK: Duration = Duration::from_millis(1);
/// Longer than the address of any socket.
const ADDRESS_BYTES_MAX: usize = 128;

/// The process that serves a mount, and has offered it to this one.
pub struct Predecessor {
    channel: Channel,
    point: MountPoint,
    env: Env,
    offer: Offer,
    settings: Settings,
}

/// Continues the predecessor's clock, so that the times in its state need no conversion. It is ahead by the
/// delay of one message, so nothing is trusted for longer than the predecessor would have.
struct ContinuedClock {
    own: Arc<dyn Clock>,
    /// When `at` was asked for, by the clock `own`.
    asked: Duration,
    at: Duration,
}

impl Predecessor {
    /// Contacts the process that serves a dfs mount at `path`; `None` if there is none. It serves on.
    ///
    /// # Errors
    /// `denied` if it belongs to another local user; `failed` if it cannot pass its mount to this process.
    pub async fn find(env: &Env, path: &Path, options: &MountOptions) -> Result<Option<Self>> {
        let Some(point) = MountPoint::served(env, path, options).await? else {
            return Ok(None);
        };
        let greeted = timeout(options.timeout, Predecessor::greet(env, point)).await;
        let greeted = greeted.unwrap_or_else(|_| Err(unresponsive()));
        greeted.map(Some).map_err(|error| error.at(path.display()))
    }

    async fn greet(env: &Env, point: MountPoint) -> Result<Predecessor> {
        let path = point.path().to_owned();
        let mut channel = Channel::new(connect(env, path.clone()).await?)?;
        channel.receive_greeting().await?;
        let secret = env.run_blocking(move || read_secret(&path)).await?;
        let own = env.clock.clone();
        let asked = own.now();
        channel.send_greeting().await?;
        channel.send_secret(secret).await?;
        let offer: Offer = channel.receive().await?;
        if offer.ending_namespace.is_some() && offer.ending_namespace == pid_namespace() {
            let why =
                "the running mount is process 1, so this process would be killed when it exits";
            return Err(Error::failed(why).hint("take it over from outside its pid namespace"));
        }
        let at = offer.now;
        let clock = Arc::new(ContinuedClock { own, asked, at });
        Ok(Predecessor {
            settings: channel.receive().await?,
            channel,
            point,
            env: Env {
                clock,
                ..env.clone()
            },
            offer,
        })
    }

    /// Returns the directory that it serves.
    pub fn point(&self) -> &MountPoint {
        &self.point
    }

    /// Returns the environment that the client and the mount of this process must have.
    pub fn env(&self) -> &Env {
        &self.env
    }

    pub(crate) fn callers_namespace(&self) -> Option<PathBuf> {
        self.offer.callers_namespace.clone()
    }

    /// Takes the mount, and returns its device. `run` must start the session. After a failure, or if the
    /// future is dropped, the predecessor serves on, and this process must exit without dropping its open files.
    pub(crate) async fn take<T>(
        &mut self,
        inodes: &Inodes,
        requests: &Arc<Requests>,
        config: &Config,
        run: impl FnOnce(Session<Filesystem>) -> Result<T>,
    ) -> Result<(T, OwnedFd)> {
        let settings = Settings::of(inodes);
        settings.ensure_continues(&self.settings)?;
        let replay = Replay::start(Filesystem(requests.clone()), self.offer.init, config);
        let (replay, session) = replay.map_err(|e| cannot_replay(&e))?;
        if replay.negotiated != self.offer.negotiated {
            let error = Error::failed("this version of dfs needs other features of FUSE");
            return Err(error.hint("unmount, and mount again"));
        }
        if self.offer.callers_namespace != pid_namespace() {
            Caller::ignore_proc();
        }
        let handlers = requests.handlers();
        handlers.files.pause_timer();
        requests.lock_waits.set_paused(true);
        let running = run(session)?;

        let (state, device) = self.receive_state(&settings).await?;
        inodes.restore(state.inodes);
        handlers.namespace.restore(state.namespace);
        let restorer = handlers.files.restore_all(state.files).await?;
        let replay = self.repeat(replay, requests, state.lock_waits).await?;
        self.channel.send_taken().await?;
        replay.switch_to(&device).map_err(|e| cannot_replay(&e))?;
        requests.resume();
        restorer.finish();
        Ok((running, device))
    }

    /// Lets the predecessor exit, and then opens the disk cache that it has used.
    pub(crate) fn dismiss(mut self, cache: Option<DiskCache>) {
        self.channel.end_sending();
        if let Some(cache) = cache {
            let open = async move {
                let _ = timeout(CACHE_TIMEOUT, self.channel.ended()).await;
                cache.reopen().await;
            };
            self.env.spawn.spawn("disk cache", Box::pin(open));
        }
    }

    async fn receive_state(&mut self, settings: &Settings) -> Result<(State, OwnedFd)> {
        let channel = &mut self.channel;
        let received = async {
            channel.send(settings).await?;
            let state = channel.receive::<Result<State>>().await??;
            Ok((state, channel.receive_descriptor().await?))
        };
        let received = timeout(STATE_TIMEOUT, received).await;
        received.unwrap_or_else(|_| Err(unresponsive()))
    }

    /// Has the session read the lock waits, which stay suspended.
    async fn repeat(
        &self,
        replay: Replay,
        requests: &Requests,
        waits: Vec<LockRequest>,
    ) -> Result<Replay> {
        let count = waits.len();
        let send = move || {
            waits
                .iter()
                .try_for_each(|it| replay.send(it))
                .map(|()| replay)
        };
        let replay = self.env.run_blocking(send).await;
        let replay = replay.map_err(|e| cannot_replay(&e))?;
        let read = async {
            while requests.lock_waits.suspended().len() < count {
                sleep(TICK).await;
            }
        };
        let read = timeout(STATE_TIMEOUT, read).await;
        read.map_err(|late| cannot_replay(&late.into()))?;
        Ok(replay)
    }
}

impl Clock for ContinuedClock {
    fn now(&self) -> Duration {
        self.at + self.own.now().saturating_sub(self.asked)
    }

    /// Both processes count that from the start of the host.
    fn suspended(&self) -> Duration {
        self.own.suspended()
    }

    fn wall(&self) -> WallTime {
        self.own.wall()
    }
}

async fn connect(env: &Env, point: PathBuf) -> Result<UnixStream> {
    let connect = move || {
        let mut address = [0; ADDRESS_BYTES_MAX];
        let len = rustix::fs::getxattr(&point, TakeoverAccess::ADDRESS_NAME, &mut address)?;
        let address = SocketAddr::from_abstract_name(&address[..len])?;
        let stream = std::os::unix::net::UnixStream::connect_addr(&address)?;
        stream.set_nonblocking(true).map(|()| stream)
    };
    let stream = env.run_blocking(connect).await;
    stream.and_then(UnixStream::from_std).map_err(|error| {
        Error::failed(format!("cannot reach the process of the running mount ({error})")).hint(
            "it needs a version with --takeover, and the same user and network namespace as this one",
        )
    })
}

fn read_secret(point: &Path) -> Result<[u8; 16]> {
    let mut secret = [0; 16];
    let mut names = TakeoverAccess::SECRET_NAMES.into_iter();
    if names.any(|name| rustix::fs::getxattr(point, name, &mut secret).is_ok()) {
        return Ok(secret);
    }
    let error = Error::new(
        Code::Denied,
        "this process may not take a mount of root over",
    );
    Err(error.hint("run it with the capability CAP_SYS_ADMIN"))
}

fn unresponsive() -> Error {
    Error::failed("the process of the running mount does not respond").hint("see its log")
}

fn cannot_replay(error: &io::Error) -> Error {
    Error::failed(format!("cannot continue the FUSE session ({error})"))
}

//! `dfs lock`: takes or renews a lock, and prints its token or runs a command under it.

use crate::args::paths;
use crate::lock::{command, ls};
use crate::output::error::{Failure, Outcome};
use crate::support::context::Context;
use crate::support::runtime::signals::Signals;
use dfs_client::HeldLock;
use dfs_core::config::units::parse_duration;
use dfs_core::error::{Code, Error};
use dfs_core::types::DfsPath;
use dfs_json::{LockJson, lock_token};
use std::ffi::OsString;
use std::pin::pin;
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::timeout;

/// After a signal: the time to leave the queue, or to release a lock that was just granted.
const INTERRUPT_TIMEOUT: Duration = Duration::from_secs(2);

const USAGE: &str = "\
dfs lock [OPTIONS] <PATH> [-- <COMMAND>...]
       dfs lock ls [OPTIONS] [PATH]";

const EXAMPLES: &str = "\
# Run a job on one machine at a time
dfs lock /jobs/nightly --wait 10m -- ./nightly.sh

# Lock a file for five minutes, and keep the token for put and unlock
dfs lock /app/config.toml --ttl 5m > token";

/// Lock a path against changes by others, or list locks
///
/// PATH need not exist. If it is a directory, the names in it are locked too, but not those further
/// down. While the lock is held, a change without its token fails with exit status 7. Reads are not
/// affected. Locking needs write permission.
///
/// Without COMMAND, prints the token. Pass it to `--lock-token`, `dfs lock --renew` and `dfs
/// unlock`. The lock ends by itself after its TTL.
///
/// With COMMAND, holds and renews the lock while COMMAND runs, and exits with its status. COMMAND
/// gets DFS_LOCK_TOKEN, which dfs commands use by themselves, and DFS_LOCK_FENCE. If the lock cannot
/// be renewed, COMMAND and all its children get SIGTERM, and SIGKILL before the lock can have
/// expired; the exit status is then 7. Children that COMMAND leaves behind are ended likewise.
#[derive(clap::Args)]
#[command(after_help = EXAMPLES, override_usage = USAGE, subcommand_negates_reqs = true)]
pub struct Args {
    #[command(subcommand)]
    verb: Option<Verb>,
    /// How long the lock lasts without a renewal, from 1s to 24h
    #[arg(long, value_name = "DUR", default_value = "60s", value_parser = parse_duration)]
    ttl: Duration,
    /// If it is locked, wait for up to this long; waiters are served in order of arrival
    #[arg(long, value_name = "DUR", value_parser = parse_duration)]
    wait: Option<Duration>,
    /// Renew the lock with this token, for --ttl from now, instead of taking a new one
    #[arg(long, value_name = "TOKEN", conflicts_with = "wait")]
    renew: Option<String>,
    /// Remote name, file or directory
    #[arg(value_name = "PATH", required = true, value_parser = paths::remote())]
    path: Option<String>,
    /// Local command to run while the lock is held
    #[arg(value_name = "COMMAND", last = true)]
    command: Vec<OsString>,
}

// A remote path starts with `/`, so none is taken for a verb.
#[derive(clap::Subcommand)]
enum Verb {
    Ls(ls::Args),
}

impl Args {
    /// Returns whether the command handles signals itself.
    pub fn handles_signals(&self) -> bool {
        self.verb.is_none()
    }
}

pub async fn run(args: Args, cx: &Context) -> Outcome {
    let path = match (&args.verb, &args.path) {
        (None, Some(path)) => DfsPath::parse(path)?,
        (Some(Verb::Ls(list)), None) if args.wait.is_none() && args.renew.is_none() => {
            return ls::run(list, cx).await;
        }
        _ => {
            let hint = "list locks with `dfs lock ls PATH`, or put `--` before a command";
            return Err(Error::usage("unexpected argument 'ls'").hint(hint).into());
        }
    };
    let signals = Signals::listen();
    let mut signals = signals.map_err(|e| Error::failed(format!("cannot handle signals ({e})")))?;
    let interrupt = Notify::new();
    let mut locking = pin!(lock(&args, cx, &path, &interrupt));
    let held = tokio::select! {
        held = &mut locking => held?,
        _ = signals.next() => {
            interrupt.notify_one();
            let error = Failure::from(Error::new(Code::Interrupted, "interrupted").at(&path));
            return Err(match timeout(INTERRUPT_TIMEOUT, locking).await {
                Ok(Ok(held)) => held.abandon(error).await,
                _ => error,
            });
        }
    };
    if !args.command.is_empty() {
        return command::run(&args.command, &path, held, args.ttl, signals).await;
    }
    let printed = print(cx, &path, &held);
    match printed {
        // No process has the token of a new lock.
        Err(failure) if args.renew.is_none() => Err(held.abandon(failure).await),
        printed => {
            held.detach();
            printed
        }
    }
}

async fn lock(args: &Args, cx: &Context, path: &DfsPath, interrupt: &Notify) -> Outcome<HeldLock> {
    if let Some(text) = &args.renew {
        let tokens = lock_token::of_path(lock_token::parse(text)?, path, Code::Locked)?;
        return Ok(HeldLock::renew(&cx.connect().await?, &tokens, args.ttl).await?);
    }
    let client = cx.connect().await?;
    let waiting = args.wait.map(|wait| timeout(wait, interrupt.notified()));
    let give_up = async {
        if let Some(waiting) = waiting {
            let _ = waiting.await;
        }
    };
    Ok(HeldLock::acquire(&client, path, args.ttl, give_up).await?)
}

fn print(cx: &Context, path: &DfsPath, held: &HeldLock) -> Outcome {
    cx.show(
        &LockJson::new(path, held),
        lock_token::to_text(&held.tokens()),
    )?;
    cx.out.flush()
}

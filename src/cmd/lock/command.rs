//! Runs the COMMAND of `dfs lock` below a supervisor, and tells that how long the lock is good for.

use crate::args::lock_token::{FENCE_VARIABLE, TOKEN_VARIABLE, parse_variable};
use crate::lock::descendants::{self, boot_time};
use crate::lock::supervisor::{self, Channel, Deadline, End, Instruction, Report};
use crate::output::error::{Failure, Outcome};
use crate::support::context::env_var;
use crate::support::runtime::signals::Signals;
use dfs_client::HeldLock;
use dfs_core::error::{Code, Error, Reason, Result};
use dfs_core::types::DfsPath;
use dfs_json::lock_token;
use std::ffi::OsString;
use std::time::Duration;

/// COMMAND gets SIGTERM this part of the TTL before SIGKILL, but at most `GRACE_MAX` before. The
/// rest of the lease is left for renewals.
const GRACE_DIVISOR: u32 = 10;
const GRACE_MAX: Duration = Duration::from_secs(10);

/// Runs a command while the lock is held, and releases the lock.
pub async fn run(
    command: &[OsString],
    path: &DfsPath,
    held: HeldLock,
    ttl: Duration,
    mut signals: Signals,
) -> Outcome {
    let grace = (ttl / GRACE_DIVISOR).min(GRACE_MAX);
    let mut channel = match start(command, &held) {
        Ok(channel) => channel,
        Err(error) => return Err(held.abandon(error).await.into()),
    };
    let (report, deadline) = follow(&mut channel, &held, grace, &mut signals).await;
    let (end, has_survivors) = match report {
        Some(report) => (Some(report.end), report.has_survivors),
        None => (None, !deadline.terminate_descendants().await),
    };
    let outcome = match end {
        Some(End::Exited(0)) => Ok(()),
        Some(End::Exited(status)) => Err(Failure::Command(status, None)),
        Some(End::NotStarted { status, why }) => {
            Err(Failure::Command(status, Some(Error::failed(why))))
        }
        Some(End::Terminated) => Err(terminated(path, &held).into()),
        None => {
            let why = "the command was terminated (the process that supervised it has died)";
            Err(Error::failed(why).at(path).into())
        }
    };
    if has_survivors {
        tracing::warn!(
            "{path}: some process of the command cannot be killed; the lock will expire"
        );
        held.detach();
        return outcome;
    }
    if matches!(outcome, Err(Failure::Error(_))) {
        return held.abandon(outcome).await;
    }
    tokio::select! {
        released = held.release() => match released {
            // The command ended before a renewal could reveal the loss.
            Err(error) if error.is(Reason::NoSuchLease) && outcome.is_ok() => {
                let why = "the lock was lost before the command ended";
                return Err(Error::new(Code::Locked, why).at(path).into());
            }
            Err(error) => tracing::warn!("{path}: cannot release the lock ({})", error.message),
            Ok(()) => {}
        },
        _ = signals.next() => {}
    }
    outcome
}

fn start(command: &[OsString], held: &HeldLock) -> Result<Channel> {
    // If the supervisor dies, its children become those of this process.
    descendants::adopt_orphans()?;
    let mut tokens = parse_variable(env_var(TOKEN_VARIABLE))?;
    let own = held.tokens();
    tokens.retain(|outer| own.iter().all(|token| token.path != outer.path));
    let variables = [
        (
            TOKEN_VARIABLE,
            lock_token::to_text(tokens.iter().chain(&own)),
        ),
        (FENCE_VARIABLE, held.fence().to_string()),
    ];
    supervisor::start(command, &variables)
}

/// Passes renewals and signals to the supervisor until it reports. Returns the report, unless the
/// supervisor has died, and the last deadline.
async fn follow(
    channel: &mut Channel,
    held: &HeldLock,
    grace: Duration,
    signals: &mut Signals,
) -> (Option<Report>, Deadline) {
    let mut deadline = Deadline {
        kill_at: Duration::ZERO,
        grace,
    };
    loop {
        // In this order, a pause between two steps can only make the deadline earlier.
        let renewed = held.renewed();
        let now = boot_time();
        let Ok(remaining) = held.remaining() else {
            // An expired deadline also keeps a command from starting.
            channel.send(&Instruction::RunUntil(deadline)).await;
            channel.close().await;
            return (channel.receive().await, deadline);
        };
        deadline.kill_at = now + remaining;
        channel.send(&Instruction::RunUntil(deadline)).await;
        tokio::select! {
            report = channel.receive() => return (report, deadline),
            number = signals.next() => channel.send(&Instruction::Signal(number)).await,
            () = renewed => {}
        }
    }
}

fn terminated(path: &DfsPath, held: &HeldLock) -> Error {
    let why = held.remaining().err().map(|error| error.message);
    let why = why.unwrap_or_else(|| "the lock could not be renewed in time".to_owned());
    let error = Error::new(
        Code::Locked,
        format!("{why}, so the command was terminated"),
    );
    error
        .hint("check what it has done, and run it again")
        .at(path)
}

//! The supervisor: the process between `dfs lock` and its COMMAND.
//!
//! `dfs lock` sends it a new deadline after each renewal. The supervisor ends COMMAND and all its
//! descendants when that deadline comes, or when the socket closes. So COMMAND does not outlive the
//! lease even if `dfs lock` is killed or stopped.

#![allow(unsafe_code, reason = "passes a descriptor to a child process")]

use crate::lock::descendants::{self, boot_time};
use crate::output::error::print_note;
use crate::support::runtime::signals::Signals;
use dfs_core::error::{Error, Result};
use rustix::io::{FdFlags, fcntl_setfd};
use rustix::process::{Pid, Signal, kill_process, set_parent_process_death_signal};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::ffi::OsString;
use std::io::{self, ErrorKind};
use std::os::fd::{AsRawFd, FromRawFd, RawFd};
use std::os::unix::net::UnixStream as StdUnixStream;
use std::os::unix::process::CommandExt;
use std::process::Command;
use std::time::Duration;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader, Lines};
use tokio::net::UnixStream;
use tokio::net::unix::{OwnedReadHalf, OwnedWriteHalf};
use tokio::signal::unix::{SignalKind, signal};

/// The program name under which the dfs binary acts as the supervisor. Its arguments are the
/// descriptor of the socket, and COMMAND.
pub const PROGRAM_NAME: &str = "dfs-lock-supervisor";

/// Longest sleep. Timers stand still while the host is suspended, but leases do not.
const SLEEP_MAX: Duration = Duration::from_millis(100);
/// A keyboard signal that arrives both directly and through `dfs lock` within this time is one
/// signal.
const SAME_SIGNAL_WITHIN: Duration = Duration::from_secs(1);

/// The exit statuses of a shell for a command that it cannot execute, and cannot find.
const NOT_EXECUTABLE_STATUS: u8 = 126;
const NOT_FOUND_STATUS: u8 = 127;

/// When COMMAND must have ended.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct Deadline {
    /// The [`boot_time`] of SIGKILL.
    pub kill_at: Duration,
    /// How long before that SIGTERM is sent.
    pub grace: Duration,
}

impl Deadline {
    fn until_termination(self) -> Duration {
        self.kill_at.saturating_sub(boot_time() + self.grace)
    }

    /// Terminates all descendants of this process now. Returns whether they have ended.
    pub async fn terminate_descendants(self) -> bool {
        descendants::terminate(self.kill_at.min(boot_time() + self.grace)).await
    }
}

/// A message to the supervisor. The first is a deadline.
#[derive(Debug, Serialize, Deserialize)]
pub enum Instruction {
    RunUntil(Deadline),
    /// Pass on the signal with this number.
    Signal(i32),
}

/// The supervisor's only message.
#[derive(Debug, Serialize, Deserialize)]
pub struct Report {
    pub end: End,
    /// Some process has survived SIGKILL.
    pub has_survivors: bool,
}

/// How COMMAND ended.
#[derive(Debug, Serialize, Deserialize)]
pub enum End {
    Exited(u8),
    /// The deadline came, or the socket was closed.
    Terminated,
    NotStarted {
        status: u8,
        why: String,
    },
}

/// One end of the socket. Each message is a line of JSON.
pub struct Channel {
    lines: Lines<BufReader<OwnedReadHalf>>,
    writer: OwnedWriteHalf,
}

impl Channel {
    fn new(socket: StdUnixStream) -> io::Result<Channel> {
        socket.set_nonblocking(true)?;
        let (reader, writer) = UnixStream::from_std(socket)?.into_split();
        let lines = BufReader::new(reader).lines();
        Ok(Channel { lines, writer })
    }

    /// Sends a message. If the other process has gone, `receive` tells.
    pub async fn send(&mut self, message: &impl Serialize) {
        let mut line = serde_json::to_vec(message).expect("numbers and strings serialize to JSON");
        line.push(b'\n');
        let _ = self.writer.write_all(&line).await;
    }

    /// Returns the next message, or `None` once the other process has closed its end. Cancelling
    /// the call loses nothing.
    pub async fn receive<T: DeserializeOwned>(&mut self) -> Option<T> {
        serde_json::from_str(&self.lines.next_line().await.ok()??).ok()
    }

    /// Ends the messages in this direction.
    pub async fn close(&mut self) {
        let _ = self.writer.shutdown().await;
    }
}

/// Starts a supervisor for a command, with additional environment variables.
pub fn start(command: &[OsString], variables: &[(&str, String)]) -> Result<Channel> {
    let started = || {
        let (ours, theirs) = StdUnixStream::pair()?;
        fcntl_setfd(&theirs, FdFlags::empty())?;
        // This path works even after the binary has been replaced. `descendants` reaps the child.
        Command::new("/proc/self/exe")
            .arg0(PROGRAM_NAME)
            .arg(theirs.as_raw_fd().to_string())
            .args(command)
            .envs(variables.iter().cloned())
            .spawn()?;
        Channel::new(ours)
    };
    started().map_err(|e| Error::failed(format!("cannot start a process ({e})")))
}

/// Runs the supervisor with the arguments after [`PROGRAM_NAME`].
pub fn main(args: &[OsString]) -> Result<()> {
    let socket = args
        .first()
        .and_then(|fd| fd.to_str()?.parse::<RawFd>().ok());
    let is_open = |fd: &RawFd| std::fs::exists(format!("/proc/self/fd/{fd}")).unwrap_or(false);
    let (Some(socket), [_, program, arguments @ ..]) = (socket.filter(is_open), args) else {
        return Err(Error::usage("only `dfs lock` starts this program"));
    };
    // SAFETY: the descriptor is open and was inherited, so nothing else in this process owns it.
    let socket = unsafe { StdUnixStream::from_raw_fd(socket) };
    let mut command = Command::new(program);
    command.args(arguments);
    descendants::adopt_orphans()?;
    let run = || {
        fcntl_setfd(&socket, FdFlags::CLOEXEC)?;
        let mut runtime = tokio::runtime::Builder::new_current_thread();
        let supervised = async { supervise(Channel::new(socket)?, command).await };
        runtime.enable_all().build()?.block_on(supervised)
    };
    run().map_err(|e| Error::failed(format!("cannot supervise the command ({e})")))
}

async fn supervise(mut channel: Channel, mut command: Command) -> io::Result<()> {
    let mut signals = Signals::listen()?;
    let mut children = signal(SignalKind::child())?;
    // A terminal stops the entire process group, but the deadline must still be kept. Unlike an
    // ignored signal, a handled one has its default effect on COMMAND.
    let stops = [Signal::TSTP, Signal::TTIN, Signal::TTOU].into_iter();
    let stops = stops.map(|stop| signal(SignalKind::from_raw(stop.as_raw())));
    let _stops = stops.collect::<io::Result<Vec<_>>>()?;
    let Some(Instruction::RunUntil(mut deadline)) = channel.receive().await else {
        return Ok(());
    };
    // The last keyboard signal that this process has received, and when.
    let mut typed: Option<(i32, Duration)> = None;
    let end = match spawn(&mut command, deadline) {
        Err(end) => end,
        Ok(child) => loop {
            tokio::select! {
                biased;
                number = signals.next() => if is_keyboard_signal(number) {
                    typed = Some((number, boot_time()));
                },
                _ = children.recv() => if let Some(status) = exit_status(child) {
                    break End::Exited(status);
                },
                instruction = channel.receive() => match instruction {
                    Some(Instruction::RunUntil(later)) => deadline = later,
                    Some(Instruction::Signal(number)) => pass_on(number, child, typed.take()),
                    None => break End::Terminated,
                },
                () = tokio::time::sleep(deadline.until_termination().min(SLEEP_MAX)) => {}
            }
            if deadline.until_termination().is_zero() {
                break End::Terminated;
            }
        },
    };
    let has_survivors = !deadline.terminate_descendants().await;
    channel.send(&Report { end, has_survivors }).await;
    Ok(())
}

fn spawn(command: &mut Command, deadline: Deadline) -> Result<Pid, End> {
    if deadline.until_termination().is_zero() {
        return Err(End::Terminated);
    }
    let prepare = || {
        // dfs has turned huge pages off for itself, and the setting is inherited.
        let _ = rustix::thread::disable_transparent_huge_pages(false);
        // For the case that the supervisor and `dfs lock` are killed together.
        Ok(set_parent_process_death_signal(Some(Signal::KILL))?)
    };
    // SAFETY: the closure makes two system calls, and neither allocates nor locks.
    match unsafe { command.pre_exec(prepare) }.spawn() {
        Ok(child) => Ok(Pid::from_child(&child)),
        Err(error) => Err(End::NotStarted {
            status: match error.kind() {
                ErrorKind::NotFound => NOT_FOUND_STATUS,
                _ => NOT_EXECUTABLE_STATUS,
            },
            why: format!("cannot run {} ({error})", command.get_program().display()),
        }),
    }
}

/// Reaps all children that have ended, and returns the exit status of this one if it is among them.
fn exit_status(child: Pid) -> Option<u8> {
    let mut found = None;
    descendants::reap(|pid, status| found = found.or((pid == child).then_some(status)));
    found
}

fn is_keyboard_signal(number: i32) -> bool {
    [Signal::INT, Signal::QUIT]
        .map(Signal::as_raw)
        .contains(&number)
}

/// Sends COMMAND a signal that `dfs lock` has received. A terminal sends its signals to the entire
/// process group, so COMMAND already has one that the supervisor has received too. Many programs
/// skip their cleanup on a second Ctrl-C.
fn pass_on(number: i32, child: Pid, typed: Option<(i32, Duration)>) {
    let is_duplicate =
        typed.is_some_and(|(typed, at)| typed == number && boot_time() < at + SAME_SIGNAL_WITHIN);
    if !is_duplicate
        && let Some(signal) = Signal::from_named_raw(number)
        && let Err(error) = kill_process(child, signal)
    {
        print_note(format_args!("cannot pass on a signal ({error})"));
    }
}

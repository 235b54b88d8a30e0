//! `dfs mount`: connects, mounts, prints the ready line, and unmounts on a signal.

use super::{conflicts, daemon};
use crate::args::paths;
use crate::output::error::{Outcome, replace_hint};
use crate::support::context::{Context, env_var};
use crate::support::runtime::signals::stop_signal;
use dfs_client::{Client, DiskCache};
use dfs_core::config::state_dir;
use dfs_core::config::units::{exact_size, parse_size};
use dfs_core::error::{Code, Error, Result};
use dfs_core::limits::MIB;
use dfs_core::types::{ChunkHash, DfsPath};
use dfs_gateway_fuse::{Ending, Mount, MountOptions, MountPoint, Predecessor, RescueDirs};
use dfs_json::MountReadyJson;
use futures::FutureExt;
use sd_notify::NotifyState;
use std::path::{Path, PathBuf};

/// The least `--dirty-size`: the largest write that the kernel sends.
const DIRTY_BYTES_MIN: u64 = MIB;

const EXAMPLES: &str = "\
# Mount a directory until Ctrl-C
dfs mount /projects ~/projects

# Mount in the background, and unmount later
dfs mount --daemon /projects ~/projects
fusermount3 -u ~/projects

# Replace the process of such a mount while programs use it
dfs mount --daemon --takeover /projects ~/projects

# As root, let all local users read the whole cluster
dfs mount --read-only --allow-other / /mnt/dfs

# List the writes that the cluster has not taken
dfs mount --conflicts";

/// Mount a directory as a local file system
///
/// When the mount is usable, this prints `ready mount=MOUNTPOINT` to standard output. SIGTERM or Ctrl-C
/// unmounts it, even if it is in use, and commits the files that are still open. Without a quorum, a call
/// waits for --timeout (here 2m by default) and then fails with EIO. In /etc/fstab, write
/// `dfs:/PATH MOUNTPOINT fuse.dfs identity=FILE,_netdev 0 0`; any flag can be added as an option, such
/// as `allow_other` or `cache_size=1GiB`.
#[derive(clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    /// Reject all changes
    #[arg(long)]
    read_only: bool,
    /// Ask the cluster at every call, so that stat and reads on open files never lag; by default they
    /// can lag by 1s. Also commit each write to a file that was not opened with `O_TRUNC` or `O_EXCL`
    #[arg(long)]
    strict: bool,
    /// Commit creates, removals, renames and small files in batches, about 50ms after their calls. If
    /// the mount dies or is cut off, those since the last fsync or `sync DIR` may be lost, even of
    /// closed files
    #[arg(long, conflicts_with_all = ["strict", "read_only"])]
    write_behind: bool,
    /// Let all local users in, each as far as modes and ACLs allow. Unless you are root, this needs
    /// `user_allow_other` in /etc/fuse.conf
    #[arg(long)]
    allow_other: bool,
    /// Let the kernel's NFS server export the mount, with file handles that outlast it (root only).
    /// Implies --allow-other
    #[arg(long, conflicts_with = "write_behind")]
    export: bool,
    /// Mount even if the local directory has entries, and hide them
    #[arg(long)]
    allow_non_empty: bool,
    /// Fail where a hard link would be a copy, as between two directories
    #[arg(long)]
    strict_links: bool,
    /// Honor set-user-id and set-group-id bits (root only)
    #[arg(long)]
    allow_suid: bool,
    /// Allow device files to be opened (root only)
    #[arg(long)]
    allow_dev: bool,
    /// Do not allow programs to be run from the mount
    #[arg(long)]
    no_exec: bool,
    /// Memory for content that was read (default: 256MiB)
    #[arg(long, value_name = "SIZE", value_parser = parse_size)]
    cache_size: Option<u64>,
    /// Also keep content that was read in this local directory, unencrypted, for later mounts too
    #[arg(long, value_name = "DIR", value_parser = paths::local())]
    cache_dir: Option<PathBuf>,
    /// Space that this mount may use in --cache-dir (default: 10GiB)
    #[arg(long, value_name = "SIZE", value_parser = parse_cache_dir_size, requires = "cache_dir")]
    cache_dir_size: Option<u64>,
    /// Memory for written content that is not yet stored in the cluster; writers wait while it is full
    /// (default: 128MiB)
    #[arg(long, value_name = "SIZE", value_parser = parse_dirty_size)]
    dirty_size: Option<u64>,
    /// Mount nothing, and list your rescue copies on this machine: writes that the cluster has not
    /// taken. For root, list those of all users
    #[arg(long, conflicts_with_all = ["remote", "mount_point", "daemon", "takeover"])]
    conflicts: bool,
    /// Keep rescue copies in DIR/UID (default: ~/.local/state/dfs/conflicts, and those of other users
    /// in /var/lib/dfs-conflicts/UID)
    #[arg(long, value_name = "DIR", value_parser = paths::local())]
    conflicts_dir: Option<PathBuf>,
    /// Refuse the writes of a local user whose rescue copies take this much space (default: 10GiB)
    #[arg(long, value_name = "SIZE", value_parser = parse_conflicts_size)]
    conflicts_size: Option<u64>,
    /// Replace the process that serves MOUNTPOINT, if there is one. Programs keep their open files and
    /// locks. If this fails, that process serves on
    #[arg(long)]
    takeover: bool,
    /// Return once the mount is ready, and keep serving it in the background
    #[arg(long)]
    pub daemon: bool,
    /// File that --daemon appends its log to (default: ~/.local/state/dfs/mount.log)
    #[arg(long, value_name = "FILE", requires = "daemon", value_parser = paths::local())]
    log_file: Option<PathBuf>,
    /// Remote directory
    #[arg(value_name = "REMOTE", value_parser = paths::remote(), required_unless_present = "conflicts")]
    remote: Option<String>,
    /// Local directory
    #[arg(value_name = "MOUNTPOINT", value_parser = paths::local(), required_unless_present = "conflicts")]
    mount_point: Option<PathBuf>,
}

pub async fn run(args: Args, cx: &Context) -> Outcome {
    let (Some(remote), Some(mount_point)) = (&args.remote, &args.mount_point) else {
        return conflicts::list(&rescue_dirs(&args)?, cx);
    };
    let options = mount_options(&args, remote, mount_point, cx)?;
    // One future for all steps, so that no signal falls between two of them.
    let stop = stop_signal().shared();
    let (point, mount) = tokio::select! {
        biased;
        () = stop.clone() => return Err(Error::new(Code::Interrupted, "interrupted").into()),
        prepared = prepare(mount_point, args.takeover, options, cx) => prepared?,
    };
    let log = args.daemon.then(|| daemon::open_log(args.log_file));
    let log = log.transpose()?;
    let path = point.path().to_string_lossy().into_owned();
    let ready = || {
        if let Some(log) = &log {
            daemon::leave_terminal(log);
        }
        tracing::info!("{path}: mounted {remote}");
        if args.takeover {
            become_main_process();
        }
        show_ready(cx, &path);
    };
    let second_signal = stop.clone().then(|()| stop_signal());
    if mount.run(point, ready, stop, second_signal).await? == Ending::TakenOver {
        std::process::exit(0);
    }
    tracing::info!("{path}: unmounted");
    Ok(())
}

/// Keeps systemd from stopping the service when the former process exits. Does nothing outside a service.
fn become_main_process() {
    if let Err(error) = sd_notify::notify(&[NotifyState::MainPid(std::process::id())]) {
        tracing::warn!(%error, "cannot notify systemd");
    }
}

fn rescue_dirs(args: &Args) -> Result<RescueDirs> {
    let chosen = args.conflicts_dir.as_deref().map(absolute).transpose()?;
    Ok(RescueDirs::new(chosen, state_dir(&env_var)))
}

/// A daemon leaves its working directory.
fn absolute(path: &Path) -> Result<PathBuf> {
    std::path::absolute(path).map_err(|e| Error::io("find", path, &e))
}

/// Returns the directory for the index of an export, which is the same at each start.
fn export_dir(mount_point: &Path) -> Result<PathBuf> {
    let state = state_dir(&env_var).ok_or_else(|| {
        Error::usage("--export needs a directory for its index").hint("set HOME or XDG_STATE_HOME")
    })?;
    let mount_point = PathBuf::from_iter(absolute(mount_point)?.components());
    let hash = ChunkHash::of(mount_point.as_os_str().as_encoded_bytes()).to_string();
    absolute(&state.join("exports").join(&hash[..16]))
}

fn mount_options(
    args: &Args,
    remote: &str,
    mount_point: &Path,
    cx: &Context,
) -> Result<MountOptions> {
    // fusermount3 would drop these options without an error.
    if (args.allow_suid || args.allow_dev) && !rustix::process::geteuid().is_root() {
        let error = Error::new(Code::Denied, "--allow-suid or --allow-dev needs root");
        return Err(error.hint("mount as root, or without them"));
    }
    if args.export && !rustix::process::geteuid().is_root() {
        let error = Error::new(Code::Denied, "--export needs root");
        return Err(error.hint("mount as root, as which the NFS server runs"));
    }
    let default = MountOptions::new(DfsPath::parse(remote)?);
    Ok(MountOptions {
        read_only: args.read_only,
        strict: args.strict,
        write_behind: args.write_behind,
        allow_other: args.allow_other || args.export,
        export_dir: args.export.then(|| export_dir(mount_point)).transpose()?,
        allow_non_empty: args.allow_non_empty,
        strict_links: args.strict_links,
        suid: args.allow_suid,
        dev: args.allow_dev,
        exec: !args.no_exec,
        cache_bytes: args.cache_size.unwrap_or(default.cache_bytes),
        cache_dir: args.cache_dir.as_deref().map(absolute).transpose()?,
        cache_dir_bytes: args.cache_dir_size.unwrap_or(default.cache_dir_bytes),
        dirty_bytes: args.dirty_size.unwrap_or(default.dirty_bytes),
        timeout: cx.config.client.timeout.unwrap_or(default.timeout),
        rescue_dirs: rescue_dirs(args)?,
        rescue_bytes: args.conflicts_size.unwrap_or(default.rescue_bytes),
        ..default
    })
}

/// Checks everything that can be checked before mounting, the local things first.
async fn prepare(
    path: &Path,
    takeover: bool,
    options: MountOptions,
    cx: &Context,
) -> Result<(MountPoint, Mount)> {
    let predecessor = if takeover {
        Predecessor::find(&cx.env, path, &options).await?
    } else {
        None
    };
    let (point, env) = match &predecessor {
        Some(it) => (it.point().clone(), it.env().clone()),
        None => (
            MountPoint::prepare(&cx.env, path, &options).await?,
            cx.env.clone(),
        ),
    };
    let (identity, file) = cx.identity()?;
    let file = absolute(&file)?;
    let mut connect = cx.connect_options(&identity)?;
    connect.timeout = options.timeout;
    connect.wait_for_quorum = true;
    let client = Client::connect(env.clone(), connect).await?;
    let renewal = client.clone().keep_renewed(identity, file);
    cx.env.spawn.spawn("certificate renewal", renewal);
    let mount = Mount::new(client, env, options, predecessor).await;
    let mount = mount.map_err(|error| match error.code {
        // The usual hint names a read level, which a mount cannot choose.
        Code::Unavailable => replace_hint(error, "run `dfs status` to see what is down"),
        _ => error,
    });
    Ok((point, mount?))
}

/// Prints the ready line. A closed standard output does not end the mount.
fn show_ready(cx: &Context, mount: &str) {
    let written = cx.show(
        &MountReadyJson { ready: true, mount },
        format_args!("ready mount={mount}"),
    );
    if written.and_then(|()| cx.out.flush()).is_err() {
        tracing::warn!("cannot write the ready line to standard output");
    }
}

fn parse_dirty_size(text: &str) -> Result<u64> {
    parse_size_from(text, DIRTY_BYTES_MIN, "too small for one write")
}

fn parse_conflicts_size(text: &str) -> Result<u64> {
    parse_size_from(text, MIB, "too small for one write")
}

fn parse_cache_dir_size(text: &str) -> Result<u64> {
    parse_size_from(text, DiskCache::CAPACITY_BYTES_MIN, "too small for a cache")
}

fn parse_size_from(text: &str, bytes_min: u64, why: &str) -> Result<u64> {
    match parse_size(text)? {
        bytes if bytes >= bytes_min => Ok(bytes),
        _ => Err(Error::usage(why).hint(format!("use at least {}", exact_size(bytes_min)))),
    }
}

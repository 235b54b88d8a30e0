//! Starts a process outside the plugin's container, so that it outlives the container. The plugin must be
//! privileged, and in the pid namespace of the host.

#![allow(unsafe_code, reason = "changes namespaces between fork and exec")]

use super::mount_table::MountTable;
use crate::status::{Reply, cannot};
use dfs_client::{Error, Result};
use rustix::fs::{Mode, OFlags};
use rustix::thread::move_into_link_name_space;
use std::ffi::CString;
use std::fs::File;
use std::io;
use std::os::fd::AsFd;
use std::os::unix::ffi::OsStringExt;
use std::os::unix::fs::MetadataExt;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;

/// The namespaces of process 1 to enter. The pod's network ends with the pod, and a process cannot leave
/// the cgroups of its cgroup namespace.
const NAMESPACES: [&str; 3] = ["cgroup", "net", "mnt"];

/// Checks that the host has this directory under the same path.
pub(super) fn ensure_shared(dir: &Path) -> Result<()> {
    let id = |path: &Path| path.metadata().map(|it| (it.dev(), it.ino())).ok();
    if std::process::id() != 1 && id(dir) == id(&on_host(dir)) {
        return Ok(());
    }
    let error = Error::usage("process 1 is not the host's, or does not see this directory");
    Err(error.at(dir.display()).hint("for --on-host, run privileged with hostPID, and mount --state-dir under its path on the host"))
}

/// Copies this program to a directory in `programs`, and removes all other copies. Running ones serve on.
pub(super) fn install(programs: &Path, hash: &str) -> io::Result<PathBuf> {
    let dir = programs.join(hash);
    let program = dir.join("dfs");
    if !program.exists() {
        let temporary = dir.join("dfs.tmp");
        std::fs::create_dir_all(&dir)?;
        std::fs::copy("/proc/self/exe", &temporary)?;
        File::open(&temporary)?.sync_all()?;
        std::fs::rename(&temporary, &program)?;
    }
    for other in std::fs::read_dir(programs)? {
        let other = other?.path();
        if other != dir {
            std::fs::remove_dir_all(other)?;
        }
    }
    Ok(program)
}

/// Makes a command run in the namespaces of the host, and in the cgroups of a volume.
pub(super) fn leave_container(command: &mut Command, volume: &str) -> Reply<()> {
    let open = |name| {
        let path = Path::new("/proc/1/ns").join(name);
        File::open(&path).map_err(cannot("open", &path))
    };
    let namespaces: Vec<File> = NAMESPACES.into_iter().map(open).collect::<Reply<_>>()?;
    let mut member_lists = Vec::new();
    for cgroup in cgroups(volume)? {
        std::fs::create_dir_all(on_host(&cgroup)).map_err(cannot("create the cgroup", &cgroup))?;
        let path = cgroup.join("cgroup.procs").into_os_string().into_vec();
        member_lists.push(CString::new(path).map_err(cannot("use", &cgroup))?);
    }
    let enter = move || -> io::Result<()> {
        for namespace in &namespaces {
            move_into_link_name_space(namespace.as_fd(), None)?;
        }
        for path in &member_lists {
            let list = rustix::fs::open(
                path.as_c_str(),
                OFlags::WRONLY | OFlags::CLOEXEC,
                Mode::empty(),
            )?;
            rustix::io::write(list, b"0")?;
        }
        Ok(())
    };
    // SAFETY: `enter` only makes system calls. It allocates nothing and takes no lock.
    unsafe { command.pre_exec(enter) };
    Ok(())
}

/// Removes the cgroups of a volume. One that is still in use stays, which does no harm.
pub(super) fn remove_cgroups(volume: &str) {
    for cgroup in cgroups(volume).unwrap_or_default() {
        let _ = std::fs::remove_dir(on_host(&cgroup));
    }
}

/// Returns the cgroup of a volume in each hierarchy of the host.
fn cgroups(volume: &str) -> Reply<Vec<PathBuf>> {
    let table = MountTable::read(Path::new("/proc/1/mountinfo"))?;
    let hierarchies = table.0.iter().filter(|it| {
        let is_visible = table.stack(&it.point).next() == Some(*it);
        matches!(&*it.kind, "cgroup" | "cgroup2")
            && it.point.starts_with("/sys/fs/cgroup")
            && is_visible
    });
    let cgroups = hierarchies.map(|it| {
        // A new cpuset of version 1 has no processors, and takes no process.
        if it.options.split(',').any(|option| option == "cpuset") {
            return it.point.clone();
        }
        it.point.join(format!("dfs-volume-{volume}"))
    });
    Ok(cgroups.collect())
}

fn on_host(path: &Path) -> PathBuf {
    Path::new("/proc/1/root").join(path.strip_prefix("/").unwrap_or(path))
}

//! The node plugin, and the steps that its calls and its repairs share. The caller of each has claimed the volume.

use super::mount_table::{Mount, MountTable};
use super::process::{self, Program};
use super::volume::{Volume, VolumeFiles};
use super::{binds, host};
use crate::claims::Claims;
use crate::status::Reply;
use dfs_client::{Code, Env, Error, HostKey, Result};
use std::fs::{DirBuilder, File};
use std::os::unix::fs::DirBuilderExt;
use std::path::PathBuf;
use tonic::Status;

/// The settings of a node plugin.
#[derive(Clone, Debug)]
pub struct NodeOptions {
    /// Holds the host's key, and the files of its volumes.
    pub state_dir: PathBuf,
    /// The name of the host, for people.
    pub name: String,
    /// Mounts run outside the plugin's container.
    pub is_on_host: bool,
}

/// The node plugin.
pub struct Node {
    pub(super) options: NodeOptions,
    pub(super) key: HostKey,
    pub(super) program: Program,
    /// The ids of volumes.
    pub(super) claims: Claims,
    /// The paths whose file systems have not answered yet.
    pub(super) probes: Claims,
}

impl Node {
    /// Prepares the state directory.
    ///
    /// # Errors
    /// `denied` for any user but root; `usage` if the host cannot be reached; an I/O error.
    pub fn open(env: &Env, mut options: NodeOptions) -> Result<Node> {
        if !rustix::process::geteuid().is_root() {
            return Err(Error::new(Code::Denied, "only root can mount volumes"));
        }
        let given = &options.state_dir;
        let created = DirBuilder::new().recursive(true).mode(0o700).create(given);
        let dir = created.and_then(|()| given.canonicalize());
        let dir = dir.map_err(|e| Error::io("create", given, &e))?;
        let hash = hash_of_program().map_err(|e| Error::io("read", "/proc/self/exe", &e))?;
        let path = if options.is_on_host {
            host::ensure_shared(&dir)?;
            host::install(&dir.join("bin"), &hash)
        } else {
            std::env::current_exe()
        };
        let program = Program {
            path: path.map_err(|e| Error::io("provide the program for mounts", &dir, &e))?,
            hash,
            is_on_host: options.is_on_host,
        };
        let key = HostKey::load_or_create(&*env.rng, &dir.join("host.key"))?;
        options.state_dir = dir;
        Ok(Node {
            options,
            key,
            program,
            claims: Claims::default(),
            probes: Claims::default(),
        })
    }

    pub(super) fn files(&self, volume_id: &str) -> VolumeFiles {
        VolumeFiles::of(&self.options.state_dir, volume_id)
    }

    /// Returns the mount at a volume's staging path, if a process serves it.
    pub(super) fn live_mount(&self, table: &MountTable, volume: &Volume) -> Option<Mount> {
        let mount = table
            .volume_at(&volume.staging, &volume.id)
            .filter(|_| !volume.is_stopping)?;
        process::find(&self.files(&volume.id), volume).map(|_| mount.clone())
    }

    /// Mounts a volume unless its mount is alive, and covers the dead mounts at its targets with that one.
    pub(super) fn ensure_mounted(&self, volume: &mut Volume) -> Reply<Mount> {
        if self.live_mount(&MountTable::own()?, volume).is_none() {
            self.stop(volume)?;
            self.start(volume, false)?;
        }
        let table = MountTable::own()?;
        let unseen = || {
            Status::internal(format!(
                "{}: its mount has ended, or does not propagate to the plugin",
                volume.id
            ))
        };
        let live = self.live_mount(&table, volume).ok_or_else(unseen)?;
        for (point, target) in &volume.targets {
            if table
                .volume_at(point, &volume.id)
                .is_some_and(|it| it.device != live.device)
            {
                // The lowest dead mount stays, so that the host's directory never shows.
                if table.stack(point).filter(|it| it.is_of(&volume.id)).count() > 1 {
                    binds::detach(point)?;
                }
                binds::bind(&live, point, *target)?;
                tracing::warn!(
                    "{}: replaced a dead mount at {}",
                    volume.id,
                    point.display()
                );
            }
        }
        Ok(live)
    }

    /// Starts a process for a volume, and records it.
    pub(super) fn start(&self, volume: &mut Volume, is_takeover: bool) -> Reply<()> {
        let files = self.files(&volume.id);
        volume.is_stopping = false;
        files.save(volume)?;
        let former = process::find(&files, volume);
        self.program.mount(&files, volume, is_takeover)?;
        volume.program.clone_from(&self.program.hash);
        // After a takeover, the former process may not have ended yet.
        volume.pid = process::search(&files.log).find(|pid| Some(*pid) != former);
        files.save(volume)
    }

    /// Ends the process of a volume after its last commits, and frees the staging path.
    pub(super) fn stop(&self, volume: &mut Volume) -> Reply<()> {
        let files = self.files(&volume.id);
        let is_mounted = |volume: &Volume| {
            let table = MountTable::own();
            table.is_ok_and(|it| it.volume_at(&volume.staging, &volume.id).is_some())
        };
        let has_ended = |volume: &Volume| process::find(&files, volume).is_none();
        // A process that has got a SIGTERM unmounts at once, and a second would make it give up its
        // commits. The first may have come from the host, so a process without a mount gets time.
        if !volume.is_stopping {
            process::wait_until(|| is_mounted(volume) || has_ended(volume));
        }
        if is_mounted(volume) || !volume.is_stopping {
            volume.is_stopping = true;
            files.save(volume)?;
            process::ask_to_stop(&files);
        }
        if !process::wait_until(|| has_ended(volume)) {
            return Err(Status::unavailable(format!(
                "{}: its mount is still committing files",
                volume.id
            )));
        }
        binds::detach_all(&volume.staging, &volume.id)
    }
}

fn hash_of_program() -> std::io::Result<String> {
    let mut hasher = blake3::Hasher::new();
    hasher.update_reader(File::open("/proc/self/exe")?)?;
    Ok(format!("{:.32}", hasher.finalize().to_hex()))
}

//! Replaces dead mounts, so that new containers work, and takes over the mounts of another program.

use super::mount_table::MountTable;
use super::state::Node;
use super::volume::{self, Volume};
use crate::claims::Claims;
use crate::status::Reply;
use dfs_client::{Error, Result};
use std::sync::Arc;
use std::time::Duration;

/// A check reads only local files, and makes no mount send a request.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The pause after a failed repair. Each adds to the volume's log, and perhaps to the audit log.
const REPAIR_PAUSE: Duration = Duration::from_secs(10);
/// The pause after a failed takeover. The old process serves on.
const UPGRADE_PAUSE: Duration = Duration::from_secs(600);

#[derive(Clone, Copy, Debug, PartialEq)]
enum Work {
    Repair,
    Upgrade,
}

impl Node {
    /// Starts the thread that checks all staged volumes, now and for as long as the process runs.
    ///
    /// # Errors
    /// The thread cannot be started.
    pub fn keep_repaired(self: Arc<Self>) -> Result<()> {
        let running = Claims::default();
        let thread = std::thread::Builder::new().spawn(move || {
            loop {
                if let Err(status) = self.check_all(&running) {
                    tracing::warn!("cannot check the mounts: {}", status.message());
                }
                std::thread::sleep(CHECK_INTERVAL);
            }
        });
        thread
            .map(drop)
            .map_err(|e| Error::failed(format!("cannot start a thread ({e})")))
    }

    /// Gives each volume that needs work a thread, because a mount may wait minutes for its cluster.
    fn check_all(self: &Arc<Self>, running: &Claims) -> Reply<()> {
        let table = MountTable::own()?;
        for volume in volume::staged(&self.options.state_dir) {
            let Some(work) = self.work_for(&table, &volume) else {
                continue;
            };
            let Ok(claim) = running.claim(&format!("{work:?} {}", volume.id)) else {
                continue;
            };
            let node = self.clone();
            std::thread::Builder::new().spawn(move || {
                let _claim = claim;
                if let Err(status) = node.perform(&volume.id, work) {
                    tracing::warn!("{}", status.message());
                    std::thread::sleep(match work {
                        Work::Repair => REPAIR_PAUSE,
                        Work::Upgrade => UPGRADE_PAUSE,
                    });
                }
            })?;
        }
        Ok(())
    }

    /// A volume without any mount needs nothing: its host has restarted, and kubelet stages it if it is needed.
    fn work_for(&self, table: &MountTable, volume: &Volume) -> Option<Work> {
        let mut targets = volume
            .targets
            .keys()
            .filter_map(|it| table.volume_at(it, &volume.id));
        let Some(live) = self.live_mount(table, volume) else {
            let is_staged =
                !volume.is_stopping && table.volume_at(&volume.staging, &volume.id).is_some();
            return (is_staged || targets.next().is_some()).then_some(Work::Repair);
        };
        if targets.any(|it| it.device != live.device) {
            return Some(Work::Repair);
        }
        (volume.program != self.program.hash).then_some(Work::Upgrade)
    }

    fn perform(&self, id: &str, work: Work) -> Reply<()> {
        // The next check comes back to a volume that a call is working on.
        let Ok(_claim) = self.claims.claim(id) else {
            return Ok(());
        };
        let table = MountTable::own()?;
        let volume = self.files(id).load()?;
        let Some(mut volume) = volume.filter(|it| self.work_for(&table, it) == Some(work)) else {
            return Ok(());
        };
        match work {
            Work::Repair => self
                .ensure_mounted(&mut volume)
                .map(|_| tracing::info!("{id}: repaired its mount")),
            Work::Upgrade => self
                .start(&mut volume, true)
                .map(|()| tracing::info!("{id}: upgraded its mount")),
        }
    }
}

//! The calls of the node service.

use super::mount_table::MountTable;
use super::state::Node;
use super::volume::{Target, Volume, VolumeFiles};
use super::{binds, host};
use crate::access::Access;
use crate::attachment::PublishContext;
use crate::messages::common::Empty;
use crate::messages::node::{Condition, Publish, Stage, Stats, Usage, VolumeAt};
use crate::status::{Reply, cannot, required, signed, status_of};
use dfs_client::Identity;
use dfs_client::types::DfsPath;
use dfs_client::volume::VolumeCertificate;
use rustix::fs::StatVfs;
use std::collections::BTreeMap;
use std::fs::DirBuilder;
use std::io::ErrorKind;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::time::Duration;
use tonic::Status;

/// How long a call waits for another on the same volume. The pods of a job start at the same time.
const CLAIM_WAIT: Duration = Duration::from_secs(5);
/// How long a mount may take to report its usage. It waits 2 s for the cluster.
const STATS_TIMEOUT: Duration = Duration::from_secs(4);

const BYTES: i32 = 1;
const INODES: i32 = 2;

/// Set by kubelet for a volume that a pod's author has described.
const INLINE: &str = "csi.storage.k8s.io/ephemeral";

impl Node {
    pub(super) fn stage(&self, request: Stage) -> Reply<Empty> {
        let id = required("the volume id", &request.volume_id)?;
        let staging = local_path("the staging path", &request.staging_target_path)?;
        let mut access = Access::of(request.volume_capability.as_ref())?;
        if !DfsPath::parse(id).is_ok_and(|dir| dir.as_str() == id) {
            return Err(Status::not_found(format!(
                "`{id:.128}` is not the id of a volume"
            )));
        }
        let context = PublishContext::parse(&request.publish_context)?;
        access.is_read_only |= context.is_read_only;
        let identity = self.identity_of(id, context.issued)?;
        let _claim = self.claims.claim_within(id, CLAIM_WAIT)?;
        let files = self.files(id);
        let table = MountTable::own()?;
        if table.stack(&staging).next().is_some_and(|it| !it.is_of(id)) {
            return Err(occupied(&staging));
        }
        let old = files.load()?;
        // An unstage may have given up on a process that is still committing.
        let is_stopping = old.as_ref().is_some_and(|old| old.is_stopping);
        let old = old.filter(|old| is_in_use(&table, old));
        if old
            .as_ref()
            .is_some_and(|old| old.staging != staging || old.access != access)
        {
            return Err(Status::already_exists(format!(
                "{id} is staged at another path, or with other options"
            )));
        }
        let is_new = old.is_none();
        let first_ca = identity.issuer().map_err(status_of)?;
        let mut volume = old.unwrap_or_else(|| Volume {
            id: id.to_owned(),
            staging,
            access,
            targets: BTreeMap::new(),
            program: String::new(),
            pid: None,
            is_stopping,
            first_ca,
        });
        create_dir(&files.dir)?;
        self.use_identity(&mut volume, &identity)?;
        let mounted = create_dir(&volume.staging).and_then(|()| self.ensure_mounted(&mut volume));
        if mounted.is_err() && is_new && self.stop(&mut volume).is_ok() {
            // Kubernetes does not unstage after a final error.
            self.forget(&files, &volume)?;
        }
        mounted.map(|_| Empty {})
    }

    /// Stores the identity of a new attachment, and stops the mount of the former one.
    fn use_identity(&self, volume: &mut Volume, identity: &Identity) -> Reply<()> {
        let path = self.files(&volume.id).identity;
        // The mount may have renewed the certificate of the same attachment.
        if Identity::load(&path).is_ok_and(|it| it.is_same_user(identity).unwrap_or(false)) {
            return Ok(());
        }
        self.stop(volume)?;
        volume.first_ca = identity.issuer().map_err(status_of)?;
        identity.save(&path).map_err(status_of)
    }

    fn identity_of(&self, id: &str, issued: VolumeCertificate) -> Reply<Identity> {
        let identity = self
            .key
            .identity(&issued.certificate, &issued.ca, issued.addresses);
        identity.map_err(|error| {
            Status::invalid_argument(format!("{id} is not attached to this host: {error}"))
        })
    }

    pub(super) fn unstage(&self, request: VolumeAt) -> Reply<Empty> {
        let id = required("the volume id", &request.volume_id)?;
        let staging = local_path("the staging path", &request.path)?;
        let _claim = self.claims.claim_within(id, CLAIM_WAIT)?;
        let files = self.files(id);
        let Some(mut volume) = files.load()?.filter(|it| it.staging == staging) else {
            return Ok(Empty {});
        };
        let table = MountTable::own()?;
        if let Some(point) = volume
            .targets
            .keys()
            .find(|it| table.volume_at(it, id).is_some())
        {
            return Err(Status::failed_precondition(format!(
                "{id} is still published at {}",
                point.display()
            )));
        }
        self.stop(&mut volume)?;
        self.forget(&files, &volume)?;
        tracing::info!("{id}: unstaged");
        Ok(Empty {})
    }

    fn forget(&self, files: &VolumeFiles, volume: &Volume) -> Reply<()> {
        if self.options.is_on_host {
            host::remove_cgroups(&files.name);
        }
        let issuer = Identity::load(&files.identity).and_then(|it| it.issuer());
        files.remove(issuer.is_ok_and(|it| it > volume.first_ca))
    }

    pub(super) fn publish(&self, request: Publish) -> Reply<Empty> {
        let id = required("the volume id", &request.volume_id)?;
        let point = local_path("the target path", &request.target_path)?;
        let access = Access::of(request.volume_capability.as_ref())?;
        if request
            .volume_context
            .get(INLINE)
            .is_some_and(|it| it == "true")
        {
            return Err(Status::invalid_argument(
                "inline volumes are not offered; use a PersistentVolumeClaim",
            ));
        }
        let _claim = self.claims.claim_within(id, CLAIM_WAIT)?;
        let files = self.files(id);
        let staging = local_path("the staging path", &request.staging_target_path).ok();
        let Some(mut volume) = files
            .load()?
            .filter(|it| Some(&it.staging) == staging.as_ref())
        else {
            return Err(Status::failed_precondition(format!(
                "{id:.256} is not staged at this staging path"
            )));
        };
        let target = Target {
            is_read_only: access.is_read_only || request.readonly,
            no_exec: access.no_exec,
        };
        let table = MountTable::own()?;
        let present = table.stack(&point).next();
        if present.is_some_and(|it| !it.is_of(id) || volume.targets.get(&point) != Some(&target)) {
            return Err(occupied(&point));
        }
        // kubelet does not stage a volume again after it was detached by force and attached a second time.
        let issued = PublishContext::parse(&request.publish_context)?.issued;
        self.use_identity(&mut volume, &self.identity_of(id, issued)?)?;
        let live = self.ensure_mounted(&mut volume)?;
        if present.is_none() {
            volume.targets.insert(point.clone(), target);
            files.save(&volume)?;
            create_dir(&point)?;
            // This removes only an empty directory that is no mount point.
            binds::bind(&live, &point, target)
                .inspect_err(|_| drop(std::fs::remove_dir(&point)))?;
        }
        Ok(Empty {})
    }

    pub(super) fn unpublish(&self, request: VolumeAt) -> Reply<Empty> {
        let id = required("the volume id", &request.volume_id)?;
        let point = local_path("the target path", &request.path)?;
        let _claim = self.claims.claim_within(id, CLAIM_WAIT)?;
        binds::detach_all(&point, id)?;
        match std::fs::remove_dir(&point) {
            Err(error) if error.kind() == ErrorKind::NotFound => {}
            removed => removed.map_err(cannot("remove", &point))?,
        }
        let files = self.files(id);
        if let Some(mut volume) = files.load()?
            && volume.targets.remove(&point).is_some()
        {
            files.save(&volume)?;
        }
        Ok(Empty {})
    }

    pub(super) fn stats(&self, request: VolumeAt) -> Reply<Stats> {
        let id = required("the volume id", &request.volume_id)?;
        let path = required("the volume path", &request.path)?;
        let table = MountTable::own()?;
        let point = local_path("the volume path", path).ok();
        let Some(point) = point.filter(|it| table.volume_at(it, id).is_some()) else {
            return Err(Status::not_found(format!(
                "{id:.256} is not mounted at {path:.256}"
            )));
        };
        let (usage, problem) = match self.probe(point) {
            Ok(it) if it.f_blocks == 0 => {
                (Vec::new(), Some("the mount cannot reach the volume".into()))
            }
            Ok(it) => (usage_of(&it), None),
            Err(problem) => (Vec::new(), Some(problem)),
        };
        let volume_condition = Some(Condition {
            abnormal: problem.is_some(),
            message: problem.unwrap_or_else(|| "the volume is mounted".into()),
        });
        Ok(Stats {
            usage,
            volume_condition,
        })
    }

    /// Asks a mount for its usage. One that hangs keeps only one thread.
    fn probe(&self, point: PathBuf) -> Result<StatVfs, String> {
        let hangs = || "the mount does not respond".to_owned();
        let claim = self
            .probes
            .claim_within(&point.to_string_lossy(), STATS_TIMEOUT)
            .map_err(|_| hangs())?;
        let (send, receive) = std::sync::mpsc::sync_channel(1);
        let thread = std::thread::Builder::new().spawn(move || {
            let _claim = claim;
            // The call may have given up.
            let _ = send.send(rustix::fs::statvfs(&point));
        });
        thread.map_err(|error| format!("cannot start a thread ({error})"))?;
        let answer = receive.recv_timeout(STATS_TIMEOUT).map_err(|_| hangs())?;
        answer.map_err(|errno| format!("the mount has failed ({errno})"))
    }
}

/// Returns whether a volume has any mount. After a restart of the host, it has none.
fn is_in_use(table: &MountTable, volume: &Volume) -> bool {
    let mut points = volume.targets.keys().chain([&volume.staging]);
    points.any(|point| table.volume_at(point, &volume.id).is_some())
}

fn usage_of(it: &StatVfs) -> Vec<Usage> {
    let usage = |unit, total: u64, available: u64| Usage {
        available: signed(available),
        total: signed(total),
        used: signed(total.saturating_sub(available)),
        unit,
    };
    let bytes = |blocks: u64| blocks.saturating_mul(it.f_frsize);
    let mut all = vec![usage(BYTES, bytes(it.f_blocks), bytes(it.f_bavail))];
    all.extend((it.f_files > 0).then(|| usage(INODES, it.f_files, it.f_ffree)));
    all
}

/// Returns a path as the mount table has it, without touching what is mounted there.
fn local_path(field: &str, text: &str) -> Reply<PathBuf> {
    let path = Path::new(required(field, text)?);
    let (true, Some(name), Some(parent)) = (path.is_absolute(), path.file_name(), path.parent())
    else {
        return Err(Status::invalid_argument(format!(
            "{field} must be an absolute path"
        )));
    };
    Ok(parent
        .canonicalize()
        .unwrap_or_else(|_| parent.to_owned())
        .join(name))
}

/// Creates a directory with its ancestors. A dead mount there is no error.
fn create_dir(dir: &Path) -> Reply<()> {
    match DirBuilder::new().recursive(true).mode(0o700).create(dir) {
        Err(error) if error.kind() == ErrorKind::AlreadyExists => Ok(()),
        created => created.map_err(cannot("create", dir)),
    }
}

fn occupied(point: &Path) -> Status {
    Status::already_exists(format!(
        "{}: it has another mount, or one with other options",
        point.display()
    ))
}

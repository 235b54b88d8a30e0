//! `CreateVolume`. A volume is built in a hidden directory that its request determines, and renamed when it
//! is complete. So it never exists without its quota, and a retry continues where a killed call has ended.

use super::layout::{hashed_name, name_for};
use super::request::{Parameters, Sizes, ensure_supported, entries_for, own_parameters};
use super::state::{Controller, ORIGIN_XATTR, Origin, if_found};
use crate::messages::controller::{ContentSource, CreateVolume, OneVolume, Volume};
use crate::status::{Reply, required, signed, status_of};
use dfs_client::types::{
    DfsPath, Name, Policy, Quota, QuotaChange, Replacement, SnapshotOrigin, Uid,
};
use dfs_client::{ApplyOptions, Code, Error, OpIds, Progress, QuotaSubject, XattrChange};
use parking_lot::Mutex;
use tonic::Status;

/// The size of a volume whose request names none.
const DEFAULT_BYTES: u64 = 1 << 30;
/// Pods choose their uids, so any may write.
const DEFAULT_MODE: u16 = 0o777;
/// Keeps the ordinary users of the cluster out of all volumes.
const ROOT_MODE: u16 = 0o700;
const OTHERS_SEARCH: u16 = 0o001;

const IDS: &OpIds = &OpIds::Automatic;

/// What a new volume is a copy of.
enum Source {
    Snapshot(DfsPath, Name),
    Volume(DfsPath),
}

/// A checked request for a volume that does not exist.
struct NewVolume<'a> {
    dir: &'a DfsPath,
    origin: &'a Origin,
    parameters: Parameters,
    source: Option<Source>,
    bytes: u64,
}

impl Controller {
    pub(super) async fn create_volume(&self, request: CreateVolume) -> Reply<OneVolume> {
        let dir = self.layout.dir_for(required("the name", &request.name)?)?;
        ensure_supported(&request.volume_capabilities)?;
        let parameters = Parameters::parse(&request.parameters)?;
        if !request.mutable_parameters.is_empty() {
            return Err(Status::invalid_argument(
                "a volume has no mutable parameters",
            ));
        }
        let sizes = Sizes::of(request.capacity_range.as_ref())?;
        let content_source = request.volume_content_source;
        let source = content_source
            .as_ref()
            .map(|it| self.parse_source(it))
            .transpose()?;
        let source_id = content_source
            .as_ref()
            .and_then(|it| it.snapshot.clone().or(it.volume.clone()));
        let origin = Origin {
            name: request.name,
            parameters: own_parameters(request.parameters),
            source: source_id.map(|it| it.id),
        };
        let _claim = self.claims.claim(dir.as_str())?;
        let bytes = match if_found(self.origin_of(&dir).await)? {
            Some(found) => {
                let bytes = self.limits_of(&dir).await?.bytes;
                let is_same =
                    |bytes: &u64| found.as_ref() == Some(&origin) && sizes.contains(*bytes);
                let why = format!("{dir}: it exists with another size, source or parameters");
                bytes
                    .filter(is_same)
                    .ok_or_else(|| Status::already_exists(why))?
            }
            None => {
                let bytes = self.size_for(sizes, source.as_ref()).await?;
                let new = NewVolume {
                    dir: &dir,
                    origin: &origin,
                    parameters,
                    source,
                    bytes,
                };
                Box::pin(self.build(new)).await?;
                tracing::info!("{dir}: created");
                bytes
            }
        };
        let volume = Some(Volume {
            capacity_bytes: signed(bytes),
            volume_id: dir.to_string(),
            content_source,
        });
        Ok(OneVolume { volume })
    }

    fn parse_source(&self, source: &ContentSource) -> Reply<Source> {
        match (&source.snapshot, &source.volume) {
            (Some(it), None) => self
                .layout
                .snapshot(&it.id)
                .map(|(dir, name)| Source::Snapshot(dir, name)),
            (None, Some(it)) => self.layout.volume(&it.id).map(Source::Volume),
            _ => Err(Status::invalid_argument(
                "the content source must be a snapshot or a volume",
            )),
        }
    }

    /// Chooses the size of a new volume, and checks that its source exists and fits.
    async fn size_for(&self, sizes: Sizes, source: Option<&Source>) -> Reply<u64> {
        let used = match source {
            None => 0,
            Some(Source::Volume(dir)) => self.stat_dir(dir).await?.stats.bytes,
            Some(Source::Snapshot(dir, name)) => self.find_snapshot(dir, name).await?.attrs.bytes,
        };
        let bytes = sizes.wanted().unwrap_or(DEFAULT_BYTES.max(used));
        if bytes < used {
            return Err(Status::out_of_range(format!(
                "the source has {used} bytes, which do not fit in {bytes}"
            )));
        }
        Ok(bytes)
    }

    /// Creates the root if necessary, and checks that a volume with this policy can be in it.
    async fn prepare_root(&self, policy: &Policy) -> Reply<()> {
        let fs = self.client.fs();
        let root = &self.layout.root;
        let created = fs.mkdir(root, ROOT_MODE, true, IDS).await;
        created.map_err(status_of)?;
        let attrs = self.stat_dir(root).await?.attrs;
        let is_foreign = ![Uid(0), self.client.who_am_i().user.0].contains(&attrs.uid);
        if is_foreign || attrs.mode & OTHERS_SEARCH != 0 {
            return Err(Status::failed_precondition(format!(
                "{root}: other users could reach the volumes in this directory; \
                 run `dfs chown admin {root}` and `dfs chmod 700 {root}`"
            )));
        }
        // A name keeps its history there, so a new volume could have the files of a deleted one.
        let versioning = self.client.versioning().state(root).await;
        if versioning.map_err(status_of)?.is_some() {
            return Err(Status::failed_precondition(format!(
                "{root}: volumes cannot be created where versioning is set; choose another --root"
            )));
        }
        let checked = fs.check_policy(root, policy.redundancy, false).await;
        checked.map(drop).map_err(|error| match error.code {
            Code::Conflict => Status::invalid_argument(error.to_string()),
            _ => status_of(error),
        })
    }

    /// Builds a volume in a hidden directory. That stays only after an outage, for the retry.
    async fn build(&self, new: NewVolume<'_>) -> Reply<()> {
        self.prepare_root(&new.parameters.policy).await?;
        let json = serde_json::to_vec(new.origin).expect("an origin has only strings");
        let hidden = self.layout.root.join(&hashed_name(".csi-", &json));
        let hidden = hidden.map_err(status_of)?;
        let built = Box::pin(self.build_in(&hidden, json, new)).await;
        if !(built.as_ref()).is_err_and(|it| it.code() == tonic::Code::Unavailable) {
            let fs = self.client.fs();
            if let Err(error) = fs.remove_tree(&hidden, true, IDS, &|_| {}).await {
                tracing::warn!("{error}");
            }
        }
        built
    }

    async fn build_in(&self, hidden: &DfsPath, json: Vec<u8>, new: NewVolume<'_>) -> Reply<()> {
        let fs = self.client.fs();
        let draft = &hidden.join(&name_for("", "new")).map_err(status_of)?;
        let mkdir = async |dir, mode| fs.mkdir(dir, mode, true, IDS).await.map_err(status_of);
        mkdir(hidden, ROOT_MODE).await?;
        match &new.source {
            None => _ = mkdir(draft, DEFAULT_MODE).await?,
            Some(Source::Snapshot(from, name)) => self.copy(from, name, draft).await?,
            Some(Source::Volume(from)) => {
                let name = hashed_name("clone-", &json);
                self.copy_live(from, &name, draft).await?;
            }
        }
        let Parameters { mut attrs, policy } = new.parameters;
        attrs.xattrs = Some(Box::new(XattrChange::Set {
            name: ORIGIN_XATTR.into(),
            value: json.into(),
        }));
        fs.set_attrs(draft, attrs, IDS).await.map_err(status_of)?;
        if policy != Policy::default() {
            let set = fs.set_policy(draft, policy, false, IDS).await;
            set.map_err(status_of)?;
        }
        let limits = Quota {
            bytes: Some(new.bytes),
            entries: Some(entries_for(new.bytes)),
        };
        self.set_limits(draft, limits).await?;
        let renamed = fs.rename(draft, new.dir, Replacement::Never, IDS).await;
        renamed.map(drop).map_err(status_of)
    }

    pub(super) async fn set_limits(&self, dir: &DfsPath, limits: Quota) -> Reply<()> {
        let change = QuotaChange {
            bytes: Some(limits.bytes),
            entries: Some(limits.entries),
        };
        let subject = QuotaSubject::Dir(dir.clone());
        let set = self.client.fs().set_quota(subject, change, IDS).await;
        set.map(drop).map_err(status_of)
    }

    /// Copies a volume through a temporary snapshot, so that the copy is of one point in time.
    async fn copy_live(&self, from: &DfsPath, name: &Name, to: &DfsPath) -> Reply<()> {
        let snapshots = self.client.snapshots();
        let _renewed = match snapshots
            .create_temporary(from, Some(name), SnapshotOrigin::Manual)
            .await
        {
            Ok(snapshot) => Some(snapshot),
            // A killed call has left it.
            Err(error) if error.code == Code::Exists => None,
            Err(error) => return Err(status_of(error)),
        };
        let copied = self.copy(from, name, to).await;
        // By force, because the hold of a killed call may remain.
        let removed = snapshots.remove(from, name, true, IDS).await;
        copied.and(removed.map(drop).map_err(status_of))
    }

    /// Copies a snapshot by reference, unless an earlier call has done so. Without versioning, a copy gets its
    /// name last.
    async fn copy(&self, from: &DfsPath, name: &Name, to: &DfsPath) -> Reply<()> {
        if if_found(self.stat_dir(to).await)?.is_some() {
            return Ok(());
        }
        let failure = FirstFailure::default();
        let options = ApplyOptions::default();
        let copied = self
            .client
            .snapshots()
            .clone_to(from, name, to, &options, &failure);
        copied.await.map_err(status_of)?;
        // NOT_FOUND or ALREADY_EXISTS would be taken for a verdict on the volume.
        failure
            .0
            .into_inner()
            .map_or(Ok(()), |error| match error.code {
                Code::NoSpace | Code::Unavailable => Err(status_of(error)),
                _ => Err(Status::internal(error.to_string())),
            })
    }
}

#[derive(Default)]
struct FirstFailure(Mutex<Option<Error>>);

impl Progress for FirstFailure {
    fn failed(&self, error: &Error) {
        self.0.lock().get_or_insert_with(|| error.clone());
    }
}

//! `CreateVolume`. A volume is built under a hidden name that its request determines, and renamed when it
//! is complete. So it never exists without its quota, and a retry continues where a killed call has ended.

use super::layout::hashed_name;
use super::request::{Parameters, Sizes, ensure_supported, own_parameters};
use super::state::{Controller, ORIGIN_XATTR, Origin, if_found};
use crate::messages::controller::{ContentSource, CreateVolume, OneVolume, Volume};
use crate::status::{Reply, required, signed, status_of};
use dfs_client::types::{DfsPath, Name, Policy, QuotaChange, Replacement, SnapshotOrigin};
use dfs_client::{ApplyOptions, Code, Error, OpIds, Progress, QuotaSubject, XattrChange};
use parking_lot::Mutex;
use tonic::Status;

/// The size of a volume whose request names none.
const DEFAULT_BYTES: u64 = 1 << 30;
/// Pods choose their uids, so any may write.
const DEFAULT_MODE: u16 = 0o777;
/// Keeps the ordinary users of the cluster out of all volumes.
const ROOT_MODE: u16 = 0o700;

const IDS: &OpIds = &OpIds::Automatic;

/// What a new volume is a copy of.
enum Source {
    Snapshot(DfsPath, Name),
    Volume(DfsPath),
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
                let bytes = self.capacity_of(&dir).await?;
                let is_same =
                    |bytes: &u64| found.as_ref() == Some(&origin) && sizes.contains(*bytes);
                let why = format!("{dir}: it exists with another size, source or parameters");
                bytes
                    .filter(is_same)
                    .ok_or_else(|| Status::already_exists(why))?
            }
            None => {
                let bytes = self.size_for(sizes, source.as_ref()).await?;
                Box::pin(self.build(&dir, &origin, parameters, source, bytes)).await?;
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

    async fn build(
        &self,
        dir: &DfsPath,
        origin: &Origin,
        parameters: Parameters,
        source: Option<Source>,
        bytes: u64,
    ) -> Reply<()> {
        let fs = self.client.fs();
        let root = &self.layout.root;
        let Parameters { mut attrs, policy } = parameters;
        let json = serde_json::to_vec(origin).expect("an origin has only strings");
        let hidden = root.join(&hashed_name(".csi-", &json)).map_err(status_of)?;
        fs.mkdir(root, ROOT_MODE, true, IDS)
            .await
            .map_err(status_of)?;
        // A redundancy that the cluster cannot store must leave nothing behind.
        let checked = fs.check_policy(root, policy.redundancy, false).await;
        checked.map_err(|error| match error.code {
            Code::Conflict => Status::invalid_argument(error.to_string()),
            _ => status_of(error),
        })?;
        match source {
            None => drop(
                fs.mkdir(&hidden, DEFAULT_MODE, true, IDS)
                    .await
                    .map_err(status_of)?,
            ),
            Some(Source::Snapshot(from, name)) => self.copy(&from, &name, &hidden).await?,
            Some(Source::Volume(from)) => {
                self.copy_live(&from, &hashed_name("clone-", &json), &hidden)
                    .await?
            }
        }
        attrs.xattrs = Some(Box::new(XattrChange::Set {
            name: ORIGIN_XATTR.into(),
            value: json.into(),
        }));
        fs.set_attrs(&hidden, attrs, IDS).await.map_err(status_of)?;
        if policy != Policy::default() {
            fs.set_policy(&hidden, policy, false, IDS)
                .await
                .map_err(status_of)?;
        }
        self.set_capacity(&hidden, bytes).await?;
        let renamed = fs.rename(&hidden, dir, Replacement::Never, IDS).await;
        renamed.map(drop).map_err(status_of)
    }

    pub(super) async fn set_capacity(&self, dir: &DfsPath, bytes: u64) -> Reply<()> {
        let change = QuotaChange {
            bytes: Some(Some(bytes)),
            entries: None,
        };
        let set = self
            .client
            .fs()
            .set_quota(QuotaSubject::Dir(dir.clone()), change, IDS);
        set.await.map(drop).map_err(status_of)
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

    /// Copies a snapshot by reference, unless an earlier call has done so.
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

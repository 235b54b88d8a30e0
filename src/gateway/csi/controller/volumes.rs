//! The calls about existing volumes.

use super::layout::parse_id;
use super::request::{Page, Parameters, Sizes, ensure_supported, entries_for};
use super::state::{Controller, if_found};
use crate::access::Access;
use crate::attachment::{PublishContext, key_of_node};
use crate::messages::common::Empty;
use crate::messages::controller::{
    Capacity, Confirmed, Expand, GetCapacity, Id, ListVolumes, OneVolume, Publish, Published,
    Unpublish, Validate, Validated, Volume, VolumePage,
};
use crate::status::{Reply, missing, required, signed, status_of};
use dfs_client::types::{DfsPath, Quota};
use dfs_client::volume::NewAttachment;
use dfs_client::{Detail, Error, OpIds, QuotaSubject, Reason, admin, host_key_text};
use tonic::Status;

impl Controller {
    /// Moves a volume that the driver has created to the trash.
    pub(super) async fn delete_volume(&self, request: Id) -> Reply<Empty> {
        let Some(dir) = if_found(self.layout.volume(&request.id))? else {
            return Ok(Empty {});
        };
        let _claim = self.claims.claim(dir.as_str())?;
        let Some(origin) = if_found(self.origin_of(&dir).await)? else {
            // An attachment names a path, and would open the next volume that gets it.
            self.detach(dir, None).await?;
            return Ok(Empty {});
        };
        if origin.is_none() {
            let why = format!(
                "{dir}: the driver deletes only volumes that it has created; use `dfs rm -r`"
            );
            return Err(Status::failed_precondition(why));
        }
        let checked = self.client.snapshots().ensure_none_in(&dir).await;
        checked.map_err(|mut error| {
            // The usual hint would remove snapshots that Kubernetes still offers.
            let hint = "delete its VolumeSnapshots; remove only other snapshots and schedules with `dfs snapshot`";
            if error.is(Reason::HasSnapshots) {
                error.hint = Some(hint.to_owned());
            }
            status_of(error)
        })?;
        let attached = self
            .client
            .admin()
            .call(admin::Attachments(dir.clone()))
            .await;
        if let Some(attachment) = attached.map_err(status_of)?.first() {
            let host = host_key_text(&attachment.host);
            return Err(Status::failed_precondition(format!(
                "{dir}: it is still attached to the host with the key {host}"
            )));
        }
        let log = |error: &Error| tracing::warn!("{error}");
        let removed = self
            .client
            .fs()
            .remove_tree(&dir, false, &OpIds::Automatic, &log)
            .await;
        if_found(removed.map_err(status_of))?;
        tracing::info!("{dir}: deleted");
        Ok(Empty {})
    }

    pub(super) async fn publish(&self, request: Publish) -> Reply<Published> {
        required("the volume id", &request.volume_id)?;
        let node = required("the node id", &request.node_id)?;
        let is_read_only =
            Access::of(request.volume_capability.as_ref())?.is_read_only || request.readonly;
        let dir = self.layout.volume(&request.volume_id)?;
        let unknown = || Status::not_found(format!("`{node:.256}` is not the id of a node plugin"));
        let host = key_of_node(node).ok_or_else(unknown)?;
        let _claim = self.claims.claim(dir.as_str())?;
        self.stat_dir(&dir).await?;
        let call = admin::AttachVolume(NewAttachment {
            dir,
            host,
            is_read_only,
        });
        let issued = self.client.admin().call(call).await.map_err(status_of)?;
        let publish_context = PublishContext {
            issued,
            is_read_only,
        }
        .to_map();
        Ok(Published { publish_context })
    }

    /// Detaches any path, because the volume may be gone, or no longer allowed.
    pub(super) async fn unpublish(&self, request: Unpublish) -> Reply<Empty> {
        let host = key_of_node(&request.node_id);
        let dir = if_found(parse_id("the volume id", &request.volume_id))?;
        if let Some(dir) = dir.filter(|_| host.is_some() || request.node_id.is_empty()) {
            let _claim = self.claims.claim(dir.as_str())?;
            self.detach(dir, host).await?;
        }
        Ok(Empty {})
    }

    async fn detach(&self, dir: DfsPath, host: Option<[u8; 32]>) -> Reply<()> {
        let detached = self
            .client
            .admin()
            .call(admin::DetachVolume { dir, host })
            .await;
        detached.map(drop).map_err(status_of)
    }

    /// Raises the quota of a volume. A static volume without one stays without.
    pub(super) async fn expand(&self, request: Expand) -> Reply<Capacity> {
        required("the volume id", &request.volume_id)?;
        let sizes = Sizes::of(request.capacity_range.as_ref())?;
        let wanted = sizes.wanted().ok_or_else(|| missing("the capacity"))?;
        if request.volume_capability.is_some() {
            Access::of(request.volume_capability.as_ref())?;
        }
        let dir = self.layout.volume(&request.volume_id)?;
        let _claim = self.claims.claim(dir.as_str())?;
        let is_own = self.origin_of(&dir).await?.is_some();
        let limits = self.limits_of(&dir).await?;
        // A mirror has the volumes without their quotas.
        let present = limits.bytes.unwrap_or(if is_own { 0 } else { wanted });
        if present < wanted {
            let raised = Quota {
                bytes: Some(wanted),
                entries: limits.entries.max(is_own.then(|| entries_for(wanted))),
            };
            self.set_limits(&dir, raised).await?;
        } else if !sizes.contains(present) {
            return Err(Status::out_of_range(format!(
                "{dir}: it has {present} bytes, and cannot shrink"
            )));
        }
        Ok(Capacity {
            bytes: signed(present.max(wanted)),
        })
    }

    pub(super) async fn validate(&self, request: Validate) -> Reply<Validated> {
        let Validate {
            volume_id,
            volume_context,
            volume_capabilities,
            parameters,
        } = request;
        if volume_capabilities.is_empty() {
            return Err(missing("the volume capability"));
        }
        self.stat_dir(&self.layout.volume(&volume_id)?).await?;
        let checked = ensure_supported(&volume_capabilities).and(Parameters::parse(&parameters));
        let confirmed = Confirmed {
            volume_context,
            volume_capabilities,
            parameters,
        };
        Ok(Validated {
            confirmed: checked.is_ok().then_some(confirmed),
            message: checked
                .err()
                .map(|it| it.message().to_owned())
                .unwrap_or_default(),
        })
    }

    /// Lists the directories in the root that have a quota.
    pub(super) async fn list_volumes(&self, request: ListVolumes) -> Reply<VolumePage> {
        let page = Page::of(request.max_entries, &request.starting_token)?;
        let root = &self.layout.root;
        let quotas = if_found(self.client.fs().quotas_below(root).await.map_err(status_of))?;
        let volumes = quotas
            .into_iter()
            .flatten()
            .filter_map(|quota| match quota.subject {
                QuotaSubject::Dir(dir) if dir.depth() == root.depth() + 1 => Some(Volume {
                    capacity_bytes: signed(quota.limits.bytes?),
                    volume_id: self.layout.ensure_allowed(dir).ok()?.to_string(),
                    content_source: None,
                }),
                _ => None,
            });
        let (volumes, next_token) = page.cut(volumes.collect(), |it: &Volume| &it.volume_id);
        let entries = volumes
            .into_iter()
            .map(|it| OneVolume { volume: Some(it) })
            .collect();
        Ok(VolumePage {
            entries,
            next_token,
        })
    }

    /// Returns the free space of the cluster. Quotas reserve none.
    pub(super) async fn capacity(&self, request: GetCapacity) -> Reply<Capacity> {
        let parameters = Parameters::parse(&request.parameters)?;
        let capabilities = &request.volume_capabilities;
        if !capabilities.is_empty() && ensure_supported(capabilities).is_err() {
            return Ok(Capacity { bytes: 0 });
        }
        if let Some(redundancy) = parameters.policy.redundancy {
            let report = self
                .client
                .admin()
                .space(Detail::Capacity)
                .await
                .map_err(status_of)?;
            if let Some(usable) = report.usable_by_redundancy.0.get(&redundancy) {
                return Ok(Capacity {
                    bytes: signed(usable.available),
                });
            }
        }
        let root = &self.layout.root;
        let dir = if_found(self.stat_dir(root).await)?.map_or_else(DfsPath::root, |_| root.clone());
        let capacity = self.client.fs().capacity(&dir).await.map_err(status_of)?;
        Ok(Capacity {
            bytes: signed(capacity.available_bytes),
        })
    }
}

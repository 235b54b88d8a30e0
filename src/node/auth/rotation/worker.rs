//! Drives a CA rotation on the root leader. The leader calls each node at its registered address, so
//! no node obtains a new key or certificate by presenting an old one.

use crate::auth::access_keys::with_older_ciphers;
use crate::auth::component::Auth;
use crate::auth::step_progress::Receiver;
use crate::replica::group::RootGroup;
use bytes::Bytes;
use dfs_core::error::Result;
use dfs_core::limits::TICKET_TTL_MS;
use dfs_core::types::{CaGeneration, NodeId};
use dfs_env::worker::{Errors, Worker};
use dfs_identity::{AccessKeyCipher, CA_DAYS, KeyEncryptionKey, Validity};
use dfs_proto::ca::{CaRequest, CaState, Rotation, Step, TrustedCa};
use dfs_proto::call::StoreCaStep;
use dfs_proto::{ClusterView, NodeState};
use dfs_root::{CaChange, RootCommand, StoredStep, TicketKey};
use futures::{FutureExt, StreamExt};
use std::sync::Arc;
use std::time::Duration;

/// Pause between rounds. In it, most requests on connections with an old certificate end before the
/// next step closes those.
const ROUND_INTERVAL: Duration = Duration::from_secs(1);
/// Time for a node to fetch the view and to sync three small files.
const STORE_TIMEOUT: Duration = Duration::from_secs(10);
/// Nodes that are called at once. Each fetches the view from the leader.
const CONCURRENT_CALLS_MAX: usize = 32;

/// Takes a rotation from step to step, and afterwards drops the old ticket keys.
#[derive(Default)]
pub(crate) struct RotationWorker;

impl Worker for RotationWorker {
    type Component = Auth;
    const NAME: &'static str = "ca rotation";

    async fn wait(&mut self, _: &Arc<Auth>) {
        tokio::time::sleep(ROUND_INTERVAL).await;
    }

    async fn work(&mut self, auth: &Arc<Auth>, errors: &Errors) {
        if let Some(root) = auth.replicas.leading_root()
            && let Err(error) = auth.drive_rotation(&root).await
            && !error.code.is_retryable()
        {
            tracing::warn!(%error, "cannot continue the CA rotation; will retry");
            errors.record(&error);
        }
    }
}

impl Auth {
    async fn drive_rotation(self: &Arc<Self>, root: &RootGroup) -> Result<()> {
        let state = self.cluster.ca_state();
        if let Some(epoch) = state.first_new_ticket_key {
            self.drop_ticket_keys_if_due(root, epoch).await?;
        }
        if state.rotation.is_none() {
            return Ok(());
        }
        // A former leader would not know of a removal, and send that node the new key.
        root.raft.read_barrier().await?;
        self.cluster.refresh_view_from_replica().await?;
        let view = self.cluster.view();
        let Some(rotation) = CaState::of(&view.cluster.extensions).rotation else {
            return Ok(());
        };
        let unsealed = self.unseal(&rotation.sealed_target);
        // The leader that has created the target may have failed before it passed the KEK on.
        if rotation.needs_restart() || (rotation.step == Step::Trust && unsealed.is_err()) {
            return self
                .start_rotation(root, rotation.target.generation, &CaRequest::Rotate)
                .await;
        }
        let (_, kek) = unsealed?;
        self.call_pending_nodes(root, view.cluster.version, &rotation, &kek)
            .await;
        let all = self.step_receivers(root);
        let is_stored = self
            .step_progress
            .lock()
            .pending(&rotation, &all)
            .is_empty();
        if !is_stored || rotation.step == Step::Ready {
            return Ok(());
        }
        let nodes = all.into_iter().map(|(node, _)| node).collect();
        let stored = self.stored_step(root, &rotation, &kek, nodes)?;
        self.change_ca(root, CaChange::Advance(stored)).await
    }

    /// Creates the CA after `newest` with its KEK, and makes it the target of the rotation.
    pub(super) async fn start_rotation(
        self: &Arc<Self>,
        root: &RootGroup,
        newest: CaGeneration,
        request: &CaRequest,
    ) -> Result<()> {
        // Held until the view has the CA, because its KEK would be dropped as useless before.
        let _changing = self.changing.lock().await;
        let rng = &*self.env.rng;
        let signer = self.authority()?;
        let generation = CaGeneration(newest.0.saturating_add(1));
        let validity = Validity::until(self.node_issue_time()?, CA_DAYS);
        let (authority, cross) = signer.create_successor(rng, generation, validity)?;
        let kek = KeyEncryptionKey::create(rng);
        let (is_compromised, operator_key) = match request {
            CaRequest::RotateCompromised { operator_key } => (true, *operator_key),
            _ => (false, None),
        };
        let start = CaChange::Start {
            target: TrustedCa {
                generation,
                certificate: Bytes::copy_from_slice(authority.certificate()),
                cross_certificate: cross.into(),
            },
            sealed_target: kek.seal(rng, &authority).into(),
            signer: signer.generation(),
            is_compromised,
            operator_key,
        };
        self.update_keks(Some(kek)).await?;
        self.change_ca(root, start).await
    }

    /// Proposes a change, and installs the view that has it.
    pub(super) async fn change_ca(&self, root: &RootGroup, change: CaChange) -> Result<()> {
        let command = RootCommand::Ca {
            change: Box::new(change),
            node: self.local.id,
            time: self.env.clock.wall(),
        };
        root.propose(command).await?;
        self.cluster.refresh_view_from_replica().await
    }

    /// Returns the nodes that must store each step.
    pub(super) fn step_receivers(&self, root: &RootGroup) -> Vec<Receiver> {
        let members = root.raft.members();
        let is_in_root = |node| {
            members
                .voters
                .iter()
                .chain(&members.learners)
                .any(|(_, at)| *at == node)
        };
        let view = self.cluster.view();
        let nodes = view
            .cluster
            .nodes
            .iter()
            .filter(|info| info.state != NodeState::Removed);
        nodes
            .map(|info| (info.node, is_in_root(info.node)))
            .collect()
    }

    async fn call_pending_nodes(
        self: &Arc<Self>,
        root: &RootGroup,
        view: u64,
        rotation: &Rotation,
        kek: &KeyEncryptionKey,
    ) {
        let all = self.step_receivers(root);
        let pending = self.step_progress.lock().pending(rotation, &all);
        let mut calls = Vec::new();
        for ((node, is_in_root), _) in pending {
            let call = StoreCaStep {
                view,
                kek: is_in_root.then_some(*kek.key()),
                certificate: None,
            };
            let stored = async move {
                let result = self.have_step_stored(node, call).await;
                self.step_progress
                    .lock()
                    .record(rotation, (node, is_in_root), result);
            };
            calls.push(stored.boxed());
        }
        let calls = futures::stream::iter(calls).buffer_unordered(CONCURRENT_CALLS_MAX);
        calls.collect::<()>().boxed().await;
    }

    async fn have_step_stored(self: &Arc<Self>, node: NodeId, mut call: StoreCaStep) -> Result<()> {
        if let Some(request) = self.send_step(node, call.clone()).await? {
            call.certificate = Some(self.sign_for_node(node, &request)?.into());
            self.send_step(node, call).await?;
        }
        Ok(())
    }

    async fn send_step(self: &Arc<Self>, node: NodeId, call: StoreCaStep) -> Result<Option<Bytes>> {
        if node == self.local.id {
            return self.store_ca_step(call).await;
        }
        self.cluster.peers().call(node, call, STORE_TIMEOUT).await
    }

    fn stored_step(
        &self,
        root: &RootGroup,
        rotation: &Rotation,
        kek: &KeyEncryptionKey,
        nodes: Vec<NodeId>,
    ) -> Result<StoredStep> {
        let view = root.cluster_view()?;
        let mut resealed = Vec::new();
        let mut older_ciphers = Vec::new();
        if rotation.step == Step::Trust {
            let old = AccessKeyCipher::derive(&self.unseal(&view.sealed_ca)?.1);
            let new = AccessKeyCipher::derive(kek);
            resealed = self.reseal_access_keys(&view, &old, &new);
            // A rotation that has started again replaces several CAs.
            let replaced = with_older_ciphers(old, &view).take(rotation.older.len());
            older_ciphers.extend(replaced.map(|it| new.seal_older(&*self.env.rng, &it).into()));
        }
        let ticket_key = (rotation.step == Step::Exclude).then(|| {
            let mut key = [0; 32];
            self.env.rng.fill(&mut key);
            TicketKey {
                epoch: view.ticket_keys.last().map_or(0, |(epoch, _)| *epoch) + 1,
                key,
                created: root.time(),
            }
        });
        Ok(StoredStep {
            target: rotation.target.generation,
            step: rotation.step,
            nodes,
            resealed,
            older_ciphers,
            view_version: view.version,
            ticket_key,
        })
    }

    /// Seals the secrets of all access keys with a new cipher: at most 1.5 MB. A secret that cannot be
    /// decrypted stays unusable.
    fn reseal_access_keys(
        &self,
        view: &ClusterView,
        old: &AccessKeyCipher,
        new: &AccessKeyCipher,
    ) -> Vec<(String, Bytes)> {
        let mut resealed = Vec::new();
        for user in &view.accounts.users {
            for key in user.access_keys() {
                if let Ok(secret) = old.open(user.uid, &key.id, &key.sealed_secret) {
                    let sealed = new.seal(&*self.env.rng, user.uid, &key.id, &secret);
                    resealed.push((key.id, sealed.into()));
                }
            }
        }
        resealed
    }

    /// Drops the ticket keys before `epoch` once the tickets that they have signed have expired.
    async fn drop_ticket_keys_if_due(&self, root: &RootGroup, epoch: u64) -> Result<()> {
        let keys = root.read(|view| dfs_root::ticket_keys(view))?;
        let is_recent = |key: &TicketKey| root.time().since(key.created) < TICKET_TTL_MS;
        if keys.iter().any(|key| key.epoch == epoch && is_recent(key)) {
            return Ok(());
        }
        self.change_ca(root, CaChange::DropTicketKeys(epoch)).await
    }
}

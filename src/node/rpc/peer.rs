//! Handles requests from other nodes. The sender is identified by its certificate; its cluster
//! membership was checked when it connected.

use crate::node::Node;
use crate::peers::reply_frame;
use crate::rpc::accounts::list_tokens_as_leader;
use crate::rpc::span::request_span;
use dfs_core::codec;
use dfs_core::error::{Error, Result};
use dfs_core::types::{FragmentId, NodeId, ReadLevel, Subject};
use dfs_net::Stream;
use dfs_proto::call::PinVersion;
use dfs_proto::call::{GetChunk, PutChunk, RelayChunk};
use dfs_proto::space::{SpaceAnswer, SpaceQuery};
use dfs_proto::{NodeHeartbeat, PeerRequest, PeerResponse};
use std::sync::Arc;
use tracing::{Instrument, Span};

/// Serves one stream from another node. Returns an error only if the stream itself fails.
pub(crate) async fn serve(node: Arc<Node>, from: NodeId, stream: &mut Stream) -> Result<()> {
    node.cluster.peers().record_request_from(from, stream);
    let Some(frame) = stream.recv_frame().await? else {
        return Ok(());
    };
    let call = match codec::decode::<PeerRequest>(&frame) {
        Ok(call) => call,
        Err(error) => {
            let error = Error::undecodable_request(error);
            return send_response(stream, &PeerResponse::Failed(error)).await;
        }
    };
    drop(frame);
    // Raft messages are the most frequent requests, and their log lines name the group instead.
    let span = match call {
        PeerRequest::Raft(_) | PeerRequest::RaftHeartbeats(_) => Span::none(),
        _ => request_span(Some(from)),
    };
    respond(&node, from, call, stream).instrument(span).await
}

async fn respond(
    node: &Arc<Node>,
    from: NodeId,
    call: PeerRequest,
    stream: &mut Stream,
) -> Result<()> {
    match call {
        PeerRequest::PutFragment {
            fragment,
            len,
            epoch,
            compression,
        } => {
            let request = PutChunk {
                fragment,
                len,
                epoch,
                compression,
            };
            receive_fragment(node, request, stream).await
        }
        PeerRequest::RelayFragment {
            fragment,
            len,
            epoch,
            compression,
            next,
        } => {
            let request = RelayChunk {
                fragment,
                len,
                epoch,
                compression,
                next,
            };
            relay_replica(node, request, stream).await
        }
        PeerRequest::GetFragment {
            fragment,
            offset,
            len,
            is_repair,
        } => {
            let request = GetChunk {
                fragment,
                offset,
                len,
                is_repair,
            };
            Box::pin(node.chunks.serve_to_peer(request, stream)).await
        }
        PeerRequest::GetFragments { fragments } => {
            Box::pin(node.chunks.serve_batch(fragments, stream)).await
        }
        PeerRequest::RaftSnapshot {
            group,
            from: _,
            to,
            header: head,
            len,
        } => {
            let deliveries = Box::pin(
                node.replicas
                    .receive_raft_snapshot(group, to, head, len, stream),
            )
            .await;
            let done = deliveries.map_or_else(PeerResponse::Failed, PeerResponse::RaftSnapshot);
            send_response(stream, &done).await
        }
        call => {
            let done = Box::pin(node.handle_peer_request(from, call)).await;
            send_response(stream, &done.unwrap_or_else(PeerResponse::Failed)).await
        }
    }
}

async fn relay_replica(node: &Node, request: RelayChunk, stream: &mut Stream) -> Result<()> {
    match Box::pin(node.chunks.relay(request, stream)).await {
        Ok(()) => Ok(()),
        Err(error) => send_response(stream, &PeerResponse::Failed(error)).await,
    }
}

async fn receive_fragment(node: &Node, request: PutChunk, stream: &mut Stream) -> Result<()> {
    let put = Box::pin(node.chunks.receive_copy(request, stream)).await;
    let done = put.map_or_else(PeerResponse::Failed, |()| PeerResponse::Done);
    send_response(stream, &done).await
}

async fn send_response(stream: &mut Stream, response: &PeerResponse) -> Result<()> {
    let too_long = |error| codec::encode(&PeerResponse::Failed(error));
    reply_frame(stream, codec::encode(response), too_long).await
}

impl Node {
    fn queue_repairs(&self, mut fragments: Vec<FragmentId>) -> PeerResponse {
        fragments.retain(|fragment| fragment.is_valid());
        self.chunks
            .repair_queue()
            .on_hint(fragments, self.env.clock.now());
        PeerResponse::Done
    }

    pub(crate) async fn handle_peer_request(
        self: &Arc<Self>,
        from: NodeId,
        call: PeerRequest,
    ) -> Result<PeerResponse> {
        match call {
            PeerRequest::Handshake(request) => {
                let response = self.cluster.peers().answer_handshake(from, &request);
                response.await.map(PeerResponse::Handshake)
            }
            PeerRequest::Raft(messages) => Ok(PeerResponse::Raft(
                self.replicas.handle_raft_batch(messages).await,
            )),
            PeerRequest::RaftHeartbeats(messages) => {
                self.replicas.handle_raft_heartbeats(messages).await
            }
            PeerRequest::NodeHeartbeat(heartbeat) => {
                self.serve_node_heartbeat(from, *heartbeat).await
            }
            PeerRequest::View { known } => {
                let own = self.replicas.initialized_root();
                let own = own.and_then(|root| root.cluster_view().ok());
                let cached = &self.cluster.view().cluster;
                let view = own.filter(|own| own.version >= cached.version);
                let view = view.unwrap_or_else(|| (**cached).clone());
                let newer = view.version > known;
                Ok(PeerResponse::View(newer.then(|| Box::new(view))))
            }
            PeerRequest::FetchView { version } => {
                self.cluster.fetch_view(version).await?;
                Ok(PeerResponse::Done)
            }
            PeerRequest::Root(command) => {
                let reply = self.cluster.root_command_from_peer(from, &command).await?;
                Ok(PeerResponse::Root(codec::encode(&reply).into()))
            }
            PeerRequest::CreateReplica {
                group,
                replica,
                replaces,
                term,
            } => {
                self.placement
                    .create_replica(group, replica, replaces, term)
                    .await?;
                Ok(PeerResponse::Done)
            }
            PeerRequest::RemoveReplica { group, replica } => {
                self.placement.remove_replica(group, replica).await?;
                Ok(PeerResponse::Done)
            }
            PeerRequest::IsMember { group, replica } => Ok(PeerResponse::IsMember(
                self.replicas.confirm_membership(group, replica).await?,
            )),
            PeerRequest::PinFragments { fragments, check } => Ok(PeerResponse::Pinned(
                self.chunks.confirm_locally(fragments, check).await?,
            )),
            PeerRequest::LocateFragments { fragments } => Ok(PeerResponse::Located(
                self.chunks.locate_locally(&fragments).await?,
            )),
            PeerRequest::CopyFragment {
                fragment,
                len,
                source,
            } => {
                self.chunks.copy_from(source, fragment, len).await?;
                Ok(PeerResponse::Done)
            }
            PeerRequest::ReferencedChunks { group, chunks } => {
                let referenced = self.repair.check_chunks_referenced(group, chunks).await?;
                Ok(PeerResponse::Referenced(referenced))
            }
            PeerRequest::FindRecord { origin, key } => {
                let found = self.meta.read_record(origin, key, ReadLevel::Linearizable);
                found.await.map(PeerResponse::FoundRecord)
            }
            PeerRequest::FindDir { origin, dir } => {
                let found = self.meta.read_dir_path(origin, dir);
                found.await.map(PeerResponse::FoundDir)
            }
            PeerRequest::PinVersion {
                origin,
                inode,
                version,
                pin,
                user,
                release,
            } => {
                let pin = PinVersion {
                    origin,
                    inode,
                    version,
                    pin,
                    user,
                    release,
                };
                let pinned = self.meta.pin_in_shard(pin);
                pinned.await.map(PeerResponse::PinnedVersion)
            }
            PeerRequest::Ca(request) => Box::pin(self.auth.serve_ca_peer(request))
                .await
                .map(PeerResponse::Ca),
            PeerRequest::CaKek => Ok(PeerResponse::CaKek(self.auth.ca_kek_for_peer(from)?)),
            PeerRequest::Join(request) => Ok(PeerResponse::Join(
                self.auth
                    .handle_join_as_leader(request, &*self.placement)
                    .await,
            )),
            PeerRequest::JoinWithSecret(request, binding) => {
                let response = self
                    .auth
                    .answer_secret_request(*request, binding, &*self.placement)
                    .await?;
                Ok(PeerResponse::JoinWithSecret(Box::new(response)))
            }
            PeerRequest::Renew { request } => Ok(PeerResponse::Renewed(
                self.auth.sign_node_renewal(from, &request)?,
            )),
            PeerRequest::RenewUser {
                subject,
                identity,
                request,
            } => {
                let subject = Subject::parse(&subject)?;
                let renewal = self.auth.renew_user_as_leader(&subject, identity, &request);
                renewal.await.map(PeerResponse::Renewed)
            }
            PeerRequest::RepairStatus => {
                Ok(PeerResponse::RepairStatus(self.repair.backfill_info()))
            }
            PeerRequest::MissingFragments { fragments } => Ok(self.queue_repairs(fragments)),
            PeerRequest::FilesOfChunks { group, chunks } => {
                let files = self.status.lost_files_in_shard(group, chunks);
                files.await.map(PeerResponse::LostFiles)
            }
            PeerRequest::Damage => Ok(PeerResponse::Damage(
                Box::pin(self.repair.local_damage()).await,
            )),
            PeerRequest::Losses(group, query) => {
                let response = Box::pin(self.answer_loss_query(group, query)).await?;
                Ok(PeerResponse::Losses(Box::new(response)))
            }
            PeerRequest::FsckDetached { group, from } => {
                let (found, next) = Box::pin(self.status.fsck_detached_shard(group, from)).await?;
                Ok(PeerResponse::FsckDetached(found, next))
            }
            PeerRequest::PolicyRedundancies { group, from } => {
                let (named, next) = self.placement.policy_redundancies(group, from).await?;
                Ok(PeerResponse::PolicyRedundancies(named, next))
            }
            PeerRequest::WrongParity(fragment, len) => {
                self.chunks
                    .report_wrong_parity(self.local.id, fragment, len);
                Ok(PeerResponse::Done)
            }
            PeerRequest::Disk(request) => {
                let response = Box::pin(self.handle_disk_request(request)).await?;
                Ok(PeerResponse::Disk(Box::new(response)))
            }
            PeerRequest::Level(request) => self.own_level(request).await.map(PeerResponse::Level),
            PeerRequest::Flush => {
                self.replicas.flush_early().await?;
                Ok(PeerResponse::Done)
            }
            PeerRequest::DiskLost => {
                self.repair.on_remote_disk_loss();
                Ok(PeerResponse::Done)
            }
            PeerRequest::InspectChunk(chunk) => {
                let copies = Box::pin(self.chunks.inspect_locally(chunk)).await?;
                Ok(PeerResponse::Inspected(copies))
            }
            PeerRequest::RepairNow => {
                self.chunks.repair_queue().request_scan();
                Ok(PeerResponse::Done)
            }
            PeerRequest::Scrub { now } => {
                if now {
                    self.repair.request_scrub().await;
                }
                Ok(PeerResponse::Scrub(self.repair.local_scrub_status()))
            }
            PeerRequest::Gc => {
                self.repair.request_gc();
                Ok(PeerResponse::Done)
            }
            PeerRequest::Space(SpaceQuery::Usage(report)) => {
                let totals = self.cluster.sum_usage(from, report)?;
                Ok(PeerResponse::Space(SpaceAnswer::Usage(totals)))
            }
            PeerRequest::Space(query) => {
                let answer = self.repair.answer_space_query(query).await;
                answer.map(PeerResponse::Space)
            }
            PeerRequest::DialBack => {
                self.cluster.dial_back(from).await?;
                Ok(PeerResponse::Done)
            }
            PeerRequest::Probe => Ok(PeerResponse::Report(Box::new(
                self.status.build_report().await,
            ))),
            PeerRequest::Users => {
                let root = self.replicas.ensure_root_leader()?;
                Ok(PeerResponse::Users(self.list_users_as_leader(&root).await?))
            }
            PeerRequest::Events(query) => {
                let page = self.status.events_as_leader(query).await?;
                Ok(PeerResponse::Events(page))
            }
            PeerRequest::Identities(user) => {
                (self.auth.identities_as_leader(user.as_deref()).await)
                    .map(PeerResponse::Identities)
            }
            PeerRequest::Subscriptions(bucket) => {
                (self.subscriptions_as_leader(bucket).await).map(PeerResponse::Subscriptions)
            }
            PeerRequest::Tokens => {
                let root = self.replicas.ensure_root_leader()?;
                list_tokens_as_leader(&root).await.map(PeerResponse::Tokens)
            }
            PeerRequest::HashState {
                group,
                replica,
                index,
            } => {
                let hash = self.repair.hash_state(group, replica, index);
                hash.await.map(PeerResponse::StateHash)
            }
            PeerRequest::StopDiverged {
                group,
                replica,
                index,
            } => {
                self.repair.stop_diverged(group, replica, index).await?;
                Ok(PeerResponse::Done)
            }
            PeerRequest::CheckRecords(group) => {
                let checked = self.repair.check_records(group).await?;
                Ok(PeerResponse::CheckedRecords(Box::new(checked)))
            }
            PeerRequest::CheckLeaderRecords(group) => {
                let checked = self.repair.check_records_as_leader(group).await?;
                Ok(PeerResponse::CheckedRecords(Box::new(checked)))
            }
            PeerRequest::Record { group, key } => Ok(PeerResponse::Record(
                self.repair.read_record_for_peer(group, key).await?,
            )),
            PeerRequest::CheckChunks { from } => Ok(PeerResponse::CheckedChunks(
                self.repair.verify_local_chunks(from).await?,
            )),
            PeerRequest::Entries { group, from, to } => {
                self.repair.read_log_entries(group, from, to).await
            }
            PeerRequest::SplitShard { group, path, user } => {
                let shard = self.coordinator.split_as_leader(group, path, user).await?;
                Ok(PeerResponse::SplitOff(shard))
            }
            PeerRequest::ChangeRange {
                group,
                change,
                user,
            } => {
                let changed = self.coordinator.change_range_as_leader(group, change, user);
                Box::pin(changed).await.map(PeerResponse::SplitOff)
            }
            PeerRequest::MergeShard { group, path, user } => {
                let shard = self.coordinator.merge_as_leader(group, path, user).await?;
                Ok(PeerResponse::Merged(shard))
            }
            PeerRequest::TxnQuery { group, query } => {
                let response = self.coordinator.serve_query(group, codec::decode(&query)?);
                Ok(PeerResponse::TxnQuery(
                    codec::encode(&response.await?).into(),
                ))
            }
            PeerRequest::ChildShards(group) => {
                let (there, left) = self.cluster.child_shards_as_leader(group).await?;
                Ok(PeerResponse::ChildShards {
                    attached: there,
                    moved_out: left,
                })
            }
            PeerRequest::ReconcileChild {
                group,
                child,
                contents,
                deletions,
            } => {
                self.coordinator
                    .reconcile_parent_counters(group, child, contents, deletions)
                    .await?;
                Ok(PeerResponse::Done)
            }
            PeerRequest::CoalescedHeartbeat(groups) => {
                self.replicas.handle_coalesced_heartbeat(from, &groups)
            }
            PeerRequest::TxnStep { group, step } => {
                let stepped = self
                    .coordinator
                    .execute_txn_step(group, codec::decode(&step)?)
                    .await?;
                Ok(PeerResponse::TxnStep(codec::encode(&stepped).into()))
            }
            PeerRequest::TransferLeadership { group, to } => {
                self.placement
                    .transfer_leadership_as_leader(group, to)
                    .await?;
                Ok(PeerResponse::Done)
            }
            PeerRequest::MoveReplicas { group, to, first } => {
                let to = to.into_iter().collect();
                Ok(PeerResponse::Moved(
                    self.placement.relocate_as_leader(group, &to, first)?,
                ))
            }
            PeerRequest::Ping => Ok(PeerResponse::Done),
            PeerRequest::Faults { ping } => Ok(PeerResponse::Faults {
                reached: self.cluster.ping_for_peer(ping).await,
                report: self.cluster.faults(),
            }),
            PeerRequest::Recovery(request) => {
                let response = self.recovery.handle_peer_request(&request).await?;
                Ok(PeerResponse::Recovery(response))
            }
            PeerRequest::Diagnose => {
                let facts = Box::pin(self.diagnose_self()).await?;
                Ok(PeerResponse::Diagnosis(Box::new(facts)))
            }
            PeerRequest::Bulk(request) => {
                let response = Box::pin(self.handle_bulk_request(from, request)).await;
                response.map(PeerResponse::Bulk)
            }
            PeerRequest::LogEnd(group) => Ok(PeerResponse::LogEnd(self.repair.log_end(group)?)),
            PeerRequest::PutFragment { .. }
            | PeerRequest::RelayFragment { .. }
            | PeerRequest::GetFragment { .. }
            | PeerRequest::GetFragments { .. }
            | PeerRequest::RaftSnapshot { .. } => {
                unreachable!("requests with raw bytes are handled by the caller")
            }
        }
    }

    async fn serve_node_heartbeat(
        &self,
        from: NodeId,
        heartbeat: NodeHeartbeat,
    ) -> Result<PeerResponse> {
        let root = self.replicas.ensure_root_leader()?;
        let response = self
            .cluster
            .handle_node_heartbeat(&root, from, heartbeat)
            .await?;
        let response = self.status.with_load(response);
        Ok(PeerResponse::NodeHeartbeat(Box::new(response)))
    }
}

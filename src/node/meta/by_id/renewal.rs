//! Renews read tickets. An ordinary user's ticket is extended only after the user's permissions were
//! checked again, so a running read ends within `TICKET_TTL_MS` of losing them.

use crate::caller::Caller;
use crate::meta::by_id::origin::SHARD_TIMEOUT;
use crate::meta::component::Meta;
use crate::storage::GroupView;
use crate::txn::step::unexpected_rejection;
use dfs_core::error::{Code, Error, Reason, Result};
use dfs_core::types::{GroupId, ReadLevel};
use dfs_proto::{ClientResponse, OpenFile, ReadTicket, RenewalTicket};
use dfs_shard::read::as_of::{ReadProgress, SnapshotAnswer};
use dfs_shard::read::{self, Trace, Traced};
use dfs_shard::schema::command::Principal;
use dfs_shard::txn::call;
use std::collections::BTreeSet;

/// Steps of one trace. They cover some millions of changes between two renewals.
const TRACE_STEPS_MAX: u32 = 4_096;

impl Meta {
    /// Exchanges a ticket, which may have expired, for a fresh one, if no check is needed for that.
    /// Any other caller gets the same ticket back.
    pub(crate) fn renew_ticket(
        &self,
        caller: &Caller,
        ticket: &ReadTicket,
    ) -> Result<ClientResponse> {
        let signer = self.cluster.signer(caller.uid);
        let renewed = if caller.admin && caller.principal().scope.is_none() {
            (signer.authenticate(ticket)).and_then(|()| signer.sign(ticket.right))
        } else {
            signer.verify(ticket).map(|()| *ticket)
        };
        renewed.map(ClientResponse::ReadTicket)
    }

    /// Returns fresh tickets if the caller may still read an open file.
    ///
    /// # Errors
    /// `Reason::ReadRevoked`, `Reason::OpenFileLost`, `Reason::NoSuchSnapshot`, `Reason::BadProof`;
    /// `unavailable` if no replica that has the file responds.
    pub(crate) async fn renew_read(
        &self,
        caller: &Caller,
        ticket: RenewalTicket,
    ) -> Result<ClientResponse> {
        // The new tickets count from before the check, however long that takes.
        let signer = self.cluster.signer(caller.uid);
        signer.authenticate(&ticket)?;
        let has_expired = signer.verify(&ticket).is_err();
        let _permit = caller.acquire_read_permit().await;
        let file = self.trace(&caller.principal(), ticket.right).await?;
        // A removed file has no mode to check, so only a read that has never stopped may go on.
        if has_expired && file.seen.is_none() {
            return Err(Reason::OpenFileLost.into());
        }
        let read = signer.sign(file.content)?;
        let renewal = signer.sign(file)?;
        Ok(ClientResponse::ReadRenewed(read, Box::new(renewal)))
    }

    /// Finds an open file and checks that the user may read it.
    async fn trace(&self, user: &Principal, file: OpenFile) -> Result<OpenFile> {
        let mut trace = Trace::new(file);
        let mut untried = None::<BTreeSet<GroupId>>;
        for _ in 0..TRACE_STEPS_MAX {
            let by_path = || self.cluster.shard_id_for_path(&trace.file.path);
            let shard = trace.shard().unwrap_or_else(by_path);
            let error = match self.trace_at_leader(shard, user, trace.clone()).await {
                Ok(Traced::Allowed(file)) => return Ok(file),
                Ok(Traced::InSnapshot(file, read)) => return self.reopen(user, file, *read).await,
                Ok(Traced::Next(next)) => {
                    untried = untried.filter(|_| next.seeks_target());
                    trace = next;
                    continue;
                }
                Err(error) => error,
            };
            match error.reason {
                // The target of a rename has been renamed or split off since, so that its path
                // leads to another shard. Older shards come first, because they are the parents.
                Some(Reason::OpenFileLost) if trace.seeks_target() => {
                    let shards = untried.get_or_insert_with(|| self.cluster.known_shards());
                    shards.remove(&shard);
                    trace = trace.in_shard(shards.pop_first().ok_or(Reason::OpenFileLost)?);
                }
                Some(reason @ (Reason::ReadRevoked | Reason::OpenFileLost)) => {
                    return Err(reason.into());
                }
                _ if trace.shard().is_some() && self.is_destroyed(shard).await => {
                    trace = trace.without_shard();
                }
                // A read from a minority goes on, by the permissions that a stale read would see.
                Some(Reason::NoQuorum { .. }) => match self.trace_here(shard, user, trace).await {
                    Ok(Traced::Allowed(file)) => return Ok(file),
                    Ok(Traced::InSnapshot(file, read)) => {
                        return self.reopen(user, file, *read).await;
                    }
                    Ok(Traced::Next(next)) => trace = next,
                    Err(stale) if stale.is(Reason::ReadRevoked) => return Err(stale),
                    Err(_) => return Err(error),
                },
                _ => return Err(error),
            }
        }
        Err(Reason::OpenFileLost.into())
    }

    /// Finishes the read that opens a file of a snapshot again, and checks that it is the same.
    async fn reopen(
        &self,
        user: &Principal,
        file: OpenFile,
        read: ReadProgress,
    ) -> Result<OpenFile> {
        let mut results = self.finish_snapshot_reads(user, vec![read]).await?;
        match results.remove(0) {
            Ok(SnapshotAnswer::Resolve(found)) if found.file.attrs.id == file.id => Ok(file),
            Err(error) if error.code == Code::Denied => Err(Reason::ReadRevoked.into()),
            Err(error) if error.is(Reason::SnapshotCorrupt) => Err(error),
            // Another snapshot may have taken the name.
            _ => Err(Reason::NoSuchSnapshot.into()),
        }
    }

    async fn trace_at_leader(
        &self,
        shard: GroupId,
        user: &Principal,
        trace: Trace,
    ) -> Result<Traced> {
        let user = user.clone();
        let sent = (self.coordinator).send_query(shard, call::Trace { user, trace });
        match tokio::time::timeout(SHARD_TIMEOUT, sent).await {
            Ok(Ok(Ok(traced))) => Ok(traced),
            Ok(Ok(Err(why))) => Err(unexpected_rejection(why)),
            Ok(Err(error)) => Err(error),
            Err(_) => Err(Reason::ShardUnreachable { shard }.into()),
        }
    }

    async fn trace_here(&self, shard: GroupId, user: &Principal, trace: Trace) -> Result<Traced> {
        let shard = self.replicas.shard(shard)?;
        let user = user.clone();
        if !shard.machine.has_state() {
            return Err(Error::unavailable("this node's replica is behind"));
        }
        let read = move |view: &GroupView| read::trace(view, &user, trace);
        shard.read(ReadLevel::Stale, read).await
    }
}

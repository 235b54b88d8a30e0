//! Pure: applies the root group's commands that rotate the CA (rule 10). Each names the CA and the
//! step that it was decided for, so a late duplicate changes nothing.

use crate::accounts::attachments::remove_attachments;
use crate::batch::{CommandResult, RootBatch, reject};
use crate::command::{CaChange, RootCommand, RootOutput, StoredStep};
use crate::events::last_id;
use crate::read;
use crate::records::{
    CA, CaRecord, TICKET_KEYS, TOKENS, USER_ISSUERS, encoded, key, singleton_key,
};
use bytes::Bytes;
use dfs_core::error::{Code, Error, Result};
use dfs_core::types::{CaGeneration, Extensions, NodeId, WallTime};
use dfs_proto::ca::{CaState, Compromise, OLDER_CAS_MAX, Rotation, Step, TrustedCa};
use dfs_proto::{AccessKey, ClusterEvent, EventRecord, EventSeverity, NodeInfo, NodeState};
use dfs_store::KeyspaceRead;
use std::collections::{BTreeMap, BTreeSet};

const DONE: CommandResult = Ok(Ok(RootOutput::Nothing));

impl RootBatch<'_> {
    pub(crate) fn ca_state(&self) -> CaState {
        CaState::of(&self.cluster.extensions)
    }

    /// Applies a change, and logs its event.
    pub(crate) fn change_ca(
        &mut self,
        change: CaChange,
        node: NodeId,
        time: WallTime,
    ) -> CommandResult {
        let before = self.ca_state();
        let mut state = before.clone();
        let reply = match change {
            CaChange::Start { signer, .. } if signer != state.signer => changed_meanwhile(),
            CaChange::Start {
                target,
                sealed_target,
                is_compromised,
                operator_key,
                ..
            } => {
                let compromise = is_compromised.then_some(Compromise {
                    first_safe: target.generation,
                    operator_key,
                    is_contained: false,
                });
                self.start_rotation(&mut state, target, sealed_target, compromise)
            }
            CaChange::Advance(stored) => self.advance_rotation(&mut state, stored),
            CaChange::Finish(target) => self.finish_rotation(&mut state, target),
            CaChange::UserReissued(name, issuer) => self.set_user_issuer(&name, issuer).and(DONE),
            CaChange::DropTicketKeys(epoch) if state.first_new_ticket_key == Some(epoch) => {
                self.drop_old_ticket_keys(&mut state).and(DONE)
            }
            CaChange::DropTicketKeys(_) => DONE,
        }?;
        if reply.is_err() || state == before {
            return Ok(reply);
        }
        self.cluster.extensions.set(&state);
        self.cluster.view = self.cluster.view.saturating_add(1);
        let Some((code, severity, message)) = describe(&before, &state) else {
            return DONE;
        };
        let event = ClusterEvent {
            time,
            node,
            severity,
            code: code.into(),
            subject: String::new(),
            message: message.into(),
            extensions: Extensions::default(),
        };
        let facts = Vec::new();
        self.append_events(last_id(self.view)?, vec![EventRecord { event, facts }])
    }

    fn start_rotation(
        &mut self,
        state: &mut CaState,
        target: TrustedCa,
        sealed_target: Bytes,
        compromise: Option<Compromise>,
    ) -> CommandResult {
        if target.generation <= state.newest() {
            return changed_meanwhile();
        }
        let older = match &state.rotation {
            // Its target has signed nothing, and is dropped.
            Some(running) if running.step == Step::Trust => running.older.clone(),
            Some(running) => running.trusted().cloned().collect(),
            None => vec![TrustedCa {
                generation: state.signer,
                certificate: read::ca(self.view)?.certificate,
                cross_certificate: Bytes::new(),
            }],
        };
        if older.len() > OLDER_CAS_MAX {
            let why = "the running rotation has started again too often";
            return reject(
                Code::Conflict,
                why,
                "end it with `dfs ca rotate --finish` first",
            );
        }
        if compromise.is_some() {
            self.remove_all_tokens()?;
            self.remove_all_keys_and_attachments()?;
        }
        state.rotation = Some(Rotation {
            older,
            target,
            sealed_target,
            step: Step::Trust,
            since: self.cluster.time,
            compromise: compromise.or_else(|| state.compromise().cloned()),
            exposed_to: Vec::new(),
        });
        DONE
    }

    fn advance_rotation(&mut self, state: &mut CaState, stored: StoredStep) -> CommandResult {
        let is_meant =
            |it: &&mut Rotation| (it.target.generation, it.step) == (stored.target, stored.step);
        let Some(rotation) = state.rotation.as_mut().filter(is_meant) else {
            return DONE;
        };
        // A node that is still joining has a certificate already, so it counts too.
        let nodes = BTreeSet::from_iter(stored.nodes);
        let is_pending =
            |it: &NodeInfo| it.state != NodeState::Removed && !nodes.contains(&it.node);
        if read::nodes(self.view)?.iter().any(is_pending) || rotation.needs_restart() {
            return changed_meanwhile();
        }
        rotation.step = match rotation.step {
            // An access key that was added meanwhile would stay sealed under the old key.
            Step::Trust if stored.view_version != self.cluster.view => return changed_meanwhile(),
            Step::Trust => {
                self.reseal_access_keys(stored.resealed.into_iter().collect())?;
                self.set_signer(
                    rotation.target.certificate.clone(),
                    rotation.sealed_target.clone(),
                );
                state.signer = stored.target;
                state.older_ciphers = stored.older_ciphers;
                Step::Issue
            }
            Step::Issue => {
                state.issued = stored.target;
                Step::Exclude
            }
            // Only now is the view, which has the ticket keys, out of reach of an old certificate.
            Step::Exclude => {
                let newest = read::ticket_keys(self.view)?
                    .last()
                    .map_or(0, |key| key.epoch);
                let Some(key) = stored.ticket_key.filter(|key| key.epoch == newest + 1) else {
                    return changed_meanwhile();
                };
                state.first_new_ticket_key = Some(key.epoch);
                if let Err(rejection) = self.add_ticket_key(key)? {
                    return Ok(Err(rejection));
                }
                if let Some(compromise) = &mut rotation.compromise {
                    compromise.is_contained = true;
                }
                Step::Ready
            }
            Step::Ready => return DONE,
            Step::Retire => {
                state.rotation = None;
                return DONE;
            }
        };
        rotation.since = self.cluster.time;
        DONE
    }

    fn finish_rotation(&mut self, state: &mut CaState, target: CaGeneration) -> CommandResult {
        let Some(rotation) = state.rotation.as_mut().filter(|it| it.step != Step::Retire) else {
            return DONE;
        };
        if rotation.step != Step::Ready || rotation.needs_restart() {
            let why = "not all nodes have a certificate from the new CA yet";
            return reject(Code::Conflict, why, "run `dfs ca rotate` first");
        }
        if rotation.target.generation != target {
            let why = "this identity is from the old CA, and would stop working";
            let hint = "log in again with a new token, or with `dfs login --data DIR` on a node";
            return reject(Code::Conflict, why, hint);
        }
        rotation.older.clear();
        rotation.step = Step::Retire;
        rotation.since = self.cluster.time;
        self.remove_all_tokens()?;
        if rotation.compromise.is_some() {
            self.drop_old_ticket_keys(state)?;
        }
        DONE
    }

    /// Rejects the commands with which a forged node could obtain a new credential: those for tokens
    /// and access keys, and the change of the address at which the leader calls a member.
    pub(crate) fn check_during_compromise(
        &self,
        command: &RootCommand,
    ) -> Result<Result<(), Error>> {
        let Err(rejection) = self.ca_state().ensure_contained() else {
            return Ok(Ok(()));
        };
        Ok(match command {
            RootCommand::AddToken { .. }
            | RootCommand::AddAccessKey { .. }
            | RootCommand::AttachVolume { .. }
            | RootCommand::BindUser { .. }
            | RootCommand::SetProvider(_)
            | RootCommand::SetWebhook(_) => Err(rejection),
            RootCommand::NodeStarted(info) => match read::node(self.view, info.node)? {
                Some(known) if known.state.is_in_cluster() && known.address != info.address => {
                    let why = "a node cannot change its address while a compromised CA is replaced";
                    let hint = format!("start it at {}, or remove it", known.address);
                    Err(Error::new(Code::Denied, why).hint(hint))
                }
                _ => Ok(()),
            },
            _ => Ok(()),
        })
    }

    /// Notes that a node is about to be removed, with whatever a running rotation has given it.
    pub(crate) fn note_removal(&mut self, info: &NodeInfo) {
        let mut state = self.ca_state();
        if let Some(rotation) = state
            .rotation
            .as_mut()
            .filter(|_| info.state.is_in_cluster())
        {
            rotation.exposed_to.push(info.node);
            self.cluster.extensions.set(&state);
        }
    }

    pub(crate) fn set_signer(&mut self, certificate: Bytes, encrypted: Bytes) {
        self.put(
            singleton_key(CA),
            encoded(&CaRecord {
                certificate,
                encrypted,
            }),
        );
    }

    /// Records the CA of a user's newest certificate. The first CA needs no record.
    pub(crate) fn set_user_issuer(&mut self, name: &str, issuer: CaGeneration) -> Result<()> {
        if issuer > user_issuer(self.view, name)? {
            self.put(issuer_key(name), encoded(&issuer));
        }
        Ok(())
    }

    fn reseal_access_keys(&mut self, mut secrets: BTreeMap<String, Bytes>) -> Result<()> {
        self.edit_all_access_keys(|keys| {
            for key in keys {
                key.sealed_secret = secrets.remove(&key.id).unwrap_or_default();
            }
        })
    }

    fn edit_all_access_keys(&mut self, mut edit: impl FnMut(&mut Vec<AccessKey>)) -> Result<()> {
        for user in read::users(self.view)? {
            let mut keys = user.account.access_keys();
            if !keys.is_empty() {
                edit(&mut keys);
                self.store_access_keys(user, keys);
            }
        }
        Ok(())
    }

    fn remove_all_keys_and_attachments(&mut self) -> Result<()> {
        for mut user in read::users(self.view)? {
            let has_changed = remove_attachments(&mut user.account, |_| true);
            if has_changed || !user.account.access_keys().is_empty() {
                self.store_access_keys(user, Vec::new());
            }
        }
        Ok(())
    }

    /// Revokes all join tokens and join secrets.
    pub(crate) fn remove_all_tokens(&mut self) -> Result<()> {
        for token in read::tokens(self.view)? {
            self.put(key(TOKENS, token.id), None);
        }
        Ok(())
    }

    fn drop_old_ticket_keys(&mut self, state: &mut CaState) -> Result<()> {
        let first_new = state.first_new_ticket_key.take().unwrap_or(0);
        for old in read::ticket_keys(self.view)? {
            if old.epoch < first_new {
                self.put(key(TICKET_KEYS, old.epoch), None);
            }
        }
        Ok(())
    }
}

/// Returns the CA of a user's newest certificate.
pub fn user_issuer(view: &dyn KeyspaceRead, name: &str) -> Result<CaGeneration> {
    Ok(read::get_record(view, &issuer_key(name))?.unwrap_or_default())
}

/// Returns the users who have had a certificate, but none from the newest CA.
pub fn pending_users(view: &dyn KeyspaceRead) -> Result<Vec<String>> {
    let newest = CaState::of(&read::cluster(view)?.extensions).newest();
    let mut pending = Vec::new();
    for user in read::users(view)? {
        let name = user.account.name;
        if user.certificates > 0 && !user.account.revoked && user_issuer(view, &name)? < newest {
            pending.push(name);
        }
    }
    Ok(pending)
}

fn issuer_key(name: &str) -> Bytes {
    [&[USER_ISSUERS][..], name.as_bytes()].concat().into()
}

fn changed_meanwhile() -> CommandResult {
    reject(Code::Busy, "the cluster has changed meanwhile", "try again")
}

/// Returns the code, the severity and the message of the event for a change of the state.
fn describe(
    before: &CaState,
    after: &CaState,
) -> Option<(&'static str, EventSeverity, &'static str)> {
    use EventSeverity::{Info, Warning};
    let step = |state: &CaState| state.rotation.as_ref().map(|it| it.step);
    if before.newest() != after.newest() {
        let (severity, message) = if before.compromise() != after.compromise() {
            (
                Warning,
                "the CA is being replaced after a compromise; all access keys and tokens are revoked",
            )
        } else if before.rotation.is_some() {
            (Info, "the CA rotation has started again with another CA")
        } else {
            (Info, "a CA rotation has started")
        };
        return Some(("ca_rotation_started", severity, message));
    }
    match (step(before)?, step(after)) {
        (Step::Exclude, Some(Step::Ready)) => Some((
            "ca_nodes_reissued",
            Info,
            "all nodes have a certificate from the new CA",
        )),
        (_, None) => Some(("ca_retired", Info, "no node trusts the old CA any more")),
        _ => None,
    }
}

//! The cluster's side of joining with a join secret. Any node accepts a request. Only the root
//! leader checks and makes proofs, so a revocation takes effect everywhere at once.

use crate::auth::audit::event::{Action, Actor, Event};
use crate::auth::audit::request::token_id;
use crate::auth::component::Auth;
use crate::auth::succession::NodeRemoval;
use crate::peers::reply_frame;
use dfs_core::codec;
use dfs_core::error::{Code, Error, Result};
use dfs_core::limits::REQUEST_TIMEOUT;
use dfs_core::types::GroupId;
use dfs_identity::{JoinSecret, Prover};
use dfs_net::{Peer, Stream};
use dfs_proto::join_secret::{Answer, Purpose, Request, Response};
use dfs_proto::{AdminResponse, JoinResponse, ProofKey, TokenRole, call};
use dfs_root::{Role, RootCommand};
use serde_json::json;
use std::net::SocketAddr;
use std::sync::Arc;

/// The lifetime of a token that a join secret gets. Its client redeems it at once.
const LOGIN_TOKEN_MS: u64 = 60_000;

impl Auth {
    /// Registers a join secret.
    ///
    /// # Errors
    /// The root group's rejection.
    pub(crate) async fn add_join_secret(&self, key: ProofKey) -> Result<AdminResponse> {
        let id = JoinSecret::from_key(key.0).id();
        let command = RootCommand::AddToken {
            id,
            secret: key.0,
            role: Role::JoinSecret,
            ttl_ms: 0,
        };
        self.cluster.root_command(command).await?;
        Ok(AdminResponse::Done(format!(
            "registered join secret {id:016x}"
        )))
    }

    /// Responds to an unauthenticated peer.
    pub(super) async fn serve_secret_request(
        self: &Arc<Self>,
        request: Request,
        removal: &dyn NodeRemoval,
        remote: SocketAddr,
        stream: &mut Stream,
    ) -> Result<()> {
        let Request { id, purpose, .. } = request.clone();
        let forwarded = self.forward_secret_request(request, stream.channel_binding()?, removal);
        let response = forwarded
            .await
            .unwrap_or_else(|error| Response::Failed(self.cluster.peers().error_for_caller(error)));
        match (response.clone(), purpose) {
            (Response::Failed(error), _) => {
                self.audit_join(remote, id, &JoinResponse::Failed(error));
            }
            (Response::Proved(_, Answer::Joined(joined)), _) => {
                self.audit_join(remote, id, &JoinResponse::Joined(joined));
            }
            (Response::Proved(..), Purpose::AdminToken(user)) => {
                let args = json!({"user": user, "admin": true, "secret_id": token_id(id)});
                let actor = Actor::new(&Peer::Anonymous, Some(remote));
                let event = Event::new(actor, Action::act("token create", args), None);
                self.audit().record(&event);
            }
            (Response::Proved(..), _) => {}
        }
        let too_long = |error| codec::encode(&Response::Failed(error));
        reply_frame(stream, codec::encode(&response), too_long).await
    }

    async fn forward_secret_request(
        self: &Arc<Self>,
        request: Request,
        binding: [u8; 32],
        removal: &dyn NodeRemoval,
    ) -> Result<Response> {
        if self.replicas.leading_root().is_some() {
            return self.answer_secret_request(request, binding, removal).await;
        }
        self.cluster.ensure_quorum(GroupId::ROOT)?;
        let request = Box::new(request);
        let call = call::JoinWithSecret { request, binding };
        self.cluster.call_root_leader(call, REQUEST_TIMEOUT).await
    }

    /// Answers on the root leader. `binding` is that of the joiner's connection.
    ///
    /// # Errors
    /// This node does not lead the root group, or cannot read its records.
    pub(crate) async fn answer_secret_request(
        self: &Arc<Self>,
        request: Request,
        binding: [u8; 32],
        removal: &dyn NodeRemoval,
    ) -> Result<Response> {
        let root = self.replicas.ensure_root_leader()?;
        root.raft.read_barrier().await?;
        let secret = root
            .read(|view| dfs_root::token(view, request.id))?
            .filter(|token| token.role == Role::JoinSecret)
            .map(|token| JoinSecret::from_key(token.secret))
            .filter(|secret| secret.accepts(Prover::Client, &binding, &request.proof));
        let Some(secret) = secret else {
            let why = "the cluster does not accept the join secret (it is wrong or was revoked)";
            let hint =
                "correct it, or register a new one with `dfs token create --secret-file FILE`";
            return Ok(Response::Failed(Error::new(Code::Denied, why).hint(hint)));
        };
        let answer = match request.purpose {
            Purpose::State => Ok(Answer::Member),
            Purpose::Enroll(joiner) => {
                let admitted = self.admit_joiner(request.id, secret.key(), joiner, removal);
                admitted.await.map(Answer::Joined)
            }
            Purpose::AdminToken(name) => {
                let role = TokenRole::User {
                    name,
                    group: None,
                    admin: true,
                };
                let created = self.create_token(role, LOGIN_TOKEN_MS).await;
                created.map(|token| Answer::Token(token.to_string()))
            }
        };
        let proof = secret.prove(Prover::Server, &binding);
        Ok(answer.map_or_else(Response::Failed, |it| Response::Proved(proof, it)))
    }
}

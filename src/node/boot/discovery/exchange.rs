//! One request with proofs of the join secret: as the client, and as a server without a cluster.

use dfs_core::codec;
use dfs_core::error::{Code, Error, Reason, Result};
use dfs_identity::{JoinSecret, Prover};
use dfs_net::{ALPN_JOIN, ClientTls, Endpoint, Incoming, Service, Stream};
use dfs_proto::join_secret::{Answer, JoinFrame, Purpose, Request, Response};
use futures::future::BoxFuture;
use parking_lot::Mutex;
use std::time::Duration;

/// Time for a handshake: enough to resend a lost packet, and soon over if the node is not up yet.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// Time for a whole request. It covers a name server that fails, or the cluster's dial-back.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(15);

/// Returns the answer of the node at `address`, which has proved the secret.
///
/// # Errors
/// `denied` if a cluster rejects the secret; `failed` if the node uses another protocol.
/// No error is authenticated.
pub(super) async fn ask(
    endpoint: &Endpoint,
    address: &str,
    secret: &JoinSecret,
    purpose: Purpose,
) -> Result<Answer> {
    let exchange = async {
        let to = endpoint.resolve(address).await?;
        let tls = ClientTls::unverified()?;
        let connection = endpoint
            .connect(to, ALPN_JOIN, &tls, CONNECT_TIMEOUT)
            .await?;
        let mut stream = connection.open_with_stall_timeout(ATTEMPT_TIMEOUT).await?;
        let binding = stream.channel_binding()?;
        let request = Request {
            id: secret.id(),
            proof: secret.prove(Prover::Client, &binding),
            purpose,
        };
        stream
            .send_frame(&codec::encode(&JoinFrame::Secret(request)))
            .await?;
        let response = stream.recv_response().await?;
        connection.close();
        Ok::<_, Error>((codec::decode::<Response>(&response)?, binding))
    };
    let (response, binding) = tokio::time::timeout(ATTEMPT_TIMEOUT, exchange)
        .await
        .map_err(|_| Error::unavailable(format!("no response within {ATTEMPT_TIMEOUT:?}")))?
        .map_err(|error| {
            if error.is(Reason::OtherProtocol) {
                Error {
                    code: Code::Failed,
                    ..error
                }
            } else {
                Error {
                    hint: error.hint,
                    ..Error::unavailable(error.message)
                }
            }
        })?;
    match response {
        Response::Proved(proof, answer) if secret.accepts(Prover::Server, &binding, &proof) => {
            Ok(answer)
        }
        Response::Proved(..) => Err(Error::failed("it did not prove the join secret")),
        Response::Failed(error) => Err(dfs_net::from_reached_node(error)),
    }
}

/// Answers for a node that is not in a cluster.
pub(super) struct Responder {
    pub secret: JoinSecret,
    /// `NoCluster` or `Joining`. It never changes back.
    pub state: Mutex<Answer>,
}

impl Service for Responder {
    fn serve(&self, incoming: Incoming) -> BoxFuture<'static, ()> {
        let responding = respond(
            incoming.stream,
            self.secret.clone(),
            self.state.lock().clone(),
        );
        Box::pin(async move {
            if let Err(error) = responding.await {
                tracing::debug!(%error, "a stream ended early");
            }
        })
    }
}

async fn respond(mut stream: Stream, secret: JoinSecret, answer: Answer) -> Result<()> {
    let binding = stream.channel_binding()?;
    let frame = stream.recv_frame().await?;
    let request = frame.as_deref().and_then(decode_request);
    let response = if request.is_some_and(|it| secret.accepts(Prover::Client, &binding, &it.proof))
    {
        Response::Proved(secret.prove(Prover::Server, &binding), answer)
    } else {
        // Not `denied`, which would stop the client: this node's secret may be the wrong one.
        let error = Error::unavailable("it has another join secret");
        Response::Failed(error.hint("give all nodes the same one"))
    };
    stream.send_frame(&codec::encode(&response)).await?;
    stream.finish()
}

/// Returns `None` for a token or a malformed frame.
fn decode_request(frame: &[u8]) -> Option<Request> {
    match codec::decode(frame).ok()? {
        JoinFrame::Secret(request) => Some(request),
        JoinFrame::Token(_) => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::auth::dial_back::answer_with;
    use dfs_env::Env;
    use dfs_net::ListenSocket;
    use std::sync::Arc;

    /// A server without the secret. It relays requests to an endpoint, or else returns their proofs.
    struct Attacker(Option<Endpoint>);

    impl Service for Attacker {
        fn serve(&self, incoming: Incoming) -> BoxFuture<'static, ()> {
            let target = self.0.clone();
            let mut stream = incoming.stream;
            Box::pin(async move {
                let frame = stream.recv_frame().await.unwrap().unwrap();
                let response = if let Some(target) = target {
                    let tls = ClientTls::unverified().unwrap();
                    let dial =
                        target.connect(target.local_addr(), ALPN_JOIN, &tls, ATTEMPT_TIMEOUT);
                    let connection = dial.await.unwrap();
                    connection.call(&frame, ATTEMPT_TIMEOUT).await.unwrap()
                } else {
                    let proof = decode_request(&frame).unwrap().proof;
                    codec::encode(&Response::Proved(proof, Answer::Member)).into()
                };
                stream.send_frame(&response).await.unwrap();
                stream.finish().unwrap();
            })
        }
    }

    fn listen(env: &Env, service: impl Service) -> Endpoint {
        let socket = ListenSocket::bind("127.0.0.1:0".parse().unwrap()).unwrap();
        answer_with(env, &socket, Arc::new(service)).unwrap().0
    }

    #[tokio::test]
    async fn a_server_without_the_secret_can_neither_reflect_nor_relay_a_proof() {
        let env = dfs_env::real::env(tokio::runtime::Handle::current());
        let secret = JoinSecret::from_key([1; 32]);
        let responder = Responder {
            secret: secret.clone(),
            state: Mutex::new(Answer::Joining),
        };
        let honest = listen(&env, responder);
        let client = listen(&env, Attacker(None));
        let answer_of = async |server: Endpoint| {
            ask(
                &client,
                &server.local_addr().to_string(),
                &secret,
                Purpose::State,
            )
            .await
        };
        assert_eq!(answer_of(honest.clone()).await, Ok(Answer::Joining));
        let reflected = answer_of(listen(&env, Attacker(None))).await;
        assert!(reflected.unwrap_err().message.contains("did not prove"));
        let relayed = answer_of(listen(&env, Attacker(Some(honest)))).await;
        assert!(relayed.unwrap_err().message.contains("another join secret"));
    }
}

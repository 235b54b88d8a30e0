//! Serves unary gRPC on a Unix socket, and the identity service.

use crate::messages::common::{
    BoolValue, Capabilities, Capability, Empty, Enum, PluginInfo, ProbeResponse,
};
use crate::status::Reply;
use dfs_client::{Code, Env, Error, Result};
use futures::FutureExt;
use futures::future::BoxFuture;
use hyper::body::Incoming;
use hyper::server::conn::http2;
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo};
use prost::Message;
use std::convert::Infallible;
use std::os::unix::fs::FileTypeExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tokio::net::{UnixListener, UnixStream};
use tokio::sync::oneshot;
use tonic::Status;
use tonic::server::{Grpc, UnaryService};
use tonic_prost::ProstCodec;

const CONTROLLER_SERVICE: i32 = 1;
const ONLINE_EXPANSION: i32 = 1;

/// The pause after a failed accept, as without free descriptors.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

pub(crate) type Response = BoxFuture<'static, http::Response<tonic::body::Body>>;

/// The controller or the node service.
pub trait Plugin: Send + Sync + 'static {
    /// Serves a call, whose method has the form `Service/Method`.
    fn serve(self: Arc<Self>, method: &str, call: Call) -> Response;
}

/// A request that is not decoded yet.
pub struct Call {
    env: Env,
    request: http::Request<Incoming>,
}

impl Call {
    /// Runs a handler to its end, even if the client goes away. So a long copy outlasts the timeout of its call.
    pub(crate) fn run<In, Out, F>(self, handler: impl FnOnce(In) -> F + Send + 'static) -> Response
    where
        In: Message + Default + 'static,
        Out: Message + 'static,
        F: Future<Output = Reply<Out>> + Send + 'static,
    {
        let Call { env, request } = self;
        let method = request.uri().path().to_owned();
        let start = move |input| {
            let (send, receive) = oneshot::channel();
            let task = handler(input).map(move |reply| {
                if let Err(status) = &reply {
                    tracing::info!("{method}: {:?}: {}", status.code(), status.message());
                }
                // The client may have gone.
                let _ = send.send(reply);
            });
            env.spawn.spawn("csi call", task.boxed());
            receive
        };
        let service = Once(Some(Box::new(start)));
        async move {
            Grpc::new(ProstCodec::<Out, In>::new())
                .unary(service, request)
                .await
        }
        .boxed()
    }

    /// Like [`Call::run`], on a thread of its own: the handler may wait for minutes.
    pub(crate) fn run_blocking<In, Out>(
        self,
        handler: impl FnOnce(In) -> Reply<Out> + Send + 'static,
    ) -> Response
    where
        In: Message + Default + 'static,
        Out: Message + 'static,
    {
        self.run(async move |input| {
            let (send, receive) = oneshot::channel();
            let thread = std::thread::Builder::new().spawn(move || drop(send.send(handler(input))));
            thread
                .map_err(|e| Status::resource_exhausted(format!("cannot start a thread ({e})")))?;
            receive.await.unwrap_or_else(|_| Err(panicked()))
        })
    }

    /// Responds with this message, whatever the request.
    pub(crate) fn respond(self, response: impl Message + 'static) -> Response {
        self.run(async move |_: Empty| Ok(response))
    }

    pub(crate) fn unimplemented(self) -> Response {
        let status = Status::unimplemented(self.request.uri().path());
        std::future::ready(status.into_http()).boxed()
    }
}

type Start<In, Out> = Box<dyn FnOnce(In) -> oneshot::Receiver<Reply<Out>> + Send>;

/// The service of one request.
struct Once<In, Out>(Option<Start<In, Out>>);

impl<In, Out: Send + 'static> UnaryService<In> for Once<In, Out> {
    type Response = Out;
    type Future = BoxFuture<'static, Reply<tonic::Response<Out>>>;

    fn call(&mut self, request: tonic::Request<In>) -> Self::Future {
        let start = self.0.take().expect("a unary call has one request");
        let reply = start(request.into_inner());
        async move {
            reply
                .await
                .map_err(|_| panicked())?
                .map(tonic::Response::new)
        }
        .boxed()
    }
}

fn panicked() -> Status {
    Status::internal("the call has failed; see the plugin's log")
}

/// The socket of a plugin.
pub struct Server {
    listener: UnixListener,
    path: PathBuf,
}

impl Server {
    /// Listens at `path`, in place of a socket that no process serves.
    ///
    /// # Errors
    /// `exists` if a process serves it; an I/O error.
    pub async fn bind(path: &Path) -> Result<Server> {
        if UnixStream::connect(path).await.is_ok() {
            return Err(
                Error::new(Code::Exists, "another process serves this socket").at(path.display()),
            );
        }
        if path
            .symlink_metadata()
            .is_ok_and(|it| it.file_type().is_socket())
        {
            std::fs::remove_file(path).map_err(|e| Error::io("remove", path, &e))?;
        }
        Ok(Server {
            listener: UnixListener::bind(path).map_err(|e| Error::io("listen", path, &e))?,
            path: path.to_owned(),
        })
    }

    /// Serves until `stop` completes. Calls that are running then are not awaited: their retries finish them.
    pub async fn run(
        self,
        env: &Env,
        driver: &str,
        plugin: Arc<dyn Plugin>,
        stop: BoxFuture<'_, ()>,
    ) {
        let driver: Arc<str> = driver.into();
        let accept = async {
            loop {
                match self.listener.accept().await {
                    Ok((stream, _)) => {
                        let served = serve(env.clone(), driver.clone(), plugin.clone(), stream);
                        env.spawn.spawn("csi connection", served.boxed());
                    }
                    Err(error) => {
                        tracing::warn!(%error, "cannot accept a connection");
                        tokio::time::sleep(ACCEPT_PAUSE).await;
                    }
                }
            }
        };
        tokio::select! {
            () = stop => {}
            () = accept => {}
        }
        // The next start removes it otherwise.
        let _ = std::fs::remove_file(&self.path);
    }
}

async fn serve(env: Env, driver: Arc<str>, plugin: Arc<dyn Plugin>, stream: UnixStream) {
    let service = service_fn(move |request: http::Request<Incoming>| {
        let uri = request.uri().clone();
        let call = Call {
            env: env.clone(),
            request,
        };
        let response = match uri.path().strip_prefix("/csi.v1.") {
            Some("Identity/GetPluginInfo") => call.respond(PluginInfo {
                name: driver.to_string(),
                vendor_version: env!("CARGO_PKG_VERSION").into(),
            }),
            Some("Identity/GetPluginCapabilities") => call.respond(plugin_capabilities()),
            // A restart of the plugin would not bring a cluster back.
            Some("Identity/Probe") => call.respond(ProbeResponse {
                ready: Some(BoolValue { value: true }),
            }),
            Some(method) => plugin.clone().serve(method, call),
            None => call.unimplemented(),
        };
        response.map(Ok::<_, Infallible>)
    });
    let connection =
        http2::Builder::new(TokioExecutor::new()).serve_connection(TokioIo::new(stream), service);
    if let Err(error) = connection.await {
        tracing::debug!(%error, "a connection has ended");
    }
}

/// CSI requires both plugins to name the capabilities of the entire driver.
fn plugin_capabilities() -> Capabilities {
    let mut all = Capabilities::of(&[CONTROLLER_SERVICE]);
    all.capabilities.push(Capability {
        kind: None,
        volume_expansion: Some(Enum {
            value: ONLINE_EXPANSION,
        }),
    });
    all
}

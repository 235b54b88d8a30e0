//! Serves one HTTP request: the guard, then s3s, then what every response gets.

use std::sync::Arc;

use dfs_client::types::DfsPath;
use dfs_gateway_server::{Gateway, Handler, Operation, Peer, RequestBody, RequestId};
use http::header::{CONTENT_LENGTH, CONTENT_RANGE};
use http::{HeaderValue, Request, StatusCode};
use s3s::config::{S3Config, StaticConfigProvider};
use s3s::service::{S3Service, S3ServiceBuilder};
use s3s::{HttpResponse, S3Error, S3ErrorCode};

use crate::body::Payload;
use crate::context::Shared;
use crate::error::unencodable;
use crate::guard::{self, Access, Domains, Exchange, SecondPass, XML_BYTES_MAX};
use crate::handlers::Handlers;
use crate::object;

/// The settings of the S3 gateway.
#[derive(Clone, Debug)]
pub struct S3Options {
    /// The directory that holds the buckets. It is created with the first bucket.
    pub directory: DfsPath,
    /// The host `BUCKET.DOMAIN` names a bucket. Empty: the bucket is always in the path.
    pub domains: Vec<String>,
}

/// Returns the handler of S3 requests.
///
/// # Errors
/// `usage` if a domain is not a host name.
pub fn handler(gateway: Gateway, options: S3Options) -> dfs_client::Result<Handler> {
    if let Some(domain) = options.domains.iter().find(|name| !is_host_name(name)) {
        let error = dfs_client::Error::usage(format!("the S3 domain {domain:?} is no host name"));
        return Err(error.hint("give it without a scheme and port, such as `s3.example.com`"));
    }
    let shared = Arc::new(Shared {
        gateway,
        directory: options.directory,
    });
    let second_pass = SecondPass(s3s_builder(&shared, &options.domains).build());
    let mut builder = s3s_builder(&shared, &options.domains);
    builder.set_route(second_pass);
    let service = Arc::new(Service {
        s3s: builder.build(),
        shared,
    });
    Ok(Handler::new(move |request| service.clone().serve(request)))
}

fn s3s_builder(shared: &Arc<Shared>, domains: &[String]) -> S3ServiceBuilder {
    let mut config = S3Config::default();
    config.xml_max_body_size = XML_BYTES_MAX;
    let mut builder = S3ServiceBuilder::new(Handlers);
    builder.set_config(Arc::new(StaticConfigProvider::new(Arc::new(config))));
    builder.set_auth(Access(shared.clone()));
    builder.set_access(Access(shared.clone()));
    if !domains.is_empty() {
        builder.set_host(Domains::new(domains));
    }
    builder
}

fn is_host_name(name: &str) -> bool {
    let is_label = |label: &str| {
        !label.is_empty() && label.chars().all(|c| c.is_ascii_alphanumeric() || c == '-')
    };
    name.split('.').all(is_label)
}

struct Service {
    s3s: S3Service,
    shared: Arc<Shared>,
}

impl Service {
    async fn serve(self: Arc<Self>, request: Request<RequestBody>) -> HttpResponse {
        let id = RequestId::of(&request);
        let exchange = Arc::new(Exchange::new(
            id.to_string(),
            Payload::of(request.headers()),
        ));
        let peer = request.extensions().get::<Peer>().map(|peer| peer.remote);
        let signer = peer.zip(guard::claimed_key(request.headers(), request.uri()));
        let mut response = match self.call(request, &exchange).await {
            Ok(response) => response,
            Err(error) => error_response(error, &exchange),
        };
        if response.status() == StatusCode::FORBIDDEN
            && !exchange.is_authenticated()
            && let Some((remote, key)) = signer
        {
            self.shared.gateway.node().audit_rejection(&key, remote);
        }
        // s3s sets this status only for GET.
        if response.status() == StatusCode::OK && response.headers().contains_key(CONTENT_RANGE) {
            *response.status_mut() = StatusCode::PARTIAL_CONTENT;
        }
        object::add_actual_size(&mut response);
        object::unquote_etag(&mut response);
        escape_carriage_returns(&mut response);
        let id = HeaderValue::from_str(&exchange.id).expect("an id is hexadecimal");
        response.headers_mut().insert("x-amz-request-id", id);
        if let Some(name) = exchange.operation.get().cloned() {
            response.extensions_mut().insert(Operation(name.into()));
        }
        response
    }

    async fn call(
        &self,
        request: Request<RequestBody>,
        exchange: &Arc<Exchange>,
    ) -> Result<HttpResponse, S3Error> {
        let now_seconds = self.shared.gateway.env().clock.wall().0.div_euclid(1_000);
        let request = guard::admit(request, exchange, now_seconds).await?;
        let response = self.s3s.call(request).await.map_err(unencodable)?;
        let cause = exchange.cause_of(response.status());
        cause
            .or_else(|| explain(&response))
            .map_or(Ok(response), Err)
    }
}

/// Returns an error with a message in place of one that s3s has sent without. aws-cli would print
/// "Unknown" for it.
fn explain(response: &HttpResponse) -> Option<S3Error> {
    if response.status().is_success() {
        return None;
    }
    let xml = response.body().bytes()?;
    let start = str::from_utf8(&xml).ok()?.strip_suffix("</Code></Error>")?;
    let code = S3ErrorCode::from_bytes(start.rsplit_once("<Code>")?.1.as_bytes())?;
    let text = match code {
        S3ErrorCode::SignatureDoesNotMatch => {
            "the signature is wrong; check the secret key, and that no proxy changes the host name \
             or the path"
        }
        S3ErrorCode::InvalidBucketName => {
            "a bucket name has 3 to 63 lowercase letters, digits, hyphens and dots"
        }
        S3ErrorCode::KeyTooLongError => "a key has at most 1,024 bytes",
        S3ErrorCode::InvalidURI => "the path is not percent-encoded UTF-8",
        _ => return None,
    };
    Some(S3Error::with_message(code, text))
}

/// s3s writes a carriage return into XML as it is, and a parser would read it as a line feed, so as
/// part of another key; see `findings/s3s-carriage-return.sh`. The content of an object is never
/// changed: unlike XML, it has a `Content-Length` already.
fn escape_carriage_returns(response: &mut HttpResponse) {
    if !response.headers().contains_key(CONTENT_LENGTH)
        && let Some(xml) = response.body().bytes()
        && xml.contains(&b'\r')
    {
        let escaped = String::from_utf8_lossy(&xml).replace('\r', "&#13;");
        *response.body_mut() = escaped.into();
    }
}

fn error_response(mut error: S3Error, exchange: &Exchange) -> HttpResponse {
    error.set_request_id(exchange.id.as_str());
    let response = error.to_http_response();
    response.expect("encoding to memory cannot fail")
}

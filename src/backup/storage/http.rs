//! The HTTP client that `object_store` sends its requests through.

use crate::storage::connector::{Connector, STALL_TIMEOUT};
use async_trait::async_trait;
use http_body_util::BodyExt;
use hyper_util::client::legacy::{self, Client};
use hyper_util::rt::TokioExecutor;
use object_store::ClientOptions;
use object_store::client::{HttpClient, HttpConnector, HttpError, HttpErrorKind};
use object_store::client::{HttpRequest, HttpRequestBody, HttpResponse, HttpService};
use std::error::Error as _;
use std::io;
use std::time::Duration;
use tokio::time::timeout;

/// No response is larger than a pack.
const RESPONSE_BYTES_MAX: usize = 65 << 20;
/// A request may take as long as its body needs at this rate. TCP detects a stalled one earlier.
const UPLOAD_BYTES_PER_SECOND_MIN: u64 = 16 << 10;

/// A pool of HTTP/1.1 connections.
#[derive(Clone, Debug)]
pub struct HttpTransport(Client<Connector, HttpRequestBody>);

impl HttpTransport {
    pub fn new(connector: Connector) -> HttpTransport {
        HttpTransport(Client::builder(TokioExecutor::new()).build(connector))
    }

    fn send(&self, request: HttpRequest) -> legacy::ResponseFuture {
        self.0.request(request)
    }
}

impl HttpConnector for HttpTransport {
    fn connect(&self, _: &ClientOptions) -> object_store::Result<HttpClient> {
        Ok(HttpClient::new(self.clone()))
    }
}

#[async_trait]
impl HttpService for HttpTransport {
    /// Reads the entire response, so that its size is bounded and a broken one is retried.
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let upload_seconds = request.body().content_length() as u64 / UPLOAD_BYTES_PER_SECOND_MIN;
        let limit = STALL_TIMEOUT + Duration::from_secs(upload_seconds);
        let response = timeout(limit, self.send(request))
            .await
            .map_err(timed_out)?;
        let (head, mut body) = response.map_err(request_failed)?.into_parts();
        let mut bytes: Vec<u8> = Vec::new();
        while let Some(frame) = timeout(STALL_TIMEOUT, body.frame())
            .await
            .map_err(timed_out)?
        {
            let frame = frame.map_err(|error| HttpError::new(HttpErrorKind::Request, error))?;
            bytes.extend_from_slice(&frame.into_data().unwrap_or_default());
            if bytes.len() > RESPONSE_BYTES_MAX {
                let cause = io::Error::other("the response is too large");
                return Err(HttpError::new(HttpErrorKind::Decode, cause));
            }
        }
        Ok(HttpResponse::from_parts(head, bytes.into()))
    }
}

// Every request of a repository is idempotent, and `object_store` always retries the kind `Request`.
fn timed_out(_: tokio::time::error::Elapsed) -> HttpError {
    HttpError::new(
        HttpErrorKind::Request,
        io::Error::other("the server does not respond"),
    )
}

fn request_failed(error: legacy::Error) -> HttpError {
    // tokio-rustls reports a rejected certificate like this. A retry would not help.
    let cause = error
        .source()
        .and_then(|cause| cause.downcast_ref::<io::Error>());
    if cause.is_some_and(|cause| cause.kind() == io::ErrorKind::InvalidData) {
        return HttpError::new(HttpErrorKind::InvalidRequest, error);
    }
    HttpError::new(HttpErrorKind::Request, error)
}

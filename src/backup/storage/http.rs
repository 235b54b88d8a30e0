//! The HTTP client for all requests to S3.

use async_trait::async_trait;
use bytes::Bytes;
use dfs_web::{Connector, STALL_TIMEOUT};
use http::Response;
use http_body::Body as _;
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
/// More than 8 KiB of metadata can have. The default is 100.
const HEADERS_MAX: usize = 700;
/// A request may take as long as its body needs at this rate. TCP detects a stalled one earlier.
const UPLOAD_BYTES_PER_SECOND_MIN: u64 = 16 << 10;

/// A pool of HTTP/1.1 connections.
#[derive(Clone, Debug)]
pub struct HttpTransport(Client<Connector, HttpRequestBody>);

impl HttpTransport {
    pub fn new(connector: Connector) -> HttpTransport {
        let mut builder = Client::builder(TokioExecutor::new());
        HttpTransport(builder.http1_max_headers(HEADERS_MAX).build(connector))
    }

    /// Reads the entire response, so that its size is bounded and a broken one is retried.
    pub async fn fetch(
        &self,
        request: HttpRequest,
        bytes_max: usize,
    ) -> Result<Response<Bytes>, HttpError> {
        let upload_seconds = request.body().content_length() as u64 / UPLOAD_BYTES_PER_SECOND_MIN;
        let limit = STALL_TIMEOUT + Duration::from_secs(upload_seconds);
        let response = timeout(limit, self.send(request))
            .await
            .map_err(timed_out)?;
        let (head, mut body) = response.map_err(request_failed)?.into_parts();
        let declared = body.size_hint().lower().min(bytes_max as u64);
        let mut bytes = Vec::with_capacity(declared as usize);
        while let Some(frame) = timeout(STALL_TIMEOUT, body.frame())
            .await
            .map_err(timed_out)?
        {
            let frame = frame.map_err(|error| HttpError::new(HttpErrorKind::Request, error))?;
            bytes.extend_from_slice(&frame.into_data().unwrap_or_default());
            if bytes.len() > bytes_max {
                let cause = io::Error::other("the response is too large");
                return Err(HttpError::new(HttpErrorKind::Decode, cause));
            }
        }
        Ok(Response::from_parts(head, bytes.into()))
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
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let response = self.fetch(request, RESPONSE_BYTES_MAX).await?;
        Ok(response.map(Into::into))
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

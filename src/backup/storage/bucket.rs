//! Signed reads of a bucket, for imports. `object_store` supplies the settings, the credentials and
//! the signature. Its own requests cannot be used, because it normalises or rejects unusual keys.

use crate::storage::http::HttpTransport;
use crate::storage::s3::{configure, element, invalid, rejected, unanswered};
use bytes::Bytes;
use dfs_core::error::{Code, Error, Reason, Result};
use dfs_env::Env;
use dfs_web::Connector;
use http::{HeaderMap, Method, Request, Response, StatusCode};
use object_store::aws::{AmazonS3ConfigKey, AwsAuthorizer, AwsCredentialProvider};
use object_store::client::{HttpErrorKind, HttpRequestBody};

/// A bucket at the server that the `AWS_` environment variables name.
pub struct S3Bucket {
    /// Without a final `/`.
    url: String,
    region: String,
    credentials: AwsCredentialProvider,
    transport: HttpTransport,
}

impl S3Bucket {
    /// Reads the settings, and sends nothing.
    ///
    /// # Errors
    /// `usage` for an invalid name or variable; `denied` without credentials.
    pub fn new(env: Env, name: &str) -> Result<S3Bucket> {
        let transport = HttpTransport::new(Connector::new(env)?);
        let builder = configure(name, transport.clone())?;
        let setting = |key| builder.get_config_value(&key);
        let region = setting(AmazonS3ConfigKey::Region).unwrap_or_else(|| "us-east-1".into());
        let is_in_host = setting(AmazonS3ConfigKey::VirtualHostedStyleRequest)
            .is_some_and(|value| value.eq_ignore_ascii_case("true"));
        let endpoint =
            setting(AmazonS3ConfigKey::S3Endpoint).or(setting(AmazonS3ConfigKey::Endpoint));
        let url = match endpoint.as_deref().map(|url| url.trim_end_matches('/')) {
            Some(endpoint) if is_in_host => endpoint.to_owned(),
            Some(endpoint) => format!("{endpoint}/{name}"),
            None if is_in_host => format!("https://{name}.s3.{region}.amazonaws.com"),
            None => format!("https://s3.{region}.amazonaws.com/{name}"),
        };
        Ok(S3Bucket {
            url,
            region,
            credentials: builder.build().map_err(invalid)?.credentials().clone(),
            transport,
        })
    }

    /// Sends one request, and returns its successful response of at most `bytes_max`. `target` follows
    /// the bucket's URL, and is already percent-encoded. `verb` names the action in errors.
    ///
    /// # Errors
    /// `unavailable` if a retry may help; `conflict` for a failed condition; [`Reason::NoSuchEntry`]
    /// only if the server says `NoSuchKey`.
    pub async fn send(
        &self,
        verb: &str,
        method: Method,
        target: &str,
        headers: HeaderMap,
        bytes_max: usize,
    ) -> Result<Response<Bytes>> {
        let request = Request::builder()
            .method(method)
            .uri([&self.url, target].concat());
        let mut request = request.body(HttpRequestBody::empty()).map_err(invalid)?;
        *request.headers_mut() = headers;
        let credential = self.credentials.get_credential().await;
        let credential = credential.map_err(|error| unanswered("get credentials", &error))?;
        AwsAuthorizer::new(&credential, "s3", &self.region)
            .try_authorize(&mut request, None)
            .map_err(invalid)?;
        let response = self.transport.fetch(request, bytes_max).await;
        let response = response.map_err(|error| Error {
            code: match error.kind() {
                HttpErrorKind::Request => Code::Unavailable,
                _ => Code::Failed,
            },
            ..unanswered(verb, &error)
        })?;
        let status = response.status();
        if status.is_success() {
            return Ok(response);
        }
        let body = String::from_utf8_lossy(response.body());
        let mut error = rejected(verb, status.as_u16(), &body);
        match (status, element(&body, "Code")) {
            (StatusCode::NOT_FOUND, "NoSuchKey") => error.reason = Some(Reason::NoSuchEntry),
            (StatusCode::NOT_FOUND, _) => error.hint = Some("check the bucket's name".into()),
            (StatusCode::PRECONDITION_FAILED | StatusCode::RANGE_NOT_SATISFIABLE, _) => {
                error.code = Code::Conflict;
            }
            (StatusCode::NOT_IMPLEMENTED, _) => {
                error.code = Code::Failed;
                error.hint = None;
            }
            _ => {}
        }
        Err(error)
    }
}

//! Sends small requests. It follows no redirect, because that could lead to a server which no administrator
//! has named.

use crate::connector::Connector;
use bytes::Bytes;
use dfs_core::error::{Error, Result};
use dfs_env::Env;
use http::header::USER_AGENT;
use http::{HeaderValue, Request, Response, Uri};
use http_body_util::{BodyExt, Full, Limited};
use hyper_util::client::legacy::Client;
use hyper_util::rt::{TokioExecutor, TokioTimer};
use std::net::IpAddr;
use std::time::Duration;

/// The time for a whole request, with its connection.
const TIMEOUT: Duration = Duration::from_secs(10);
/// The longest body of a response. The keys of a provider take a few KiB.
const BODY_BYTES_MAX: usize = 1 << 20;
/// Shorter than the 5 s after which Node.js and Apache close a connection, so that no request races that.
const IDLE_TIMEOUT: Duration = Duration::from_secs(4);
const AGENT: &str = concat!("dfs/", env!("CARGO_PKG_VERSION"));

/// A pool of connections. Cloning is cheap.
#[derive(Clone)]
pub struct HttpClient(Client<Connector, Full<Bytes>>);

impl HttpClient {
    /// Creates a client. Fails like [`Connector::new`].
    pub fn new(env: Env) -> Result<HttpClient> {
        let mut builder = Client::builder(TokioExecutor::new());
        builder
            .pool_timer(TokioTimer::new())
            .pool_idle_timeout(IDLE_TIMEOUT);
        Ok(HttpClient(builder.build(Connector::new(env)?)))
    }

    /// Sends a request, and returns its response, whatever the status.
    ///
    /// # Errors
    /// `unavailable` unless a complete response of at most 1 MiB arrives within 10 s.
    pub async fn send(&self, mut request: Request<Bytes>) -> Result<Response<Bytes>> {
        let host = request
            .uri()
            .authority()
            .map_or("", |it| it.as_str())
            .to_owned();
        (request.headers_mut()).insert(USER_AGENT, HeaderValue::from_static(AGENT));
        let exchange = async {
            let response = self.0.request(request.map(Full::new)).await;
            let (head, body) = response.map_err(|error| cause(&error))?.into_parts();
            let body = Limited::new(body, BODY_BYTES_MAX).collect().await;
            Ok(Response::from_parts(
                head,
                body.map_err(|error| cause(&*error))?.to_bytes(),
            ))
        };
        let result = tokio::time::timeout(TIMEOUT, exchange).await;
        let result = result.unwrap_or_else(|_| Err(format!("timed out after {TIMEOUT:?}")));
        result.map_err(|why| Error::unavailable(format!("no response from {host} ({why})")))
    }
}

/// Parses an `http` or `https` URL without a user name.
///
/// # Errors
/// `usage`, which does not quote the text.
pub fn parse_url(text: &str) -> Result<Uri> {
    let is_valid = |url: &Uri| {
        matches!(url.scheme_str(), Some("http" | "https"))
            && url.host().is_some_and(|host| !host.is_empty())
            && url.authority().is_some_and(|it| !it.as_str().contains('@'))
    };
    text.parse().ok().filter(is_valid).ok_or_else(|| {
        Error::usage("the URL is not valid")
            .hint("write it as https://HOST/PATH, without a user name")
    })
}

/// Checks that only the named server can read and answer requests to a URL.
///
/// # Errors
/// `usage` unless it has the scheme `https`, or names this machine.
pub fn ensure_private(text: &str) -> Result<Uri> {
    let url = parse_url(text)?;
    let host = url.host().unwrap_or_default();
    let address = host.trim_matches(['[', ']']).parse::<IpAddr>();
    let is_local = host == "localhost" || address.is_ok_and(|it| it.is_loopback());
    if url.scheme_str() == Some("https") || is_local {
        return Ok(url);
    }
    let why = format!("others on the network could forge the responses of http://{host}");
    Err(Error::usage(why).hint("use https; SSL_CERT_FILE names a private CA"))
}

/// Returns the innermost cause, because the outer ones only name layers of the client.
fn cause(mut error: &(dyn std::error::Error + 'static)) -> String {
    while let Some(source) = error.source() {
        error = source;
    }
    error.to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn plain_http_is_private_only_on_this_machine() {
        for url in [
            "https://a.example",
            "http://localhost:1/x",
            "http://127.0.0.9",
            "http://[::1]:1",
        ] {
            assert!(ensure_private(url).is_ok(), "{url}");
        }
        for url in [
            "http://localhost.example",
            "http://10.0.0.1",
            "https://u:p@a.example",
            "ftp://localhost",
            "a.example",
            "",
        ] {
            assert!(ensure_private(url).is_err(), "{url}");
        }
    }
}

//! Pure: the settings of the S3 gateway and the HTTP API, and their values.

use crate::error::{Error, Result};
use crate::types::DfsPath;
use std::net::SocketAddr;
use std::path::PathBuf;

/// The keys of the `[server]` table that concern the gateways. `None` or empty means not set.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct GatewayConfig {
    /// `http`: the TCP address of the HTTP API; `None`: it is off.
    pub http: Option<SocketAddr>,
    /// `s3`: the TCP address of the S3 gateway; `None`: it is off.
    pub s3: Option<SocketAddr>,
    /// `tls_cert` and `tls_key`: PEM files for both gateways; `None`: they speak plain HTTP.
    pub tls_cert: Option<PathBuf>,
    pub tls_key: Option<PathBuf>,
    /// `s3_directory`: the directory whose subdirectories are the buckets; `None`: `/s3`.
    pub s3_directory: Option<DfsPath>,
    /// `s3_domains`: a request to the host `BUCKET.DOMAIN` addresses that bucket.
    pub s3_domains: Vec<String>,
    /// `cors_origins`: the origins of the web pages that may call the gateways; `*` for all.
    pub cors_origins: Vec<String>,
}

impl GatewayConfig {
    /// Returns the directory whose subdirectories are the buckets.
    pub fn buckets(&self) -> DfsPath {
        let default = || DfsPath::parse("/s3").expect("it is a valid path");
        self.s3_directory.clone().unwrap_or_else(default)
    }
}

/// Parses the address of a gateway. It must be numeric, and has no default port.
///
/// # Errors
/// `usage` if the text is not `ADDR:PORT`.
pub fn gateway_address(text: &str) -> Result<SocketAddr> {
    text.parse().map_err(|_| {
        Error::usage(format!(
            "bad listen address `{text}` (not an IP address with a port)"
        ))
        .hint("write it as 127.0.0.1:7480, [::]:7480, or 127.0.0.1:0 for a free port")
    })
}

/// Parses a list of host names.
pub(super) fn domains(text: &str) -> Result<Vec<String>> {
    let parse = |domain: &str| {
        if is_host(domain) && !domain.contains(':') {
            Ok(domain.to_ascii_lowercase())
        } else {
            Err(
                Error::usage(format!("bad domain `{domain}` (not a host name)"))
                    .hint("write it as s3.example.com, without a scheme or port"),
            )
        }
    };
    items(text).map(parse).collect()
}

/// Parses a list of origins. A browser sends exactly `SCHEME://HOST[:PORT]`, so one with a path
/// would never match.
pub(super) fn origins(text: &str) -> Result<Vec<String>> {
    let parse = |origin: &str| {
        let host = origin.split_once("://").map(|(_, host)| host);
        if origin == "*" || (origin.is_ascii() && host.is_some_and(is_host)) {
            Ok(origin.to_ascii_lowercase())
        } else {
            Err(
                Error::usage(format!("bad origin `{origin}` (not SCHEME://HOST[:PORT])"))
                    .hint("write it as https://app.example.com, or * for all"),
            )
        }
    };
    items(text).map(parse).collect()
}

fn items(text: &str) -> impl Iterator<Item = &str> {
    text.split(',').map(str::trim).filter(|it| !it.is_empty())
}

fn is_host(text: &str) -> bool {
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || "-._:[]".contains(c);
    !text.is_empty() && !text.starts_with('.') && text.chars().all(is_allowed)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_that_could_never_match_are_rejected() {
        assert_eq!(domains("S3.test, b").unwrap(), ["s3.test", "b"]);
        assert_eq!(origins("*,http://a:80").unwrap(), ["*", "http://a:80"]);
        for bad in ["https://s3.test", ".s3.test", "*.s3.test", "s3.test:80"] {
            assert!(domains(bad).is_err(), "{bad}");
        }
        for bad in ["a.test", "https://a.test/", "https://*.test", "https://"] {
            assert!(origins(bad).is_err(), "{bad}");
        }
        for bad in ["7480", "127.0.0.1", "localhost:7480"] {
            assert!(gateway_address(bad).is_err(), "{bad}");
        }
    }
}

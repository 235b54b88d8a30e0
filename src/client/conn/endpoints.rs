//! Parses and resolves the `HOST:PORT` endpoints that a client is given.

use dfs_core::error::{Error, Result};
use dfs_env::Env;
use std::net::SocketAddr;

/// Maximum number of addresses tried for one host name.
const ADDRESSES_PER_NAME_MAX: usize = 8;

/// One `HOST:PORT`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum HostPort {
    Address(SocketAddr),
    Name(String),
}

impl std::fmt::Display for HostPort {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            HostPort::Address(address) => address.fmt(f),
            HostPort::Name(name) => name.fmt(f),
        }
    }
}

impl HostPort {
    /// Parses one `HOST[:PORT]`.
    ///
    /// # Errors
    /// `usage`, saying why it is malformed.
    pub(crate) fn parse(text: &str) -> Result<HostPort> {
        let address = dfs_core::config::address(text)?;
        Ok((address.parse()).map_or(HostPort::Name(address), HostPort::Address))
    }

    /// Returns the socket addresses to try, in order.
    pub(crate) async fn resolve(&self, env: &Env) -> Result<Vec<SocketAddr>> {
        match self {
            HostPort::Address(address) => Ok(vec![*address]),
            HostPort::Name(name) => dfs_net::resolve_all(env, name, ADDRESSES_PER_NAME_MAX).await,
        }
    }
}

/// Parses a list of `HOST:PORT` and removes duplicates. IP addresses are sorted before host names,
/// so that a broken resolver delays only clients that need it.
///
/// # Errors
/// `usage` for an empty list or a malformed item.
pub(crate) fn parse_all(endpoints: &[String]) -> Result<Vec<HostPort>> {
    let mut targets = Vec::new();
    for text in endpoints {
        let target = HostPort::parse(text.trim())?;
        if !targets.contains(&target) {
            targets.push(target);
        }
    }
    if targets.is_empty() {
        return Err(
            Error::usage("no cluster address is known").hint("name one with --cluster HOST:PORT")
        );
    }
    targets.sort_by_key(|target| matches!(target, HostPort::Name(_)));
    Ok(targets)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn all(list: &[&str]) -> Result<Vec<HostPort>> {
        parse_all(&list.iter().map(|text| text.to_string()).collect::<Vec<_>>())
    }

    #[test]
    fn addresses_are_deduplicated_and_sorted_before_names() {
        let targets = all(&[
            "node-1:7400",
            "127.0.0.1:7400",
            "[::1]:7400",
            "127.0.0.1:7400",
        ]);
        let targets = targets.unwrap();
        assert_eq!(targets.len(), 3);
        assert_eq!(targets[2], HostPort::Name("node-1:7400".into()));
    }

    #[test]
    fn malformed_addresses_are_rejected() {
        for bad in ["", ":7400", "node:x", "node:70000", "a b:1"] {
            let error = all(&[bad]).unwrap_err();
            assert_eq!(error.code, dfs_core::error::Code::Usage, "{bad}");
        }
        assert!(all(&[]).unwrap_err().hint.unwrap().contains("--cluster"));
    }
}

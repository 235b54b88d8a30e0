//! Resolves `HOST:PORT` to socket addresses, for clients and nodes. Host names go to the system's
//! resolver on the blocking pool; IP addresses need no lookup.

use crate::socket::local_ip_for;
use dfs_core::error::{Error, Result};
use dfs_env::Env;
use std::net::{SocketAddr, ToSocketAddrs};

/// Resolves a `HOST:PORT` to the first address of [`resolve_all`].
///
/// # Errors
/// As for [`resolve_all`].
pub async fn resolve(env: &Env, address: &str) -> Result<SocketAddr> {
    Ok(resolve_all(env, address, usize::MAX).await?[0])
}

/// Resolves a `HOST:PORT` to at least one and at most `limit` addresses. Those to which this
/// machine has a route come first, and among them IPv4 addresses, because most clusters use IPv4.
///
/// # Errors
/// `unavailable`, naming `address`, if the lookup fails or finds no address.
pub async fn resolve_all(env: &Env, address: &str, limit: usize) -> Result<Vec<SocketAddr>> {
    if let Ok(literal) = address.parse() {
        return Ok(vec![literal]);
    }
    let name = address.to_owned();
    env.run_blocking(move || {
        let found = name.to_socket_addrs().map_err(|e| {
            Error::unavailable(format!("cannot resolve the host name ({e})")).at(&name)
        })?;
        let mut found: Vec<_> = found.collect();
        found.sort_by_cached_key(|to| (local_ip_for(*to).is_none(), to.is_ipv6()));
        found.truncate(limit);
        if found.is_empty() {
            return Err(Error::unavailable("the host name has no addresses").at(&name));
        }
        Ok(found)
    })
    .await
}

//! Pure: parses and range-checks setting values such as addresses, failure domains and sizes. Used
//! by the settings table and by `cmd` for the corresponding arguments.

use crate::config::units::{exact_size, parse_duration, parse_size};
use crate::error::{Error, Result};
use crate::limits::{FAILURE_DOMAIN_BYTES_MAX, FAILURES_DEFAULT, FAILURES_MAX};
use crate::types::NodeId;
use std::net::{Ipv6Addr, SocketAddr};
use std::time::Duration;

/// The port of an address that names none.
const PORT_DEFAULT: u16 = 7440;
/// Length limit of a node's name: that of a host name on Linux.
const NODE_NAME_BYTES_MAX: usize = 64;

/// Parses `HOST[:PORT][,HOST[:PORT]…]`.
///
/// # Errors
/// `usage` if the list is empty or an item is not an address.
pub fn addresses(text: &str) -> Result<Vec<String>> {
    text.split(',').map(|one| address(one.trim())).collect()
}

/// Parses `HOST[:PORT]` and returns `HOST:PORT`. The host name is resolved later, when it is used.
///
/// # Errors
/// `usage`, saying why the text is not an address.
pub fn address(text: &str) -> Result<String> {
    let why = match split_address(text) {
        Ok((_, 0)) => BAD_PORT,
        Ok((host, port)) => return Ok(format!("{host}:{port}")),
        Err(why) => why,
    };
    Err(Error::usage(format!("bad address `{text}` ({why})"))
        .hint("write it as HOST or HOST:PORT, an IPv6 address as ::1 or [::1]:7440"))
}

/// Parses the address at which others reach a node.
///
/// # Errors
/// `usage` if the text is not an address, or is a wildcard.
pub fn advertise(text: &str) -> Result<String> {
    let address = address(text)?;
    match address.parse::<SocketAddr>() {
        Ok(at) if at.ip().is_unspecified() => Err(Error::usage(format!(
            "bad address `{text}` (others cannot connect to a wildcard)"
        ))
        .hint("advertise one address of this machine; wildcards are for --listen")),
        _ => Ok(address),
    }
}

/// Parses the listen address. It must be numeric, so that startup does not need a resolver.
///
/// # Errors
/// `usage` if the text is not `ADDR[:PORT]`.
pub fn listen(text: &str) -> Result<SocketAddr> {
    let parsed = split_address(text).and_then(|(host, port)| {
        let numeric = format!("{host}:{port}").parse();
        numeric.map_err(|_| "not an IP address")
    });
    parsed.map_err(|why| {
        Error::usage(format!("bad listen address `{text}` ({why})"))
            .hint("write it as 10.0.0.1, [::]:7440, or 127.0.0.1:0 for a free port")
    })
}

const BAD_PORT: &str = "the port is not a number from 1 to 65535";

/// Splits an address into its host, with brackets if it is IPv6, and its port. The error is the
/// cause.
fn split_address(text: &str) -> Result<(String, u16), &'static str> {
    if text.parse::<Ipv6Addr>().is_ok() {
        return Ok((format!("[{text}]"), PORT_DEFAULT));
    }
    let (host, port) = match text.rsplit_once(':').filter(|_| !text.ends_with(']')) {
        Some((host, port)) => (host, port.parse().map_err(|_| BAD_PORT)?),
        None => (text, PORT_DEFAULT),
    };
    // The resolver would take a lone number for an IPv4 address, but it is meant as a port.
    if host.bytes().all(|byte| byte.is_ascii_digit()) {
        return Err("no host");
    }
    let is_valid = match host.strip_prefix('[').and_then(|it| it.strip_suffix(']')) {
        // An interface may follow a link-local address.
        Some(inner) => (inner.split('%').next()).is_some_and(|ip| ip.parse::<Ipv6Addr>().is_ok()),
        None => !host.contains([':', '[', ']', '/']),
    };
    if is_valid && !host.contains(char::is_whitespace) {
        Ok((host.to_owned(), port))
    } else {
        Err("not a host name or IP address")
    }
}

/// Converts a TOML value to its command-line form. Lists become comma-separated.
pub fn value_text(value: &toml::Value) -> Result<String> {
    match value {
        toml::Value::String(text) => Ok(text.clone()),
        toml::Value::Integer(number) => Ok(number.to_string()),
        toml::Value::Boolean(value) => Ok(value.to_string()),
        toml::Value::Array(items) => {
            let items: Result<Vec<String>> = items.iter().map(value_text).collect();
            Ok(items?.join(","))
        }
        other => Err(Error::usage(format!("bad value ({})", other.type_str()))
            .hint("write a string, an integer or a boolean")),
    }
}

/// Parses a list of absolute paths, separated by commas.
pub fn directories(text: &str) -> Result<Vec<std::path::PathBuf>> {
    let parse = |path: &str| {
        if path.starts_with('/') {
            Ok(path.into())
        } else {
            Err(
                Error::usage(format!("bad directory `{path}` (not an absolute path)"))
                    .hint("write a list of absolute paths that contain no comma"),
            )
        }
    };
    let paths = text.split(',').map(str::trim);
    paths.filter(|path| !path.is_empty()).map(parse).collect()
}

/// Parses a size within inclusive bounds.
pub fn size_between(text: &str, min: u64, max: u64) -> Result<u64> {
    let size = parse_size(text)?;
    if (min..=max).contains(&size) {
        return Ok(size);
    }
    let min = exact_size(min);
    let max = exact_size(max);
    Err(
        Error::usage(format!("bad size `{text}` (not from {min} to {max})"))
            .hint("choose a size inside these bounds"),
    )
}

/// Parses a node's capacity in bytes. Zero is rejected: to keep chunks off a node, set its weight
/// to 0, which can be changed later.
///
/// # Errors
/// `usage` for an invalid size or zero.
pub fn capacity(text: &str) -> Result<u64> {
    match parse_size(text)? {
        0 => Err(Error::usage(format!("bad capacity `{text}` (zero)")).hint(
            "omit it to use the size of the file system; for a node without chunks run `dfs \
             node weight N 0` after it has joined",
        )),
        bytes => Ok(bytes),
    }
}

/// Parses a nonzero duration.
pub fn positive_duration(text: &str) -> Result<Duration> {
    let duration = parse_duration(text)?;
    if duration.is_zero() {
        return Err(Error::usage(format!("bad duration `{text}` (zero)"))
            .hint("choose a longer one, such as 30s"));
    }
    Ok(duration)
}

/// Parses the id of a node.
pub fn node_id(text: &str) -> Result<NodeId> {
    text.parse().map(NodeId).map_err(|_| {
        Error::usage(format!("bad node id `{text}` (not a whole number)"))
            .hint("`dfs node ls` shows the ids")
    })
}

/// Parses a non-negative integer.
pub fn count(text: &str) -> Result<u32> {
    text.parse().map_err(|_| {
        Error::usage(format!("bad number `{text}` (not a whole number)")).hint("write digits only")
    })
}

/// Parses an integer from 0 to `max`.
pub fn count_up_to(text: &str, max: u32) -> Result<u32> {
    match count(text)? {
        count if count <= max => Ok(count),
        _ => Err(
            Error::usage(format!("bad number `{text}` (more than {max})"))
                .hint("choose a smaller one"),
        ),
    }
}

/// Parses a number of worker threads.
pub fn workers(text: &str) -> Result<u32> {
    /// More than any server has processors.
    const WORKERS_MAX: u32 = 1_024;
    let count = count(text).ok().filter(|it| (1..=WORKERS_MAX).contains(it));
    count.ok_or_else(|| Error::usage(format!("expected 1 to {WORKERS_MAX} threads")))
}

/// Parses a node's own number of node failures to tolerate. Only `dfs config set` goes beyond the
/// default, because it checks the nodes and changes the redundancy of `/`.
pub fn failures(text: &str) -> Result<u32> {
    match count(text)? {
        count @ 1..=FAILURES_DEFAULT => Ok(count),
        FAILURES_MAX => Err(Error::usage("a single node cannot ask for three failures")
            .hint("run `dfs config set max_failures 3` once the cluster has seven nodes")),
        _ => Err(Error::usage(format!("bad number of failures `{text}`")).hint("write 1 or 2")),
    }
}

/// Converts a duration to milliseconds, saturating.
pub fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

/// The congestion control of a sender. The two ends of a connection need not agree.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Congestion {
    /// Cubic that ignores random loss, starts with a larger window and limits its queue.
    #[default]
    LossTolerant,
    /// Plain Cubic (RFC 8312).
    Cubic,
}

/// Parses the name of a [`Congestion`] control.
pub fn congestion(text: &str) -> Result<Congestion> {
    match text {
        "loss-tolerant" => Ok(Congestion::LossTolerant),
        "cubic" => Ok(Congestion::Cubic),
        _ => Err(Error::usage(format!("unknown congestion control `{text}`"))
            .hint("use loss-tolerant or cubic")),
    }
}

/// Parses `yes` or `no`.
pub fn yes_or_no(text: &str) -> Result<bool> {
    match text {
        "yes" | "true" | "1" => Ok(true),
        "no" | "false" | "0" => Ok(false),
        _ => Err(
            Error::usage(format!("bad value `{text}` (neither yes nor no)"))
                .hint("write \"yes\" or \"no\""),
        ),
    }
}

/// Validates a node's name. A number would be taken for a node id, and a comma separates nodes in
/// a list.
///
/// # Errors
/// `usage`, with the rules.
pub fn node_name(text: &str) -> Result<String> {
    if text.len() > NODE_NAME_BYTES_MAX
        || text.bytes().all(|byte| byte.is_ascii_digit())
        || text.contains(|c: char| c.is_control() || c == ',')
    {
        return Err(Error::usage(
            "bad node name (1 to 64 bytes, not only digits, no `,`, no control characters)",
        )
        .hint("use a short name such as `store-3`"));
    }
    Ok(text.into())
}

/// Validates a zone or rack name. Names are compared and displayed, so they must be short and free
/// of control characters.
pub fn failure_domain(text: &str) -> Result<String> {
    if text.is_empty()
        || text.len() > FAILURE_DOMAIN_BYTES_MAX
        || text.contains(|c: char| c.is_control() || c == '/')
    {
        return Err(Error::usage(
            "bad zone or rack (1 to 64 bytes, no `/`, no control characters)",
        )
        .hint("use a short name such as `rack-12`"));
    }
    Ok(text.into())
}

//! Pure: parses and range-checks setting values such as addresses, failure domains and sizes. Used
//! by the settings table and by `cmd` for the corresponding arguments.

use crate::config::units::{exact_size, parse_duration, parse_size};
use crate::error::{Error, Result};
use crate::limits::FAILURE_DOMAIN_BYTES_MAX;
use std::net::SocketAddr;
use std::time::Duration;

/// Parses `HOST:PORT[,HOST:PORT…]`.
///
/// # Errors
/// `usage` if the list is empty or an item is not an address.
pub fn addresses(text: &str) -> Result<Vec<String>> {
    text.split(',').map(|one| address(one.trim())).collect()
}

/// Validates `HOST:PORT`. The host name is resolved later, when it is used.
pub fn address(text: &str) -> Result<String> {
    let reject = |why: &str| {
        Err(Error::usage(format!("bad address `{text}` ({why})"))
            .hint("write it as HOST:PORT, an IPv6 address as [::1]:7440"))
    };
    let Some((host, port)) = text.rsplit_once(':') else {
        return reject("no port");
    };
    if host.is_empty() || host.contains(char::is_whitespace) {
        return reject("no host");
    }
    if host.contains(':') && !(host.starts_with('[') && host.ends_with(']')) {
        return reject("an IPv6 address needs brackets");
    }
    match port.parse::<u16>() {
        Ok(port) if port > 0 => Ok(text.into()),
        _ => reject("the port is not a number from 1 to 65535"),
    }
}

/// Parses the listen address. It must be numeric, so that startup does not need a resolver.
///
/// # Errors
/// `usage` if the text is not `ADDR:PORT`.
pub fn listen(text: &str) -> Result<SocketAddr> {
    text.parse().map_err(|_| {
        Error::usage(format!("bad listen address `{text}` (not ADDR:PORT)"))
            .hint("write it as 0.0.0.0:7440, [::]:7440 or 127.0.0.1:0 for a free port")
    })
}

/// Converts a TOML value to its command-line form. Lists become comma-separated.
pub fn value_text(value: &toml::Value) -> Result<String> {
    match value {
        toml::Value::String(text) => Ok(text.clone()),
        toml::Value::Integer(number) => Ok(number.to_string()),
        toml::Value::Array(items) => {
            let items: Result<Vec<String>> = items.iter().map(value_text).collect();
            Ok(items?.join(","))
        }
        other => Err(Error::usage(format!("bad value ({})", other.type_str()))
            .hint("write a string or an integer")),
    }
}

/// Parses a size within inclusive bounds.
pub fn size_between(text: &str, min: u64, max: u64) -> Result<u64> {
    let size = parse_size(text)?;
    if (min..=max).contains(&size) {
        return Ok(size);
    }
    let (min, max) = (exact_size(min), exact_size(max));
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

/// Converts a duration to milliseconds, saturating.
pub fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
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

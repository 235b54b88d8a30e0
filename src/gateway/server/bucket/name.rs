//! Pure: the names that a new bucket may have.

use dfs_client::{Error, Result};
use std::net::IpAddr;

/// Checks that S3 can address a bucket with this name.
///
/// # Errors
/// `usage` if it cannot.
pub fn check_name(name: &str) -> Result<()> {
    let is_label = |label: &str| {
        let is_valid = |c| matches!(c, 'a'..='z' | '0'..='9' | '-');
        !label.is_empty() && label.chars().all(is_valid) && label.trim_matches('-') == label
    };
    if (3..=63).contains(&name.len())
        && name.split('.').all(is_label)
        && !name.starts_with("xn--")
        && name.parse::<IpAddr>().is_err()
    {
        return Ok(());
    }
    let why =
        "a bucket name has 3 to 63 lowercase letters, digits, hyphens and dots, like a host name";
    Err(Error::usage(why).hint("choose another"))
}

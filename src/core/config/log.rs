//! The format of a node's log.

use crate::error::{Error, Result};

/// How a node writes its log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum LogFormat {
    #[default]
    Text,
    /// One JSON object per line.
    Json,
}

/// Parses the name of a [`LogFormat`].
///
/// # Errors
/// `usage`, with the valid names.
pub fn log_format(text: &str) -> Result<LogFormat> {
    match text {
        "text" => Ok(LogFormat::Text),
        "json" => Ok(LogFormat::Json),
        _ => Err(Error::usage(format!("unknown log format `{text}`")).hint("use text or json")),
    }
}

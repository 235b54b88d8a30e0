//! Sets up the log on standard error.

use crate::args::globals::Globals;
use crate::support::context::env_var;
use crate::support::runtime::log_limit::RateLimited;
use crate::support::runtime::log_writer::LogWriter;
use dfs_core::config::LogFormat;
use dfs_core::text::Escaped;
use tracing_subscriber::EnvFilter;
use tracing_subscriber::field::RecordFields;
use tracing_subscriber::fmt::FormatFields;
use tracing_subscriber::fmt::format::{DefaultFields, Writer};
use tracing_subscriber::fmt::writer::BoxMakeWriter;

/// Returns the log filter: `info` for a server and warnings for a client, unless `-q` or `-v` select
/// another level. With `--json` a client logs nothing by default, so that scripts find only error
/// documents on standard error.
///
/// `-v` does not raise the level of libraries; `DFS_LOG` can. openraft dumps internal state at
/// `info`, warns about every heartbeat to a node that is down, and logs a message for a destroyed
/// replica as an error. s3s logs every rejected request, such as one for a missing key, as an error.
fn default_filter(serving: bool, quiet: bool, verbose: u8, json: bool) -> String {
    let level = match (serving, quiet, verbose) {
        (false, true, _) => return "off".into(),
        (false, _, 0) if json => return "off".into(),
        (true, true, _) | (false, _, 0 | 1) => "warn",
        (true, _, 0) => "info",
        (true, _, 1) | (false, _, 2) => "debug",
        _ => "trace",
    };
    let libraries = if serving {
        "warn,openraft=error,openraft::raft::raft_inner=off,s3s=off"
    } else {
        "error"
    };
    format!("dfs={level},{libraries}")
}

/// The kind of process that logs.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Log {
    Client,
    /// Its errors are not limited, because some say where a file's content was saved.
    Mount,
    Node(LogFormat),
}

/// Returns the way to standard error. A node does not wait for it, unless it cannot start a thread.
fn writer(kind: Log) -> BoxMakeWriter {
    if matches!(kind, Log::Node(_))
        && let Ok(writer) = LogWriter::start(std::io::stderr())
    {
        return BoxMakeWriter::new(writer);
    }
    BoxMakeWriter::new(std::io::stderr)
}

/// Escapes the message and the fields of a text line, so that a file name cannot forge another line.
struct EscapedFields;

impl<'w> FormatFields<'w> for EscapedFields {
    fn format_fields<R: RecordFields>(&self, mut out: Writer<'w>, fields: R) -> std::fmt::Result {
        // Large enough for the fields of a request's span.
        let mut text = String::with_capacity(64);
        DefaultFields::new().format_fields(Writer::new(&mut text), fields)?;
        write!(out, "{}", Escaped::always(&text))
    }
}

/// Sets up logging to standard error. `DFS_LOG` replaces the default filter.
pub fn init_logging(globals: &Globals, kind: Log) {
    let serving = kind != Log::Client;
    let level = default_filter(serving, globals.quiet, globals.verbose, globals.json);
    let env_filter = env_var("DFS_LOG").and_then(|text| text.parse::<EnvFilter>().ok());
    let colour = std::io::IsTerminal::is_terminal(&std::io::stderr())
        && env_var("NO_COLOR").is_none_or(|value| value.is_empty());
    let log = tracing_subscriber::fmt()
        .with_env_filter(env_filter.unwrap_or_else(|| EnvFilter::new(level)))
        .fmt_fields(EscapedFields)
        .with_ansi(colour)
        .with_target(false)
        // The subscriber would panic if standard error cannot be written.
        .log_internal_errors(false)
        .with_writer(writer(kind));
    // A second initialization in the same process (tests) keeps the first subscriber.
    let _ = match kind {
        Log::Client => log.without_time().try_init(),
        Log::Mount => log.map_event_format(RateLimited::warnings).try_init(),
        Log::Node(LogFormat::Text) => log
            .map_event_format(|format| RateLimited::new(format, false))
            .try_init(),
        Log::Node(LogFormat::Json) => log
            .json()
            .flatten_event(true)
            .with_span_list(false)
            .map_event_format(|format| RateLimited::new(format, true))
            .try_init(),
    };
    if kind == Log::Node(LogFormat::Json) {
        // The default hook writes plain text, which a collector of JSON lines would reject.
        std::panic::set_hook(Box::new(|panic| tracing::error!("{panic}")));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tracing::Level;

    #[test]
    fn a_verbose_server_logs_more_of_dfs_but_not_of_openraft() {
        for verbose in 0..4 {
            let filter = EnvFilter::new(default_filter(true, false, verbose, false));
            let subscriber = tracing_subscriber::fmt().with_env_filter(filter).finish();
            tracing::subscriber::with_default(subscriber, || {
                let own = tracing::enabled!(target: "dfs_node::txn", Level::DEBUG);
                assert_eq!(own, verbose > 0);
                assert!(!tracing::enabled!(target: "openraft::core", Level::WARN));
            });
        }
    }
}

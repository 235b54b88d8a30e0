//! `dfs cat`: writes file contents, and nothing else, to standard output, even with `--json`.

use crate::args::globals::{ContentFlags, ReadFlag};
use crate::args::paths;
use crate::args::transfer::RateFlag;
use crate::output::error::{Failure, Outcome};
use crate::support::context::Context;
use crate::support::operands::expand::expand_all;
use crate::support::operands::items::{Items, parse_paths};
use crate::support::operands::past::AtFlag;
use dfs_client::{Client, GetOptions, NoProgress};
use dfs_core::types::DfsPath;
use std::io;
use std::pin::Pin;
use std::task::{Context as Poller, Poll};
use tokio::io::{AsyncWrite, AsyncWriteExt};

const EXAMPLES: &str = "\
# Print a file
dfs cat /app/config.toml

# Print the first 100 bytes of version 2
dfs cat --version 2 --range 0-99 /app/config.toml

# Print a file from the last snapshot before noon
dfs cat --at 2027-01-31T12:00:00Z /app/config.toml

# Print all logs of a directory, following links
dfs cat -L '/logs/*.log'

# Unpack an archive without saving it first
dfs cat /src.tar.gz | tar -xz";

/// Print the contents of files to standard output
///
/// Every byte is verified before it is printed, and holes are printed as zeros. Each file is one
/// version, even if it is renamed, replaced or removed meanwhile. A symbolic link is an error
/// without -L.
#[derive(clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    #[command(flatten)]
    content: ContentFlags,
    /// Follow symbolic links, within the cluster
    #[arg(short = 'L', long)]
    dereference: bool,
    #[command(flatten)]
    rate: RateFlag,
    #[command(flatten)]
    at: AtFlag,
    #[command(flatten)]
    read: ReadFlag,
    /// Remote files or quoted patterns, printed one after another
    #[arg(value_name = "REMOTE", required = true, value_parser = paths::remote())]
    paths: Vec<String>,
}

pub async fn run(args: Args, cx: &Context) -> Outcome {
    let paths = parse_paths(&args.paths)?;
    let mut past = args.at.parse(cx)?;
    let client = cx.connect().await?;
    let options = GetOptions {
        version: args.content.version,
        range: args.content.half_open(),
        level: args.read.level(),
        window_bytes: cx.window_bytes(),
        follow_links: args.dereference,
        bytes_per_second: args.rate.bwlimit,
        ..GetOptions::default()
    };
    let paths = past.resolve(cx, &client, paths).await?;
    let paths = expand_all(cx, &client, &paths, options.level).await?;
    write_all_files(cx, &client, &paths, &options).await
}

/// Writes the files to standard output, one after another.
///
/// # Errors
/// See [`Items::record`]. A closed pipe ends the command without a message.
pub async fn write_all_files(
    cx: &Context,
    client: &Client,
    paths: &[DfsPath],
    options: &GetOptions,
) -> Outcome {
    let mut out = PipeWatcher::stdout();
    let mut items = Items::new(paths.len(), cx);
    for path in paths {
        let written = client
            .files()
            .cat(path, &mut out, options, &NoProgress)
            .await;
        let written = match written {
            Err(_) if out.closed => return Err(Failure::PipeClosed),
            written => written.map_err(|e| Failure::Error(e.at(path))),
        };
        items.record(written)?;
    }
    out.flush().await.map_err(Failure::output)?;
    items.finish()
}

/// A writer that records a broken pipe, so that the caller can exit without a message.
pub(crate) struct PipeWatcher<W> {
    inner: W,
    pub(crate) closed: bool,
}

impl PipeWatcher<tokio::io::Stdout> {
    pub(crate) fn stdout() -> Self {
        PipeWatcher {
            inner: tokio::io::stdout(),
            closed: false,
        }
    }
}

impl<W> PipeWatcher<W> {
    fn record<T>(&mut self, polled: Poll<io::Result<T>>) -> Poll<io::Result<T>> {
        if let Poll::Ready(Err(error)) = &polled {
            self.closed |= error.kind() == io::ErrorKind::BrokenPipe;
        }
        polled
    }
}

impl<W: AsyncWrite + Unpin> AsyncWrite for PipeWatcher<W> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Poller<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let polled = Pin::new(&mut self.inner).poll_write(cx, bytes);
        self.record(polled)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Poller<'_>) -> Poll<io::Result<()>> {
        let polled = Pin::new(&mut self.inner).poll_flush(cx);
        self.record(polled)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Poller<'_>) -> Poll<io::Result<()>> {
        let polled = Pin::new(&mut self.inner).poll_shutdown(cx);
        self.record(polled)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::FutureExt;

    #[test]
    fn a_broken_pipe_is_recorded() {
        let (ours, theirs) = tokio::io::duplex(16);
        let mut out = PipeWatcher {
            inner: ours,
            closed: false,
        };
        out.write_all(b"x").now_or_never().unwrap().unwrap();
        assert!(!out.closed);
        drop(theirs);
        assert!(out.write_all(b"x").now_or_never().unwrap().is_err());
        assert!(out.closed);
    }
}

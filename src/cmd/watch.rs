//! `dfs watch`: prints the changes of a directory or file as they happen.

use crate::args::paths;
use crate::output::error::{Outcome, print_note};
use crate::output::text::Escaped;
use crate::support::context::Context;
use dfs_client::{Cursor, WatchOptions};
use dfs_core::error::{Code, Error};
use dfs_core::types::{DfsPath, Kind};
use dfs_json::EventJson;

const EXAMPLES: &str = "\
# Print the changes of a directory's entries from now on
dfs watch /jobs

# Print every change in a tree since a listing, whose JSON has the revision
dfs watch -r --from 1742 --json /projects";

/// Print the changes of a directory or file as they happen
///
/// Prints one line per change: its revision, what happened (create, update, remove, rename or
/// attrs) and the path. Every change comes once, in order within a shard and for each file. A
/// directory that is moved in or undeleted is one event, marked `has_entries`: list it. Runs until
/// it is interrupted, or until PATH is removed or renamed (exit 3) or becomes unreadable (exit 5).
#[derive(clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    /// Start after this revision, from `ls --json` or from an event, instead of now. Fails with
    /// history_gone (exit 4) if the changes since then are no longer kept
    #[arg(long, value_name = "REV")]
    from: Option<String>,
    /// Also print the changes in all subdirectories
    #[arg(short, short_alias = 'R', long)]
    recursive: bool,
    /// Exit after N events
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
    limit: Option<u64>,
    /// Remote directory or file
    #[arg(value_name = "PATH", value_parser = paths::remote())]
    path: String,
}

pub async fn run(args: Args, cx: &Context) -> Outcome {
    let path = DfsPath::parse(&args.path)?;
    let from = args.from.as_deref().map(Cursor::parse).transpose()?;
    let recursive = args.recursive;
    cx.interrupt_hint
        .get_or_init(|| "to miss no change, continue with --from and the last revision");
    let client = cx.connect().await?;
    let mut watch = client
        .fs()
        .watch(&path, WatchOptions { from, recursive })
        .await?;
    if !cx.quiet() && !cx.json() {
        print_note(format_args!(
            "watching {path} from revision {}",
            watch.cursor()
        ));
    }
    for _ in 0..args.limit.unwrap_or(u64::MAX) {
        let event = match watch.try_next()? {
            Some(event) => event,
            None => {
                cx.out.flush()?;
                let event = watch.next().await;
                event.map_err(|error| with_resume_hint(error, &watch.cursor()))?
            }
        };
        print(cx, &EventJson::new(&event))?;
    }
    Ok(())
}

fn with_resume_hint(mut error: Error, cursor: &Cursor) -> Error {
    if error.code == Code::Unavailable {
        error.hint = Some(format!("continue with --from {cursor}"));
    }
    error
}

fn print(cx: &Context, event: &EventJson<'_>) -> Outcome {
    if cx.json() {
        return cx.out.json(event);
    }
    let escaped = |path| Escaped::new(DfsPath::as_str(path), cx.out.terminal);
    let revision = event.revision.0;
    let kind = event.kind;
    let path = escaped(event.path);
    let is_dir = event.entry_kind == Some(Kind::Dir);
    let slash = if is_dir { "/" } else { "" };
    let arrow = if event.exchange { "<->" } else { "->" };
    let note = if event.has_entries {
        " (has entries)"
    } else {
        ""
    };
    match event.from.map(escaped) {
        Some(from) => cx.out.line(format_args!(
            "{revision} {kind} {from} {arrow} {path}{slash}"
        )),
        None => cx
            .out
            .line(format_args!("{revision} {kind} {path}{slash}{note}")),
    }
}

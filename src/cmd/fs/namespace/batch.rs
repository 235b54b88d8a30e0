//! `dfs batch`: parses a file of JSON operations and submits them as one atomic batch.

use crate::args::globals::OpFlag;
use crate::args::paths;
use crate::args::sources::read_text;
use crate::output::error::{Outcome, replace_hint};
use crate::support::context::{Context, lock_tokens};
use crate::support::progress::Bar;
use dfs_client::{BatchError, BatchOp, PutOptions};
use dfs_core::error::{Error, Reason, Result};
use dfs_json::ChangedJson;
use dfs_json::batch::{Line, parse};
use std::path::{Path, PathBuf};

/// Largest batch file: 8 MiB of content in base64, plus ample space for the JSON around it.
const BATCH_FILE_BYTES_MAX: u64 = 64 << 20;

const EXAMPLES: &str = "\
# Apply the operations in a file
dfs batch release.jsonl

# Read them from standard input, under an id that makes a retry safe
dfs batch --op-id release-42 - < release.jsonl";

/// Apply several operations atomically: all of them or none
///
/// FILE holds one JSON operation per line. The lines below each operation show
/// its optional fields:
///
///   {"op":"put","path":"/a","data":"text"}
///       "base64":"AAEC" or "from":"LOCAL" instead of "data"; "mode":"600";
///       "if_match":"ETAG" or "overwrite":true if the path exists
///   {"op":"append","path":"/log","data":"text"}
///       "base64":"AAEC" or "from":"LOCAL" instead of "data"
///   {"op":"symlink","path":"/current","target":"v2"}
///       "if_match":"ETAG" or "overwrite":true
///   {"op":"mkdir","path":"/d"}
///       "parents":true, "mode":"750"
///   {"op":"rm","path":"/b"}
///       "if_match":"ETAG", "recursive":true, "purge":true
///   {"op":"rmdir","path":"/e"}
///   {"op":"mv","from":"/x","to":"/y"}
///       "if_match":"ETAG" (of the target) or "overwrite":true
///   {"op":"exchange","from":"/x","to":"/y"}
///   {"op":"cp","from":"/x","to":"/z"}
///       "version":2; "if_match":"ETAG" (of the target) or "overwrite":true
///   {"op":"restore","path":"/a","version":2}
///   {"op":"undelete","path":"/a"}
///   {"op":"chmod","path":"/a","mode":"640"}
///   {"op":"chown","path":"/a","user":"ann","group":"staff"}
///   {"op":"check","path":"/c"}
///       "if_match":"ETAG" or "if_absent":true; a check changes nothing
///
/// Conditions are checked against the state before the batch, and no two
/// operations may change the same path. A batch may create a directory and then
/// entries inside it, and a copy sees what earlier lines put, copy or move. Other
/// clients never see a partly applied batch.
///
/// Limits: 10,000 operations and sources of copies, 64 shards, and 8 MiB in total,
/// including all files of up to 256 KiB. Larger files do not count towards the
/// total, but need a directory that exists before the batch. A batch that exceeds
/// a shard's work budget, such as one with many deep paths, exits with 2; split it.
#[derive(clap::Args)]
#[command(verbatim_doc_comment, after_help = EXAMPLES)]
pub struct Args {
    #[command(flatten)]
    op: OpFlag,
    /// Local file with the operations, or `-` for standard input
    #[arg(value_name = "FILE", value_parser = paths::local())]
    file: PathBuf,
}

pub async fn run(args: Args, cx: &Context) -> Outcome {
    let file = args.file.clone();
    let text = cx.env.run_blocking(move || read(&file)).await?;
    let mut line_numbers = Vec::new();
    let mut lines = Vec::new();
    for (index, line) in text.lines().enumerate() {
        if !line.trim().is_empty() {
            line_numbers.push(index + 1);
            lines.push(parse(line).map_err(|error| at_line(index + 1, error))?);
        }
    }
    let client = cx.connect().await?;
    let names = if lines.iter().any(|line| matches!(line, Line::Chown { .. })) {
        client.fs().all_account_names().await?
    } else {
        client.fs().account_names()
    };
    let resolve =
        |(line, number): (Line, &usize)| line.into_op(&names).map_err(|e| at_line(*number, e));
    let ops = lines.into_iter().zip(&line_numbers).map(resolve);
    let ops: Vec<BatchOp> = ops.collect::<Result<_>>()?;
    let paths = ops
        .iter()
        .flat_map(|op| op.path().into_iter().chain(op.from()));
    let client = client.with_lock_tokens(lock_tokens(&args.op.lock, paths)?);
    let options = PutOptions {
        op: args.op.single(),
        window_bytes: cx.window_bytes(),
        ..PutOptions::default()
    };
    let bar = Bar::new(cx, false);
    let applied = client.fs().atomic_batch(&ops, &options, &bar).await;
    bar.finish()?;
    let (op_id, outputs) =
        applied.map_err(|rejection| rejection_error(rejection, &line_numbers))?;
    cx.note(format_args!("operation {op_id}"));
    for (op, done) in ops.iter().zip(&outputs) {
        if let Some(path) = op.path().filter(|_| cx.json()) {
            cx.out
                .json(&ChangedJson::new(path, done, &op_id).from(op.from()))?;
        }
    }
    Ok(())
}

fn read(file: &Path) -> Result<String> {
    let shown = file.display();
    let failed = |e| Error::io("read it", file, &e);
    let text = read_text(file, BATCH_FILE_BYTES_MAX + 1).map_err(failed)?;
    if text.len() as u64 > BATCH_FILE_BYTES_MAX {
        let why = "the batch file is too large (at most 64 MiB)";
        let error = Error::usage(why).at(shown);
        return Err(error.hint("give large contents as local files, with \"from\""));
    }
    Ok(text)
}

/// Prefixes the error message with the line number.
fn at_line(number: usize, error: Error) -> Error {
    Error {
        message: format!("line {number}: {}", error.message),
        ..error
    }
}

fn rejection_error(rejection: BatchError, line_numbers: &[usize]) -> Error {
    let number = |at: u32| line_numbers.get(at as usize).copied().unwrap_or(0);
    let mut error = match rejection.index {
        Some(at) => at_line(number(at), *rejection.error),
        None => *rejection.error,
    };
    if let Some(other) = rejection.conflicts_with {
        error.message = format!("{}; see line {}", error.message, number(other));
    }
    if error.may_have_happened {
        error
    } else {
        let done = "no operation of the batch was applied";
        // Drop the other hints: they refer to single commands and their flags.
        let applies = error.reason.is_some_and(has_hint_for_batches);
        let hint = error.hint.take().filter(|_| applies);
        let hint = hint.map(|hint| format!("{done}; {hint}"));
        replace_hint(error, hint.as_deref().unwrap_or(done))
    }
}

fn has_hint_for_batches(reason: Reason) -> bool {
    matches!(
        reason,
        Reason::VersionMismatch { .. }
            | Reason::Replaced { .. }
            | Reason::OpIdReused
            | Reason::TooManyShards { .. }
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rejection_names_its_line() {
        let rejection = BatchError {
            index: Some(1),
            conflicts_with: Some(0),
            error: Error::usage("twice").at("/a").into(),
        };
        assert_eq!(
            rejection_error(rejection, &[3, 7]).to_string(),
            "/a: line 7: twice; see line 3; no operation of the batch was applied"
        );
    }
}

//! Prints the results of `put` and `get` for files and trees. The JSON of an uploaded file is part
//! of the CLI contract.

use crate::output::error::{Failure, Outcome};
use crate::output::text::{Count, Escaped};
use crate::support::context::Context;
use dfs_client::{GetReport, NotKept, PutReport, TreeReport};
use dfs_core::config::units::human_size;
use dfs_core::error::Code;
use dfs_core::types::Kind;
use dfs_import::ImportReport;
use dfs_json::{GetJson, ImportJson, PutJson, SyncChangeJson, SyncJson, TreeJson};

/// Prints a written file: always with `--json`, otherwise only if `text` is set.
pub fn show_put(cx: &Context, file: &PutReport, text: bool) -> Outcome {
    cx.note_op(&file.path, &file.op_id);
    if cx.json() {
        return cx.out.json(&PutJson::new(file));
    }
    if !text {
        return Ok(());
    }
    let path = Escaped::new(file.path.as_str(), cx.out.terminal);
    let version = file.etag.version;
    let etag = file.etag;
    let unchanged = if file.new_version { "" } else { " (unchanged)" };
    let size = human_size(file.size);
    let sent = human_size(file.sent_bytes);
    let reused = reused(file.reused_bytes);
    let lost = lost(file.not_kept);
    cx.out.line(format_args!(
        "{path} version {version}{unchanged}, {size}, sent {sent}{reused}, etag {etag}{lost}"
    ))
}

/// Prints a downloaded file: always with `--json`, otherwise only if `text` is set.
pub fn show_get(cx: &Context, file: &GetReport, text: bool) -> Outcome {
    if cx.json() {
        return cx.out.json(&GetJson::new(file));
    }
    let Some(local) = file.local.as_ref().filter(|_| text) else {
        return Ok(());
    };
    let local = local.display().to_string();
    let local = Escaped::new(&local, cx.out.terminal);
    let size = human_size(file.size);
    let fetched = human_size(file.fetched_bytes);
    let what = match (GetJson::link_target(file), file.kind()) {
        (Some(to), _) => format!("symbolic link to {}", Escaped::new(&to, cx.out.terminal)),
        (None, Kind::File) => format!("{size}, fetched {fetched}{}", reused(file.kept_bytes)),
        (None, kind) => kind.noun().to_owned(),
    };
    let version = file.etag.version;
    let lost = lost(file.not_kept);
    cx.out
        .line(format_args!("{local} version {version}, {what}{lost}"))
}

/// Prints the summary of a tree.
pub fn show_tree(cx: &Context, target: &str, tree: &TreeReport) -> Outcome {
    if cx.json() {
        return cx.out.json(&TreeJson(target, tree));
    }
    if cx.quiet() {
        return Ok(());
    }
    let files = Count(tree.files, "file", "files");
    let dirs = Count(tree.dirs, "directory", "directories");
    let others = [
        Count(tree.symlinks, "symbolic link", "symbolic links"),
        Count(tree.special_files, "special file", "special files"),
    ];
    let others: String = nonzero(others).map(|count| format!(", {count}")).collect();
    let size = human_size(tree.bytes);
    let moved = human_size(tree.transferred_bytes);
    let target = Escaped::new(target, cx.out.terminal);
    let reused = reused(tree.reused_bytes);
    let lost = lost(tree.not_kept);
    let failed = failed(tree.failures());
    cx.out.line(format_args!(
        "{target}: {files}, {dirs}{others}, {size}, transferred {moved}{reused}{lost}{failed}"
    ))
}

/// Prints one change of a sync.
pub fn show_change(cx: &Context, document: &SyncChangeJson<'_>) -> Outcome {
    if cx.json() {
        return cx.out.json(document);
    }
    let verb = document.change;
    let path = Escaped::new(document.path, cx.out.terminal);
    match document.from.map(|it| Escaped::new(it, cx.out.terminal)) {
        Some(from) => cx.out.line(format_args!("{verb:6} {from} -> {path}")),
        None => cx.out.line(format_args!("{verb:6} {path}")),
    }
}

/// Prints the summary of a sync.
pub fn show_sync(cx: &Context, target: &str, sync: &TreeReport, dry_run: bool) -> Outcome {
    if cx.json() {
        return cx.out.json(&SyncJson(sync));
    }
    if cx.quiet() {
        return Ok(());
    }
    let others = [
        Count(sync.created_dirs, "new directory", "new directories"),
        Count(sync.updated, "updated", "updated"),
        Count(sync.renamed, "renamed", "renamed"),
        Count(sync.deleted, "deleted", "deleted"),
        Count(sync.conflicts, "conflict", "conflicts"),
    ];
    let others: String = nonzero(others).map(|count| format!(", {count}")).collect();
    let sent = if dry_run {
        " (dry run)".to_owned()
    } else {
        format!(", transferred {}", human_size(sync.transferred_bytes))
    };
    let target = Escaped::new(target, cx.out.terminal);
    let copied = sync.copied;
    let unchanged = sync.unchanged;
    let lost = lost(sync.not_kept);
    let failed = failed(sync.failed);
    cx.out.line(format_args!(
        "{target}: {copied} copied, {unchanged} unchanged{others}{sent}{lost}{failed}"
    ))
}

/// Ends the dry run of a `put`, `get` or `cp` of one source, or of a clone.
pub fn show_dry_run(cx: &Context, target: &str, report: &TreeReport) -> Outcome {
    show_sync(cx, target, report, true)?;
    tree_outcome(report)
}

/// Prints the summary of a sync from S3.
pub fn show_import(cx: &Context, target: &str, import: &ImportReport, dry_run: bool) -> Outcome {
    if cx.json() {
        return cx.out.json(&ImportJson {
            sync: SyncJson(&import.sync),
            unverified: import.unverified,
            invalid_keys: import.invalid_keys,
            locks_not_copied: import.locks_not_copied,
        });
    }
    show_sync(cx, target, &import.sync, dry_run)?;
    if !cx.quiet() && import.locks_not_copied > 0 {
        let objects = Count(import.locks_not_copied, "object", "objects");
        cx.out.line(format_args!(
            "locks were not copied: the source has a retention or a legal hold on {objects}"
        ))?;
    }
    if cx.quiet() || import.unverified == 0 {
        return Ok(());
    }
    let objects = Count(import.unverified, "object", "objects");
    cx.out.line(format_args!(
        "only the length of {objects} was verified (the source has no usable ETag or checksum)"
    ))
}

/// Returns the result of a sync whose conflicts and failures have been reported.
pub fn sync_outcome(report: &TreeReport) -> Outcome {
    match report.failures() {
        0 => Ok(()),
        _ => Err(Failure::Reported(Code::Partial)),
    }
}

/// Returns the result of a command whose failed entries have been reported.
pub fn tree_outcome(tree: &TreeReport) -> Outcome {
    let written = tree.files + tree.symlinks + tree.special_files;
    match tree.failures() {
        0 => Ok(()),
        // Every target already exists: use the same exit status as for a single file.
        all if written == 0 && tree.already_existing == all => Err(Failure::Reported(Code::Exists)),
        _ => Err(Failure::Reported(Code::Partial)),
    }
}

fn nonzero<const N: usize>(counts: [Count; N]) -> impl Iterator<Item = String> {
    let counts = counts.into_iter().filter(|count| count.0 > 0);
    counts.map(|count| count.to_string())
}

/// Displays `; not kept: 2 hard links, 1 owner`, or nothing if everything was kept.
fn lost(lost: NotKept) -> String {
    let counts = [
        Count(lost.hard_links, "hard link", "hard links"),
        Count(lost.special_files, "special file", "special files"),
        Count(lost.owners, "owner", "owners"),
        Count(lost.set_id_bits, "set-id mode", "set-id modes"),
        Count(
            lost.xattrs,
            "set of extended attributes",
            "sets of extended attributes",
        ),
        Count(lost.holes, "file's small holes", "files' small holes"),
        Count(
            lost.dir_attrs,
            "existing directory's mode",
            "existing directories' modes",
        ),
        Count(lost.policies, "policy", "policies"),
        Count(lost.histories, "version history", "version histories"),
        Count(lost.public_acls, "public ACL", "public ACLs"),
    ];
    let counts: Vec<String> = nonzero(counts).collect();
    if counts.is_empty() {
        return String::new();
    }
    format!("; not kept: {}", counts.join(", "))
}

/// Displays `, reused 3.0MiB`, or nothing for 0.
fn reused(bytes: u64) -> String {
    match bytes {
        0 => String::new(),
        _ => format!(", reused {}", human_size(bytes)),
    }
}

/// Displays `; 3 failed`, or nothing for 0.
fn failed(count: u64) -> String {
    match count {
        0 => String::new(),
        _ => format!("; {count} failed"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reused_bytes_are_shown_only_if_nonzero() {
        assert_eq!(reused(0), "");
        assert_eq!(reused(3 << 20), ", reused 3.0MiB");
    }
}

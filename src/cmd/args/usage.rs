//! Pure: converts clap's errors to usage errors in the dfs format, with a hint on what to type.

use crate::args::operands;
use clap::error::{ContextKind, ContextValue, ErrorKind};
use dfs_core::error::Error;
use std::ffi::OsString;

/// Planned options that this version does not implement, as a user would type them.
/// Remove an entry when you implement it.
pub const UNIMPLEMENTED: &[&str] = &[
    "gc --op-id",
    "node drain --op-id",
    "node rm --op-id",
    "node undrain --op-id",
    "node weight --op-id",
    "shard merge --op-id",
    "shard move --op-id",
    "shard resolve --op-id",
    "shard split --op-id",
    "shard transfer --op-id",
    "token create --op-id",
    "user rm --op-id",
];

/// Verbs that users know from other tools, and the verb of dfs that does the same.
pub const SYNONYMS: &[(&[&str], &str)] = &[
    (&["push", "store", "write"], "put"),
    (&["download", "pull", "fetch"], "get"),
    (&["read", "print", "type"], "cat"),
    (&["list", "dir", "ll"], "ls"),
    (&["delete", "del", "remove", "erase", "unlink"], "rm"),
    (&["copy"], "cp"),
    (&["move", "rename"], "mv"),
    (&["link", "symlink"], "ln"),
    (&["getfacl", "setfacl"], "acl"),
    (&["getfattr", "setfattr"], "xattr"),
    (&["search"], "find"),
    (&["info"], "stat"),
    (&["size"], "du"),
    (&["history"], "versions"),
    (&["revert", "rollback"], "restore"),
    (&["undo", "trash"], "undelete"),
    (&["start", "server", "init", "join"], "serve"),
    (&["useradd", "adduser"], "user create"),
    (&["health"], "status"),
    (&["check", "verify"], "fsck"),
    (&["purge"], "gc"),
    (&["flock"], "lock"),
    (&["fuse"], "mount"),
    (&["nodes", "node list"], "node ls"),
    (&["node delete"], "node rm"),
    (&["node add", "node join", "token add"], "token create"),
    (&["shards", "shard list"], "shard ls"),
    (&["users", "user list"], "user ls"),
    (&["user remove", "user delete"], "user rm"),
    (&["usermod", "user modify"], "user set"),
    (&["id"], "whoami"),
    (&["groupadd"], "group create"),
    (&["groups", "group list"], "group ls"),
    (&["key add"], "key create"),
    (&["keys", "key list"], "key ls"),
    (&["key remove", "key delete", "key revoke"], "key rm"),
    (&["tokens", "token list"], "token ls"),
    (&["ring ls", "ring list", "ring status"], "ring get"),
    (&["config ls", "config list"], "config get"),
    (&["chown -r"], "chown -R"),
    (&["version"], "--version"),
];

/// Returns the unknown verb or option that the error is about, after the verbs that precede it:
/// `put --ec`.
fn unknown_words(error: &clap::Error) -> Option<String> {
    let context_value = |kind| error.get(kind).map(ToString::to_string);
    let unknown = context_value(ContextKind::InvalidSubcommand)
        .or_else(|| context_value(ContextKind::InvalidArg))?;
    // `Usage: dfs shard split [OPTIONS] <PATH>`
    let usage = context_value(ContextKind::Usage)?;
    let is_verb = |word: &&str| word.bytes().all(|byte| byte.is_ascii_lowercase());
    let verbs = usage.split_whitespace().skip(2).take_while(is_verb);
    let words: Vec<&str> = verbs.chain([unknown.as_str()]).collect();
    Some(words.join(" "))
}

/// Converts a clap error to the dfs format: `what is wrong; what to do`.
pub fn usage_error(error: &clap::Error) -> Error {
    let cause = std::error::Error::source(error).and_then(|it| it.downcast_ref::<Error>());
    if let Some(bad_path) = cause.filter(|cause| cause.path.is_some()) {
        return bad_path.clone();
    }
    let text = error.render().to_string();
    let body = text.strip_prefix("error: ").unwrap_or(&text);
    // The first paragraph says what is wrong; tips and usage follow.
    let problem: Vec<&str> = body
        .lines()
        .take_while(|line| !line.is_empty())
        .map(str::trim)
        .collect();
    let tip = error
        .context()
        .find_map(|(kind, value)| match (kind, value) {
            (
                ContextKind::SuggestedSubcommand | ContextKind::SuggestedArg,
                ContextValue::String(name),
            ) => Some(format!("did you mean `{name}`?")),
            (
                ContextKind::SuggestedSubcommand | ContextKind::SuggestedArg,
                ContextValue::Strings(names),
            ) if !names.is_empty() => Some(format!("did you mean `{}`?", names.join("` or `"))),
            _ => None,
        });
    let message = match error.kind() {
        ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand => "no command given".into(),
        _ => problem.join(" "),
    };
    let typed = unknown_words(error).unwrap_or_default();
    if typed.ends_with("--if-version") {
        return Error::usage("--if-version was replaced by --if-match")
            .hint("pass the ETag that `dfs stat` shows: a version alone also matches a new file");
    }
    if ["put --compress", "put --ec", "put --replicas"].contains(&&*typed) {
        return Error::usage(message).hint("the directory decides; use `dfs policy set`");
    }
    if typed == "umount" || typed == "unmount" {
        return Error::usage(message).hint("run `fusermount3 -u MOUNTPOINT`, or `umount` as root");
    }
    if typed.starts_with("upload ") && error.kind() == ErrorKind::InvalidSubcommand {
        return Error::usage(message).hint("use `upload ls` or `upload rm`; `put` uploads files");
    }
    let synonym = SYNONYMS.iter().find(|(names, _)| names.contains(&&*typed));
    let synonym = synonym.map(|(_, verb)| format!("did you mean `{verb}`?"));
    Error::usage(message).hint(match synonym.or(tip) {
        // Ignore clap's suggestion: the most similar name is a different feature.
        _ if UNIMPLEMENTED.contains(&&*typed) => {
            "not implemented in this version of dfs".to_owned()
        }
        Some(tip) => format!("{tip} `dfs --help` lists all commands"),
        None => "add --help for usage".into(),
    })
}

/// Returns the error for an argument that is not UTF-8, because clap does not say which one it was.
/// Prefers an absolute path: remote paths are absolute, and local paths may contain any bytes.
pub fn first_not_utf8(args: &[OsString]) -> Error {
    let not_utf8 = || args.iter().filter(|arg| arg.to_str().is_none());
    let absolute = not_utf8().find(|arg| arg.as_encoded_bytes().starts_with(b"/"));
    let found = absolute.or_else(|| not_utf8().next());
    operands::not_utf8(found.map_or("".as_ref(), OsString::as_os_str))
}

/// Returns whether `--json` is among arguments that failed to parse.
pub fn wants_json(args: &[OsString]) -> bool {
    args.iter()
        .take_while(|arg| *arg != "--")
        .any(|arg| arg == "--json")
}

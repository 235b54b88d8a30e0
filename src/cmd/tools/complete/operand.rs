//! Pure: decides whether the path at the cursor is local or remote. The name of an argument's value
//! in the help says which it is, so a new verb needs nothing here.

use clap::{Arg, Command};
use clap_complete::{ArgValueCompleter, CompletionCandidate};
use dfs_client::location::SCHEME;
use std::ffi::OsStr;

/// What an argument takes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    Local,
    Remote,
    /// Local sources, then a remote target.
    Put,
    /// Remote sources, then a local target.
    Get,
    /// A local path, or a remote one after [`SCHEME`].
    Sync,
}

/// The value names of the arguments that take paths.
const KINDS: [(&str, Kind); 14] = [
    ("PATH", Kind::Remote),
    ("ID|PATH", Kind::Remote),
    ("REMOTE", Kind::Remote),
    ("SRC… DST", Kind::Remote),
    ("LOCAL", Kind::Local),
    ("FILE", Kind::Local),
    ("IDENTITY_FILE", Kind::Local),
    ("REPO", Kind::Local),
    ("DIR", Kind::Local),
    ("MOUNTPOINT", Kind::Local),
    ("LOCAL… REMOTE", Kind::Put),
    ("REMOTE… LOCAL", Kind::Get),
    ("SRC", Kind::Sync),
    ("DST", Kind::Sync),
];

/// Where to look for completions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Side {
    Local,
    Remote,
    /// The word may be the target or another source. The target's side is tried first.
    RemoteElseLocal,
    LocalElseRemote,
}

/// Makes each argument that takes a path yield one candidate, which [`kind_of`] recognizes.
pub fn mark_paths(command: Command) -> Command {
    // These verbs take no local SRC or DST.
    let is_all_remote = matches!(command.get_name(), "mirror" | "clone");
    let mark = |arg: Arg| {
        let name = arg.get_value_names().and_then(<[_]>::first);
        let known = KINDS
            .iter()
            .find(|(known, _)| name.is_some_and(|it| it == known));
        let Some(&(name, kind)) = known else {
            return arg;
        };
        let name = match kind {
            Kind::Sync if is_all_remote => "PATH",
            _ => name,
        };
        let marker = move |_: &OsStr| vec![CompletionCandidate::new("").id(Some(name.into()))];
        arg.add(ArgValueCompleter::new(marker))
    };
    command.mut_args(mark).mut_subcommands(mark_paths)
}

pub fn kind_of(candidate: &CompletionCandidate) -> Option<Kind> {
    let id = candidate.get_id()?;
    KINDS.iter().find(|(name, _)| id == name).map(|it| it.1)
}

/// Returns whether the last of these words is the first operand of `put` or `get`.
pub fn is_first(dfs: Command, words: &[String]) -> bool {
    let parsed = dfs.ignore_errors(true).try_get_matches_from(words).ok();
    let verb = parsed.as_ref().and_then(|parsed| parsed.subcommand());
    let operands = verb.and_then(|(_, args)| args.try_get_raw("paths").ok()?);
    operands.is_none_or(|operands| operands.len() <= 1)
}

pub fn side(kind: Kind, typed: &str, is_first: bool) -> Side {
    let is_absolute = typed.starts_with('/');
    let is_url = typed.starts_with(SCHEME);
    match kind {
        Kind::Remote => Side::Remote,
        Kind::Get | Kind::Sync if is_url => Side::Remote,
        Kind::Put if is_url && !is_first => Side::Remote,
        Kind::Get if is_first => Side::Remote,
        Kind::Get if is_absolute => Side::LocalElseRemote,
        Kind::Put if !is_first && (is_absolute || typed.is_empty()) => Side::RemoteElseLocal,
        Kind::Local | Kind::Get | Kind::Put | Kind::Sync => Side::Local,
    }
}

//! `dfs __complete SHELL …`: lists what the word at the cursor can become. The scripts in this folder
//! call it at every Tab. It prints no errors, because they would land in the user's command line.
//!
//! The first line of the output is `files` if the shell is to complete a local path itself, or else
//! `words`, followed by one candidate on each line. clap's engine finds verbs, flags and the argument
//! at the cursor. Its own scripts are not used: for bash they insert candidates without quoting, and
//! remote names come from other users.
//!
//! - `line`: the request and its results.
//! - `operand`: decides whether a path is local or remote.
//! - `remote`: lists the remote paths.
//! - `bash`: splits and quotes words, which zsh and fish do themselves.

mod bash;
mod line;
mod operand;
mod remote;

use clap::Command;
use dfs_client::location::{SCHEME, without_scheme};
use line::{Candidate, Line};
use operand::Side;
use std::ffi::OsString;
use std::io::Write;
use std::path::Path;

/// The hidden first argument.
pub const VERB: &str = "__complete";
pub const BASH: &str = include_str!("dfs.bash");
pub const ZSH: &str = include_str!("dfs.zsh");
pub const FISH: &str = include_str!("dfs.fish");

/// Prints the completions. `args` follow [`VERB`].
pub fn main(args: &[OsString], dfs: Command) {
    let args = Vec::from_iter(args.iter().map(|arg| arg.to_string_lossy()));
    let args = Vec::from_iter(args.iter().map(|arg| &**arg));
    let lines = match args[..] {
        ["bash", kind, before, replaced, after] => {
            let (line, insertion) = bash::parse(before, replaced, after);
            complete(dfs, &line).map(|found| insertion.format(found, kind == bash::LISTING))
        }
        [shell @ ("zsh" | "fish"), cursor, ref words @ ..] => {
            let line = Line {
                words: words.iter().map(|word| word.to_string()).collect(),
                cursor: cursor.parse().unwrap_or(0),
            };
            let format = |(word, help): Candidate| match (shell, help.is_empty()) {
                ("fish", false) => format!("{word}\t{help}"),
                // The format of `_describe`.
                ("zsh", false) => format!("{word}:{help}"),
                ("zsh", true) => word.replace('\\', r"\\").replace(':', r"\:"),
                _ => word,
            };
            complete(dfs, &line).map(|found| found.into_iter().map(format).collect())
        }
        _ => return,
    };
    let text = match lines {
        Some(lines) => lines
            .iter()
            .fold("words\n".to_owned(), |all, it| all + it + "\n"),
        None => "files\n".to_owned(),
    };
    // The shell may have stopped reading.
    let _ = std::io::stdout().write_all(text.as_bytes());
}

/// Returns the candidates, or `None` for a local path.
fn complete(dfs: Command, line: &Line) -> Option<Vec<Candidate>> {
    let Some(typed) = line.words.get(..=line.cursor) else {
        return Some(Vec::new());
    };
    let word = &typed[line.cursor];
    let args = typed.iter().map(OsString::from).collect();
    let mut marked = operand::mark_paths(dfs.clone());
    let found = clap_complete::engine::complete(&mut marked, args, line.cursor, None);
    let mut found = found.unwrap_or_default();
    // `dfs lock` takes a path or a verb.
    let is_verb = word.starts_with(char::is_alphabetic)
        && found.iter().any(|it| operand::kind_of(it).is_none());
    let Some(kind) = found
        .iter()
        .find_map(operand::kind_of)
        .filter(|_| is_value(word) && !is_verb)
    else {
        // Flags are offered only once a dash is typed.
        found.retain(|it| {
            let is_flag = it.get_value().as_encoded_bytes().starts_with(b"-");
            operand::kind_of(it).is_none() && (!is_flag || word.starts_with('-'))
        });
        let describe = |it: &clap_complete::CompletionCandidate| {
            let help = it.get_help().map(ToString::to_string).unwrap_or_default();
            let help = help.lines().next().unwrap_or_default().to_owned();
            (it.get_value().to_string_lossy().into_owned(), help)
        };
        return Some(found.iter().map(describe).collect());
    };
    let (flag, value) = match word.find('=').filter(|_| word.starts_with("--")) {
        Some(at) => word.split_at(at + 1),
        None => ("", word.as_str()),
    };
    let side = operand::side(kind, value, operand::is_first(dfs, typed));
    if side == Side::Local || side == Side::LocalElseRemote && has_local_match(value) {
        return None;
    }
    let path = match without_scheme(value) {
        Ok(path) => path,
        Err(_) if matches!(value.strip_prefix(SCHEME), Some("" | "//")) => "",
        Err(_) => return Some(Vec::new()),
    };
    let scheme = &value[..value.len() - path.len()];
    let paths = remote::paths(&line.words, path);
    if paths.is_empty() && side == Side::RemoteElseLocal {
        return None;
    }
    let candidate = |path| (format!("{flag}{scheme}{path}"), String::new());
    Some(paths.into_iter().map(candidate).collect())
}

/// Returns false for the name of a flag.
fn is_value(word: &str) -> bool {
    !word.starts_with('-') || word.contains('=')
}

/// Returns whether a local path starts with this absolute path.
fn has_local_match(typed: &str) -> bool {
    let (dir, start) = typed.split_at(typed.rfind('/').map_or(0, |at| at + 1));
    let mut entries = std::fs::read_dir(Path::new(dir))
        .into_iter()
        .flatten()
        .flatten();
    entries.any(|entry| entry.file_name().to_string_lossy().starts_with(start))
}

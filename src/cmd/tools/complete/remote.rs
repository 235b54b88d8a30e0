//! Lists the remote paths that start with what the user has typed, within a time limit.

use crate::args::globals::Globals;
use crate::support::context::{Context, env_var};
use dfs_client::{Client, ListOptions};
use dfs_core::config::units::parse_duration;
use dfs_core::types::{DfsPath, Kind, Name, ReadLevel};
use std::path::PathBuf;
use std::time::Duration;

/// The shell is frozen meanwhile. Only `--timeout` on the line changes this.
const TIMEOUT: Duration = Duration::from_secs(1);
/// More candidates than this are of no use on a screen.
const CANDIDATES_MAX: u64 = 500;

/// Returns the completions of a remote path, with a `/` after directories; none after any failure.
/// `words` are searched for the flags that select the cluster.
pub fn paths(words: &[String], typed: &str) -> Vec<String> {
    let globals = Globals {
        cluster: flag(words, "--cluster").map(String::from),
        identity: flag(words, "--identity").map(local_path),
        config: flag(words, "--config").map(local_path),
        ..Globals::default()
    };
    let limit = flag(words, "--timeout").and_then(|text| parse_duration(text).ok());
    let Ok(runtime) = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
    else {
        return Vec::new();
    };
    let listed = runtime.block_on(async {
        let cx = Context::new(globals, dfs_env::real::env(runtime.handle().clone())).ok()?;
        let listing = list(&cx, if typed.is_empty() { "/" } else { typed });
        tokio::time::timeout(limit.unwrap_or(TIMEOUT), listing)
            .await
            .ok()?
    });
    runtime.shutdown_background();
    listed.unwrap_or_default()
}

async fn list(cx: &Context, typed: &str) -> Option<Vec<String>> {
    let (dir, start) = typed.split_at(typed.rfind('/')? + 1);
    let path = DfsPath::parse(dir).ok()?;
    let connect = cx.connect_options(&cx.identity().ok()?.0).ok()?;
    let client = Client::connect(cx.env.clone(), connect).await.ok()?;
    let options = ListOptions {
        after: name_before(start),
        limit: Some(CANDIDATES_MAX),
        attrs: false,
        level: ReadLevel::Linearizable,
    };
    let listing = client.fs().list(&path, options).all().await.ok()?;
    let mut paths = Vec::new();
    for (name, entry) in &listing.entries {
        let name = name.as_str();
        // A control character would break the output's lines, or act on the terminal.
        if name.starts_with(start) && !name.contains(char::is_control) {
            let end = if entry.kind() == Kind::Dir { "/" } else { "" };
            paths.push(format!("{dir}{name}{end}"));
        }
    }
    let is_cut = listing
        .next
        .is_some_and(|last| last.as_str().starts_with(start));
    if is_cut && !paths.iter().any(|path| path == typed) {
        // The shell would insert what these candidates share, although later ones differ.
        paths.push(typed.to_owned());
    }
    Some(paths)
}

/// Returns a name that sorts just before all names with this start; `None`: list from the beginning.
fn name_before(start: &str) -> Option<Name> {
    let mut chars = start.chars();
    let last = chars.next_back()?;
    let previous = ('\u{1}'..last).rfind(|c| *c != '/')?;
    Name::parse(&format!("{}{previous}{}", chars.as_str(), char::MAX)).ok()
}

/// Returns the last value of a flag, written as `--flag VALUE` or `--flag=VALUE`.
fn flag<'a>(words: &'a [String], name: &str) -> Option<&'a str> {
    let value = |(at, word): (usize, &'a String)| match word.strip_prefix(name)? {
        "" => words.get(at + 1).map(String::as_str),
        rest => rest.strip_prefix('='),
    };
    words.iter().enumerate().rev().find_map(value)
}

/// Expands a leading `~/` or `$HOME/`, as the shell will.
fn local_path(word: &str) -> PathBuf {
    let below_home = word.strip_prefix("~/").or(word.strip_prefix("$HOME/"));
    match below_home.zip(env_var("HOME")) {
        Some((rest, home)) => PathBuf::from(home).join(rest),
        None => word.into(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_listing_starts_between_the_earlier_names_and_the_first_match() {
        for (earlier, start) in [("azzz", "b"), ("file-.x", "file-0"), ("dz", "dé")] {
            let after = name_before(start).unwrap();
            assert!(
                earlier < after.as_str() && after.as_str() < start,
                "{start}"
            );
        }
        assert_eq!(name_before(""), None);
    }
}

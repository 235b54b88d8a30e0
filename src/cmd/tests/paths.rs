//! Checks that every argument that takes a path treats URLs alike.

use super::all_verbs;
use crate::args::usage::usage_error;
use crate::cli::Cli;
use clap::{Arg, ArgMatches, Command, CommandFactory, value_parser};
use dfs_core::error::Result;
use std::path::PathBuf;

/// The operands that their verbs parse. testdata/transcripts/urls.txt tests each, and `REPO`.
const PARSED_BY_VERB: &[&str] = &[
    "put LOCAL… REMOTE",
    "get REMOTE… LOCAL",
    "sync SRC",
    "sync DST",
    "backup restore DST",
];

/// Returns each argument whose value's name has one of these words, with a label: `mount REMOTE`.
fn arguments_named(words: &[&str]) -> Vec<(String, Arg)> {
    let mut verbs = all_verbs();
    verbs.push(("dfs".to_owned(), Cli::command()));
    let mut found = Vec::new();
    for (name, verb) in verbs {
        for arg in verb.get_arguments() {
            let Some([value, ..]) = arg.get_value_names() else {
                continue;
            };
            let label = format!("{name} {value}");
            if arg.get_action().takes_values()
                && words.iter().any(|word| value.contains(word))
                && !PARSED_BY_VERB.contains(&label.as_str())
            {
                found.push((label, arg.clone()));
            }
        }
    }
    assert!(!found.is_empty());
    found
}

fn parse(arg: &Arg, typed: &str) -> Result<ArgMatches> {
    let value = Arg::new("value").value_parser(arg.get_value_parser().clone());
    let command = Command::new("dfs").arg(value);
    let matches = command.try_get_matches_from(["dfs", typed]);
    matches.map_err(|error| usage_error(&error))
}

#[test]
fn every_remote_path_may_be_a_dfs_url_without_a_host() {
    for (label, arg) in arguments_named(&["PATH", "REMOTE", "SRC", "DST"]) {
        for typed in ["/a/", "dfs:/a/", "dfs:///a/"] {
            let matches = parse(&arg, typed).unwrap();
            let path = matches.get_one::<String>("value").unwrap();
            assert_eq!(path, "/a/", "{label}: use `paths::remote`");
        }
        let error = parse(&arg, "dfs://host/a").expect_err(&label);
        assert_eq!(error.message, "bad path (a dfs URL names no host)");
        parse(&arg, "s3://bucket/a").expect_err(&label);
    }
}

#[test]
fn no_local_path_may_be_a_url() {
    let path_type = value_parser!(PathBuf).type_id();
    let mut arguments = arguments_named(&[""]);
    arguments.retain(|(_, arg)| arg.get_value_parser().type_id() == path_type);
    arguments.extend(arguments_named(&["LOCAL", "FILE", "DIR", "MOUNTPOINT"]));
    for (label, arg) in arguments {
        for url in ["dfs:/a", "dfs:///a", "s3://bucket/a", "https://host/a"] {
            let error = parse(&arg, url).expect_err(&format!("{label}: use `paths::local`"));
            let local = format!("./{url}");
            assert!(error.hint.unwrap().contains(&local), "{label}");
            parse(&arg, &local).expect(&label);
        }
    }
}

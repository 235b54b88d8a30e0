//! Checks that all verbs spell an idea alike, and that the aliases keep their meaning.

use super::{accepts, all_verbs, args};
use crate::cli::Cli;
use crate::help::topics::examples;
use clap::CommandFactory;

/// The name of a sub-verb, and the names that none may have instead.
const VERBS: &[(&str, &[&str])] = &[
    ("create", &["add", "new", "make"]),
    ("rm", &["remove", "delete", "del", "unset", "abort"]),
    ("ls", &["list"]),
    ("get", &["show", "info", "describe"]),
];

/// The same for flags.
const FLAGS: &[(&str, &[&str])] = &[
    ("recursive", &["recurse"]),
    ("dry-run", &["dryrun", "preview", "simulate"]),
    ("overwrite", &["force", "replace", "clobber"]),
];

/// The verbs whose `--force` skips a check, and overwrites nothing.
const FORCED: &[&str] = &["rm", "unlock", "node rm", "snapshot rm"];

#[test]
fn no_verb_or_flag_is_named_with_a_synonym() {
    for (name, verb) in all_verbs() {
        for (regular, synonyms) in VERBS {
            assert!(
                // The disk exists already.
                !synonyms.contains(&verb.get_name()) || name == "disk add",
                "{name}: use {regular}"
            );
        }
        for long in verb.get_arguments().filter_map(|arg| arg.get_long()) {
            // A node is replaced, and no file.
            let replaces_node = long == "replace" && name == "serve";
            if replaces_node || long == "force" && FORCED.contains(&name.as_str()) {
                continue;
            }
            for (regular, synonyms) in FLAGS {
                assert!(!synonyms.contains(&long), "{name}: use --{regular}");
            }
        }
    }
}

#[test]
fn a_common_flag_has_the_same_letter_in_every_verb() {
    for (name, verb) in all_verbs() {
        // As in coreutils, where `chmod -r` removes the permission to read.
        let recursive = match name.as_str() {
            "chmod" | "chown" => 'R',
            _ => 'r',
        };
        let letters = [
            ("recursive", recursive),
            ("dry-run", 'n'),
            ("archive", 'a'),
            ("jobs", 'j'),
            ("parents", 'p'),
            ("yes", 'y'),
        ];
        for arg in verb.get_arguments() {
            for (long, short) in letters {
                assert_eq!(
                    arg.get_long() == Some(long),
                    arg.get_short() == Some(short),
                    "{name}: -{short} is --{long}"
                );
            }
            if arg.get_long() == Some("overwrite") {
                assert_eq!(arg.get_short(), None, "{name}");
            }
        }
    }
}

#[test]
fn the_help_shows_no_alias() {
    for (name, verb) in all_verbs() {
        assert_eq!(verb.get_visible_aliases().count(), 0, "{name}");
        let mut aliases = Vec::new();
        for arg in verb.get_arguments() {
            let longs = arg.get_all_aliases().unwrap_or_default();
            let shorts = arg.get_all_short_aliases().unwrap_or_default();
            aliases.extend(longs.iter().map(|long| format!("--{long}")));
            aliases.extend(shorts.iter().map(|short| format!("-{short}")));
        }
        let help = verb.clone().render_long_help().to_string() + &examples(&verb);
        for word in help.split(|c: char| !c.is_alphanumeric() && c != '-') {
            assert!(aliases.iter().all(|alias| alias != word), "{name}: {word}");
        }
    }
}

#[test]
fn an_alias_means_the_same_as_the_documented_spelling() {
    let parse = |line: &str| Cli::command().try_get_matches_from(args(line)).expect(line);
    for (alias, documented) in [
        ("ls -lR /a", "ls -lr /a"),
        ("watch -R /a", "watch -r /a"),
        ("get -rf /a b", "get -r --overwrite /a b"),
        ("get --force /a b", "get --overwrite /a b"),
        (
            "mirror --to f --force /a /b",
            "mirror --to f --overwrite /a /b",
        ),
        ("user add u --home", "user create u --home"),
        ("group add g", "group create g"),
        ("node remove 1 --dry-run", "node rm 1 -n"),
        ("upload abort /a", "upload rm /a"),
        ("config unset grace", "config rm grace"),
        ("config show", "config get"),
        ("ring show", "ring get"),
        ("ca show", "ca get"),
        ("sim", "scale"),
    ] {
        assert_eq!(parse(alias), parse(documented), "{alias}");
    }
}

#[test]
fn every_command_line_that_scripts_rely_on_is_accepted() {
    let lines = include_str!("../../../testdata/command-lines.txt").lines();
    for line in lines.filter(|line| !line.starts_with('#')) {
        accepts(line);
    }
}

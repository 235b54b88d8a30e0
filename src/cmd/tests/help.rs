//! Tests of the help text, its examples, the suggestions and the manual pages.

use super::{all_verbs, args, rejects};
use crate::args::usage::SYNONYMS;
use crate::cli::Cli;
use crate::help::topics::{EXIT_STATUSES, GROUPS, examples, summary};
use crate::help::{man, terminal};
use crate::output::error::render_error;
use clap::error::ErrorKind;
use clap::{Command, CommandFactory, Parser};
use dfs_core::error::Code;
use std::collections::BTreeMap;

fn help(line: &str) -> String {
    let dfs = terminal::with_layout(Cli::command());
    let help = dfs.try_get_matches_from(args(line)).unwrap_err();
    help.render().to_string()
}

/// Returns the words of each `dfs` command in shell lines, without quotes and redirections.
fn dfs_commands(examples: &str) -> Vec<Vec<&str>> {
    let lines = examples.lines().filter(|line| !line.starts_with('#'));
    let commands = lines.flat_map(|line| line.split(" | "));
    commands
        .filter(|command| command.starts_with("dfs "))
        .map(|command| {
            let words = command
                .split(' ')
                .take_while(|word| !["<", ">"].contains(word));
            words.map(|word| word.trim_matches(['\'', '"'])).collect()
        })
        .collect()
}

#[test]
fn every_verb_is_in_exactly_one_group() {
    let dfs = Cli::command();
    let mut verbs: Vec<&str> = dfs.get_subcommands().map(Command::get_name).collect();
    let mut grouped: Vec<&str> = GROUPS.iter().flat_map(|group| group.1).copied().collect();
    verbs.sort_unstable();
    grouped.sort_unstable();
    assert_eq!(grouped, verbs);
}

#[test]
fn the_overview_lists_the_verbs_in_groups() {
    let overview = help("--help");
    assert_eq!(help(""), overview);
    for heading in ["Files", "Versions", "Cluster", "Tools", "Getting started"] {
        assert!(overview.contains(&format!("\n{heading}:\n")), "{heading}");
    }
    for verb in Cli::command().get_subcommands() {
        let line = format!("  {:<11}  {}", verb.get_name(), summary(verb));
        assert!(overview.contains(&line), "{line}");
        assert!(line.len() <= 80, "shorten the summary: {line}");
    }
}

#[test]
fn every_verb_has_examples_of_itself() {
    for (name, verb) in all_verbs() {
        let examples = examples(&verb);
        let shows_verb = |words: &Vec<&str>| words.join(" ").starts_with(&format!("dfs {name}"));
        assert!(dfs_commands(&examples).iter().any(shows_verb), "{name}");
        for example in examples.split("\n\n") {
            assert!(example.starts_with("# "), "no comment: {example}");
            assert!(example.lines().all(|line| line.len() <= 78), "{example}");
        }
        let help = help(&format!("{name} --help"));
        assert!(help.contains("\nExamples:\n  # "), "{help}");
    }
}

#[test]
fn every_example_parses() {
    let commands = all_verbs().into_iter().map(|(_, verb)| verb);
    for command in commands.chain([Cli::command()]) {
        for words in dfs_commands(&examples(&command)) {
            if let Err(error) = Cli::try_parse_from(&words) {
                panic!("{}: {error}", words.join(" "));
            }
        }
    }
}

#[test]
fn every_verb_and_argument_has_help() {
    for (name, verb) in all_verbs() {
        assert!(!summary(&verb).is_empty(), "{name}");
        for arg in verb.get_arguments() {
            assert!(arg.get_help().is_some(), "{name}: {}", arg.get_id());
        }
    }
}

#[test]
fn only_the_overview_describes_the_global_options() {
    assert!(help("--help").contains("--no-progress"));
    for (name, _) in all_verbs() {
        let help = help(&format!("{name} --json --help"));
        assert!(help.contains(&format!("Usage: dfs {name}")), "{help}");
        assert!(!help.contains("--no-progress"), "{help}");
    }
}

#[test]
fn the_help_verb_takes_verbs_and_sub_verbs() {
    for line in ["help", "help put", "help node drain"] {
        assert_eq!(crate::main(args(line)), 0, "{line}");
    }
    for line in ["help frob", "help node frob"] {
        assert_eq!(crate::main(args(line)), 2, "{line}");
    }
}

#[test]
fn a_verb_of_another_tool_gets_the_right_suggestion() {
    for (typed, verb) in [
        ("delete", "rm"),
        ("list", "ls"),
        ("push", "put"),
        ("download", "get"),
    ] {
        let error = rejects(&format!("--json {typed} /a"));
        assert_eq!(error.code.exit_status(), 2);
        let json = render_error(&error, true);
        assert!(
            json.contains(&format!("\"hint\":\"did you mean `{verb}`?")),
            "{json}"
        );
    }
    for (names, verb) in SYNONYMS {
        for typed in *names {
            let hint = rejects(typed).hint.unwrap();
            assert!(
                hint.starts_with(&format!("did you mean `{verb}`?")),
                "{typed}: {hint}"
            );
        }
        let shown = Cli::try_parse_from(args(&format!("{verb} --help")))
            .err()
            .unwrap();
        let exists = [ErrorKind::DisplayHelp, ErrorKind::DisplayVersion];
        assert!(exists.contains(&shown.kind()), "{verb}");
    }
}

#[test]
fn the_documented_exit_statuses_are_those_of_the_error_codes() {
    use Code::*;
    for code in [
        Failed,
        Usage,
        NotFound,
        Conflict,
        Exists,
        NotEmpty,
        Denied,
        Unavailable,
        Locked,
        Corrupt,
        NoSpace,
        Partial,
        Interrupted,
    ] {
        let row = EXIT_STATUSES
            .iter()
            .find(|row| row.1.contains(&code.name()));
        assert_eq!(row.map(|row| row.0), Some(code.exit_status()), "{code:?}");
    }
}

#[test]
fn the_manual_has_a_page_with_examples_for_every_verb() {
    let pages: BTreeMap<_, _> = man::pages(Cli::command()).unwrap().into_iter().collect();
    let sections = |page: &str| -> Vec<String> {
        let headings = pages[page]
            .lines()
            .filter_map(|line| line.strip_prefix(".SH "));
        headings.map(|heading| heading.replace('"', "")).collect()
    };
    assert_eq!(
        sections("dfs.1").join(", "),
        "NAME, SYNOPSIS, DESCRIPTION, OPTIONS, GLOBAL OPTIONS, COMMANDS, EXAMPLES, EXIT STATUS, \
         ENVIRONMENT, FILES, SEE ALSO"
    );
    for (name, _) in all_verbs() {
        let page = format!("dfs-{}.1", name.replace(' ', "-"));
        assert!(
            sections(&page).ends_with(&["EXAMPLES".into(), "SEE ALSO".into()]),
            "{page}"
        );
        let command = format!("dfs {}", name.replace('-', "\\-"));
        assert!(pages[&page].contains(&command), "{page}");
        assert!(pages[&page].is_ascii(), "{page}");
    }
}

//! Checks that the generated part of docs/reference/cli.md matches the clap definition.
//! `DFS_BLESS=1` rewrites it.

use crate::cli::Cli;
use crate::help::topics::{ENVIRONMENT, EXIT_STATUSES, FILES, GROUPS, examples, paragraphs, verbs};
use clap::{Arg, Command, CommandFactory};

const PATH: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/reference/cli.md");
/// Everything after this line is generated.
const MARKER: &str =
    "<!-- The rest is generated: DFS_BLESS=1 cargo test -p dfs-cmd reference -->\n";

#[test]
fn the_reference_is_current() {
    let stored = std::fs::read_to_string(PATH).unwrap();
    let (by_hand, _) = stored.split_once(MARKER).unwrap();
    let current = format!("{by_hand}{MARKER}{}", generate());
    if std::env::var_os("DFS_BLESS").is_some() {
        std::fs::write(PATH, current).unwrap();
    } else {
        assert!(
            stored == current,
            "{PATH} is out of date; DFS_BLESS=1 rewrites it"
        );
    }
}

fn generate() -> String {
    let mut dfs = Cli::command();
    dfs.build();
    let mut text = String::from("\n## Global options\n");
    text += &arguments(dfs.get_arguments());
    text += "\n## Exit status\n\n| status | `error.code` | meaning |\n|---|---|---|\n";
    for (status, codes, meaning) in EXIT_STATUSES {
        let codes: Vec<String> = codes.iter().map(|code| format!("`{code}`")).collect();
        text += &format!(
            "| {status} | {} | {} |\n",
            codes.join(", "),
            escape(meaning)
        );
    }
    for (heading, column, rows) in [
        ("Environment", "variable", ENVIRONMENT),
        ("Local files", "path", FILES),
    ] {
        text += &format!("\n## {heading}\n\n| {column} | meaning |\n|---|---|\n");
        for (name, meaning) in rows {
            text += &format!("| `{name}` | {} |\n", escape(meaning));
        }
    }
    text += "\n## Commands\n\n";
    for (group, names) in GROUPS {
        let link = |name| format!("[{name}](#dfs-{name})");
        let links: Vec<String> = names.iter().map(link).collect();
        text += &format!("- {group}: {}\n", links.join(", "));
    }
    for verb in GROUPS.iter().flat_map(|(_, names)| verbs(&dfs, names)) {
        text += &section("###", verb);
    }
    text
}

fn section(level: &str, verb: &Command) -> String {
    let mut text = format!("\n{level} {}\n", verb.get_bin_name().unwrap());
    let runs_alone = !verb.is_subcommand_required_set();
    if runs_alone {
        let usage = verb.clone().render_usage().to_string();
        let usage = usage.lines().next().unwrap();
        text += &format!("\n`{}`\n", usage.trim_start_matches("Usage: "));
    }
    for paragraph in paragraphs(verb) {
        text += &if paragraph.starts_with(' ') {
            format!("\n```text\n{paragraph}\n```\n")
        } else {
            format!("\n{}\n", escape(&paragraph))
        };
    }
    let sub_verbs = String::from_iter(verb.get_subcommands().map(|it| section("####", it)));
    if !runs_alone {
        return text + &sub_verbs;
    }
    let is_own = |arg: &&Arg| !arg.is_global_set() && arg.get_id() != "help";
    text += &arguments(
        verb.get_arguments()
            .filter(is_own)
            .filter(|arg| !arg.is_hide_set()),
    );
    text + &format!("\n```sh\n{}\n```\n{sub_verbs}", examples(verb))
}

/// Returns a table of arguments, with the positional ones first.
fn arguments<'a>(args: impl Iterator<Item = &'a Arg>) -> String {
    let mut args: Vec<&Arg> = args.collect();
    if args.is_empty() {
        return String::new();
    }
    args.sort_by_key(|arg| !arg.is_positional());
    let mut table = String::from("\n| argument | meaning |\n|---|---|\n");
    for arg in args {
        let short = arg.get_short().map(|short| format!("-{short}, "));
        let name = format!("{}{arg}", short.unwrap_or_default()).replace('|', "\\|");
        let mut meaning = escape(&arg.get_help().unwrap().to_string());
        if arg.get_action().takes_values() {
            let values = arg.get_possible_values();
            let values: Vec<&str> = values.iter().map(|value| value.get_name()).collect();
            if !values.is_empty() {
                meaning += &format!(" (values: `{}`)", values.join("`, `"));
            }
            if let [default] = arg.get_default_values() {
                meaning += &format!(" (default: `{}`)", default.display());
            }
        }
        table += &format!("| `{name}` | {meaning} |\n");
    }
    table
}

/// Escapes the characters of help text that Markdown would interpret.
fn escape(text: &str) -> String {
    text.replace('*', "\\*").replace('~', "\\~")
}

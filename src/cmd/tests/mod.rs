//! Tests of the whole command line: accepted and rejected arguments, error texts, exit statuses.
//! `help` tests the help and the manual pages, and `reference` keeps the reference current.
//! `paths` and `spellings` check the rules that hold for all verbs.

mod help;
mod paths;
mod reference;
mod spellings;

use crate::args::usage::{UNIMPLEMENTED, first_not_utf8, usage_error, wants_json};
use crate::cli::Cli;
use crate::process::report_and_exit_status;
use crate::support::runtime::logging::{Log, init_logging};
use crate::support::runtime::shutdown::interrupted;
use clap::{Command, CommandFactory, Parser};
use dfs_client::PendingChange;
use dfs_core::error::{Code, Error};
use dfs_core::types::DfsPath;
use std::ffi::OsString;

fn args(line: &str) -> Vec<OsString> {
    std::iter::once("dfs")
        .chain(line.split_whitespace())
        .map(OsString::from)
        .collect()
}

/// Returns the verbs of all levels with their full names, such as `node drain`.
fn all_verbs() -> Vec<(String, Command)> {
    let mut all = Vec::new();
    let mut parents = vec![(String::new(), Cli::command())];
    while let Some((prefix, parent)) = parents.pop() {
        for verb in parent.get_subcommands() {
            all.push((format!("{prefix}{verb}"), verb.clone()));
            parents.push((format!("{prefix}{verb} "), verb.clone()));
        }
    }
    all
}

fn accepts(line: &str) -> Cli {
    Cli::try_parse_from(args(line)).unwrap_or_else(|e| panic!("{line}: {e}"))
}

fn rejects(line: &str) -> Error {
    match Cli::try_parse_from(args(line)) {
        Ok(_) => panic!("{line}: accepted"),
        Err(e) => usage_error(&e),
    }
}

#[test]
fn the_clap_definition_is_consistent() {
    Cli::command().debug_assert();
}

#[test]
fn options_may_appear_between_sources_and_target() {
    for line in [
        "put a --overwrite /b",
        "get /a --version 3 b",
        "mv /a --overwrite /b",
        "cp /a -r /b /c",
    ] {
        accepts(line);
    }
}

#[test]
fn an_argument_that_is_not_utf8_is_named() {
    use std::os::unix::ffi::OsStringExt;
    let mut line = args("mkdir");
    line.push(OsString::from_vec(b"/a\xff".to_vec()));
    assert_eq!(
        first_not_utf8(&line).to_string(),
        "/a\u{fffd}: bad path (not UTF-8); write each invalid byte XX as the character U+EFXX"
    );
}

#[test]
fn a_path_is_no_subcommand() {
    for verb in ["ca", "node", "token"] {
        let error = rejects(&format!("{verb} /a"));
        assert_eq!(error.code, Code::Usage);
        assert!(
            error.message.starts_with("unrecognized subcommand"),
            "{error}"
        );
    }
}

#[test]
fn unimplemented_features_get_their_own_hint() {
    let has_unimplemented_hint = |line: &str| {
        let hint = rejects(line).hint.unwrap();
        hint == "not implemented in this version of dfs"
    };
    for typed in UNIMPLEMENTED {
        assert!(
            has_unimplemented_hint(typed),
            "{typed}: remove it from the list of unimplemented features"
        );
    }
    assert!(has_unimplemented_hint("--json gc --op-id x"));
    for other in ["ls --ec /", "node add", "shard --op-id x ls", "frob"] {
        assert!(!has_unimplemented_hint(other), "{other}");
    }
}

#[test]
fn the_old_condition_names_the_new_one() {
    for line in [
        "put --if-version 3 a /b",
        "rm --if-version=3 /a",
        "mv /a /b --if-version 3",
    ] {
        let error = rejects(line);
        assert_eq!(error.code, Code::Usage);
        assert!(error.message.contains("--if-match"), "{line}: {error}");
    }
}

#[test]
fn conditions_exclude_each_other() {
    for line in [
        "put --overwrite --if-match 1-17 a /b",
        "put --overwrite --if-absent a /b",
        "mv --if-absent --overwrite /a /b",
        "mv --exchange --overwrite /a /b",
        "mv --exchange --if-match 1-17 /a /b",
        "get -r --version 1 /a b",
    ] {
        let error = rejects(line);
        assert!(
            error.message.contains("cannot be used with"),
            "{line}: {error}"
        );
    }
}

#[test]
fn a_token_is_for_a_node_or_for_a_user() {
    for line in [
        "token create --node --client",
        "token create --node --user u",
        "token create --group g",
        "token create --admin",
    ] {
        assert_eq!(rejects(line).code, Code::Usage, "{line}");
    }
}

#[test]
fn a_listing_limit_of_zero_is_rejected() {
    for line in [
        "ls --limit 0 /",
        "ls -R --limit 0 /",
        "ls --sort size --limit 0 /",
    ] {
        let error = rejects(line);
        assert_eq!(error.code, Code::Usage, "{line}");
        assert!(error.message.contains("--limit"), "{line}: {error}");
    }
}

#[test]
fn a_bad_value_is_reported_in_the_dfs_error_format() {
    assert_eq!(
        rejects("ls --timeout 5 /").to_string(),
        "invalid value '5' for '--timeout <DUR>': bad duration `5` (no unit); write it as \
         500ms, 30s, 5m, 24h or 7d; add --help for usage"
    );
    for line in [
        "chmod u+q /a",
        "rm --if-match 3 /a",
        "mv --if-match 3-x /a /b",
        "policy set /a --chunk-size 1KiB",
        "policy set /a --max-versions 1001",
        "restore /a --version 0",
        "put -j 0 a /b",
        "serve --capacity 0",
        "tree -L 0 /",
        "stat",
    ] {
        assert_eq!(rejects(line).code, Code::Usage, "{line}");
    }
}

#[test]
fn a_misspelled_command_gets_a_suggestion() {
    let error = rejects("stats /a");
    assert!(
        error.hint.unwrap().starts_with("did you mean `stat"),
        "{}",
        error.message
    );
}

#[test]
fn the_json_flag_is_detected_when_parsing_fails() {
    assert!(wants_json(&args("ls --json --nonsense")));
    assert!(!wants_json(&args("ls --nonsense -- --json")));
}

#[test]
fn exit_statuses_come_from_the_code() {
    assert_eq!(crate::main(args("nonsense")), 2);
    assert_eq!(crate::main(args("")), 2);
    assert_eq!(
        report_and_exit_status(Err(Error::new(Code::Interrupted, "x").into()), false),
        130
    );
    assert_eq!(
        report_and_exit_status(
            Err(crate::output::error::Failure::Reported(Code::Partial)),
            false
        ),
        10
    );
}

#[test]
fn fail_stop_exits_even_if_the_log_cannot_be_written() {
    let full = std::fs::File::options().write(true).open("/dev/full");
    let status = std::process::Command::new(std::env::current_exe().unwrap())
        .args(["tests::ends_after_a_failed_sync", "--exact", "--ignored"])
        // Without this flag the test harness captures the output, and the write succeeds.
        .arg("--nocapture")
        .stdout(std::process::Stdio::null())
        .stderr(full.unwrap())
        .status()
        .unwrap();
    assert_eq!(status.code(), Some(74));
}

#[test]
#[ignore = "exits the process; run as a subprocess by the test above"]
fn ends_after_a_failed_sync() {
    let log = Log::Node(dfs_core::config::LogFormat::Text);
    init_logging(&accepts("serve --data d").globals, log);
    dfs_store::fail_stop("the log", &"input/output error");
}

#[test]
fn an_interrupted_mutation_reports_an_unknown_outcome() {
    let quiet = interrupted(None);
    assert_eq!(
        (quiet.code, quiet.may_have_happened),
        (Code::Interrupted, false)
    );
    let open = |path: Option<&str>, op_id: Option<&str>| PendingChange {
        path: path.map(|path| DfsPath::parse(path).unwrap()),
        op_id: op_id.map(str::to_owned),
    };
    let error = interrupted(Some(open(Some("/a"), Some("job"))));
    assert!(error.may_have_happened);
    assert_eq!(
        crate::output::error::render_error(&error, false),
        "dfs: /a: interrupted; ask later with `dfs op status job`; it may have happened\n"
    );
    let error = interrupted(Some(open(None, None)));
    assert!(error.may_have_happened);
    assert_eq!(
        error.to_string(),
        "interrupted; check whether the change was applied"
    );
}

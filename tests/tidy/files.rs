//! Rules for single files and folders: size, module comment, purity, unfinished work.

use crate::sources::{code_lines, is_test, read, report, rust_files, without_tests};
use std::collections::{BTreeMap, BTreeSet};

/// Lines of a file, not counting its tests.
const FILE_LINES_MAX: usize = 500;

/// Files that read better in one piece, with their own limits.
const LONG_FILES: &[(&str, usize)] = &[
    // One table of all operations.
    ("src/proto/change/facts.rs", 550),
];

/// Modules in one folder. `x.rs` and `x/` are one module; `lib.rs`, `main.rs` and `mod.rs` are none.
const FOLDER_MODULES_MAX: usize = 22;

/// What a file that starts with `//! Pure:` may not use.
const IMPURE: &[&str] = &[
    "async fn",
    ".await",
    "tokio::",
    "std::time::Instant",
    "SystemTime",
    "std::fs",
    "UdpSocket",
    "TcpStream",
    "std::thread",
    "rand::",
    "Mutex",
    "RwLock",
    "dfs_env",
];

/// Whether the file is compiled into the `dfs` binary or the fuzz targets.
fn is_production(path: &str) -> bool {
    !is_test(path) && !path.starts_with("src/sim/")
}

/// Lists the code lines of the selected files that contain one of `patterns`.
fn lines_with(patterns: &[&str], select: impl Fn(&str, &str) -> bool) -> Vec<String> {
    let mut found = Vec::new();
    for (path, text) in rust_files().iter().filter(|(p, t)| select(p, t)) {
        for (number, line) in code_lines(text) {
            let hits = patterns.iter().filter(|pattern| line.contains(**pattern));
            found.extend(hits.map(|pattern| format!("{path}:{number}: {pattern}")));
        }
    }
    found
}

#[test]
fn files_stay_small() {
    report(rust_files().iter().filter_map(|(path, text)| {
        let lines = without_tests(text).lines().count();
        let exception = LONG_FILES.iter().find(|(long, _)| long == path);
        let lines_max = exception.map_or(FILE_LINES_MAX, |(_, lines)| *lines);
        (lines > lines_max && !is_test(path)).then(|| format!("{path}: {lines} lines"))
    }));
}

#[test]
fn folders_stay_small() {
    let files = rust_files();
    let mut folders: BTreeMap<&str, BTreeSet<&str>> = BTreeMap::new();
    for path in files.keys() {
        for (at, _) in path.match_indices('/') {
            let name = path[at + 1..].split(['/', '.']).next().unwrap();
            if !["lib", "main", "mod"].contains(&name) {
                folders.entry(&path[..at]).or_default().insert(name);
            }
        }
    }
    folders.retain(|_, modules| modules.len() > FOLDER_MODULES_MAX);
    let crowded = folders.iter();
    report(crowded.map(|(folder, modules)| format!("{folder}: {} modules", modules.len())));
}

#[test]
fn files_start_with_a_module_comment() {
    let mut files = rust_files();
    files.retain(|_, text| !text.starts_with("//!"));
    report(files.keys().map(|path| format!("{path}: no //! comment")));
}

#[test]
fn pure_files_do_no_io() {
    report(lines_with(IMPURE, |_, text| text.starts_with("//! Pure:")));
}

#[test]
fn production_code_does_not_unwrap() {
    report(lines_with(&[".unwrap()"], |path, _| is_production(path)));
}

/// `cfg!(test)` is false in every crate but the one under test, so the simulation would not see
/// such a limit. Make it a field of an options struct.
#[test]
fn limits_do_not_depend_on_cfg_test() {
    report(lines_with(&["cfg!(test)"], |_, _| true));
}

#[test]
fn no_work_is_marked_unfinished() {
    let marks = [
        "todo!(",
        "unimplemented!(",
        concat!("TO", "DO"),
        concat!("FIX", "ME"),
        "XXX",
    ];
    let mut problems = Vec::new();
    for (path, text) in rust_files() {
        for (number, line) in (1..).zip(text.lines()) {
            let hits = marks.iter().filter(|mark| line.contains(**mark));
            problems.extend(hits.map(|mark| format!("{path}:{number}: {mark}")));
        }
    }
    report(problems);
}

/// `set_up` of scripts/lib.sh keeps a script away from the cluster that its user has configured.
#[test]
fn scripts_that_run_dfs_isolate_the_users_configuration() {
    let mut scripts = read(&["scripts", "tests"]);
    // A file without an interpreter is sourced by a script, which calls `set_up`.
    scripts.retain(|_, text| text.starts_with("#!") && text.contains("\"$dfs\""));
    assert!(!scripts.is_empty(), "the scripts were not found");
    scripts.retain(|_, text| !text.lines().any(|line| line.starts_with("set_up")));
    report(scripts.keys().map(|path| format!("{path}: no set_up")));
}

/// Returns whether a statement that starts with this line only packs values to unpack them again.
/// A `let ... else` that tests several values at once has constructors in its pattern.
fn is_packed_binding(line: &str, next_line: &str) -> bool {
    let statement = line.trim_start().strip_prefix("let (");
    let Some((pattern, value)) = statement.and_then(|rest| rest.split_once(") =")) else {
        return false;
    };
    let value = if value.is_empty() { next_line } else { value };
    let Some(items) = value.trim().strip_prefix('(') else {
        return false;
    };
    if pattern.contains(['(', '[', '{', ':']) {
        return false;
    }
    let mut depth = 0;
    for character in items.chars() {
        match character {
            '(' | '[' | '{' => depth += 1,
            ')' | ']' | '}' if depth == 0 => return false,
            ')' | ']' | '}' => depth -= 1,
            ',' if depth == 0 => return true,
            _ => {}
        }
    }
    items.is_empty()
}

#[test]
fn each_let_binds_one_value() {
    assert!(is_packed_binding("let (a, mut b) = (f(1, 2), 3);", ""));
    assert!(!is_packed_binding("let (a, b) = (self.f)(1, 2);", ""));
    let mut found = Vec::new();
    for (path, text) in rust_files() {
        for (at, (line, next_line)) in text.lines().zip(text.lines().skip(1)).enumerate() {
            if is_packed_binding(line, next_line) {
                found.push(format!("{path}:{}: use one `let` for each value", at + 1));
            }
        }
    }
    report(found);
}

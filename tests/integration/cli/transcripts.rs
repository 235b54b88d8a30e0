//! Golden transcripts: compares the output of the command line byte for byte. Each transcript runs
//! against its own node.
//!
//! `testdata/transcripts/NAME.txt` holds commands and their expected output:
//! ```text
//! # a comment
//! = LOCAL TEXT           writes a local file (the text and a newline)
//! + LOCAL TEXT           adds a line to it
//! $ dfs ARGS             runs the program; '…' quotes words; `< LOCAL` feeds standard input
//! anything               a line of standard output; `(empty line)` for one
//! ! anything             a line of standard error
//! ? STATUS               its exit status, if it is not 0
//! ```
//! Ids, addresses, times and machine-dependent sizes are replaced by placeholders. `DFS_BLESS=1`
//! rewrites the files.

use crate::support::{Node, until};
use std::path::PathBuf;
use std::time::Duration;

const HEALTHY_WITHIN: Duration = Duration::from_secs(60);

macro_rules! transcripts {
    ($($name:ident)*) => {$(
        #[test]
        fn $name() {
            check(stringify!($name));
        }
    )*};
}

transcripts! { names files versions moves removal owners acls batch cluster snapshots urls }

fn check(name: &str) {
    let path = PathBuf::from(env!("CARGO_MANIFEST_DIR"))
        .join("testdata/transcripts")
        .join(format!("{name}.txt"));
    let expected = std::fs::read_to_string(&path).unwrap();
    let node = Node::start();
    until(HEALTHY_WITHIN, "the node has counted its copies", || {
        let status = node.dfs(&["--json", "status"]).stdout;
        status.contains("counted_ms_ago") && !status.contains("\"counted_ms_ago\":null")
    });
    let mut actual = String::new();
    for line in expected.lines() {
        if let Some(file) = line.strip_prefix("= ").or(line.strip_prefix("+ ")) {
            let (local, text) = file.split_once(' ').expect("= LOCAL TEXT");
            let before = if line.starts_with('+') {
                std::fs::read_to_string(node.path(local)).unwrap()
            } else {
                String::new()
            };
            node.write(local, format!("{before}{text}\n").as_bytes());
        } else if let Some(command) = line.strip_prefix("$ dfs") {
            actual.push_str(&format!("{line}\n{}", run(&node, command)));
            continue;
        } else if !(line.is_empty() || line.starts_with('#')) {
            continue;
        }
        actual.push_str(&format!("{line}\n"));
    }
    if std::env::var_os("DFS_BLESS").is_some() {
        std::fs::write(&path, actual).unwrap();
    } else if actual != expected {
        let differs = actual
            .lines()
            .zip(expected.lines())
            .position(|(a, e)| a != e);
        let at = differs.unwrap_or(actual.lines().count().min(expected.lines().count()));
        panic!(
            "{} differs at line {} (DFS_BLESS=1 rewrites it)\nexpected: {}\n  actual: {}",
            path.display(),
            at + 1,
            expected.lines().nth(at).unwrap_or("the end"),
            actual.lines().nth(at).unwrap_or("the end"),
        );
    }
}

fn run(node: &Node, command: &str) -> String {
    let (command, stdin) = match command.split_once(" < ") {
        Some((command, local)) => (command, std::fs::read(node.path(local)).unwrap()),
        None => (command, Vec::new()),
    };
    let words = words(command);
    let words: Vec<&str> = words.iter().map(String::as_str).collect();
    let ran = node.dfs_with(&words, &stdin);
    let mut text = String::new();
    for line in ran.stdout.lines().filter(|line| !is_disk_warning(line)) {
        text.push_str(&format!("{}\n", normalize(line, node)));
    }
    for line in ran.stderr.lines() {
        text.push_str(&format!("! {}\n", normalize(line, node)));
    }
    if ran.status != 0 {
        text.push_str(&format!("? {}\n", ran.status));
    }
    text
}

fn words(command: &str) -> Vec<String> {
    let mut words = Vec::new();
    for (index, part) in command.split('\'').enumerate() {
        match index % 2 {
            1 => words.push(part.to_owned()),
            _ => words.extend(part.split_whitespace().map(str::to_owned)),
        }
    }
    words
}

/// Returns whether a line is the `status` warning about a nearly full disk, which depends on the
/// test machine.
fn is_disk_warning(line: &str) -> bool {
    line.starts_with("  [disk_filling] ") || line.starts_with("      `dfs df` shows what uses")
}

const DISK_USED: &str = " % of the disk is used";

/// Replaces the parts of a line that differ between runs with placeholders.
fn normalize(line: &str, node: &Node) -> String {
    if line.is_empty() {
        return "(empty line)".to_owned();
    }
    let mut line = line.replace(&node.address, "ADDRESS");
    line = line.replace("\"state\":\"warning\"", "\"state\":\"healthy\"");
    if let Some((before, reason)) = line.split_once(",\"node 1: ")
        && let Some((_, after)) = reason.split_once(&format!("{DISK_USED}\""))
    {
        line = format!("{before}{after}");
    }
    if line.starts_with("{\"cluster\":") && line.contains("\"health\":") {
        line = replace_span(&line, ",{\"code\":\"disk_filling\"", "}", "");
        line = replace_span(&line, "\"name\":", ",", "\"name\":NAME,");
        line = replace_span(&line, "\"disks\":", "}],\"shards\"", "…}],\"shards\"");
    }
    for key in [
        "modified_ns",
        "reported_ms_ago",
        "left_ms",
        "disk_total",
        "disk_available",
        "used",
        "uptime_ms",
        "applied",
        "counted_ms_ago",
        "ops_per_second",
    ] {
        line = mask_number(&line, key);
    }
    let line = mask_times(&mask_ids(&line));
    // Normalize the column widths and machine-dependent values of the status tables.
    if line.contains("ADDRESS  ") || line.starts_with("NODE ") {
        let mut cells: Vec<&str> = line.split_whitespace().map(mask_node_cell).collect();
        if cells.get(2) == Some(&"ADDRESS") {
            cells[1] = "NAME";
        }
        return cells.join(" ");
    }
    let words: Vec<&str> = line.split_whitespace().collect();
    if let [shard @ .., _rate, to_purge] = &words[..]
        && (shard.contains(&"/") || shard.contains(&"(root"))
        && shard.len() > 5
    {
        return format!("{} RATE {to_purge}", shard.join(" "));
    }
    if let Some((ring, _)) = line.split_once("(counted ") {
        return format!("{ring}(counted TIME ago)");
    }
    if let Some((_, name)) = line.split_once(" left  ") {
        return format!("TIME left  {name}");
    }
    line
}

/// Replaces a size or duration in a row of the node table with a placeholder.
fn mask_node_cell(word: &str) -> &str {
    let digits = word.starts_with(|first: char| first.is_ascii_digit());
    if digits && (word.ends_with("GiB") || word.ends_with("TiB")) {
        "SIZE"
    } else if digits && word.ends_with(['s', 'm', 'h', 'd']) {
        "TIME"
    } else if word == "warning" {
        "healthy"
    } else {
        word
    }
}

/// Replaces the first text that runs from `start` to `end`, inclusive.
fn replace_span(line: &str, start: &str, end: &str, with: &str) -> String {
    let parts = line.split_once(start);
    let parts = parts.and_then(|(before, rest)| Some((before, rest.split_once(end)?.1)));
    parts.map_or(line.to_owned(), |(before, after)| {
        format!("{before}{with}{after}")
    })
}

fn mask_number(line: &str, key: &str) -> String {
    let key = format!("\"{key}\":");
    let mut parts = line.split(key.as_str());
    let mut out = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        out.push_str(&key);
        out.push('N');
        out.push_str(part.trim_start_matches(|c: char| c.is_ascii_digit()));
    }
    out
}

/// Replaces each run of exactly 32 hexadecimal digits with `ID`, or with `OPERATION` if it has the
/// suffix of an operation id.
fn mask_ids(line: &str) -> String {
    let mut out = String::new();
    let mut rest = line;
    while !rest.is_empty() {
        let hex = rest.len()
            - rest
                .trim_start_matches(|c: char| c.is_ascii_hexdigit())
                .len();
        let (run, after) = rest.split_at(hex);
        rest = after;
        if hex == 32 {
            let tail = after.trim_start_matches(|c: char| c == '-' || c.is_ascii_digit());
            out.push_str(if tail.len() == after.len() {
                "ID"
            } else {
                "OPERATION"
            });
            rest = tail;
        } else {
            out.push_str(run);
        }
        let other = rest.len()
            - rest
                .trim_start_matches(|c: char| !c.is_ascii_hexdigit())
                .len();
        out.push_str(&rest[..other]);
        rest = &rest[other..];
    }
    out
}

/// Replaces each timestamp like `2026-11-21T00:27:35.058Z`, with or without milliseconds, with
/// `TIME`.
fn mask_times(line: &str) -> String {
    const SHAPE: &[u8] = b"dddd-dd-ddTdd:dd:dd";
    let mut out = String::new();
    let mut rest = line;
    while let Some(first) = rest.chars().next() {
        let fits = |(byte, shape): (u8, &u8)| match shape {
            b'd' => byte.is_ascii_digit(),
            shape => byte == *shape,
        };
        if rest.len() > SHAPE.len() && rest.bytes().zip(SHAPE).all(fits) {
            let after = &rest[SHAPE.len()..];
            let after = after.trim_start_matches(|c: char| c == '.' || c.is_ascii_digit());
            out.push_str("TIME");
            rest = after.strip_prefix('Z').unwrap_or(after);
        } else {
            out.push(first);
            rest = &rest[first.len_utf8()..];
        }
    }
    out
}

#[test]
fn values_that_differ_between_runs_become_placeholders() {
    assert_eq!(
        mask_times("a 2026-11-21T00:27:35.058Z b 2026-11-21T00:27:35Z"),
        "a TIME b TIME"
    );
    let id = "0123456789abcdef".repeat(2);
    assert_eq!(mask_ids(&format!("x {id}, {id}-0-1.")), "x ID, OPERATION.");
    assert_eq!(mask_ids(&id.repeat(2)), id.repeat(2));
    assert_eq!(
        mask_number("{\"applied\":12,\"b\":1}", "applied"),
        "{\"applied\":N,\"b\":1}"
    );
    assert_eq!(words(" put 'a b' /c"), ["put", "a b", "/c"]);
}

//! Checks that no code branches on the text of an error. Texts get reworded, and nodes of different
//! versions word them differently; `Error::code` and `Error::reason` are there to branch on.

use crate::sources::{code_lines, is_test, report, rust_files};

/// How an expression that yields the text of an error ends.
const TEXTS: [&str; 5] = [
    "message",
    "hint",
    "error.to_string()",
    "e.to_string()",
    "rejection.to_string()",
];

/// What may stand between the text and its inspection.
const ADAPTERS: [&str; 6] = [
    ".as_str()",
    ".as_deref()",
    ".as_ref()",
    ".clone()",
    ".to_lowercase()",
    ".unwrap_or_default()",
];

/// How an inspection of a text starts.
const INSPECTIONS: [&str; 10] = [
    "==",
    "!=",
    ".contains(",
    ".starts_with(",
    ".ends_with(",
    ".strip_",
    ".split",
    ".rsplit",
    ".find(",
    ".parse",
];

/// Returns the lines at which the text of an error is inspected, even if rustfmt has wrapped the
/// expression.
fn inspections(source: &str) -> Vec<usize> {
    let mut code = String::new();
    let mut line_starts = Vec::new();
    for (_, line) in code_lines(source) {
        line_starts.push(code.len());
        code.push_str(line.trim());
    }
    let mut lines = Vec::new();
    for (at, text) in TEXTS.iter().flat_map(|text| code.match_indices(text)) {
        let is_suffix = code[..at].ends_with(|c: char| c.is_alphanumeric() || c == '_');
        let mut rest = &code[at + text.len()..];
        while let Some(next) = ADAPTERS
            .iter()
            .find_map(|adapter| rest.strip_prefix(adapter))
        {
            rest = next;
        }
        if !is_suffix
            && INSPECTIONS
                .iter()
                .any(|start| rest.trim_start().starts_with(start))
        {
            lines.push(line_starts.partition_point(|start| *start <= at));
        }
    }
    lines
}

#[test]
fn no_code_branches_on_the_text_of_an_error() {
    let files = rust_files();
    // The simulation is a test too.
    let files = files
        .iter()
        .filter(|(path, _)| !is_test(path) && !path.starts_with("src/sim/"));
    // This adds the names of nodes to stored messages for display. No decision depends on it.
    let files = files.filter(|(path, _)| !path.ends_with("proto/admin/node_labels.rs"));
    report(files.flat_map(|(path, source)| {
        let lines = inspections(source).into_iter();
        lines.map(move |line| {
            format!("{path}:{line}: branch on the code or a `Reason`, not on text")
        })
    }));
}

#[test]
fn an_inspection_is_found_however_it_is_wrapped() {
    let source = "let a = error.message == TEXT;\n\
                  let b = error\n    .hint\n    .as_deref()\n    .starts_with(\"use\");\n\
                  let c = format!(\"{}\", error.message); // error.message.contains(..)\n\
                  let d = path_hint.contains('/');\n";
    assert_eq!(inspections(source), [1, 3]);
}

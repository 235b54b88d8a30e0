//! Checks that the JSON documents on which scripts rely are defined in `src/json/`, and keep their
//! fields.

use crate::sources::{code_lines, is_test, report, rust_files};

/// Files whose JSON is no such document: a state file, the messages to a child process, and the
/// description of the API.
const EXEMPT: [&str; 3] = ["/demo/directory.rs", "/lock/supervisor.rs", "/openapi.rs"];

#[test]
fn json_documents_are_defined_in_the_json_crate() {
    let mut problems = Vec::new();
    for (path, source) in &rust_files() {
        let prints_json = path.starts_with("src/cmd/") || path.starts_with("src/gateway/http/");
        if !prints_json || is_test(path) || EXEMPT.iter().any(|end| path.ends_with(end)) {
            continue;
        }
        for (number, line) in code_lines(source) {
            let derives = line.contains("derive(") && line.contains("Serialize");
            if derives || line.contains("Serialize for") || line.contains("json!") {
                problems.push(format!("{path}:{number}: define the document in src/json/"));
            }
        }
    }
    report(problems);
}

/// Returns `TYPE.NAME` with its serde attributes for each field and variant of the types that derive a
/// serde trait, and for each key of a `json_view!`.
fn json_names(source: &str) -> Vec<String> {
    let mut names = Vec::new();
    let mut derives = false;
    let mut in_view = false;
    let mut current = None;
    let mut attributes = String::new();
    for (_, line) in code_lines(source) {
        let text = line.trim();
        let mut words = text.split(|c: char| !c.is_alphanumeric() && c != '_');
        if text.starts_with("#[derive(") {
            derives = text.contains("Serialize") || text.contains("Deserialize");
        } else if text.starts_with("#[serde(") {
            attributes += &format!(" {text}");
        } else if text == "json_view! {" {
            in_view = true;
        } else if words.any(|word| word == "struct" || word == "enum") {
            current = words.next().filter(|_| in_view || derives);
            let attributes = std::mem::take(&mut attributes);
            names.extend(current.map(|name| format!("{name}{attributes}")));
            current = current.filter(|_| !text.ends_with(';'));
            derives = false;
        } else if line.trim_end() == "}" {
            current = None;
            in_view = false;
        } else if let Some(owner) = current {
            let name = if in_view {
                let key = text
                    .strip_prefix('"')
                    .and_then(|rest| rest.split_once("\":"));
                key.map(|(key, _)| key)
            } else {
                let field = text
                    .strip_prefix("pub(crate) ")
                    .or(text.strip_prefix("pub "));
                let name = field.unwrap_or(text).split([':', ',', '(', ' ']).next();
                name.filter(|name| name.starts_with(char::is_alphabetic))
            };
            if let Some(name) = name {
                let attributes = std::mem::take(&mut attributes);
                names.push(format!("{owner}.{name}{attributes}"));
            }
        }
    }
    names
}

/// docs/reference/openapi.json has only the documents of the HTTP API.
#[test]
fn json_documents_keep_their_fields() {
    let mut names = Vec::new();
    for (path, source) in &rust_files() {
        if path.starts_with("src/json/") && !is_test(path) {
            names.extend(json_names(source));
        }
    }
    names.sort();
    assert!(names.iter().any(|name| name == "CaJson.pending_nodes"));
    assert!(names.iter().any(|name| name == "RecoveryJson.notes"));
    let path = concat!(
        env!("CARGO_MANIFEST_DIR"),
        "/testdata/golden/json-fields.txt"
    );
    let golden = std::fs::read_to_string(path).unwrap();
    let lost = golden
        .lines()
        .filter(|line| !names.iter().any(|name| name == line));
    report(lost.map(|name| format!("{name}: scripts rely on this")));
    if std::env::var_os("DFS_BLESS").is_some() {
        return std::fs::write(path, names.join("\n") + "\n").unwrap();
    }
    let new = names
        .iter()
        .filter(|name| !golden.lines().any(|line| line == *name));
    report(new.map(|name| format!("{name}: is new; DFS_BLESS=1 records it")));
}

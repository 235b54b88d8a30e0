//! Checks that the JSON documents on which scripts rely are defined in `src/json/`.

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

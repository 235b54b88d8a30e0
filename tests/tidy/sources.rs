//! Reads the files of the repository for the other checks.

use std::collections::BTreeMap;
use std::path::Path;

/// File contents by path, relative to the root of the repository.
pub type Files = BTreeMap<String, String>;

/// Reads the given files, and every file below the given folders.
pub fn read(places: &[&str]) -> Files {
    fn collect(root: &Path, relative: &str, found: &mut Files) {
        let path = root.join(relative);
        if path.is_dir() {
            for entry in std::fs::read_dir(path).unwrap() {
                let name = entry.unwrap().file_name();
                if name != "__pycache__" {
                    collect(root, &format!("{relative}/{}", name.display()), found);
                }
            }
        } else {
            let bytes = std::fs::read(&path).unwrap_or_else(|e| panic!("{relative}: {e}"));
            found.insert(relative.into(), String::from_utf8_lossy(&bytes).into());
        }
    }
    let mut found = Files::new();
    for place in places {
        collect(Path::new(env!("CARGO_MANIFEST_DIR")), place, &mut found);
    }
    found
}

/// Reads the Rust files below `src/`.
pub fn rust_files() -> Files {
    let mut files = read(&["src"]);
    files.retain(|path, _| path.ends_with(".rs"));
    assert!(files.len() > 100, "the sources were not found");
    files
}

/// Whether the file holds only tests or their helpers.
pub fn is_test(path: &str) -> bool {
    ["tests", "testing", "conformance"]
        .iter()
        .any(|part| path.contains(part))
}

/// Returns the text of a file up to its inline test module.
pub fn without_tests(text: &str) -> &str {
    let mut attributes = text.match_indices("\n#[cfg(test)]\n");
    let module = attributes.find(|(at, attribute)| {
        let line = text[at + attribute.len()..].lines().next().unwrap_or("");
        line.contains("mod ") && line.ends_with('{')
    });
    module.map_or(text, |(at, _)| &text[..at])
}

/// Returns the lines before the inline test module, numbered from 1, without comments.
pub fn code_lines(text: &str) -> impl Iterator<Item = (usize, &str)> {
    let lines = without_tests(text).lines();
    (1..).zip(lines.map(|line| line.split("//").next().unwrap_or("")))
}

/// Fails the test if there are problems, and lists all of them.
pub fn report(problems: impl IntoIterator<Item = String>) {
    let problems: Vec<String> = problems.into_iter().collect();
    assert!(problems.is_empty(), "\n{}", problems.join("\n"));
}

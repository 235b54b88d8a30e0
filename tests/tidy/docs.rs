//! Checks the documents: their links and anchors, the files that they name, and the book's table of
//! contents.

use crate::sources::{Files, read, report};
use std::path::Path;

fn pages() -> Files {
    let mut pages = read(&[
        "docs",
        "README.md",
        "CHANGELOG.md",
        "CONTRIBUTING.md",
        "SECURITY.md",
    ]);
    pages.retain(|path, _| path.ends_with(".md"));
    pages
}

fn exists(path: &str) -> bool {
    Path::new(env!("CARGO_MANIFEST_DIR")).join(path).exists()
}

/// Returns a page without its fenced code blocks.
fn prose(page: &str) -> String {
    page.split("```").step_by(2).collect()
}

/// Returns the anchors that GitHub and mdBook give to the headings of a page.
fn anchors(page: &str) -> Vec<String> {
    let prose = prose(page);
    let headings = prose.lines().filter(|line| line.starts_with('#'));
    let anchor = |heading: &str| {
        let mut anchor = heading.trim_start_matches(['#', ' ']).replace(' ', "-");
        anchor.retain(|c| c.is_alphanumeric() || c == '-' || c == '_');
        anchor.to_lowercase()
    };
    headings.map(anchor).collect()
}

/// Returns the path from the root of the repository for a link in the page `from`.
fn resolve(from: &str, link: &str) -> String {
    if link.is_empty() {
        return from.to_owned();
    }
    let mut names: Vec<&str> = from.split('/').collect();
    names.pop();
    for name in link.split('/') {
        if name != ".." || names.pop().is_none() {
            names.push(name);
        }
    }
    names.join("/")
}

/// Returns what is wrong with a relative link in the page `from`.
fn check_link(pages: &Files, from: &str, link: &str) -> Option<&'static str> {
    let (file, anchor) = link.split_once('#').unwrap_or((link, ""));
    let target = resolve(from, file);
    let has_anchor = |page: &String| anchors(page).iter().any(|found| found == anchor);
    if !exists(&target) {
        Some("no such file")
    } else if from.starts_with("docs/") && !target.starts_with("docs/") {
        Some("not in the book; name the path instead")
    } else if !anchor.is_empty() && !pages.get(&target).is_some_and(has_anchor) {
        Some("no such heading")
    } else {
        None
    }
}

#[test]
fn links_lead_to_existing_files_and_headings() {
    let pages = pages();
    let mut problems = Vec::new();
    for (path, page) in &pages {
        for rest in prose(page).split("](").skip(1) {
            if let Some((link, _)) = rest.split_once(')')
                && !link.contains(':')
                && let Some(problem) = check_link(&pages, path, link)
            {
                problems.push(format!("{path}: {link}: {problem}"));
            }
        }
    }
    report(problems);
}

#[test]
fn the_link_check_finds_each_kind_of_dead_link() {
    let pages = pages();
    for link in ["none.md", "../README.md", "#none", "glossary.md#none"] {
        assert!(
            check_link(&pages, "docs/SUMMARY.md", link).is_some(),
            "{link}"
        );
    }
}

#[test]
fn the_summary_lists_every_page() {
    let mut pages = pages();
    let summary = pages.remove("docs/SUMMARY.md").unwrap();
    let in_book = pages.keys().filter_map(|path| path.strip_prefix("docs/"));
    let missing = in_book.filter(|path| !summary.contains(&format!("]({path})")));
    report(missing.map(|path| format!("docs/SUMMARY.md: {path} is missing")));
}

/// Returns the words of a text that could be paths.
fn path_words(text: &str) -> impl Iterator<Item = &str> {
    let words = text.split(|c: char| !c.is_alphanumeric() && !"/._-*".contains(c));
    let words = words.map(|word| word.trim_end_matches('.'));
    words.filter(|word| !word.contains('*'))
}

#[test]
fn source_files_that_documents_name_exist() {
    let mut pages = pages();
    pages.remove("CHANGELOG.md");
    // It names the file of a verb that the reader is about to write.
    pages.remove("CONTRIBUTING.md");
    let mut problems = Vec::new();
    for (path, page) in &pages {
        for word in path_words(&prose(page)) {
            let is_source = ["src/", "tests/", "scripts/", "examples/"]
                .iter()
                .any(|dir| word.starts_with(dir));
            if is_source && !exists(word) {
                problems.push(format!("{path}: {word}: no such file"));
            }
        }
    }
    report(problems);
}

#[test]
fn pages_that_sources_name_exist() {
    let mut problems = Vec::new();
    for (path, text) in read(&["src", "examples", "packaging"]) {
        for line in text.lines().filter(|line| line.contains(".md")) {
            let words =
                path_words(line).map(|word| word.trim_start_matches("///usr/local/share/doc/dfs/"));
            let pages = words.filter(|word| word.starts_with("docs/") && word.ends_with(".md"));
            let missing = pages.filter(|page| !exists(page));
            problems.extend(missing.map(|page| format!("{path}: {page}: no such page")));
        }
    }
    report(problems);
}

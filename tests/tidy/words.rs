//! Keeps withdrawn terms out of names, comments, messages and documents. docs/glossary.md defines
//! the terms to use. A word with an ordinary technical meaning, such as "image", is not listed.

use crate::sources::{read, report};

/// Withdrawn words and phrases, separated by commas, and what to write instead.
const WITHDRAWN: &[(&str, &str)] = &[
    ("vouch", "coalesced heartbeat"),
    ("beat, signs of life, sign of life", "heartbeat"),
    ("the lead, leads move", "leadership"),
    ("asleep, sleeper", "quiesced"),
    ("lane", "session slot"),
    ("wish", "relocation request"),
    ("unfit", "excluded"),
    ("birth, born, unborn", "split, uninitialized replica"),
    (
        "hangs in, hang in, hangs on, hang on, hung in",
        "attached to",
    ),
    ("rehang, rehung", "reattach"),
    (
        "shard mounted, shards mounted, shard is mounted, shards are mounted",
        "junction, attached",
    ),
    ("slow line, far line, fast line", "link"),
    ("nested shard", "child shard"),
    ("chore", "maintenance task"),
    ("stand in for, stand ins, a stand in", "handoff node"),
    ("census", "GC cycle"),
    ("mend", "repair"),
    ("roster", "replica list"),
    ("patience", "I/O retry"),
    ("bury, buried, buries", "tombstone"),
    ("papers", "credentials"),
    ("pulse", "liveness"),
    ("desk", "request batcher"),
    ("judge, tend", "validate, check"),
    ("anew", "again"),
    ("dice", "seeded RNG"),
    ("traveller", "cross-shard-rename workload"),
    ("keeper", "admin workload"),
    (
        "he, his, him, himself, whoever, nobody, somebody, anybody, everybody",
        "the actor: the user, the caller, no node",
    ),
];

/// Endings that a withdrawn word may have.
const ENDINGS: &[&str] = &["", "s", "es", "d", "ed", "ing"];

/// Names with a withdrawn word that are hashed into stored values, or that a library has chosen.
const ALLOWED: &[&str] = &["\"lane\"", "chore-forget-nested", "Md5Many::new().lanes()"];

/// Splits text and identifiers into lower-case words: `ReadView::is_empty` gives four.
fn words(line: &str) -> Vec<String> {
    let mut words = vec![String::new()];
    let mut previous = ' ';
    for c in line.chars() {
        if !c.is_alphanumeric() || (c.is_uppercase() && previous.is_lowercase()) {
            words.push(String::new());
        }
        if c.is_alphanumeric() {
            words.last_mut().unwrap().extend(c.to_lowercase());
        }
        previous = c;
    }
    words.retain(|word| !word.is_empty());
    words
}

/// The withdrawn phrases, split into words, each with its replacement.
struct Vocabulary(Vec<(Vec<&'static str>, &'static str)>);

impl Vocabulary {
    fn new() -> Self {
        let phrases = WITHDRAWN.iter().flat_map(|(phrases, instead)| {
            let phrases = phrases.split(", ");
            phrases.map(|phrase| (phrase.split(' ').collect(), *instead))
        });
        Vocabulary(phrases.collect())
    }

    /// Returns a description of each withdrawn phrase in `line`.
    fn check(&self, line: &str) -> Vec<String> {
        let mut line = line.to_owned();
        for allowed in ALLOWED {
            if line.contains(allowed) {
                line = line.replace(allowed, " ");
            }
        }
        let is_form_of = |word: &str, stem: &str| match word.strip_prefix(stem) {
            // Pronouns have no endings: "hed" and "heed" are other words.
            Some(ending) => ending.is_empty() || (stem.len() > 3 && ENDINGS.contains(&ending)),
            None => word.ends_with("ing") && stem.strip_suffix('e') == word.strip_suffix("ing"),
        };
        let words = words(&line);
        let mut found = Vec::new();
        for (at, word) in words.iter().enumerate() {
            let initial = word.as_bytes()[0];
            for (phrase, instead) in &self.0 {
                if phrase[0].as_bytes()[0] == initial
                    && let Some(window) = words.get(at..at + phrase.len())
                    && window
                        .iter()
                        .zip(phrase)
                        .all(|(w, stem)| is_form_of(w, stem))
                {
                    found.push(format!("\"{}\": use {instead}", window.join(" ")));
                }
            }
        }
        found
    }
}

#[test]
fn withdrawn_terms_are_not_used() {
    let mut files = read(&[
        "src",
        "tests",
        "benches",
        "examples",
        "scripts",
        "docs",
        "packaging",
        "python",
        "fuzz/fuzz_targets",
        "testdata/planted",
        "testdata/sim",
        "testdata/transcripts",
        "Cargo.toml",
        "README.md",
    ]);
    files.remove(file!());
    // Pictures, style sheets and other projects' code are not in our words.
    files.retain(|path, _| !path.ends_with(".png") && !path.ends_with(".css"));
    files.retain(|path, _| !path.contains("/vendor/"));
    let vocabulary = Vocabulary::new();
    let mut problems = Vec::new();
    for (path, text) in &files {
        // Line 0 is the name of the file.
        for (number, line) in std::iter::once(path.as_str())
            .chain(text.lines())
            .enumerate()
        {
            let found = vocabulary.check(line).into_iter();
            problems.extend(found.map(|problem| format!("{path}:{number}: {problem}")));
        }
    }
    report(problems);
}

#[test]
fn the_word_check_sees_identifiers_and_inflections() {
    let vocabulary = Vocabulary::new();
    for line in [
        "let lanes = 1;",
        "struct CensusOptions;",
        "const ROSTER_MAX",
        "// judging",
        "gives the lead away",
    ] {
        assert_eq!(vocabulary.check(line).len(), 1, "{line}");
    }
    for line in [
        "the leader's heartbeat",
        "data plane",
        "mendable",
        "a disk image",
    ] {
        assert_eq!(vocabulary.check(line), [""; 0], "{line}");
    }
}

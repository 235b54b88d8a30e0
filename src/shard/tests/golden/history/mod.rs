//! A golden history: runs every operation, transaction step and maintenance task, and compares the
//! results, the work costs and the final trees with `testdata/golden/shard-history.txt`.
//!
//! That file depends on no encoding and on no name of a type, so a refactoring must not change it.
//! The costs that depend on the sizes of records are in `shard-history-sizes.txt`. A change of either
//! needs a new state machine version; `DFS_BLESS=1` rewrites them.
//!
//! - `files`, `objects`, `shards`: the scenarios.
//! - `recorder`: runs their steps.
//! - `text`: describes results and trees.

mod files;
mod objects;
mod recorder;
mod shards;
mod text;

use recorder::Recorder;
use std::path::Path;

type Scenario = fn(&mut Recorder);

const SCENARIOS: &[(&str, Scenario)] = &[
    ("names", files::names),
    ("contents", files::contents),
    ("attributes", files::attributes),
    ("mounts", files::mounts),
    ("locks", files::locks),
    ("sessions", files::sessions),
    ("objects", objects::objects),
    ("multipart uploads", objects::multipart),
    ("versions", objects::versions),
    ("Object Lock", objects::object_lock),
    ("transactions", shards::transactions),
    ("child shards", shards::children),
    ("quotas", shards::quotas),
    ("snapshots", shards::snapshots),
    ("delegations", shards::delegations),
    ("recovery", shards::recovery),
];

#[test]
fn every_operation_has_its_recorded_result_and_cost() {
    let mut history = String::new();
    let mut sizes = String::new();
    for (name, scenario) in SCENARIOS {
        let mut recorder = Recorder::new();
        scenario(&mut recorder);
        recorder.tree();
        recorder.expire_everything();
        history += &format!("# {name}\n{}", recorder.text);
        sizes += &format!("{name}: {}\n", recorder.work_for_sizes);
    }
    compare("shard-history.txt", &history);
    compare("shard-history-sizes.txt", &sizes);
}

fn compare(name: &str, text: &str) {
    let dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../testdata/golden");
    let file = dir.join(name);
    if std::env::var_os("DFS_BLESS").is_some() {
        std::fs::write(&file, text).unwrap();
    }
    let expected = std::fs::read_to_string(file).unwrap();
    for (index, (found, expected)) in text.lines().zip(expected.lines()).enumerate() {
        assert_eq!(found, expected, "line {} of {name}", index + 1);
    }
    assert_eq!(text.len(), expected.len(), "the length of {name}");
}

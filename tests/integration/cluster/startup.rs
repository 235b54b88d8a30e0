//! What a start does with a data directory of another format, and with settings that apply only to
//! a new cluster.

use crate::support::cluster::{Cluster, copy_dir, free_address};
use crate::support::tree;
use std::path::Path;

/// `testdata/format-1` holds the small files without keys of a directory that dfs 0.14.0 made.
#[test]
fn a_directory_of_format_1_is_refused_untouched_with_the_way_to_migrate() {
    let mut cluster = Cluster::empty(&[]);
    let node = cluster.add("old", &free_address(), &[]);
    let fixture = Path::new(env!("CARGO_MANIFEST_DIR")).join("testdata/format-1");
    copy_dir(&fixture, &cluster.path("old"));
    let error = cluster.serve_fails(node, &[], 1);
    for part in ["old: ", "format 1", "0.14", "dfs get -r", "dfs put -r"] {
        assert!(error.contains(part), "{error}");
    }
    assert_eq!(tree(&cluster.path("old")), tree(&fixture));
}

#[test]
fn settings_become_the_policy_of_the_root_once_and_later_ones_are_reported() {
    let mut cluster = Cluster::empty(&[]);
    let node = cluster.add("data", &free_address(), &[]);
    for (keep_versions, is_ignored) in [(7, false), (7, false), (3, true)] {
        let settings = format!("[server]\nkeep_versions = {keep_versions}\n");
        cluster.write(".config/dfs/config.toml", settings.as_bytes());
        cluster.run(node);
        let log = cluster.log(node);
        assert_eq!(
            log.contains("ignoring the configured keep_versions"),
            is_ignored,
            "{log}"
        );
        assert_eq!(log.contains("dfs policy set /"), is_ignored, "{log}");
        let policy = cluster.dfs(&["--json", "policy", "get", "/"]).json();
        assert_eq!(policy["policy"]["keep_versions"]["value"], 7, "{policy}");
        assert_eq!(cluster.stop(node), 0);
    }
}

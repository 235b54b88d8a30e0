//! Restores `testdata/backup-1`, a plain and an encrypted backup of one cluster. dfs 0.31 wrote them,
//! and they never change. The bucket `photos` had a policy, and its object `2026/cat.txt` was public.

use crate::support::{CommandResult, Node};
use serde_json::json;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::process::Command;

const SAMPLE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/testdata/backup-1");
const WARNING: &str = "bucket policies are missing";

#[track_caller]
fn restore(node: &Node, name: &str, flags: &[&str], target: &str) -> CommandResult {
    let repository = format!("{SAMPLE}/{name}");
    let key = format!("--key-file={SAMPLE}/test.key");
    let mut args = vec!["backup", "restore", &repository, "latest", target];
    args.extend(flags);
    if name == "encrypted" {
        args.push(&key);
    }
    let result = node.dfs(&args);
    assert_eq!(result.status, 0, "{result:?}");
    result
}

/// Checks the contents of the inline, chunked, edited and sparse files, and some attributes.
#[track_caller]
fn assert_is_the_sample(dir: &Path) {
    let mut check = Command::new("sha256sum");
    check.args(["--check", &format!("{SAMPLE}/SHA256SUMS")]);
    let checked = check.current_dir(dir).output().unwrap();
    assert!(checked.status.success(), "{checked:?}");
    let target = dir.join("project/symlink").read_link().unwrap();
    assert_eq!(target, Path::new("inline"));
    let file = dir.join("project/hard-link").metadata().unwrap();
    assert_eq!(
        (file.mtime(), file.mtime_nsec()),
        (1_234_567_890, 123_456_789)
    );
    assert!(dir.join("s3/photos/marker").is_dir());
}

#[test]
fn a_backup_of_0_31_restores_without_a_cluster() {
    let node = Node::stopped();
    for name in ["plain", "encrypted"] {
        assert!(!restore(&node, name, &[], name).stderr.contains(WARNING));
        assert_is_the_sample(&node.path(name));
    }
}

#[test]
fn a_backup_of_0_31_restores_into_a_cluster_with_its_attributes_and_accounts() {
    let node = Node::start();
    let restored = restore(&node, "encrypted", &["-a", "--accounts"], "dfs:/");
    assert!(restored.stderr.contains(WARNING), "{restored:?}");
    node.dfs(&["get", "-r", "/", "copy"]).ok();
    assert_is_the_sample(&node.path("copy"));

    let object = "xattr ls /s3/photos/2026/cat.txt";
    let policy = "policy get /project";
    for (command, field, expected) in [
        ("stat /project/inline", "/owner", json!("bea")),
        ("stat /project/inline", "/gid", json!(60)),
        ("stat /project/inline", "/mode", json!("0640")),
        ("stat /tree/fifo", "/kind", json!("fifo")),
        ("xattr ls /project/inline", "/xattrs/0/value", json!("blue")),
        (object, "/xattrs/0/value", json!("text/plain")),
        (object, "/xattrs/1/name", json!("user.s3.checksum")),
        (object, "/xattrs/2/value", json!("pinhole")),
        (object, "/xattrs/3/value", json!("animal=cat")),
        (policy, "/policy/keep_versions/value", json!(3)),
        (policy, "/policy/compression/value", json!("zstd")),
        ("quota ls", "/quotas/0/max_entries", json!(1_000)),
        ("quota ls", "/quotas/1/max_bytes", json!(2_u64 << 30)),
        ("user ls", "/1/uid", json!(1_000)),
        ("user ls", "/2/groups", json!(["ops"])),
        ("user ls", "/2/requests_per_second", json!(500)),
        ("user ls", "/3/revoked", json!(true)),
        (
            "config get user_shards",
            "/settings/0/values/0/value",
            json!(7),
        ),
    ] {
        let args = Vec::from_iter(command.split(' ').chain(["--json"]));
        let shown = node.dfs(&args).json();
        assert_eq!(shown.pointer(field), Some(&expected), "{command}: {shown}");
    }
    node.dfs(&["fsck"]).ok();
}

#[test]
fn a_restore_of_buckets_warns_of_their_policies_even_if_it_is_quiet() {
    let node = Node::start();
    for (path, target, warns) in [
        ("/s3/empty", "dfs:/was-a-bucket", true),
        ("/project", "dfs:/s3/becomes-a-bucket", true),
        ("/s3/photos/2026", "dfs:/objects", true),
        ("/s3/photos/multipart", "dfs:/one-object", false),
        ("/project", "dfs:/project", false),
    ] {
        let restored = restore(&node, "plain", &["-q", "--path", path], target);
        assert_eq!(restored.stderr.contains(WARNING), warns, "{target}");
    }
}

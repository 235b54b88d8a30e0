//! Reads a snapshot with the ordinary verbs on three nodes, while the live tree and its shards change.

use crate::support::cluster::Cluster;
use crate::support::{CommandResult, bytes, tree};

/// Commands whose output is the same for a tree and for its snapshot. `@` stands for either.
const READS: [&str; 9] = [
    "ls -l @ @/early @/late",
    "find @",
    "tree @",
    "--json du @ @/early @/late",
    "cat @/*/small",
    "ls -l @/early/small /other/fixed @/late/small",
    "xattr get @/late user.x",
    "xattr get @/plain/small user.x",
    "policy get @/late/deep",
];

fn dfs(cluster: &Cluster, command: &str) -> CommandResult {
    cluster.dfs(&Vec::from_iter(command.split(' ')))
}

fn run_all(cluster: &Cluster, commands: &[&str]) {
    for command in commands {
        dfs(cluster, command).ok();
    }
}

/// Returns the output of [`READS`], without the path of the tree and the padding of columns.
fn outputs(cluster: &Cluster, top: &str) -> [String; 9] {
    READS.map(|command| {
        let output = dfs(cluster, &command.replace('@', top)).ok();
        Vec::from_iter(output.replace(top, "@").split_whitespace()).join(" ")
    })
}

fn copies_are_complete(cluster: &Cluster) {
    run_all(
        cluster,
        &[
            "get -r --read follower /renamed/.snap/s got",
            "sync dfs:/renamed/.snap/s synced",
            "cp -r /renamed/.snap/s /copy",
            "get -r /copy copied",
            "concat /renamed/.snap/s/late/small /other/fixed /joined",
        ],
    );
    for copy in ["got", "synced", "copied"] {
        assert!(
            tree(&cluster.path(copy)) == tree(&cluster.path("local")),
            "{copy}"
        );
    }
    assert_eq!(dfs(cluster, "cat /joined").ok(), "lateplain");
}

fn changes_are_denied(cluster: &Cluster) {
    for command in [
        "put -r local @/new",
        "sync local dfs:@",
        "cp -r /copy @/new",
        "rm -rf @",
        "mv @/plain /out",
        "chmod -R 777 @",
        "undelete -r @",
        "mkdir /other/.snap",
        "shard split @/late",
        "shard merge @/early",
        "snapshot create @ inner",
        "lock @/late/small -- true",
    ] {
        let error = dfs(cluster, &command.replace('@', "/renamed/.snap/s")).fails(5);
        assert_eq!(error.matches("read-only").count(), 1, "{command}: {error}");
    }
    let error = dfs(cluster, "watch /renamed/.snap/s").fails(2);
    assert!(error.contains("never changes"), "{error}");
}

fn another_user_gets_the_earlier_modes(cluster: &Cluster) {
    let token = cluster.token(&["--user", "bob"]);
    let address = &cluster.members[0].address;
    dfs(
        cluster,
        &format!("login {address} --token {token} --identity bob"),
    )
    .ok();
    let cat = |at: &str| dfs(cluster, &format!("--identity bob cat /renamed/{at}/small"));
    assert_eq!(cat("private").ok(), "private");
    assert_eq!(cat(".snap/s/early/deep").ok(), "early/deep");
    cat(".snap/s/private").fails(5);
}

mod slow {
    use super::*;

    #[test]
    fn a_snapshot_reads_like_the_tree_of_its_moment() {
        let mut cluster = Cluster::start(3);
        let dirs = [
            "early",
            "early/deep",
            "late",
            "late/deep",
            "plain",
            "private",
        ];
        for (seed, dir) in (0..).zip(dirs) {
            std::fs::create_dir_all(cluster.path(&format!("local/{dir}"))).unwrap();
            cluster.write(&format!("local/{dir}/small"), dir.as_bytes());
            cluster.write(&format!("local/{dir}/large"), &bytes(seed, 40_000));
        }
        run_all(
            &cluster,
            &[
                "put -r local /top",
                "mkdir /other",
                "put local/plain/small /other/fixed",
                "chmod 700 /top/private",
                "xattr set /top/late user.x dir",
                "xattr set /top/plain/small user.x file",
                "policy set /top/late --keep-versions 3",
                "shard split /top",
                "shard split /top/early",
                "shard split /top/early/deep",
                "snapshot create /top s",
            ],
        );
        let expected = outputs(&cluster, "/top");
        assert_eq!(dfs(&cluster, "ls /other/.snap").ok(), "");
        run_all(
            &cluster,
            &[
                "mv /top/plain/small /top/late/moved",
                "mv /top/plain /top/late/deep/",
                "shard split /top/late",
                "shard split /top/late/deep",
                "xattr set /top/late user.x changed",
                "policy set /top/late --keep-versions 4",
                "shard merge /top/early/deep",
                "mv /top/early /other/",
                "mv /other/early/small /top/arrived",
                "chmod 755 /top/private",
                "rm -rf --purge /top/late /other/early",
                "gc --now",
                "mv /top /renamed",
            ],
        );
        (0..3).for_each(|node| cluster.kill(node));
        cluster.run_all(&[0, 1, 2]);
        assert_eq!(outputs(&cluster, "/renamed/.snap/s"), expected);
        copies_are_complete(&cluster);
        changes_are_denied(&cluster);
        another_user_gets_the_earlier_modes(&cluster);
        cluster.until_clean();

        // A stale read needs no quorum in any of its shards.
        let stale = ["cat", "--read", "stale", "/renamed/.snap/s/late/small"];
        (1..3).for_each(|node| cluster.kill(node));
        assert_eq!(cluster.dfs_at(0, &stale).ok(), "late");
    }
}

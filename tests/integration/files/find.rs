//! Tests `dfs find` across shards. A snapshot is searched by listings, so it gives the expected output.

use crate::support::Node;

mod slow {
    use super::*;

    #[test]
    fn a_search_of_many_shards_equals_a_walk_of_their_snapshot() {
        let node = Node::start();
        let dfs = |command: &str| node.dfs(&Vec::from_iter(command.split(' ')));
        // More shards than are searched at a time, some below others.
        for number in 0..10 {
            for file in ["/a", "/in/deep/b", "/z", ".b"] {
                node.write(&format!("t/{number}{file}"), &vec![0; number]);
            }
        }
        dfs("put -r t /t").ok();
        for number in 0..10 {
            dfs(&format!("shard split /t/{number}")).ok();
            dfs(&format!("shard split /t/{number}/in/deep")).ok();
        }
        dfs("chown 7:8 /t/3 /t/4/in/deep/b").ok();
        dfs("snapshot create /t s").ok();
        for (flags, count) in [
            ("--newer 1h", 70),
            ("--older 1h", 0),
            ("--name *b --read follower", 20),
            ("--name deep", 10),
            ("--size +7", 8),
            ("--owner 7", 2),
            ("--group 8 --max-depth 1", 1),
            ("--type d --max-depth 2", 20),
            ("--limit 9", 9),
        ] {
            let walked = dfs(&format!("find /t/.snap/s {flags}")).ok();
            assert_eq!(
                dfs(&format!("find /t {flags}")).ok(),
                walked.replace("/.snap/s", ""),
                "{flags}"
            );
            assert_eq!(
                dfs(&format!("find /t --count {flags}")).ok(),
                format!("{count}\n"),
                "{flags}"
            );
        }
        let counted = serde_json::json!({"path": "/t", "count": 70, "bytes": 180, "scanned": 70});
        assert_eq!(dfs("--json find /t --count").json(), counted);
        let listed = dfs("--json ls /t/5").json();
        assert_eq!(
            dfs("--json find /t/5 --max-depth 1").json()["entries"],
            listed["entries"]
        );
        assert_eq!(dfs("find /t -0 --limit 2").ok(), "/t/0\0/t/0/a\0");
        assert_eq!(dfs("find /t/1/a --size 1").ok(), "/t/1/a\n");
        assert_eq!(dfs("find /t/1/a --size 2").ok(), "");
        dfs("find /t/none").fails(3);
        dfs("--json find /t -0").fails(2);
    }
}

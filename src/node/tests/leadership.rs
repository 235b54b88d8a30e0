//! Work that outlasts its leader's term.

use crate::replica::group::clock::Leadership;
use crate::tests::support::ops::mutation;
use crate::tests::{TestProcess, ann, run};
use dfs_core::error::Code;
use dfs_env::sim::SimDisk;
use dfs_shard::schema::command::Request;
use dfs_shard::testing::mkdir;

/// Another leader may have aborted the prepared work in between.
#[test]
fn work_prepared_in_an_earlier_leadership_is_not_proposed() {
    run(async {
        let process = TestProcess::start(&SimDisk::new(5)).await.unwrap();
        let shard = process.shard();
        let now = shard.proposer.leadership();
        let earlier = Leadership { term: now.term - 1 };
        let request = |seq| Request {
            mutation: mutation(seq, vec![mkdir(&format!("/{seq}"))]),
            user: ann().principal(),
            pinned_at: None,
            cross_shard: Default::default(),
        };
        let rejected = shard
            .proposer
            .propose(earlier, request(1), 100, 0, Default::default())
            .await;
        assert_eq!(rejected.unwrap_err().code, Code::Busy);
        let (outcomes, _) = shard
            .proposer
            .propose(now, request(2), 100, 0, Default::default())
            .await
            .unwrap();
        assert!(outcomes[0].is_ok());
        // The same holds if leadership changes just before the append. This command could not even
        // be decoded.
        let rejected = shard
            .raft
            .propose_in_term(earlier.term, dfs_raft::Command::encode(&"no command"));
        assert_eq!(rejected.await.err().unwrap().code, Code::Busy);
        process.assert_no_failures();
        process.stop();
    });
}

//! Requests for a GC cycle.

use crate::tests::{TestProcess, run};
use dfs_env::sim::{Fault, OpKind, SimDisk};
use dfs_proto::space::{SpaceAnswer, SpaceQuery};

#[test]
fn a_request_gets_the_result_of_its_own_cycle() {
    run(async {
        let process = TestProcess::start(&SimDisk::new(1)).await.unwrap();
        let repair = &process.node.repair;
        let freed = async || repair.answer_space_query(SpaceQuery::Freed).await.unwrap();
        repair.request_gc();
        assert_eq!(freed().await, SpaceAnswer::Freed(Some(0)));

        process
            .handles
            .disk
            .add_fault(Fault::once(OpKind::EngineRead, "index"));
        let request = repair.request_gc();
        assert_eq!(freed().await, SpaceAnswer::Freed(None));
        repair.wait_for_gc(request).await.unwrap_err();

        repair.wait_for_gc(repair.request_gc()).await.unwrap();
        process.stop();
    });
}

//! Invariant: once the faults have ended, the cluster promptly serves a new client.

use crate::run::{RECOVERY_TIMEOUT, Run};
use dfs_core::types::DfsPath;
use parking_lot::Mutex;
use std::sync::Arc;
use std::time::Duration;

/// Timeout for one request.
const TIMEOUT: Duration = Duration::from_secs(30);

/// Returns the time until the first request succeeded.
pub fn check(run: &mut Run) -> Duration {
    let begin = run.cluster.world.now();
    let served = Arc::new(Mutex::new(false));
    let served_flag = served.clone();
    let client = run.hosts.reader_client();
    run.cluster
        .start_client(client, TIMEOUT, |connector| async move {
            let client = connector.connect().await;
            let path = DfsPath::parse("/probe").unwrap();
            while client
                .fs()
                .mkdir(&path, 0o755, true, &Default::default())
                .await
                .is_err()
            {
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
            *served_flag.lock() = true;
        });
    if !run.cluster.run_until(RECOVERY_TIMEOUT, |_| *served.lock()) {
        run.violations.push(format!(
            "no request served {RECOVERY_TIMEOUT:?} after the faults ended"
        ));
    }
    run.check_step_invariants();
    run.cluster.world.now() - begin
}

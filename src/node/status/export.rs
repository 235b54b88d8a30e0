//! Renders the node's metrics in the OpenMetrics text format: client requests, storage and workers.

use crate::status::component::Status;
use crate::status::metrics::Labels;
use crate::worker::{WorkerState, WorkerStats};
use dfs_core::error::Result;
use prometheus_client::encoding::text::encode;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::{ConstGauge, Gauge};
use prometheus_client::registry::Registry;

impl Status {
    /// Renders the current metrics. Only administrators get the workers' error messages, which may
    /// contain paths.
    pub(crate) fn metrics_text(&self, is_admin: bool) -> Result<String> {
        let mut registry = Registry::with_prefix("dfs");
        self.metrics.register(&mut registry);
        let help = "Reads of names that were served at a level other than linearizable";
        registry.register("replica_reads", help, self.replicas.read_counters());
        self.register_gauges(&mut registry)?;
        register_workers(&mut registry, self.runner.stats(), is_admin);
        let mut text = String::new();
        encode(&mut text, &registry).expect("writing to a string cannot fail");
        Ok(text)
    }

    fn register_gauges(&self, registry: &mut Registry) -> Result<()> {
        let (chunks, chunk_bytes) = self.storage.chunk_store().totals();
        let backfill = self.repair.backfill_info();
        let meta_store = self.storage.meta_store();
        let mut gauge = |name: &str, help: &str, value: u64| {
            registry.register(name, help, ConstGauge::new(value));
        };
        gauge("node_id", "ID of this node", self.local.id.0);
        gauge("chunks", "Chunks stored on this node", chunks);
        gauge(
            "chunk_bytes",
            "Bytes of chunks stored on this node",
            chunk_bytes,
        );
        gauge(
            "disks_failed",
            "Chunk disks of this node that have failed or are missing",
            self.storage.chunk_store().failed_count(),
        );
        gauge(
            "memtable_bytes",
            "Metadata in memtables that awaits the next flush",
            meta_store.active_bytes() as u64,
        );
        gauge(
            "metadata_bytes",
            "Metadata on disk",
            meta_store.used_bytes()?,
        );
        gauge(
            "chunks_missing",
            "Chunks that belong on this node and are missing",
            backfill.missing,
        );
        gauge(
            "chunks_copied",
            "Chunks copied to this node from other nodes",
            backfill.copied,
        );
        for (group, running) in self.replicas.all() {
            gauge(
                &format!("group_{group}_applied"),
                "Index of the newest applied entry",
                running.raft().status().applied,
            );
        }
        Ok(())
    }
}

/// Registers the workers' metrics. `dfs status --workers` parses their names and labels.
fn register_workers(registry: &mut Registry, workers: Vec<WorkerStats>, with_messages: bool) {
    let states = Family::<Labels<2>, Gauge>::default();
    let runs = Family::<Labels<1>, Counter>::default();
    let errors = Family::<Labels<1>, Counter>::default();
    let last_errors = Family::<[(&str, String); 2], Gauge>::default();
    for worker in workers {
        let name = ("worker", worker.name);
        for state in WorkerState::ALL {
            let gauge = states.get_or_create(&[name, ("state", state.as_str())]);
            gauge.set(i64::from(state == worker.state));
        }
        runs.get_or_create(&[name]).inc_by(worker.runs);
        errors.get_or_create(&[name]).inc_by(worker.errors);
        if with_messages && let Some(error) = worker.last_error {
            let labels = [("worker", worker.name.to_owned()), ("error", error)];
            last_errors.get_or_create(&labels).set(1);
        }
    }
    registry.register(
        "worker_state",
        "1 for the state that a worker is in",
        states,
    );
    registry.register("worker_runs", "Completed runs of a worker", runs);
    registry.register("worker_errors", "Failures of a worker", errors);
    registry.register(
        "worker_last_error",
        "Latest failure of a worker",
        last_errors,
    );
}

//! Names the metrics of the disks, of the chunks and of their repair.

use crate::repair::component::Repair;
use crate::storage::Storage;
use dfs_env::Space;
use dfs_env::metrics::RegisterValues;
use prometheus_client::registry::Registry;

pub(super) fn register(registry: &mut Registry, storage: &Storage, repair: &Repair) {
    register_disks(registry, storage);
    register_backfill(registry, repair);
    let totals = repair.totals();
    let mut counter = |name, help, value| registry.counter(name, help, value);
    let help = "Chunks that scrubs have read";
    counter("dfs_scrub_chunks", help, totals.scrubbed.get());
    let help = "Chunks that scrubs have found corrupt or unreadable";
    counter("dfs_scrub_corrupt_chunks", help, totals.corrupt.get());
    let help = "Chunks that garbage collection has deleted";
    counter("dfs_gc_removed_chunks", help, totals.collected.get());
    let help = "Size of the chunks that garbage collection has deleted";
    counter("dfs_gc_removed_bytes", help, totals.collected_bytes.get());
}

fn register_disks(registry: &mut Registry, storage: &Storage) {
    let store = storage.chunk_store();
    let spaces = [("data", storage.last_space()), ("chunks", store.space())];
    let series = |value: fn(Space) -> u64| {
        let known = spaces.into_iter();
        known.filter_map(move |(disk, it)| Some(([("disk", disk.to_owned())], value(it?))))
    };
    let help = "Size of the file system of the data directory, or of all chunk directories";
    registry.gauges("dfs_disk_size_bytes", help, series(|it| it.total));
    let help = "Free space in those file systems";
    registry.gauges("dfs_disk_available_bytes", help, series(|it| it.available));

    let stored = storage.stored_chunks();
    let by_redundancy = stored
        .0
        .iter()
        .map(|(it, usage)| ([("redundancy", it.to_string())], usage.disk_bytes));
    let help = "Size on disk of this node's replicas and fragments of a redundancy";
    registry.gauges("dfs_redundancy_bytes", help, by_redundancy);
    let help = "Disk space that compression saves on this node";
    registry.gauge("dfs_compression_saved_bytes", help, stored.saved_bytes());

    let mut gauge = |name, help, value| registry.gauge(name, help, value);
    let help = "Chunk disks of this node that have failed or are missing";
    gauge("dfs_disks_failed", help, store.failed_count());
    let help = "Chunk bytes that this node is still moving to the disks that it is filling";
    let incoming = store.reports().into_iter().map(|disk| disk.incoming_bytes);
    gauge("dfs_disk_rebalance_bytes", help, incoming.sum::<u64>());
    let (chunks, bytes) = store.totals();
    gauge("dfs_chunks", "Chunks stored on this node", chunks);
    gauge("dfs_chunk_bytes", "Size of the chunks on this node", bytes);
    let help = "Chunks on this node that are corrupt and not rewritten yet";
    gauge("dfs_chunks_corrupt", help, store.quarantined_count());
    let help = "Metadata in memtables that awaits the next flush";
    let memtable = storage.meta_store().active_bytes() as u64;
    gauge("dfs_memtable_bytes", help, memtable);
    let metadata = storage.metadata_bytes();
    gauge("dfs_metadata_bytes", "Metadata on disk", metadata);
}

fn register_backfill(registry: &mut Registry, repair: &Repair) {
    let info = repair.backfill_info();
    let help = "Chunks that belong on this node and are missing";
    registry.gauge("dfs_chunks_missing", help, info.missing);
    let help = "Chunks that belong on this node and that other nodes store in its place";
    registry.gauge("dfs_chunks_misplaced", help, info.misplaced);
    let help = "Chunks that belong on this node and can be neither copied nor rebuilt";
    registry.gauge("dfs_chunks_lost", help, info.lost);
    let help = "Chunks on this node that belong elsewhere";
    registry.gauge("dfs_chunks_excess", help, info.excess);
    let help = "Chunks copied to this node, or to another in its place";
    registry.counter("dfs_repair_copied_chunks", help, info.copied);
    let help = "Size of the chunks copied to this node, or to another in its place";
    registry.counter("dfs_repair_copied_bytes", help, info.copied_bytes);
}

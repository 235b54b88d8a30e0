//! Names the metrics of the disks, of the chunks and of their repair.

use crate::repair::component::Repair;
use crate::storage::Storage;
use dfs_env::Space;
use dfs_env::metrics::RegisterValues;
use dfs_proto::DiskStatus;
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

    let help = "Bytes of live chunks that the compaction of packs has rewritten";
    registry.counter(
        "dfs_compaction_rewritten_bytes",
        help,
        store.rewritten_bytes(),
    );

    let mut gauge = |name, help, value| registry.gauge(name, help, value);
    let help = "Chunk disks of this node that have failed or are missing";
    gauge("dfs_disks_failed", help, store.failed_count());
    let help = "Chunk bytes that this node is still moving to the disks that it is filling";
    let incoming = store.reports().into_iter().map(|disk| disk.incoming_bytes);
    gauge("dfs_disk_rebalance_bytes", help, incoming.sum::<u64>());
    let help = "Disks of this node with chunks that no scrub has verified for 30 days";
    let overdue = store.reports().into_iter().filter(|it| it.is_scrub_overdue);
    gauge("dfs_disks_scrub_overdue", help, overdue.count() as u64);
    let (chunks, bytes) = store.totals();
    gauge("dfs_chunks", "Chunks stored on this node", chunks);
    gauge("dfs_chunk_bytes", "Size of the chunks on this node", bytes);
    let help = "Size of the deleted chunks in this node's packs, which compaction frees";
    gauge("dfs_pack_dead_bytes", help, store.dead_bytes());
    let help = "Chunks on this node that are corrupt and not rewritten yet";
    gauge("dfs_chunks_corrupt", help, store.quarantined_count());
    let help = "Metadata in memtables that awaits the next flush";
    let memtable = storage.meta_store().active_bytes() as u64;
    gauge("dfs_memtable_bytes", help, memtable);
    let metadata = storage.metadata_bytes();
    gauge("dfs_metadata_bytes", "Metadata on disk", metadata);
}

/// Registers the series of each disk. Without `with_paths`, only its position identifies it.
pub(super) fn register_each_disk(registry: &mut Registry, disks: &[DiskStatus], with_paths: bool) {
    let labels = |at: usize| {
        let path = if with_paths { &disks[at].path[..] } else { "" };
        [("disk", at.to_string()), ("path", path.to_owned())]
    };
    let series = |value: fn(&DiskStatus) -> Option<u64>| {
        (0..disks.len()).filter_map(move |at| Some((labels(at), value(&disks[at])?)))
    };
    let states = disks.iter().enumerate().map(|(at, disk)| {
        let [number, path] = labels(at);
        ([number, path, ("state", disk.state.as_str().to_owned())], 1)
    });
    registry.gauges("dfs_chunk_disk_state", "1 for the state of a disk", states);
    let help = "Size of the file system of a disk";
    registry.gauges("dfs_chunk_disk_size_bytes", help, series(|it| it.total));
    let help = "Free space in the file system of a disk";
    registry.gauges(
        "dfs_chunk_disk_available_bytes",
        help,
        series(|it| it.available),
    );
    let help = "Chunks stored on a disk";
    registry.gauges("dfs_chunk_disk_chunks", help, series(|it| it.chunks));
    let help = "Size of the chunks on a disk";
    registry.gauges(
        "dfs_chunk_disk_stored_bytes",
        help,
        series(|it| it.chunk_bytes),
    );
    let help = "Operations that a disk has failed";
    registry.counters(
        "dfs_chunk_disk_io_errors",
        help,
        series(|it| Some(it.io_errors)),
    );
    let help = "Chunks that were found corrupt on a disk";
    let corrupt = series(|it| Some(it.corrupt_chunks));
    registry.counters("dfs_chunk_disk_corrupt_chunks", help, corrupt);
    let help = "When the last complete scrub of a disk ended, in Unix time";
    let scrubbed = series(|it| u64::try_from(it.scrubbed?.0 / 1_000).ok());
    registry.gauges("dfs_chunk_disk_scrub_timestamp_seconds", help, scrubbed);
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

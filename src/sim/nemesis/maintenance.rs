//! Adds the operator's work on machines and disks to a schedule. A lost node is replaced with
//! `--replace`, and a working chunk disk is drained and added again.

use crate::harness::config::CHUNK_DIRS;
use crate::nemesis::fault::FaultAction;
use crate::nemesis::kind::FaultKind;
use crate::nemesis::site::uses_up_redundancy;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use std::time::Duration;

/// Adds to the faults of two in seven seeds, which include no regression seed. The new actions are at
/// most `last_ms` into the fault phase.
pub fn add(
    seed: u64,
    nodes: usize,
    last_ms: u64,
    kinds: &mut Vec<FaultKind>,
    actions: &mut Vec<(Duration, FaultAction)>,
) {
    if !matches!(seed % 7, 1 | 6) || kinds.contains(&FaultKind::ChunkDiskLoss) {
        return;
    }
    let mut rng = StdRng::seed_from_u64(seed ^ 0x6d61_696e);
    let time = |rng: &mut StdRng| Duration::from_millis(rng.random_range(200..=last_ms.max(200)));
    let is_intact =
        !kinds.contains(&FaultKind::DoubleLoss) && !kinds.iter().copied().any(uses_up_redundancy);
    if is_intact {
        let node = rng.random_range(0..nodes);
        let down = Duration::from_millis(rng.random_range(1..=4_000));
        actions.push((time(&mut rng), FaultAction::Wipe { node, down }));
    }
    // These faults aim at the chunks in the data directory.
    let allows_chunk_disks =
        !kinds.contains(&FaultKind::BitRot) && !kinds.contains(&FaultKind::ReadErrors);
    let keeps_disks = allows_chunk_disks && rng.random_ratio(1, 2);
    if replace_wiped_nodes(actions, keeps_disks) {
        kinds.push(if keeps_disks {
            FaultKind::Adoption
        } else {
            FaultKind::Replacement
        });
    }
    if allows_chunk_disks && rng.random_ratio(1, 2) {
        let node = rng.random_range(0..nodes);
        let dir = CHUNK_DIRS[rng.random_range(0..CHUNK_DIRS.len())];
        actions.push((time(&mut rng), FaultAction::DrainChunkDisk { node, dir }));
        kinds.push(FaultKind::DiskDrain);
    }
}

/// Turns each wipe into a replacement, which loses no more than it. Returns false if there is none.
fn replace_wiped_nodes(actions: &mut [(Duration, FaultAction)], keeps_disks: bool) -> bool {
    let mut has_replaced = false;
    for (_, action) in actions {
        if let FaultAction::Wipe { node, down } = *action {
            *action = FaultAction::Replace {
                node,
                down,
                keeps_disks,
            };
            has_replaced = true;
        }
    }
    has_replaced
}

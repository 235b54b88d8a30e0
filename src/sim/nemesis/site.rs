//! Faults of the site rather than of a process: distance, slow or cut links, and the loss of
//! machines and disks. Each lasts until the end of the fault phase. Used by the schedule.

use crate::harness::config::CHUNK_DIRS;
use crate::harness::network::HostId;
use crate::nemesis::cut::Cut;
use crate::nemesis::fault::FaultAction;
use crate::nemesis::kind::FaultKind;
use rand::RngExt;
use rand::rngs::StdRng;
use std::time::Duration;

/// The kinds that apply to a cluster of any size.
const KINDS: [FaultKind; 3] = [
    FaultKind::Distance,
    FaultKind::SlowLink,
    FaultKind::ChunkDiskLoss,
];

/// One in this many seeds gets one of these kinds, and one in this many of the others a cut leader.
const ONE_IN: u32 = 3;
/// One in this many of the other seeds gets a hung disk.
const HUNG_ONE_IN: u32 = 5;

/// Returns the kind to add to those of a run, if any. Five nodes lose two whenever they can.
pub fn choose(kinds: &[FaultKind], nodes: usize, rng: &mut StdRng) -> Option<FaultKind> {
    let is_intact = !kinds.iter().copied().any(uses_up_redundancy);
    if is_intact && nodes == 5 {
        return Some(FaultKind::DoubleLoss);
    }
    let kind = KINDS[rng.random_range(0..KINDS.len())];
    let is_survivable = is_intact || kind != FaultKind::ChunkDiskLoss;
    if rng.random_ratio(1, ONE_IN) && is_survivable {
        return Some(kind);
    }
    if rng.random_ratio(1, HUNG_ONE_IN) {
        return Some(FaultKind::HungDisk);
    }
    rng.random_ratio(1, ONE_IN).then_some(FaultKind::LeaderCut)
}

/// Returns whether a fault destroys data or changes the members. A cluster need not survive it
/// together with the loss of a disk.
pub fn uses_up_redundancy(kind: FaultKind) -> bool {
    use FaultKind as K;
    matches!(
        kind,
        K::Wipe | K::BitRot | K::MetadataLoss | K::ReadErrors | K::Join | K::Decommission
    )
}

/// Returns the simultaneous actions of one fault. A network fault hits `host`, or all `hosts`.
pub fn actions(
    kind: FaultKind,
    host: HostId,
    hosts: usize,
    nodes: usize,
    rng: &mut StdRng,
) -> Vec<FaultAction> {
    let node = rng.random_range(0..nodes);
    match kind {
        FaultKind::Distance => {
            let far = if rng.random() {
                0..hosts
            } else {
                host..host + 1
            };
            let move_away = |host| FaultAction::Distance {
                host,
                latency: Duration::from_millis(rng.random_range(20..=100)),
            };
            far.map(move_away).collect()
        }
        FaultKind::SlowLink => vec![FaultAction::Uplink {
            host,
            bits_per_second: rng.random_range(1_000_000..8_000_000),
        }],
        FaultKind::LeaderCut => {
            let cut = Cut::ALL[rng.random_range(0..Cut::ALL.len())];
            vec![FaultAction::CutLeader(cut)]
        }
        FaultKind::DoubleLoss => {
            let other = (node + rng.random_range(1..nodes)) % nodes;
            let wipe = |node| FaultAction::Wipe {
                node,
                down: Duration::from_millis(rng.random_range(1..=4_000)),
            };
            [node, other].map(wipe).into()
        }
        FaultKind::ChunkDiskLoss => {
            let dir = CHUNK_DIRS[rng.random_range(0..CHUNK_DIRS.len())];
            vec![FaultAction::PullChunkDisk { node, dir }]
        }
        FaultKind::HungDisk => vec![FaultAction::HangDisk { node }],
        _ => unreachable!("{kind:?} is not a fault of the site"),
    }
}

//! Pure: plans the fields of the policy, the quota and the schedules.

use crate::transfer::settings::DirSettings;
use crate::tree::settings::rule::Comparison;
use crate::tree::settings::step::{Change, Changes};
use dfs_core::types::{Ceilings, Coding, Policy, Quota, Versioning};

/// A ceiling is lowered last, because the tree may have been above it. Public access is forbidden first.
/// `Add` raises none: the ceilings must bind a repository, which may be hostile.
pub(super) fn ceilings(sides: Comparison<'_>) -> Changes {
    let present = sides.present.policy.ceilings;
    let lost_from_above = sides.wanted.inherited.forbids_public_access
        && !sides.present.inherited.forbids_public_access;
    let wanted = Ceilings {
        trash_ms_max: sides.target(|it| it.policy.ceilings.trash_ms_max),
        retention_ms_max: sides.target(|it| it.policy.ceilings.retention_ms_max),
        forbids_compliance: sides.target_flag(|it| it.policy.ceilings.forbids_compliance),
        forbids_public_access: lost_from_above
            || sides.target_flag(|it| it.policy.ceilings.forbids_public_access),
        forbids_snapshots: sides.target_flag(|it| it.policy.ceilings.forbids_snapshots),
    };
    let target = if sides.clears {
        wanted
    } else {
        wanted.and(present)
    };
    let interim = Ceilings {
        trash_ms_max: higher(present.trash_ms_max, target.trash_ms_max),
        retention_ms_max: higher(present.retention_ms_max, target.retention_ms_max),
        forbids_compliance: present.forbids_compliance && target.forbids_compliance,
        forbids_public_access: present.forbids_public_access || target.forbids_public_access,
        forbids_snapshots: present.forbids_snapshots && target.forbids_snapshots,
    };
    Changes {
        restricts: target.forbids_public_access && !present.forbids_public_access,
        shortfall: (target != wanted).then_some("the target has a lower one"),
        ..Changes::by_way_of(present, interim, target, Change::Ceilings)
    }
}

/// A limit is raised first and lowered last.
pub(super) fn quota(sides: Comparison<'_>) -> Changes {
    let present = sides.present.quota;
    let target = Quota {
        bytes: sides.target(|it| it.quota.bytes),
        entries: sides.target(|it| it.quota.entries),
    };
    let interim = Quota {
        bytes: higher(present.bytes, target.bytes),
        entries: higher(present.entries, target.entries),
    };
    Changes::by_way_of(present, interim, target, Change::Quota)
}

/// Returns the higher of two limits; `None` is no limit.
fn higher(one: Option<u64>, other: Option<u64>) -> Option<u64> {
    Some(one?.max(other?))
}

/// What may keep less history, or refuse a write, is set last.
pub(super) fn storage_policy(sides: Comparison<'_>) -> Changes {
    let present = Policy {
        redundancy: None,
        coding: Coding::AT_ONCE,
        compression: None,
        ..sides.present.policy.storage_policy()
    };
    let target = Policy {
        keep_versions: sides.target(|it| it.policy.keep_versions),
        keep_for_ms: sides.target(|it| it.policy.keep_for_ms),
        versions_max: sides.target(|it| it.policy.versions_max),
        trash_ms: sides.target(|it| it.policy.trash_ms),
        chunk_bytes: sides.target(|it| it.policy.chunk_bytes),
        inline_bytes: sides.target(|it| it.policy.inline_bytes),
        upload_ttl_ms: sides.target(|it| it.policy.upload_ttl_ms),
        overwrite: sides.target(|it| it.policy.overwrite),
        // These are kinds of their own.
        redundancy: None,
        coding: Coding::AT_ONCE,
        compression: None,
        versioning: None,
        ceilings: Ceilings::NONE,
    };
    let interim = Policy {
        keep_versions: raised(present.keep_versions, target.keep_versions),
        keep_for_ms: raised(present.keep_for_ms, target.keep_for_ms),
        versions_max: raised(present.versions_max, target.versions_max),
        trash_ms: raised(present.trash_ms, target.trash_ms),
        upload_ttl_ms: raised(present.upload_ttl_ms, target.upload_ttl_ms),
        overwrite: present.overwrite,
        ..target
    };
    Changes::by_way_of(present, interim, target, Change::StoragePolicy)
}

/// Returns `target` if it is known to be higher. An unset field inherits a value that is not known.
fn raised<T: Ord + Copy>(present: Option<T>, target: Option<T>) -> Option<T> {
    present.and(present.max(target))
}

pub(super) fn redundancy(sides: Comparison<'_>) -> Changes {
    let of = |dir: &DirSettings| Some((dir.policy.redundancy?, dir.policy.coding));
    let present = of(sides.present);
    let target = sides.target(of);
    let is_unchanged = |base: &DirSettings| of(base) == target;
    // The source may have it only because it was too small for the target's.
    if present.is_some() && target.is_some() && sides.base.is_some_and(is_unchanged) {
        return Changes {
            shortfall: (present != target).then_some("the target has its own"),
            ..Changes::default()
        };
    }
    Changes::by_way_of(present, target, target, Change::Redundancy)
}

pub(super) fn compression(sides: Comparison<'_>) -> Changes {
    let present = sides.present.policy.compression;
    let target = sides.target(|it| it.policy.compression);
    Changes::by_way_of(present, target, target, Change::Compression)
}

fn versioning_in(dir: &DirSettings) -> Option<Versioning> {
    Versioning::inherited(dir.policy.versioning, dir.inherited.versioning)
}

/// Versioning is never cleared. It is suspended last, because a write would then replace a version.
pub(super) fn versioning(sides: Comparison<'_>) -> Changes {
    use Versioning::{Enabled, Locked, Suspended};
    let (present, target) = match (versioning_in(sides.present), versioning_in(sides.wanted)) {
        (_, None) | (Some(Locked(_)), _) | (Some(Suspended), Some(Suspended)) => {
            return Changes::default();
        }
        (present, Some(Suspended)) => (present, Suspended),
        (present, Some(Enabled | Locked(_))) => (present, Enabled),
    };
    Changes {
        first: Vec::from_iter((present != Some(Enabled)).then_some(Change::Versioning(Enabled))),
        last: Vec::from_iter((target == Suspended).then_some(Change::Versioning(Suspended))),
        ..Changes::default()
    }
}

pub(super) fn object_lock(sides: Comparison<'_>) -> Changes {
    let has_lock = |dir| versioning_in(dir).is_some_and(Versioning::has_object_lock);
    let is_missing = has_lock(sides.wanted) && !has_lock(sides.present);
    Changes {
        first: Vec::from_iter(is_missing.then_some(Change::Versioning(Versioning::Locked(None)))),
        ..Changes::default()
    }
}

/// A default retention is set last, because it would lock the copies again.
pub(super) fn default_retention(sides: Comparison<'_>) -> Changes {
    let default_in = |dir| versioning_in(dir)?.default_retention();
    let present = default_in(sides.present);
    let target = sides.target(default_in);
    let change = |default| Change::Versioning(Versioning::Locked(default));
    Changes::by_way_of(present, target.and(present), target, change)
}

/// A new schedule is due at once, so it is set last. `Add` replaces none: a lower count would remove
/// snapshots.
pub(super) fn schedules(sides: Comparison<'_>) -> Changes {
    let mut changes = Changes::default();
    let all = sides
        .wanted
        .schedules
        .iter()
        .chain(&sides.present.schedules);
    let intervals = std::collections::BTreeSet::from_iter(all.map(|it| it.every_ms));
    for every_ms in intervals {
        let find = |dir: &DirSettings| {
            let mut schedules = dir.schedules.iter();
            schedules.find(|it| it.every_ms == every_ms).copied()
        };
        match (find(sides.present), sides.target(find)) {
            (_, None) => changes.last.push(Change::RemoveSchedule { every_ms }),
            (Some(present), Some(target)) if present.keep == target.keep => {}
            (Some(_), Some(_)) if !sides.clears => {
                changes.shortfall = Some("the target has its own");
            }
            (_, Some(target)) => changes.last.push(Change::SetSchedule(target)),
        }
    }
    changes
}

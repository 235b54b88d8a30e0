//! Tests the command that changes the cluster's settings, and the extensions of a node.

use super::*;
use dfs_core::codec::golden;
use dfs_core::config::cluster::{Setting, Values};
use dfs_core::types::{ClusterIncarnation, GroupId, ReplicaId};
use dfs_proto::{NodeName, StoredSettings};

fn offline_after(ms: Option<u64>) -> StoredSettings {
    let mut values = Values::default();
    values.set(Setting::OfflineAfter, ms);
    StoredSettings(values)
}

fn change(old: Option<u64>, new: Option<u64>) -> RootCommand {
    let old = offline_after(old);
    let new = offline_after(new);
    RootCommand::SetSettings { old, new }
}

fn stored(records: &Records) -> Option<StoredSettings> {
    view(records).unwrap().extensions.get()
}

#[test]
fn settings_reach_the_view_once_and_only_from_the_values_that_were_checked() {
    let mut records = Records::bootstrapped();
    let version = records.version();
    for _ in 0..2 {
        records.apply_now(change(None, Some(9_000))).unwrap();
        assert_eq!(records.version(), version + 1);
    }
    let stale = records.apply_now(change(None, Some(7_000)));
    assert_eq!(stale.unwrap_err().code, Code::Conflict);
    assert_eq!(stored(&records), Some(offline_after(Some(9_000))));
    records.apply_now(change(Some(9_000), None)).unwrap();
    assert_eq!(stored(&records), None);
}

#[test]
fn a_recovery_restores_settings_that_only_a_cached_view_has() {
    let mut lost = Records::bootstrapped();
    let mut survivor = Records::bootstrapped();
    lost.apply_now(change(None, Some(9_000))).unwrap();
    let rollback = crate::Rollback {
        view: view(&lost).unwrap(),
        replica: ReplicaId(1),
        group: GroupId::FIRST,
        ids_end: 0,
    };
    let recover = RootCommand::Recover {
        incarnation: ClusterIncarnation(rollback.view.incarnation.0 + 1),
        lost: Vec::new(),
        rollback: Some(Box::new(rollback)),
    };
    survivor.apply_now(recover).unwrap();
    assert_eq!(stored(&survivor), Some(offline_after(Some(9_000))));
}

#[test]
fn the_encodings_of_settings_and_names_are_stable() {
    let mut extensions = dfs_core::types::Extensions::default();
    extensions.set(&NodeName("store-3".into()));
    extensions.set(&offline_after(Some(9_000)));
    golden::value("root-settings", &(change(None, Some(9_000)), extensions));
}

#[test]
fn the_audited_paths_are_bounded_and_a_repeat_changes_nothing() {
    let mut records = Records::bootstrapped();
    let set = |number: u32, is_audited| RootCommand::SetAudited {
        path: dfs_core::types::DfsPath::parse(&format!("/{number}")).unwrap(),
        is_audited,
    };
    let version = records.version();
    for number in (0..64).chain([0]) {
        records.apply_now(set(number, true)).unwrap();
    }
    assert_eq!(records.version(), version + 64);
    assert_eq!(
        records.apply_now(set(64, true)).unwrap_err().code,
        Code::Conflict
    );
    records.apply_now(set(0, false)).unwrap();
    records.apply_now(set(64, true)).unwrap();
}

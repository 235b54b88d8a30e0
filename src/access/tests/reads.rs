//! The rules that only reads need: digests in listings, snapshots, and the start of encoded settings.

use super::fixtures::{admin, ann, anonymous, bob, documents, file, in_bucket};
use crate::{
    Action, DirSettings, DocumentKind, KeyActions, LocalUser, Role, Scope, SettingsStart, Subject,
    Target, decide,
};
use dfs_core::codec;
use dfs_core::types::{DfsPath, PolicyAction};

#[test]
fn a_public_bucket_lists_the_digests_that_its_author_may_read() {
    let ancestors = in_bucket(
        0o700,
        &documents(&ann(), &[(DocumentKind::Acl, "public-read")]),
    );
    for (owner, is_shown) in [(ann(), true), (bob(), false)] {
        let file = file(&owner, 0o600);
        let mut target = Target::new("/b/f", &ancestors, Subject::File(&file));
        assert!(!decide(&anonymous(), Action::Read, &target).is_allowed());
        target.details.policy_action = Some(PolicyAction::ListBucket);
        assert_eq!(
            decide(&anonymous(), Action::Read, &target).is_allowed(),
            is_shown
        );
    }
}

#[test]
fn a_key_does_not_reach_the_snapshots_of_a_directory_above_its_prefix() {
    let mut key = ann();
    key.scope = Some(Scope {
        prefix: DfsPath::parse("/b").unwrap(),
        actions: KeyActions::ALL,
        policy: None,
    });
    let ancestors = in_bucket(0o755, &DirSettings::default());
    let mut target = Target::new("/b/f", &ancestors, Subject::Name);
    for (path, is_allowed) in [("/b/.snap/s/f", true), ("/.snap/s/b/f", false)] {
        target.details.snapshot_path = Some(path);
        assert_eq!(decide(&key, Action::Read, &target).is_allowed(), is_allowed);
    }
}

#[test]
fn a_shared_mount_obeys_the_permissions_that_its_kernel_does_not_see() {
    let mut mount = admin();
    mount.role = Role::SharedMount(Box::new(LocalUser {
        user: bob().user,
        name: bob().name,
    }));
    let mut ancestors = in_bucket(0o700, &DirSettings::default());
    for have_changed in [false, true] {
        ancestors.have_changed = have_changed;
        let target = Target::new("/b/f", &ancestors, Subject::Name);
        assert_eq!(
            decide(&mount, Action::Read, &target).is_allowed(),
            !have_changed
        );
    }
}

#[test]
fn the_start_of_encoded_settings_finds_their_cached_documents() {
    let mut settings = documents(&ann(), &[(DocumentKind::Tags, "only in this test")]);
    settings.custodian = Some(bob().uid);
    let encoded = codec::encode(&settings);
    let complete = || {
        codec::decode_start::<SettingsStart>(&encoded)
            .unwrap()
            .0
            .complete()
    };
    assert_eq!(complete(), None);
    in_bucket(0o755, &settings);
    assert_eq!(complete(), Some(settings));
}

#[test]
fn no_policy_stops_an_administrators_backup_of_a_larger_tree() {
    let text = super::fixtures::policy(&["Deny * s3:* b/*"]);
    let ancestors = in_bucket(0o755, &documents(&ann(), &[(DocumentKind::Policy, &text)]));
    let may_read = |user: &crate::Principal, path| {
        let mut target = Target::new("/b/f", &ancestors, Subject::Name);
        target.details.snapshot_path = path;
        decide(user, Action::Read, &target).is_allowed()
    };
    assert!(may_read(&admin(), Some("/.snap/s/b/f")));
    assert!(!may_read(&ann(), Some("/.snap/s/b/f")));
    assert!(!may_read(&admin(), Some("/b/.snap/s/f")));
    assert!(!may_read(&admin(), None));
}

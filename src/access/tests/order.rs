//! The order of the rules.

use super::fixtures::{admin, ann, anonymous, bob, documents, file, in_bucket, policy};
use crate::{Action, DocumentKind, Subject, Target, decide};

#[test]
fn a_deny_binds_every_caller() {
    let text = policy(&["Allow * s3:* b/*", "Deny * s3:PutObject b/f"]);
    let ancestors = in_bucket(0o777, &documents(&ann(), &[(DocumentKind::Policy, &text)]));
    let file = file(&ann(), 0o666);
    let target = Target::new("/b/f", &ancestors, Subject::File(&file));
    for caller in [admin(), ann(), bob(), anonymous()] {
        assert!(decide(&caller, Action::Read, &target).is_allowed());
        assert!(!decide(&caller, Action::Write, &target).is_allowed());
    }
}

//! The forms and the edits of POSIX ACLs. An integration test compares their effect with Linux.

use crate::{
    Acl, AclChange, AclChanges, AclClause, AclEdit, AclEntry, AclKind, Acls, Permissions, User,
};
use dfs_core::error::{AclReason, Result};
use dfs_core::limits::ACL_NAMED_MAX;
use dfs_core::types::{Gid, Kind, Uid};

fn clause(text: &str) -> Result<AclClause> {
    let id = |name: &str| name.parse::<u32>().unwrap();
    AclClause::parse(text, &|it| Ok(Uid(id(it))), &|it| Ok(Gid(id(it))))
}

fn acl(text: &str) -> Result<Acl, AclReason> {
    let clauses = text.split_whitespace().map(|text| clause(text).unwrap());
    Acl::new(clauses.map(|it| AclEntry {
        tag: it.tag,
        rights: it.rights.unwrap(),
    }))
}

fn stored(acl: &Acl) -> Acls {
    Acls {
        access: acl.to_stored(),
        default: None,
    }
}

fn edit(resets: bool, text: &str) -> AclChange {
    let clauses = text.split_whitespace().map(|text| clause(text).unwrap());
    AclChange::Edit(AclEdit::new(resets, clauses.map(|it| (it.tag, it.rights))).unwrap())
}

#[test]
fn an_incomplete_repetitive_or_long_acl_is_rejected() {
    for text in [
        "",
        "u::r g::r",
        "u::r g::r o::r u:5:r",
        "u::r g::r o::r m::r u:5:r u:5:w",
        "u::r g::r o::r m::r g:4294967295:r",
    ] {
        assert_eq!(acl(text), Err(AclReason::Malformed), "{text}");
    }
    let named = String::from_iter((0..ACL_NAMED_MAX).map(|id| format!("u:{id}:r ")));
    acl(&format!("{named} u::r g::r o::r m::r")).unwrap();
    assert_eq!(
        acl(&format!("{named} u::r g::r o::r m::r g:1:r")),
        Err(AclReason::TooLong)
    );
}

#[test]
fn the_notation_is_that_of_setfacl() {
    assert_eq!(clause("default:user:5:r-x"), clause("d:u:5:5"));
    assert_eq!(clause("other::wr"), clause("o:rw-"));
    for text in [
        "", "u", "x::r", "o:5:r", "u:5:8", "u:5:rws", "u:5:r:r", "d:d:u::r",
    ] {
        assert!(clause(text).is_err(), "{text}");
    }
}

#[test]
fn an_edit_keeps_the_other_entries_and_adjusts_the_mask() {
    let old = acl("u::rw u:5:rw g::rw m::r o::-").unwrap();
    for (access, expected) in [
        (edit(false, "g:6:x"), "u::rw u:5:rw g::rw g:6:x m::rwx o::-"),
        (edit(false, "u:5:x m::w"), "u::rw u:5:x g::rw m::w o::-"),
        (edit(false, "u:5"), "u::rw g::rw m::r o::-"),
        (edit(true, ""), "u::rw g::r o::-"),
    ] {
        let changes = AclChanges {
            access,
            ..AclChanges::default()
        };
        let (acls, mode) = changes.apply(Kind::File, stored(&old), old.mode()).unwrap();
        assert_eq!(Ok(Acl::of_mode(mode, acls.access.as_ref())), acl(expected));
    }
}

#[test]
fn a_first_default_acl_starts_from_the_mode_and_needs_a_directory() {
    let apply = |kind, text| {
        let mut changes = AclChanges::default();
        *changes.get_mut(AclKind::Default) = edit(false, text);
        changes
            .apply(kind, Acls::default(), 0o750)
            .map(|(acls, _)| acls.default)
    };
    assert_eq!(
        apply(Kind::Dir, "u:5:w"),
        acl("u::7 u:5:w g::5 m::7 o::0").map(Some)
    );
    assert_eq!(apply(Kind::Dir, "u:5"), Ok(None));
    assert_eq!(apply(Kind::File, "u:5:w"), Err(AclReason::DefaultOnFile));
}

#[test]
fn the_plain_mode_gives_no_user_more_than_the_acl() {
    for bits in 0..1 << 10 {
        let [user, own, group, mask, other] = [0, 2, 4, 6, 8].map(|shift| bits >> shift & 3);
        let acl = acl(&format!(
            "u::7 u:5:{user} g::{own} g:6:{group} m::{mask} o::{other}"
        ))
        .unwrap();
        let source = Permissions {
            mode: acl.mode(),
            acl: acl.to_stored(),
            ..Permissions::default()
        };
        let copy = Permissions {
            mode: source.plain_mode(),
            ..Permissions::default()
        };
        for (uid, gid) in [(5, 0), (5, 9), (9, 0), (9, 6), (9, 9)] {
            let user = User {
                uid: Uid(uid),
                gid: Gid(gid),
                ..User::default()
            };
            assert!(source.admit(&user, 2) || !copy.admit(&user, 2), "{acl:?}");
        }
    }
}

//! The users, entries and buckets that the tests share. The bucket is `/b`, and belongs to [`ann`].

use crate::{
    Ancestors, DirSettings, Document, DocumentKind, Documents, Permissions, Principal, Role, User,
};
use dfs_core::types::{
    Attrs, ClusterIncarnation, Content, DfsPath, Extensions, FileId, FileInfo, FileVersion, Gid,
    Timestamp, Uid,
};
use std::sync::Arc;

/// The group of all users and of all entries.
pub const STAFF: Gid = Gid(50);

/// Returns a member of [`STAFF`]; an administrator if the uid is 0.
pub fn user(name: &str, uid: u32) -> Principal {
    Principal {
        user: User {
            uid: Uid(uid),
            gid: Gid(uid),
            groups: vec![STAFF],
            admin: uid == 0,
        },
        name: name.to_owned(),
        ..Principal::default()
    }
}

pub fn admin() -> Principal {
    user("admin", 0)
}

pub fn ann() -> Principal {
    user("ann", 1_000)
}

pub fn bob() -> Principal {
    user("bob", 1_001)
}

pub fn anonymous() -> Principal {
    Principal {
        role: Role::Anonymous,
        ..user("", Uid::ANONYMOUS.0)
    }
}

/// Returns the permissions of a directory.
pub fn dir(owner: &Principal, mode: u16) -> Permissions {
    Permissions {
        uid: owner.uid,
        gid: STAFF,
        mode,
        acl: None,
    }
}

/// Returns an empty regular file.
pub fn file(owner: &Principal, mode: u16) -> FileInfo {
    FileInfo {
        attrs: Attrs {
            id: FileId(7),
            uid: owner.uid,
            gid: STAFF,
            mode,
            created: Timestamp::default(),
            ctime: Timestamp::default(),
            mtime: Timestamp::default(),
            xattrs: None,
            extensions: Extensions::default(),
        },
        version: FileVersion(1),
        incarnation: ClusterIncarnation::default(),
        attr_changes: 0,
        author: owner.uid,
        rewritten: None,
        size: 0,
        content_hash: None,
        content: Content::Empty,
    }
}

/// Returns a policy from statements such as `Allow bob s3:GetObject b/*`. A fifth word is the condition.
pub fn policy(statements: &[&str]) -> String {
    let statements = statements.iter().map(|statement| {
        let words = Vec::from_iter(statement.splitn(5, ' '));
        let mut json = serde_json::json!({
            "Effect": words[0],
            "Principal": {"AWS": words[1]},
            "Action": words[2],
            "Resource": format!("arn:aws:s3:::{}", words[3]),
        });
        if let Some(condition) = words.get(4) {
            json["Condition"] = serde_json::from_str(condition).unwrap();
        }
        json
    });
    let text = serde_json::json!({"Statement": Vec::from_iter(statements)}).to_string();
    crate::policy::Policy::parse(&text, "b").unwrap();
    text
}

/// Returns the settings of `/b` with these documents.
pub fn documents(author: &Principal, texts: &[(DocumentKind, &str)]) -> DirSettings {
    let by_kind = texts.iter().map(|&(kind, text)| {
        let document = Document {
            text: text.to_owned(),
            author: author.user.clone(),
            path: DfsPath::parse("/b").unwrap(),
            owner: ann().uid,
        };
        (kind, document)
    });
    DirSettings {
        documents: Documents::new(by_kind.collect()).map(Arc::new),
        ..DirSettings::default()
    }
}

/// Returns the ancestors of `/b`: a sticky `/` in which all users may write.
pub fn in_root() -> Ancestors {
    let mut ancestors = Ancestors::default();
    ancestors.enter(dir(&admin(), 0o1777), &DirSettings::default());
    ancestors
}

/// Returns the ancestors of an entry of `/b`.
pub fn in_bucket(mode: u16, settings: &DirSettings) -> Ancestors {
    let mut ancestors = in_root();
    ancestors.enter(dir(&ann(), mode), settings);
    ancestors
}

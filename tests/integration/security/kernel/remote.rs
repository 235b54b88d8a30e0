//! Executes operations through the client library.

use super::model::{Call, Entry, Failure, Kind, LINK_TARGET, SOME_TIME, Verdict, digest_of_acls};
use dfs_client::access::{AclKind, Acls};
use dfs_client::types::{self, DfsPath, Gid, Precondition, ReadLevel, Timestamp, Uid};
use dfs_client::{
    AclReason, AttrChanges, Body, Client, Code, Data, EntryInfo, GetOptions, Input, ListOptions,
    NoProgress, Op, OpIds, Overwrite, PutOptions, Reason, Removal, Result, Target, Write,
    XattrChange,
};
use std::collections::BTreeMap;

const LEVEL: ReadLevel = ReadLevel::Linearizable;

pub fn absolute(path: &str) -> DfsPath {
    DfsPath::parse(&format!("/{path}")).unwrap()
}

/// Executes an operation on a path below `/`.
pub async fn run(client: &Client, path: &str, call: &Call) -> Verdict {
    let result = execute(client, &absolute(path), call).await;
    result.map_err(|error| match (error.code, error.reason) {
        (Code::Denied, _) => Failure::Denied,
        (Code::NotFound, _) => Failure::NotFound,
        (Code::Exists, _) => Failure::Exists,
        (Code::NotEmpty, _) => Failure::NotEmpty,
        (Code::Conflict, _) => Failure::WrongKind,
        // Linux answers EACCES.
        (_, Some(Reason::Acl(AclReason::DefaultOnFile))) => Failure::Denied,
        (_, Some(Reason::BelowItself)) => Failure::Invalid,
        _ => panic!("{path}: {call:?}: {error}"),
    })
}

async fn execute(client: &Client, path: &DfsPath, call: &Call) -> Result<String> {
    let put = PutOptions {
        overwrite: Overwrite::Current,
        ..PutOptions::default()
    };
    let mut read = Vec::new();
    match call {
        Call::Stat => {
            return Ok(format!(
                "{:?}",
                entry(&client.fs().stat(path, LEVEL).await?)
            ));
        }
        Call::List => {
            let listing = client.fs().list(path, ListOptions::default()).all().await?;
            let names = listing.entries.iter().map(|(name, _)| name.as_str());
            return Ok(names.collect::<Vec<_>>().join(" "));
        }
        Call::Read => {
            let options = GetOptions::default();
            client
                .files()
                .cat(path, &mut read, &options, &NoProgress)
                .await?;
        }
        Call::GetXattr(name) => {
            let xattrs = client.fs().xattrs(path, LEVEL).await?;
            read = xattrs.0.get(*name).ok_or(Reason::NoSuchXattr)?.to_vec();
        }
        Call::Overwrite(text) => drop(
            client
                .files()
                .put_bytes(text.clone().into(), path, &put)
                .await?,
        ),
        Call::Append(text) => drop(
            client
                .files()
                .append(Input::Bytes(text.clone().into()), path, &put, &NoProgress)
                .await?,
        ),
        _ => drop(
            client
                .fs()
                .change(op(path.clone(), call), &OpIds::Automatic)
                .await?,
        ),
    }
    Ok(String::from_utf8(read).unwrap())
}

fn op(path: DfsPath, call: &Call) -> Op {
    let create = |attrs, body| {
        Op::Write(Box::new(Write {
            target: Target::Path(path.clone()),
            precondition: Precondition::Absent,
            attrs,
            body,
            skip_if_equal: false,
            posix: None,
        }))
    };
    let remove = |what| Op::Remove {
        path: path.clone(),
        what,
        precondition: Precondition::Any,
        purge: false,
        posix: None,
    };
    let mut attrs = AttrChanges::default();
    match call.clone() {
        Call::Create(mode) => {
            let data = Data::default();
            let hash = None;
            return create(
                AttrChanges::mode(mode),
                Body::Replace {
                    data,
                    hash,
                    checksum: None,
                },
            );
        }
        Call::Symlink => {
            let link = types::Special::Symlink(LINK_TARGET.into());
            return create(attrs, Body::Special(link));
        }
        Call::Mkdir(mode) => {
            return Op::Mkdir {
                path,
                parents: false,
                attrs: AttrChanges::mode(mode),
                posix: None,
            };
        }
        Call::Unlink => return remove(Removal::File),
        Call::Rmdir => return remove(Removal::EmptyDir),
        Call::Rename(to, replace) => {
            let from = path;
            let to = absolute(&to);
            return Op::Rename {
                from,
                to,
                replace,
                posix: None,
            };
        }
        Call::SetAcl(kind, acl) => attrs = AttrChanges::acl(kind, acl),
        Call::Chmod(mode) => attrs = AttrChanges::mode(mode),
        Call::Chown(uid, gid) => (attrs.uid, attrs.gid) = (uid.map(Uid), gid.map(Gid)),
        Call::Utimes => attrs.mtime = Timestamp::new(SOME_TIME, 0),
        Call::SetXattr(name, value) => {
            let name = name.into();
            let value = value.into();
            attrs.xattrs = Some(Box::new(XattrChange::Set { name, value }));
        }
        Call::RemoveXattr(name) => attrs.xattrs = Some(Box::new(XattrChange::Remove(name.into()))),
        _ => unreachable!("{call:?} is not one operation"),
    }
    Op::SetAttrs {
        path,
        precondition: Precondition::Any,
        attrs,
        posix: None,
    }
}

fn entry(info: &EntryInfo) -> Entry {
    let (kind, size) = match info {
        EntryInfo::File(file) if file.kind() == types::Kind::Symlink => (Kind::Symlink, file.size),
        EntryInfo::File(file) => (Kind::File, file.size),
        _ => (Kind::Dir, 0),
    };
    let attrs = info.attrs().unwrap();
    let acl = |kind| Some(Acls::of(attrs).complete(kind, attrs.mode)?.to_xattr());
    Entry {
        kind,
        uid: attrs.uid.0,
        gid: attrs.gid.0,
        mode: attrs.mode,
        size,
        acls: digest_of_acls(AclKind::ALL.map(acl)),
    }
}

pub async fn lstat(admin: &Client, path: &str) -> Option<Entry> {
    match admin.fs().stat(&absolute(path), LEVEL).await {
        Ok(info) => Some(entry(&info)),
        Err(error) if matches!(error.code, Code::NotFound | Code::Conflict) => None,
        Err(error) => panic!("{error}"),
    }
}

/// Returns everything below a directory.
pub async fn tree(admin: &Client, top: &str) -> BTreeMap<String, Entry> {
    let mut tree = BTreeMap::new();
    let mut dirs = vec![top.to_owned()];
    while let Some(dir) = dirs.pop() {
        let options = ListOptions {
            attrs: true,
            ..ListOptions::default()
        };
        let listing = admin
            .fs()
            .list(&absolute(&dir), options)
            .all()
            .await
            .unwrap();
        for (name, info) in listing.entries {
            let path = format!("{dir}/{}", name.as_str());
            let entry = entry(&info);
            dirs.extend((entry.kind == Kind::Dir).then(|| path.clone()));
            tree.insert(path, entry);
        }
    }
    tree
}

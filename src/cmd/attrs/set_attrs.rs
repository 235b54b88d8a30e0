//! Changes the attributes of several paths, or of everything below them.

use crate::output::error::Outcome;
use crate::support::operands::changes::Sender;
use dfs_client::{Client, WalkOptions, WalkStep, lacks_permission};
use dfs_core::error::{Code, Result};
use dfs_core::types::{DfsPath, DirOrigin, Kind, Precondition, ReadLevel};
use dfs_proto::{AttrChanges, EntryInfo, Op};

/// Makes the same change to each path, without reading anything.
pub async fn set_all(sender: Sender<'_>, paths: Vec<DfsPath>, attrs: &AttrChanges) -> Outcome {
    let changes = paths.into_iter();
    let changes = changes.map(|path| set_attrs(path, Precondition::Any, attrs.clone()));
    sender.send_all(changes).await
}

/// Reads each path, and with `recursive` each entry below it, and makes the change that `choose`
/// returns for it, if any. An entry that is removed meanwhile is skipped; one that is replaced is a
/// conflict. The implicit directories below a path stay implicit.
pub async fn set_each(
    mut sender: Sender<'_>,
    client: &Client,
    paths: Vec<DfsPath>,
    recursive: bool,
    choose: impl Fn(&EntryInfo) -> Option<AttrChanges>,
) -> Outcome {
    let change = |path, info: &EntryInfo| {
        choose(info).map(|attrs| set_attrs(path, Precondition::Is(info.id()), attrs))
    };
    sender.ignore_missing = true;
    sender.has_found_paths = true;
    sender.expect(paths.len());
    let infos = client
        .fs()
        .stat_many(&paths, ReadLevel::Linearizable)
        .await?;
    // A repeated run must not report a path as missing that the first one has changed.
    let is_missing = |info: &Result<_>| matches!(info, Err(error) if error.code == Code::NotFound);
    let missing = Vec::from_iter(infos.iter().map(is_missing));
    client
        .ops()
        .bind(&sender.ids(), "missing", &missing)
        .await?;
    for (path, info) in paths.into_iter().zip(infos) {
        let info = match info {
            Ok(info) => info,
            Err(error) => {
                sender.fail(error)?;
                continue;
            }
        };
        match change(path.clone(), &info) {
            Some(change) => sender.push(change).await?,
            None => sender.skip()?,
        }
        if !recursive || info.kind() != Kind::Dir {
            continue;
        }
        let options = WalkOptions {
            attrs: true,
            on_demand: true,
            ..WalkOptions::default()
        };
        let mut walk = client.fs().walk(&path, options);
        let mut is_closed = is_unreadable_dir(&info);
        loop {
            // The change of a directory may be what lets the user list it.
            if std::mem::take(&mut is_closed) {
                sender.flush().await?;
            }
            match walk.try_next().await {
                Ok(None) => break,
                Ok(Some(WalkStep::Page | WalkStep::Leave(_))) => {}
                Ok(Some(WalkStep::Entry(visit))) => {
                    is_closed = is_unreadable_dir(&visit.info);
                    if let Some(change) = change(visit.path.clone(), &visit.info) {
                        sender.expect(1);
                        sender.push(change).await?;
                        if is_implicit_dir(&visit.info) {
                            sender.keep_implicit(visit.path, visit.info.id());
                        }
                    }
                }
                Ok(Some(WalkStep::Failed(error))) => {
                    sender.expect(1);
                    sender.fail(*error)?;
                }
                Err(error) if lacks_permission(&error) => {
                    sender.expect(1);
                    sender.fail(error)?;
                    break;
                }
                Err(error) => return Err(error.into()),
            }
        }
    }
    sender.finish().await
}

fn is_unreadable_dir(info: &EntryInfo) -> bool {
    matches!(info, EntryInfo::Dir(dir) if !dir.is_readable())
}

fn is_implicit_dir(info: &EntryInfo) -> bool {
    matches!(info, EntryInfo::Dir(dir) if dir.origin() == Some(DirOrigin::Implicit))
}

fn set_attrs(path: DfsPath, precondition: Precondition, attrs: AttrChanges) -> Op {
    Op::SetAttrs {
        path,
        precondition,
        attrs,
        posix: None,
    }
}

//! Home directories. `/home/NAME` is only a convention: no record refers to it.

use dfs_client::{Client, OpIds};
use dfs_core::error::{Code, Error, Result};
use dfs_core::types::{DfsPath, Kind, ReadLevel, Uid};
use dfs_proto::{AttrChanges, Op, UserInfo};

fn path_of(user: &str) -> Result<DfsPath> {
    DfsPath::parse(&format!("/home/{user}"))
}

/// Returns the home of a user, if it is a directory of that user.
pub async fn find(client: &Client, user: &str, uid: Uid) -> Result<Option<DfsPath>> {
    let path = path_of(user)?;
    match client.fs().stat(&path, ReadLevel::Linearizable).await {
        Ok(entry) => {
            let is_own = entry.attrs().is_some_and(|attrs| attrs.uid == uid);
            Ok((is_own && entry.kind() == Kind::Dir).then_some(path))
        }
        // `conflict`: `/home` is not a directory.
        Err(error) if matches!(error.code, Code::NotFound | Code::Conflict | Code::Denied) => {
            Ok(None)
        }
        Err(error) => Err(error),
    }
}

/// Creates the home of a user, unless it exists. One operation creates it with its owner, so an
/// interruption leaves no directory that belongs to the administrator.
///
/// # Errors
/// `exists` if the name is taken by anything else.
pub async fn create(client: &Client, user: &UserInfo) -> Result<DfsPath> {
    let name = &user.name;
    let path = path_of(&user.name)?;
    let mkdir = Op::Mkdir {
        path: path.clone(),
        parents: true,
        attrs: AttrChanges {
            uid: Some(user.uid),
            gid: Some(user.gid),
            ..AttrChanges::default()
        },
    };
    client.fs().change(mkdir, &OpIds::Automatic).await?;
    find(client, name, user.uid).await?.ok_or_else(|| {
        let why = format!("user {name} was added, but this directory belongs to another user");
        let hint = format!("move it away, or hand it over with `dfs chown -R {name} {path}`");
        Error::new(Code::Exists, why).at(&path).hint(hint)
    })
}

/// Tells an ordinary user where to write.
pub fn advice(user: &str, home: Option<&DfsPath>) -> String {
    match home {
        Some(home) => format!("your home directory is {home}"),
        None => format!(
            "you have no home directory, and can write only where a directory's mode allows it; \
             an administrator creates /home/{user} with `dfs user add {user} --home`"
        ),
    }
}

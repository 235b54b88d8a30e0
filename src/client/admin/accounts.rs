//! Adds users with their homes, and finds groups and tokens. `/home/NAME` is only a convention: no
//! record refers to it.

use crate::api::options::OpIds;
use crate::client::{Admin, Client, Fs};
use dfs_core::error::{Code, Error, Result};
use dfs_core::types::{DfsPath, Kind, ReadLevel, Uid};
use dfs_proto::call::admin as call;
use dfs_proto::{AttrChanges, GroupMembers, NewUser, Op, RateLimits, TokenInfo, UserInfo};
use std::collections::BTreeMap;

impl Admin<'_> {
    /// Returns all users, also removed ones, with their rate limits.
    ///
    /// # Errors
    /// `denied` for an ordinary user.
    pub async fn users(self) -> Result<Vec<(UserInfo, RateLimits)>> {
        let users = self.call(call::Users).await?;
        let limits = BTreeMap::from_iter(self.call(call::RateLimits).await?);
        let with_limits = |user: UserInfo| {
            let own = limits.get(&user.uid).copied().unwrap_or_default();
            (user, own)
        };
        Ok(users.into_iter().map(with_limits).collect())
    }

    /// Returns the group with this name.
    ///
    /// # Errors
    /// `not_found` if there is none.
    pub async fn group(self, name: &str) -> Result<GroupMembers> {
        let mut groups = self.call(call::Groups).await?.into_iter();
        groups.find(|it| it.name == name).ok_or_else(|| {
            Error::not_found(format!("there is no group {name}")).hint("`dfs group ls` lists them")
        })
    }

    /// Returns the token with this id.
    ///
    /// # Errors
    /// `denied` for an ordinary user; `not_found` if there is none.
    pub async fn token(self, id: u64) -> Result<TokenInfo> {
        let mut tokens = self.call(call::Tokens).await?.into_iter();
        tokens.find(|it| it.id == id).ok_or_else(|| {
            Error::not_found(format!("there is no token {id:016x}, or it has expired"))
                .hint("`dfs token ls` lists them")
        })
    }
}

impl Fs<'_> {
    /// Returns the home of a user, if it is a directory of that user.
    ///
    /// # Errors
    /// `unavailable` if no node responds within the client's timeout.
    pub async fn home(self, user: &str, uid: Uid) -> Result<Option<DfsPath>> {
        let path = home_path(user)?;
        match self.stat(&path, ReadLevel::Linearizable).await {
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
    async fn create_home(self, user: &UserInfo) -> Result<DfsPath> {
        let name = &user.name;
        let path = home_path(name)?;
        let mkdir = Op::Mkdir {
            path: path.clone(),
            parents: true,
            attrs: AttrChanges {
                uid: Some(user.uid),
                gid: Some(user.gid),
                ..AttrChanges::default()
            },
            posix: None,
        };
        self.change(mkdir, &OpIds::Automatic).await?;
        self.home(name, user.uid).await?.ok_or_else(|| {
            let why = format!("user {name} was added, but this directory belongs to another user");
            let hint = format!("move it away, or hand it over with `dfs chown -R {name} {path}`");
            Error::new(Code::Exists, why).at(&path).hint(hint)
        })
    }
}

impl Client {
    /// Adds a user, and if asked creates the user's home. It is safe to repeat.
    ///
    /// # Errors
    /// `denied` for an ordinary user; `exists` if the user has another uid or other groups, or if
    /// the home belongs to another user.
    pub async fn add_user(
        &self,
        new: NewUser,
        with_home: bool,
    ) -> Result<(UserInfo, Option<DfsPath>)> {
        // An existing user gets a home whatever the user's groups are. A provider's user needs the uid too.
        let mut known = None;
        if with_home && new.uid.is_none() && new.groups.is_empty() {
            let mut users = self.admin().call(call::Users).await?.into_iter();
            known =
                users.find(|user| user.name == new.name && !user.revoked && user.binding.is_none());
        }
        let user = match known {
            Some(user) => user,
            None => self.admin().call(call::AddUser(new)).await?,
        };
        if !with_home {
            return Ok((user, None));
        }
        let home = self.fs().create_home(&user).await?;
        Ok((user, Some(home)))
    }
}

fn home_path(user: &str) -> Result<DfsPath> {
    DfsPath::parse(&format!("/home/{user}"))
}

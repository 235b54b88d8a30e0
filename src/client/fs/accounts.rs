//! Translates between the names and the numeric ids of users and groups. Entries store only ids.

use crate::client::{Client, Fs};
use crate::rpc::call::Destination;
use dfs_core::error::Result;
use dfs_core::types::{Gid, Uid};
use dfs_proto::Accounts;
use dfs_proto::call::client as call;
use std::borrow::Cow;

/// A cache of the names of users and groups. It starts with the caller's own, which cost no
/// request, and fetches all others at most once. A long-lived program takes a new one now and then.
#[derive(Clone, Debug)]
pub struct AccountNames {
    accounts: Accounts,
    is_complete: bool,
}

impl AccountNames {
    /// Makes sure that the names of these ids are known, if they have any.
    ///
    /// # Errors
    /// `unavailable` if no node responds within the client's timeout.
    pub async fn learn(&mut self, client: &Client, uid: Uid, gid: Gid) -> Result<()> {
        let Accounts { users, groups } = &self.accounts;
        if !self.is_complete && name_of(users, uid).and(name_of(groups, gid)).is_none() {
            *self = client.fs().all_account_names().await?;
        }
        Ok(())
    }

    /// Returns the name of a user, or else the number.
    pub fn user(&self, uid: Uid) -> Cow<'_, str> {
        let name = match uid {
            Uid::ANONYMOUS => Some("anonymous"),
            Uid::LIFECYCLE => Some("lifecycle"),
            Uid::VOLUME => Some("volume"),
            _ => name_of(&self.accounts.users, uid),
        };
        name.map_or_else(|| uid.to_string().into(), Cow::from)
    }

    /// Returns the name of a group, or else the number.
    pub fn group(&self, gid: Gid) -> Cow<'_, str> {
        name_of(&self.accounts.groups, gid).map_or_else(|| gid.to_string().into(), Cow::from)
    }

    /// Returns the id of the user with this name, or else the number that `text` is, as chown(1)
    /// does.
    pub fn uid(&self, text: &str) -> Option<Uid> {
        id_of(&self.accounts.users, text).or(text.parse().ok().map(Uid))
    }

    /// Like [`AccountNames::uid`] for a group.
    pub fn gid(&self, text: &str) -> Option<Gid> {
        id_of(&self.accounts.groups, text).or(text.parse().ok().map(Gid))
    }
}

impl From<Accounts> for AccountNames {
    fn from(accounts: Accounts) -> AccountNames {
        AccountNames {
            accounts,
            is_complete: true,
        }
    }
}

impl From<AccountNames> for Accounts {
    fn from(names: AccountNames) -> Accounts {
        names.accounts
    }
}

impl Fs<'_> {
    /// Returns a cache that knows the caller's user and group. Sends no request.
    pub fn account_names(self) -> AccountNames {
        let accounts = self.rpc.with_hello(|hello| Accounts {
            users: vec![hello.user.clone()],
            groups: vec![hello.group.clone()],
        });
        AccountNames {
            accounts,
            is_complete: false,
        }
    }

    /// Fetches the names of all users and groups.
    ///
    /// # Errors
    /// `unavailable` if no node responds within the client's timeout.
    pub async fn all_account_names(self) -> Result<AccountNames> {
        let accounts = self.rpc.call(Destination::Any, call::Accounts).await?;
        Ok(accounts.into())
    }
}

fn name_of<I: Ord + Copy>(table: &[(I, String)], id: I) -> Option<&str> {
    let index = table.binary_search_by_key(&id, |(id, _)| *id).ok()?;
    Some(&table[index].1)
}

fn id_of<I: Copy>(table: &[(I, String)], name: &str) -> Option<I> {
    let (id, _) = table.iter().find(|(_, known)| known == name)?;
    Some(*id)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_wins_over_a_number_and_an_id_needs_no_name() {
        let names = AccountNames::from(Accounts {
            users: vec![(Uid(0), "ann".into()), (Uid(5), "7".into())],
            groups: vec![(Gid(3), "staff".into())],
        });
        assert_eq!([names.user(Uid(0)), names.user(Uid(9))], ["ann", "9"]);
        let uids = ["ann", "7", "8", "bob"].map(|text| names.uid(text));
        assert_eq!(uids, [Some(Uid(0)), Some(Uid(5)), Some(Uid(8)), None]);
        assert_eq!(names.gid("staff"), Some(Gid(3)));
    }
}

//! `dfs identity`: lists the logins of users, and revokes one.

use crate::admin::node::show_done;
use crate::output::error::Outcome;
use crate::output::table::Table;
use crate::support::confirm::ConfirmFlags;
use crate::support::context::Context;
use dfs_client::{Client, admin};
use dfs_core::error::{Code, Error};
use dfs_json::Time;
use dfs_json::admin::IdentityJson;
use dfs_proto::sign_in::IdentityId;

const LS_EXAMPLES: &str = "\
# List the devices of the user ann
dfs identity ls --user ann";

const REVOKE_EXAMPLES: &str = "\
# Lock a lost laptop out
dfs identity revoke 3fa85f6457";

/// List the devices that have logged in, or revoke one
#[derive(clap::Args)]
pub struct Args {
    #[command(subcommand)]
    verb: Verb,
}

#[derive(clap::Subcommand)]
enum Verb {
    /// List identities: yours, or for an administrator those of all users
    #[command(after_help = LS_EXAMPLES)]
    Ls {
        /// List only this user's
        #[arg(long, value_name = "NAME")]
        user: Option<String>,
    },
    /// Permanently revoke one identity, with all copies of its file
    ///
    /// The sessions that it has created end too, and so do the access keys that it has created for its own
    /// user. The user's other identities go on working. All nodes reject it within 5 seconds.
    #[command(after_help = REVOKE_EXAMPLES)]
    Revoke {
        /// Id from `dfs identity ls` or `dfs whoami`
        #[arg(value_parser = IdentityId::parse)]
        id: IdentityId,
        /// Its user. Needed only for one that is not listed, such as a node's admin.dfs
        #[arg(long, value_name = "NAME")]
        user: Option<String>,
        #[command(flatten)]
        confirm: ConfirmFlags,
    },
}

pub async fn run(args: Args, cx: &Context) -> Outcome {
    let client = cx.connect().await?;
    match args.verb {
        Verb::Ls { user } => list(&client, user, cx).await,
        Verb::Revoke { id, user, confirm } => {
            let listed = client
                .admin()
                .call(admin::Identities { user: user.clone() })
                .await?;
            let (user, device) = match (
                &Vec::from_iter(listed.iter().filter(|it| it.id == id))[..],
                user,
            ) {
                ([one], _) => (one.user.clone(), format!("on {}", one.device)),
                ([], Some(user)) => (user, "which is not listed".to_owned()),
                ([], None) => {
                    let error = Error::not_found(format!("no identity {id} is listed"));
                    return Err(error
                        .hint(
                            "it may be revoked already; see `dfs identity ls`, or name its --user",
                        )
                        .into());
                }
                _ => {
                    let error = Error::new(Code::Conflict, "several users have this id");
                    return Err(error.hint("name one with --user").into());
                }
            };
            let what = format!("identity {id} of {user} ({device}), with its sessions and keys");
            if !confirm.allow(cx, &format!("revoke {what}")).await? {
                return Ok(());
            }
            client
                .admin()
                .call(admin::RevokeIdentity { user, id })
                .await?;
            show_done(cx, &format!("revoked {what}"))
        }
    }
}

async fn list(client: &Client, user: Option<String>, cx: &Context) -> Outcome {
    let all = client.admin().call(admin::Identities { user }).await?;
    if cx.json() {
        return cx.out.json(&Vec::from_iter(all.iter().map(IdentityJson)));
    }
    let mut table = Table::new(&["IDENTITY", "USER", "DEVICE", "CREATED", "EXPIRES"]);
    for it in all {
        let times = [it.created, it.expires].map(|it| Time::exact(it).to_string());
        table.row([&[it.id.to_string(), it.user, it.device][..], &times].concat());
    }
    cx.out.text(table)
}

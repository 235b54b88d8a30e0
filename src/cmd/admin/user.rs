//! `dfs user`: adds, lists and revokes users.

use crate::admin::node::show_done;
use crate::output::error::{Failure, Outcome};
use crate::output::table::Table;
use crate::support::context::Context;
use dfs_core::types::Uid;
use dfs_proto::{AdminRequest, AdminResponse, NewUser, UserInfo};

const ADD_EXAMPLES: &str = "\
# Add ann with the uid that she has on other machines, and let her log in
dfs user add ann --uid 1000 --group staff --group dev
dfs token create --user ann";

const LS_EXAMPLES: &str = "\
# List the users and their state
dfs user ls";

const RM_EXAMPLES: &str = "\
# Revoke the access of the user ann
dfs user rm ann";

/// Add, list or remove users
#[derive(clap::Args)]
pub struct Args {
    #[command(subcommand)]
    verb: Verb,
}

#[derive(clap::Subcommand)]
enum Verb {
    /// Add a user, to choose the uid or the groups
    ///
    /// The user then logs in with a token from `dfs token create --user NAME`. Such a token also
    /// adds a user who does not exist yet, with an automatic uid.
    #[command(after_help = ADD_EXAMPLES)]
    Add {
        /// Name of the user
        name: String,
        /// Numeric user id that no user has ever had (default: the next from 1073741824 on)
        #[arg(long, value_name = "N")]
        uid: Option<u32>,
        /// The primary group; repeat it for supplementary groups. Missing groups are created
        /// (default: a group of the user's name)
        #[arg(long = "group", value_name = "NAME")]
        groups: Vec<String>,
    },
    /// List the users of the cluster
    #[command(after_help = LS_EXAMPLES)]
    Ls,
    /// Remove a user and permanently revoke all of their credentials
    ///
    /// The user's connections are closed, and the name and uid can never be used again.
    #[command(after_help = RM_EXAMPLES)]
    Rm {
        /// Name of the user
        name: String,
    },
}

pub async fn run(args: Args, cx: &Context) -> Outcome {
    let request = match args.verb {
        Verb::Add { name, uid, groups } => {
            let uid = uid.map(Uid);
            AdminRequest::AddUser(NewUser { name, uid, groups })
        }
        Verb::Ls => AdminRequest::Users,
        Verb::Rm { name } => AdminRequest::RemoveUser(name),
    };
    match cx.connect().await?.admin(request).await? {
        AdminResponse::Done(text) => show_done(cx, &text),
        AdminResponse::Users(users) if cx.json() => cx.out.json(&users),
        AdminResponse::Users(users) => cx.out.write(|out| write!(out, "{}", table(users))),
        AdminResponse::UserAdded(user) if cx.json() => cx.out.json(&user),
        AdminResponse::UserAdded(UserInfo { name, uid, .. }) => {
            let next = format!("`dfs token create --user {name}` lets the user log in");
            show_done(cx, &format!("user {name} has uid {uid}; {next}"))
        }
        _ => Err(Failure::unexpected_response("user")),
    }
}

fn table(users: Vec<UserInfo>) -> Table {
    let mut table = Table::new(&[
        "USER",
        "UID",
        "GROUPS",
        "GID",
        "ADMIN",
        "CERTIFICATES",
        "STATE",
    ]);
    for user in users {
        table.row(vec![
            user.name,
            user.uid.to_string(),
            [vec![user.group], user.groups].concat().join(","),
            user.gid.to_string(),
            if user.admin { "yes" } else { "no" }.into(),
            user.certificates.to_string(),
            if user.revoked { "removed" } else { "active" }.into(),
        ]);
    }
    table
}

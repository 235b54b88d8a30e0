//! `dfs token`: creates, lists and removes the single-use tokens that enroll a node or a user.

use crate::admin::node::show_done;
use crate::output::error::Outcome;
use crate::output::table::Table;
use crate::support::confirm::ConfirmFlags;
use crate::support::context::Context;
use dfs_client::admin;
use dfs_core::config::units::{exact_duration, parse_duration};
use dfs_core::error::{Error, Result};
use dfs_core::types::{Subject, WallTime};
use dfs_identity::JoinToken;
use dfs_json::Time;
use dfs_json::admin::{ListedTokenJson, TokenJson};
use dfs_proto::{TokenInfo, TokenRole};
use std::time::Duration;

const EXAMPLES: &str = "\
# Create a token with which a new node joins
dfs token create

# Create a token for the user ann, valid for a day
dfs token create --user ann --group staff --ttl 24h

# Create a token to log in as the same administrator on another machine
dfs token create --client";

const LS_EXAMPLES: &str = "\
# List the tokens that have not expired
dfs token ls";

const RM_EXAMPLES: &str = "\
# Revoke a token before it is used
dfs token rm 5f0c2a9e11d4b7a3";

/// Manage the tokens that let a node join or a user log in
#[derive(clap::Args)]
pub struct Args {
    #[command(subcommand)]
    verb: Verb,
}

#[derive(clap::Subcommand)]
enum Verb {
    Create(Create),
    /// List the tokens that have not expired, without their secrets
    #[command(after_help = LS_EXAMPLES)]
    Ls,
    /// Remove a token, so that it cannot be used; a node or user that has used it stays
    #[command(after_help = RM_EXAMPLES)]
    Rm {
        /// The id that `dfs token ls` shows, or the token itself
        id: String,
        #[command(flatten)]
        confirm: ConfirmFlags,
    },
}

/// Create a single-use token for a new node, or for a user with --client or --user
#[derive(clap::Args)]
#[command(group(clap::ArgGroup::new("for_user").args(["client", "user"]).multiple(true)))]
#[command(after_help = EXAMPLES)]
struct Create {
    /// Create a token for a node, to pass to `dfs serve --join` (the default)
    #[arg(long, conflicts_with_all = ["client", "user", "admin", "group"])]
    node: bool,
    /// Create a token for a user, to pass to `dfs login` (implied by --user)
    #[arg(long)]
    client: bool,
    /// Name of the user. If omitted with --client, the token is for you, with your group and
    /// rights, to log in on another machine
    #[arg(long, value_name = "NAME")]
    user: Option<String>,
    /// Make this the user's primary group (default: an existing user keeps theirs, and a new one
    /// gets a group of the user's name)
    #[arg(long, value_name = "NAME", requires = "for_user")]
    group: Option<String>,
    /// Make the user an administrator of the cluster
    #[arg(long, requires = "for_user")]
    admin: bool,
    /// How long the token is valid, at most 30 days
    #[arg(long, value_name = "DUR", default_value = "1h", value_parser = parse_duration)]
    ttl: Duration,
}

pub async fn run(args: Args, cx: &Context) -> Outcome {
    match args.verb {
        Verb::Create(args) => create(args, cx).await,
        Verb::Ls => list(&cx.connect().await?.admin().call(admin::Tokens).await?, cx),
        Verb::Rm { id, confirm } => remove(parse_id(&id)?, &confirm, cx).await,
    }
}

/// Ids are hexadecimal, as in the token, because JSON readers round numbers above 2^53.
fn id_text(id: u64) -> String {
    format!("{id:016x}")
}

fn parse_id(text: &str) -> Result<u64> {
    if text.starts_with("dfs") {
        return Ok(JoinToken::parse(text)?.id());
    }
    u64::from_str_radix(text, 16).map_err(|_| {
        Error::usage("bad token id (it is not 16 hexadecimal digits)")
            .hint("`dfs token ls` lists them")
    })
}

fn list(tokens: &[TokenInfo], cx: &Context) -> Outcome {
    let now = cx.env.clock.wall();
    let time = if cx.json() { Time::exact } else { Time::human };
    let rows = tokens.iter().map(|token| {
        let (kind, user) = match &token.role {
            TokenRole::Node => ("node", None),
            TokenRole::User { name, admin, .. } => {
                (if *admin { "admin" } else { "user" }, Some(name.as_str()))
            }
        };
        let expires = WallTime(now.0.saturating_add_unsigned(token.expires_in_ms));
        ListedTokenJson {
            id: id_text(token.id),
            kind,
            user,
            expires: time(expires).to_string(),
            used: token.used,
        }
    });
    if cx.json() {
        return cx.out.json(&rows.collect::<Vec<_>>());
    }
    let mut table = Table::new(&["ID", "KIND", "USER", "EXPIRES", "STATE"]);
    for row in rows {
        let user = row.user.unwrap_or("-");
        let state = if row.used { "used" } else { "unused" };
        table.row(vec![
            row.id,
            row.kind.into(),
            user.into(),
            row.expires,
            state.into(),
        ]);
    }
    cx.out.text(table)
}

async fn remove(id: u64, confirm: &ConfirmFlags, cx: &Context) -> Outcome {
    let client = cx.connect().await?;
    let shown = id_text(id);
    let tokens = client.admin().call(admin::Tokens).await?;
    if !tokens.iter().any(|token| token.id == id) {
        let error = Error::not_found(format!("there is no token {shown}, or it has expired"));
        return Err(error.hint("`dfs token ls` lists them").into());
    }
    if !confirm.allow(cx, &format!("remove token {shown}")).await? {
        return Ok(());
    }
    client.admin().call(admin::RemoveToken(id)).await?;
    show_done(cx, &format!("removed token {shown}"))
}

async fn create(args: Create, cx: &Context) -> Outcome {
    let role = match (args.user, args.client) {
        (Some(name), _) => TokenRole::User {
            group: args.group,
            name,
            admin: args.admin,
        },
        (None, true) => role_of_caller(cx.subject()?, args.group)?,
        (None, false) => TokenRole::Node,
    };
    let for_node = role == TokenRole::Node;
    let ttl_ms = u64::try_from(args.ttl.as_millis()).unwrap_or(u64::MAX);
    let request = admin::CreateToken { role, ttl_ms };
    let (token, addresses) = cx.connect().await?.admin().call(request).await?;
    let address_list = addresses.join(",");
    let command = if for_node {
        format!("dfs serve --data DIR --join {address_list} --token {token}")
    } else {
        let address = addresses.first().map_or("HOST:PORT", String::as_str);
        format!("dfs login {address} --token {token}")
    };
    if cx.json() {
        return cx.out.json(&TokenJson {
            id: id_text(JoinToken::parse(&token)?.id()),
            token: &token,
            addresses: &addresses,
            command: &command,
        });
    }
    cx.out.line(&token)?;
    cx.advise(format_args!(
        "valid for one use within {}: {command}",
        exact_duration(args.ttl)
    ))
}

/// Returns the caller's own role, with `group` as the new primary group if given.
fn role_of_caller(caller: Subject, group: Option<String>) -> Result<TokenRole> {
    let Subject::User { name, admin, .. } = caller else {
        return Err(
            Error::usage("your identity belongs to a node").hint("specify a user with --user")
        );
    };
    Ok(TokenRole::User { name, group, admin })
}

#[cfg(test)]
mod tests {
    use super::*;
    use dfs_core::types::NodeId;

    #[test]
    fn without_a_user_name_the_token_has_the_callers_role() {
        let caller = || Subject::user("ann", "staff", true).unwrap();
        let role = |group: Option<&str>| TokenRole::User {
            name: "ann".into(),
            group: group.map(str::to_owned),
            admin: true,
        };
        assert_eq!(role_of_caller(caller(), None).unwrap(), role(None));
        assert_eq!(
            role_of_caller(caller(), Some("dev".into())).unwrap(),
            role(Some("dev"))
        );
        assert!(role_of_caller(Subject::Node(NodeId(1)), None).is_err());
    }
}

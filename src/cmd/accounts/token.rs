//! `dfs token`: creates, lists and removes the tokens and join secrets that enroll a node or a user.

use crate::admin::node::show_done;
use crate::args::paths;
use crate::output::error::Outcome;
use crate::output::table::Table;
use crate::support::confirm::ConfirmFlags;
use crate::support::context::Context;
use crate::support::secret::read_secret;
use dfs_client::admin;
use dfs_core::config::units::{exact_duration, parse_duration};
use dfs_core::error::{Error, Result};
use dfs_core::types::Subject;
use dfs_identity::JoinSecret;
use dfs_json::Time;
use dfs_json::admin::{ListedTokenJson, TokenJson, parse_token_id, token_id_text};
use dfs_proto::{ProofKey, TokenInfo, TokenRole};
use std::path::{Path, PathBuf};
use std::time::Duration;

const EXAMPLES: &str = "\
# Create a token with which a new node joins
dfs token create

# Create a token for the user ann, valid for a day
dfs token create --user ann --group staff --ttl 24h

# Create a token to log in as the same administrator on another machine
dfs token create --client

# Let any number of nodes join that have this secret in DFS_JOIN_SECRET
dfs token create --secret-file join-secret";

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
    /// Register the join secret in this file instead; `-` is standard input. It admits any number of
    /// nodes until `dfs token rm` removes it
    #[arg(long, value_name = "FILE", conflicts_with_all = ["client", "user", "admin", "group", "ttl"])]
    #[arg(value_parser = paths::local())]
    secret_file: Option<PathBuf>,
}

pub async fn run(args: Args, cx: &Context) -> Outcome {
    match args.verb {
        Verb::Create(args) => create(args, cx).await,
        Verb::Ls => list(&cx.connect().await?.admin().call(admin::Tokens).await?, cx),
        Verb::Rm { id, confirm } => remove(parse_token_id(&id)?, &confirm, cx).await,
    }
}

fn list(tokens: &[TokenInfo], cx: &Context) -> Outcome {
    let now = cx.env.clock.wall();
    let time = if cx.json() { Time::exact } else { Time::human };
    let rows = tokens.iter().map(|it| ListedTokenJson::new(it, now, time));
    if cx.json() {
        return cx.out.json(&rows.collect::<Vec<_>>());
    }
    let mut table = Table::new(&["ID", "KIND", "USER", "EXPIRES", "STATE"]);
    for row in rows {
        let user = row.user.unwrap_or("-");
        let state = match row.expires {
            None => "reusable",
            Some(_) if row.used => "used",
            Some(_) => "unused",
        };
        table.row(vec![
            row.id,
            row.kind.into(),
            user.into(),
            row.expires.unwrap_or_else(|| "never".into()),
            state.into(),
        ]);
    }
    cx.out.text(table)
}

async fn remove(id: u64, confirm: &ConfirmFlags, cx: &Context) -> Outcome {
    let client = cx.connect().await?;
    let shown = token_id_text(id);
    client.admin().token(id).await?;
    if !confirm.allow(cx, &format!("remove token {shown}")).await? {
        return Ok(());
    }
    client.admin().call(admin::RemoveToken(id)).await?;
    show_done(cx, &format!("removed token {shown}"))
}

async fn add_join_secret(file: &Path, cx: &Context) -> Outcome {
    let secret = JoinSecret::parse(&read_secret(cx, file).await?)?;
    let request = admin::AddJoinSecret(ProofKey(secret.key()));
    show_done(cx, &cx.connect().await?.admin().call(request).await?)
}

async fn create(args: Create, cx: &Context) -> Outcome {
    if let Some(file) = &args.secret_file {
        return add_join_secret(file, cx).await;
    }
    let role = match (args.user, args.client) {
        (Some(name), _) => TokenRole::User {
            group: args.group,
            name,
            admin: args.admin,
        },
        (None, true) => role_of_caller(cx.subject().await?, args.group)?,
        (None, false) => TokenRole::Node,
    };
    let for_node = role == TokenRole::Node;
    let ttl_ms = u64::try_from(args.ttl.as_millis()).unwrap_or(u64::MAX);
    let request = admin::CreateToken { role, ttl_ms };
    let (token, addresses) = cx.connect().await?.admin().call(request).await?;
    let document = TokenJson::new(&token, &addresses, for_node)?;
    if cx.json() {
        return cx.out.json(&document);
    }
    let mut command = document.command;
    if !cx.out.terminal {
        // A script captures the token, and often logs standard error.
        command = command.replace(&token, "TOKEN");
    }
    if for_node {
        command += " (for the service: ./install.sh --join HOST)";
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

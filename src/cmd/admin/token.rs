//! `dfs token create`: creates a single-use token that enrolls a node or a user.

use crate::output::error::{Failure, Outcome, print_note};
use crate::support::context::Context;
use dfs_core::config::units::{exact_duration, parse_duration};
use dfs_core::error::{Error, Result};
use dfs_core::types::Subject;
use dfs_proto::{AdminRequest, AdminResponse, TokenRole};
use serde::Serialize;
use std::time::Duration;

const EXAMPLES: &str = "\
# Create a token with which a new node joins
dfs token create

# Create a token for the user ann, valid for a day
dfs token create --user ann --group staff --ttl 24h

# Create a token to log in as yourself on another machine
dfs token create --client";

/// Create tokens that let a node join or a user log in
#[derive(clap::Args)]
pub struct Args {
    #[command(subcommand)]
    verb: Verb,
}

#[derive(clap::Subcommand)]
enum Verb {
    Create(Create),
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

#[derive(Serialize)]
struct TokenJson<'a> {
    token: &'a str,
    addresses: &'a [String],
    /// The command line that uses the token.
    command: &'a str,
}

pub async fn run(args: Args, cx: &Context) -> Outcome {
    let Verb::Create(args) = args.verb;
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
    let request = AdminRequest::CreateToken { role, ttl_ms };
    let AdminResponse::Token { token, addresses } = cx.connect().await?.admin(request).await?
    else {
        return Err(Failure::unexpected_response("token"));
    };
    let address_list = addresses.join(",");
    let command = match for_node {
        true => format!("dfs serve --data DIR --join {address_list} --token {token}"),
        false => {
            let address = addresses.first().map_or("HOST:PORT", String::as_str);
            format!("dfs login {address} --token {token}")
        }
    };
    if cx.json() {
        return cx.out.json(&TokenJson {
            token: &token,
            addresses: &addresses,
            command: &command,
        });
    }
    cx.out.line(&token)?;
    cx.out.flush()?;
    if !cx.quiet() {
        print_note(format_args!(
            "valid for one use within {}: {command}",
            exact_duration(args.ttl)
        ));
    }
    Ok(())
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

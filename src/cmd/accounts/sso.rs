//! `dfs sso`: manages the OpenID Connect providers that the cluster trusts.

use crate::admin::node::show_done;
use crate::args::paths;
use crate::output::error::Outcome;
use crate::output::table::Table;
use crate::support::confirm::ConfirmFlags;
use crate::support::context::Context;
use crate::support::secret::read_secret;
use dfs_client::{Client, admin};
use dfs_core::config::units::human_duration;
use dfs_core::error::{Error, Result};
use dfs_core::types::SecretKey;
use dfs_json::admin::ProviderJson;
use dfs_json::values::parse_ms;
use dfs_proto::sign_in::Provider;
use std::path::PathBuf;
use std::time::Duration;

const SET_EXAMPLES: &str = "\
# Let the provider's group `eng` in, as members of the group `dev`
dfs sso set corp --issuer https://id.test --client-id dfs --map-group eng=dev

# Let the jobs with one subject get temporary credentials
dfs sso set ci --issuer https://ci.test --audience dfs --allow repo:app:main";

const LS_EXAMPLES: &str = "\
# List the providers with all their settings
dfs sso ls --json";

const RM_EXAMPLES: &str = "\
# Stop trusting the provider corp
dfs sso rm corp";

/// Manage the identity providers for users and jobs
#[derive(clap::Args)]
pub struct Args {
    #[command(subcommand)]
    verb: Verb,
}

#[derive(clap::Subcommand)]
enum Verb {
    Set(Box<Set>),
    /// List the providers
    #[command(after_help = LS_EXAMPLES)]
    Ls,
    /// Remove a provider, which locks its users out within 5 seconds
    #[command(after_help = RM_EXAMPLES)]
    Rm {
        /// Name of the provider
        name: String,
        #[command(flatten)]
        confirm: ConfirmFlags,
    },
}

/// Add an OpenID Connect provider, or replace all settings of one
///
/// Only accounts that --map-group, --admin-group or --allow admits can sign in. A group or role that
/// is no longer mapped is taken away at once, and others are given at the next sign-in or renewal.
#[derive(clap::Args)]
#[command(after_help = SET_EXAMPLES)]
#[command(group(clap::ArgGroup::new("admitted").required(true).multiple(true)))]
struct Set {
    /// Name of the provider, which users see
    name: String,
    /// The claim `iss` of its tokens
    #[arg(long, value_name = "URL")]
    issuer: String,
    /// The id under which dfs is registered there. Without it, only jobs can present its tokens
    #[arg(long, value_name = "ID")]
    client_id: Option<String>,
    /// Read the secret of that client from this file; `-` is standard input
    #[arg(long, value_name = "FILE", requires = "client_id", value_parser = paths::local())]
    client_secret_file: Option<PathBuf>,
    /// Also accept the tokens of jobs for this audience; may be repeated
    #[arg(long, value_name = "TEXT")]
    audience: Vec<String>,
    /// The scopes to ask for, beside openid. Without offline_access, most providers renew no sign-in
    #[arg(
        long,
        value_name = "LIST",
        value_delimiter = ',',
        default_value = "openid,profile,offline_access"
    )]
    scopes: Vec<String>,
    /// The claim that names a new user; if a token lacks it, `sub` does
    #[arg(long, value_name = "CLAIM", default_value = "preferred_username")]
    name_claim: String,
    /// Put this before the name of each new user (default: `NAME-`). Make it empty only if users
    /// cannot choose their names at the provider
    #[arg(long, value_name = "TEXT")]
    name_prefix: Option<String>,
    /// The claim that lists an account's groups; dots lead into objects
    #[arg(long, value_name = "CLAIM", default_value = "groups")]
    groups_claim: String,
    /// Admit the provider's group THEIRS, as members of the existing group OURS; may be repeated
    #[arg(long, value_name = "THEIRS=OURS", group = "admitted", value_parser = mapping)]
    map_group: Vec<(String, String)>,
    /// Admit this group of the provider as administrators; may be repeated
    #[arg(long, value_name = "THEIRS", group = "admitted")]
    admin_group: Vec<String>,
    /// Admit the account with this claim `sub`, or with `*` all; may be repeated
    #[arg(long, value_name = "SUBJECT", group = "admitted")]
    allow: Vec<String>,
    /// How long a sign-in or a job's session lasts unless the provider confirms it again
    #[arg(long, value_name = "DUR", default_value = "8h", value_parser = parse_ms)]
    lifetime: u64,
}

pub async fn run(args: Args, cx: &Context) -> Outcome {
    let client = cx.connect().await?;
    let done = match args.verb {
        Verb::Ls => return list(&client, cx).await,
        Verb::Set(args) => {
            let provider = Box::new(provider_of(*args, cx).await?);
            client.admin().call(admin::SetProvider(provider)).await?
        }
        Verb::Rm { name, confirm } => {
            find(&client, Some(&name)).await?;
            let action = format!("remove provider {name}, and lock its users out");
            if !confirm.allow(cx, &action).await? {
                return Ok(());
            }
            client.admin().call(admin::RemoveProvider(name)).await?
        }
    };
    show_done(cx, &done)
}

/// Returns the provider with this name; `None`: the only one.
pub(super) async fn find(client: &Client, name: Option<&str>) -> Result<Provider> {
    let mut all = client.admin().call(admin::Providers).await?;
    all.retain(|it| name.is_none_or(|name| it.name == name));
    let error = match all.pop() {
        Some(only) if all.is_empty() => return Ok(only),
        Some(_) => Error::usage("the cluster has several providers; name one with --provider"),
        None => Error::not_found("there is no such provider"),
    };
    Err(error.hint("`dfs sso ls` lists them"))
}

async fn provider_of(mut args: Set, cx: &Context) -> Result<Provider> {
    if !args.scopes.iter().any(|scope| scope == "openid") {
        args.scopes.insert(0, "openid".to_owned());
    }
    let mut client_secret = None;
    if let Some(file) = &args.client_secret_file {
        client_secret = Some(SecretKey::new(&read_secret(cx, file).await?));
    }
    Ok(Provider {
        name_prefix: (args.name_prefix).unwrap_or_else(|| format!("{}-", args.name)),
        name: args.name,
        issuer: args.issuer,
        client_id: args.client_id,
        client_secret,
        audiences: args.audience,
        scopes: args.scopes,
        name_claim: args.name_claim,
        groups_claim: args.groups_claim,
        group_map: args.map_group,
        admin_groups: args.admin_group,
        subjects: args.allow,
        lifetime_ms: args.lifetime,
    })
}

/// The provider's name of a group may have a `=` itself, as in LDAP.
fn mapping(text: &str) -> Result<(String, String)> {
    let parts = text
        .rsplit_once('=')
        .ok_or_else(|| Error::usage("write it as THEIRS=OURS"))?;
    Ok((parts.0.to_owned(), parts.1.to_owned()))
}

async fn list(client: &Client, cx: &Context) -> Outcome {
    let all = client.admin().call(admin::Providers).await?;
    if cx.json() {
        return cx.out.json(&Vec::from_iter(all.iter().map(ProviderJson)));
    }
    let mut table = Table::new(&[
        "PROVIDER", "ISSUER", "CLIENT", "GROUPS", "ADMINS", "ALLOWED", "LIFETIME",
    ]);
    for it in all {
        let groups = it
            .group_map
            .iter()
            .map(|(theirs, ours)| format!("{theirs}={ours}"));
        let groups = Vec::from_iter(groups).join(",");
        let lifetime = human_duration(Duration::from_millis(it.lifetime_ms));
        let cells = [
            it.name,
            it.issuer,
            it.client_id.unwrap_or_default(),
            groups,
            it.admin_groups.join(","),
            it.subjects.join(","),
            lifetime,
        ];
        table.row(
            cells
                .map(|it| if it.is_empty() { "-".into() } else { it })
                .into(),
        );
    }
    cx.out.text(table)
}

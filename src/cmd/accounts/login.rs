//! `dfs login`: gets a client identity for a token or a join secret, through a provider or from a data directory, and saves it.

use crate::accounts::device_flow;
use crate::args::paths;
use crate::output::error::{Outcome, print_note};
use crate::support::context::Context;
use crate::support::home;
use crate::support::secret::{TokenFlags, read_secret};
use dfs_client::{Client, ClientTls, ConnectOptions, PendingChange};
use dfs_core::config::address;
use dfs_core::error::{Error, Result};
use dfs_core::types::{DfsPath, Subject};
use dfs_identity::{
    Identity, IdentityDestination, JoinSecret, JoinToken, KeyRequest, default_identity_path,
};
use dfs_json::admin::LoginJson;
use dfs_proto::JoinKind;
use std::path::PathBuf;
use std::time::Duration;

/// How long a login looks for the home directory. It has succeeded by then, so this is short.
const HOME_TIMEOUT: Duration = Duration::from_secs(3);

const EXAMPLES: &str = "\
# Log in with a token from `dfs token create --user NAME`
dfs login 10.0.0.1:7440 --token \"$TOKEN\"

# Sign in with your company account, through the HTTP API of any node
dfs login --sso https://dfs.example.com:7441

# Keep the identity for a second cluster in its own file
dfs login 10.1.0.1:7440 --token \"$TOKEN\" --identity staging.dfs

# Become the administrator on the machine of a node, without a quorum
dfs login --data /var/lib/dfs

# Become an administrator with the join secret of the nodes
dfs login 10.0.0.1:7440 --secret-file join-secret --user ops";

/// Log in with a token, a company account or a node's data directory
///
/// Saves the new identity to the default location (or to the file given with --identity), so that
/// later commands use this cluster. If that file holds an identity for another cluster or user, the
/// old one is kept in the same directory as identity-CLUSTER-USER.dfs.
#[derive(clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    /// Address of any node of the cluster
    #[arg(
        value_name = "HOST:PORT",
        value_parser = address,
        required_unless_present_any = ["data", "sso"],
        num_args = 1..
    )]
    nodes: Vec<String>,
    #[command(flatten)]
    token: TokenFlags,
    /// Become the administrator from the data directory of a node, running or not. If the node
    /// does not have the CA's key, the identity is the node's own, and works until it is removed
    #[arg(long, value_name = "DIR", conflicts_with_all = ["token", "token_file"])]
    #[arg(value_parser = paths::local())]
    data: Option<PathBuf>,
    /// Sign in at the cluster's identity provider, in a browser on any machine. URL is that of a node's
    /// HTTP API
    #[arg(long, value_name = "URL", conflicts_with_all = ["token", "token_file", "data"])]
    sso: Option<String>,
    /// The provider, if the cluster has several
    #[arg(long, value_name = "NAME", requires = "sso")]
    provider: Option<String>,
    /// Log in as an administrator with the join secret in this file; `-` is standard input
    #[arg(long, value_name = "FILE", requires = "user", value_parser = paths::local())]
    #[arg(conflicts_with_all = ["token", "token_file", "data", "sso"])]
    secret_file: Option<PathBuf>,
    /// The name of that administrator, who is created if necessary
    #[arg(long, value_name = "NAME", requires = "secret_file")]
    user: Option<String>,
}

pub async fn run(args: Args, cx: &Context) -> Outcome {
    if let Some(dir) = &args.data {
        // Before the destination is prepared, because it may be in that directory.
        dfs_identity::ensure_dir_format(dir)?;
    }
    let token = if args.data.is_some() || args.sso.is_some() {
        None
    } else {
        Some(token_of(&args, cx).await?)
    };
    let path: PathBuf = match &cx.config.client.identity {
        Some(path) => path.clone(),
        None => default_identity_path()?,
    };
    // Check the destination first: the token is single-use, and is wasted if the identity cannot be
    // written.
    let destination = IdentityDestination::prepare(&path)?;
    let mut identity = match (&token, &args.data) {
        (Some(token), _) => redeem(cx, &args.nodes, token).await?,
        (None, Some(dir)) => dfs_node::identity_from_data_dir(&cx.env, dir).await?,
        (None, None) => {
            let url = args
                .sso
                .as_deref()
                .expect("there is no other way to log in");
            device_flow::sign_in(cx, url, args.provider).await?
        }
    };
    identity.addresses.retain(|it| !args.nodes.contains(it));
    identity.addresses.splice(..0, args.nodes);
    let cluster = identity.cluster()?;
    let kept = destination.commit(&identity)?;
    let user = identity.user()?;
    if cx.json() {
        return cx.out.json(&LoginJson {
            user: &user,
            cluster: cluster.to_string(),
            identity: path.display().to_string(),
            kept: kept.map(|kept| kept.display().to_string()),
        });
    }
    let kept_note = kept.map(|kept| {
        let kept = kept.display();
        format!("; the previous identity was moved to {kept} (use it with --identity)")
    });
    let node_note = match identity.credentials.certificate_info()?.subject {
        Subject::Node(_) => {
            "\nthis identity has an administrator's rights and contains the node's key; once the \
             cluster has a quorum, log in with a token from `dfs token create --user NAME --admin`"
        }
        Subject::User { .. } | Subject::Volume(_) => "",
    };
    cx.out.line(format_args!(
        "logged in as {user} to cluster {cluster}; identity saved to {}{}{node_note}",
        path.display(),
        kept_note.unwrap_or_default()
    ))?;
    cx.out.flush()?;
    let subject = identity.credentials.certificate_info()?.subject;
    if matches!(subject, Subject::User { admin: false, .. }) && !cx.quiet() {
        print_note(match find_home(cx, &identity).await {
            Ok(found) => home::advice(&user, found.as_ref()),
            Err(error) => {
                let why = error.message;
                format!("cannot look for your home directory ({why}); `dfs whoami` shows it")
            }
        });
    }
    Ok(())
}

async fn token_of(args: &Args, cx: &Context) -> Result<JoinToken> {
    let (Some(file), Some(user)) = (&args.secret_file, &args.user) else {
        return JoinToken::parse(&args.token.read(cx).await?.ok_or_else(no_token)?);
    };
    let secret = JoinSecret::parse(&read_secret(cx, file).await?)?;
    dfs_node::token_for_secret(&cx.env, &args.nodes, &secret, user, cx.timeout()).await
}

fn no_token() -> Error {
    Error::usage("logging in requires a token").hint(
        "pass one from `dfs token create --user NAME` with --token, --token-file or DFS_TOKEN",
    )
}

async fn find_home(cx: &Context, identity: &Identity) -> Result<Option<DfsPath>> {
    let tls = ClientTls::new(&identity.credentials)?;
    let mut options = ConnectOptions::new(identity.addresses.clone(), tls);
    options.timeout = HOME_TIMEOUT;
    let client = Client::connect(cx.env.clone(), options).await?;
    let (uid, user) = client.who_am_i().user;
    client.fs().home(&user, uid).await
}

async fn redeem(cx: &Context, nodes: &[String], token: &JoinToken) -> Outcome<Identity> {
    let key = KeyRequest::new(&*cx.env.rng)?;
    let enrollment = cx.in_flight.register(PendingChange::default());
    let what = JoinKind::User {
        device: device_flow::device_name(),
    };
    let timeout = Some(cx.timeout());
    let enrolled = dfs_node::enroll(&cx.env, nodes, token, key, what, timeout).await;
    cx.in_flight.unregister(enrollment);
    let (credentials, joined) = enrolled?;
    Ok(Identity {
        addresses: joined.nodes.into_iter().map(|it| it.address).collect(),
        credentials,
    })
}

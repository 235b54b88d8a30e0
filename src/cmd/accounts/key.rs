//! `dfs key`: creates, lists, checks and removes access keys.

use crate::admin::node::show_done;
use crate::args::paths;
use crate::output::error::Outcome;
use crate::output::table::Table;
use crate::support::confirm::ConfirmFlags;
use crate::support::context::Context;
use crate::support::secret::read_secret;
use dfs_client::admin;
use dfs_core::config::units::parse_duration;
use dfs_core::error::Error;
use dfs_core::types::{DfsPath, SecretKey, WallTime};
use dfs_json::{KeyJson, Time};
use dfs_proto::{ImportedKey, KeyActions, KeyInfo, NewKey, UserInfo};
use std::path::{Path, PathBuf};
use std::time::Duration;

/// An imported secret with fewer bytes is probably a password, and not random.
const STRONG_SECRET_BYTES_MIN: usize = 20;

const CREATE_EXAMPLES: &str = "\
# Create a key with all your rights
dfs key create

# Create a key with which bob can read /reports for 30 days
dfs key create --user bob --prefix /reports --read-only --ttl 720h

# Create a key that can only upload
dfs key create --prefix /s3/inbox --actions write

# Create a key for an application that configures its own bucket
dfs key create --prefix /s3/photos --actions default,settings

# Import a key of another S3 store, so that its application can keep it
dfs key create --user bob --access-key bob-backups --secret-file secret.txt";

const LS_EXAMPLES: &str = "\
# List your keys, or as an administrator those of all users
dfs key ls";

const CHECK_EXAMPLES: &str = "\
# Check that a key still works, and show what it may do
dfs key check DFS0123456789ABCDEF0 --secret-file secret.txt";

const RM_EXAMPLES: &str = "\
# Revoke a key
dfs key rm DFS0123456789ABCDEF0";

/// Create, list, check or remove access keys
#[derive(clap::Args)]
pub struct Args {
    #[command(subcommand)]
    verb: Verb,
}

#[derive(clap::Subcommand)]
enum Verb {
    Create(Create),
    /// List access keys, without their secrets
    ///
    /// `(not admin)` marks a key of an administrator that lacks those rights, as a restored one does.
    #[command(after_help = LS_EXAMPLES)]
    Ls {
        /// List only this user's keys
        #[arg(long, value_name = "NAME")]
        user: Option<String>,
    },
    /// Have a node verify an access key and its secret; exits with 5 if they do not work
    #[command(after_help = CHECK_EXAMPLES)]
    Check {
        /// The access key
        access_key: String,
        /// Read the secret key from this file; `-` is standard input
        #[arg(long, value_name = "FILE", default_value = "-", value_parser = paths::local())]
        secret_file: PathBuf,
    },
    /// Remove an access key; all nodes reject it within 5 seconds
    ///
    /// Keys that were created with it, in the console or through the HTTP API, are removed too.
    #[command(after_help = RM_EXAMPLES)]
    Rm {
        /// The access key, as shown by `dfs key ls`
        access_key: String,
        #[command(flatten)]
        confirm: ConfirmFlags,
    },
}

/// Create an access key, and show its secret this one time
///
/// A key acts as its user, within the limits that are given here. A user has at most 32 keys.
///
/// By default a key has all actions, but one with --prefix or --ttl lacks `settings` and `bypass`.
///
/// With --access-key, an administrator imports a key of another S3 store. Its secret is not shown.
/// The same command can be repeated; it exits with 4 if a different key has that id.
#[derive(clap::Args)]
#[command(after_help = CREATE_EXAMPLES)]
struct Create {
    /// The user of the key; only an administrator may name another (default: you)
    #[arg(long, value_name = "NAME")]
    user: Option<String>,
    /// Limit the key to this path and everything below it
    #[arg(long, value_name = "PATH", default_value = "/", value_parser = paths::remote())]
    prefix: String,
    /// What the key may do, separated by commas: read, list, write, delete, erase, share, retain,
    /// bypass, settings, default or all
    #[arg(
        long,
        value_name = "ACTION",
        value_delimiter = ',',
        default_value = "default"
    )]
    actions: Vec<String>,
    /// Allow no changes with the key, like --actions read,list
    #[arg(long, conflicts_with = "actions")]
    read_only: bool,
    /// How long the key works (default: until it is removed)
    #[arg(long, value_name = "DUR", value_parser = parse_duration)]
    ttl: Option<Duration>,
    /// Import the key with this id instead of generating one
    #[arg(long, value_name = "ID", requires = "secret_file")]
    access_key: Option<String>,
    /// Read the secret of the imported key from this file; `-` is standard input
    #[arg(long, value_name = "FILE", requires = "access_key", value_parser = paths::local())]
    secret_file: Option<PathBuf>,
}

pub async fn run(args: Args, cx: &Context) -> Outcome {
    match args.verb {
        Verb::Create(args) => create(args, cx).await,
        Verb::Ls { user } => {
            let client = cx.connect().await?;
            let keys = client.admin().call(admin::Keys { user }).await?;
            let now = cx.env.clock.wall();
            let documents = keys.iter().map(|key| KeyJson::new(key, now));
            if cx.json() {
                return cx.out.json(&Vec::from_iter(documents));
            }
            let mut users = Vec::new();
            if client.who_am_i().admin && keys.iter().any(|key| !key.scope.admin) {
                users = client.admin().call(admin::Users).await?;
            }
            cx.out.text(table(&keys, &users, now))
        }
        Verb::Check {
            access_key,
            secret_file,
        } => check(access_key, &secret_file, cx).await,
        Verb::Rm {
            access_key,
            confirm,
        } => remove(&access_key, &confirm, cx).await,
    }
}

async fn create(args: Create, cx: &Context) -> Outcome {
    let prefix = DfsPath::parse(&args.prefix)?;
    let default = if args.read_only {
        KeyActions::READ_ONLY
    } else {
        KeyActions::default_for(&prefix, args.ttl.is_some())
    };
    let new = NewKey {
        nonce: cx.env.rng.bytes16(),
        user: args.user,
        prefix,
        actions: KeyActions::parse(&args.actions, default)?,
        ttl_ms: (args.ttl).map(|ttl| u64::try_from(ttl.as_millis()).unwrap_or(u64::MAX)),
    };
    if let Some((id, secret_file)) = args.access_key.zip(args.secret_file) {
        let secret = SecretKey::new(read_secret(cx, &secret_file).await?);
        return import(ImportedKey { id, secret, new }, cx).await;
    }
    let request = admin::CreateKey(new);
    let (key, secret) = cx.connect().await?.admin().call(request).await?;
    if cx.json() {
        return cx.out.json(&KeyJson::with_secret(&key, &secret));
    }
    let id = &key.id;
    let secret = secret.expose();
    (cx.out).line(format_args!("access key: {id}\nsecret key: {secret}"))?;
    if let Some(end) = key.scope.expires {
        (cx.out).line(format_args!("expires:    {}", dfs_json::Time::exact(end)))?;
    }
    cx.advise("save the secret key now; it is not shown again")
}

async fn import(key: ImportedKey, cx: &Context) -> Outcome {
    let is_short = key.secret.expose().len() < STRONG_SECRET_BYTES_MIN;
    let request = admin::ImportKey(Box::new(key));
    let key = cx.connect().await?.admin().call(request).await?;
    if cx.json() {
        return cx.out.json(&KeyJson::new(&key, key.created));
    }
    let rights = if key.scope.admin {
        ", with an administrator's rights"
    } else {
        ""
    };
    show_done(
        cx,
        &format!("imported access key {} for {}{rights}", key.id, key.user),
    )?;
    if is_short {
        cx.advise("a short secret can be guessed; replace this key with a generated one soon")?;
    }
    Ok(())
}

async fn check(id: String, secret_file: &Path, cx: &Context) -> Outcome {
    let secret = SecretKey::new(read_secret(cx, secret_file).await?);
    let request = admin::CheckKey { id, secret };
    let holder = cx.connect().await?.admin().call(request).await?;
    let key = (holder.key).ok_or_else(|| Error::failed("the node did not describe the key"))?;
    // The node has just found that it has not expired.
    let now = key.created;
    if cx.json() {
        cx.out.json(&KeyJson::new(&key, now))
    } else {
        cx.out.text(table(&[key], &[], now))
    }
}

async fn remove(id: &str, confirm: &ConfirmFlags, cx: &Context) -> Outcome {
    let client = cx.connect().await?;
    let keys = client.admin().call(admin::Keys { user: None }).await?;
    let Some(key) = keys.into_iter().find(|it| it.id == id) else {
        let error = Error::not_found(format!("there is no access key {id} that you may remove"));
        return Err(error.hint("`dfs key ls` lists them").into());
    };
    let action = format!(
        "remove access key {id} of {}, and any key that was created with it",
        key.user
    );
    if !confirm.allow(cx, &action).await? {
        return Ok(());
    }
    client.admin().call(admin::RemoveKey(key.id)).await?;
    show_done(cx, &format!("removed access key {id}"))
}

fn table(keys: &[KeyInfo], users: &[UserInfo], now: WallTime) -> Table {
    let mut table = Table::new(&["KEY", "USER", "PREFIX", "ACCESS", "CREATED", "EXPIRES"]);
    for key in keys {
        let scope = &key.scope;
        let access = if scope.actions == KeyActions::ALL {
            "all".to_owned()
        } else {
            scope.actions.names().join(",")
        };
        let rights = if scope.admin {
            ",admin"
        } else if users.iter().any(|it| it.admin && it.name == key.user) {
            " (not admin)"
        } else {
            ""
        };
        table.row(vec![
            key.id.clone(),
            key.user.clone(),
            scope.prefix.to_string(),
            format!("{access}{rights}"),
            Time::human(key.created).to_string(),
            match scope.expires {
                None => "never".into(),
                Some(_) if scope.has_expired(now) => "expired".into(),
                Some(at) => Time::human(at).to_string(),
            },
        ]);
    }
    table
}

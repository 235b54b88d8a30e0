//! `dfs user`: adds, changes, lists and revokes users.

use crate::accounts::sso;
use crate::admin::node::show_done;
use crate::output::error::{Outcome, print_note};
use crate::output::table::Table;
use crate::support::confirm::ConfirmFlags;
use crate::support::context::Context;
use dfs_client::access::DocumentKind;
use dfs_client::{Client, EntryInfo, ListOptions, admin};
use dfs_core::config::units::{exact_size, parse_size};
use dfs_core::error::{Code, Error};
use dfs_core::types::{DfsPath, Uid, WallTime};
use dfs_json::admin::{AddedUserJson, ListedUserJson, UserJson};
use dfs_proto::sign_in::Binding;
use dfs_proto::{NewUser, RateLimits, UserChange, UserInfo};
use std::time::Duration;

/// How long a removal looks for the user's buckets and schedules.
const SURVEY_TIMEOUT: Duration = Duration::from_secs(5);

const CREATE_EXAMPLES: &str = "\
# Add bob with the directory /home/bob, and create a token for the login
dfs user create bob --home
dfs token create --user bob

# Add ann with the uid that she has on other machines
dfs user create ann --uid 1000 --group staff --group dev";

const SET_EXAMPLES: &str = "\
# Move ann from the group dev to the group ops
dfs user set ann --add-group ops --remove-group dev

# Allow bob 500 requests and 50 MiB a second on each node
dfs user set bob --requests 500 --bytes 50MiB";

const LS_EXAMPLES: &str = "\
# List the users and their state
dfs user ls";

const RM_EXAMPLES: &str = "\
# Revoke the access of the user ann
dfs user rm ann";

const DISABLE_EXAMPLES: &str = "\
# Lock ann out until further notice
dfs user disable ann";

const ENABLE_EXAMPLES: &str = "\
# Let ann's identities and keys work again
dfs user enable ann";

const BIND_EXAMPLES: &str = "\
# Choose the name and uid of a provider's account before its first sign-in
dfs user create ann2 --uid 1002
dfs user bind ann2 --subject 248289761001";

/// Create, change, list, disable or remove users
#[derive(clap::Args)]
pub struct Args {
    #[command(subcommand)]
    verb: Verb,
}

#[derive(clap::Subcommand)]
enum Verb {
    #[command(alias = "add")]
    Create(Create),
    Set(Set),
    /// List the users of the cluster
    #[command(after_help = LS_EXAMPLES)]
    Ls,
    /// Suspend all identities, keys and sessions of a user
    ///
    /// All nodes reject them within 5 seconds, also on open connections.
    #[command(after_help = DISABLE_EXAMPLES)]
    Disable {
        /// Name of the user
        name: String,
    },
    /// Let the credentials of a disabled user work again
    #[command(after_help = ENABLE_EXAMPLES)]
    Enable {
        /// Name of the user
        name: String,
    },
    /// Reserve a user who has never logged in for an account of an identity provider
    #[command(after_help = BIND_EXAMPLES)]
    Bind {
        /// Name of the user
        name: String,
        /// The claim `sub` of the account
        #[arg(long, value_name = "SUBJECT")]
        subject: String,
        /// The provider, if the cluster has several
        #[arg(long, value_name = "NAME")]
        provider: Option<String>,
    },
    /// Remove a user and permanently revoke all of their credentials
    ///
    /// The user's connections are closed and access keys removed. The user's files stay, and the
    /// name and uid can never be used again.
    #[command(after_help = RM_EXAMPLES)]
    Rm {
        /// Name of the user
        name: String,
        #[command(flatten)]
        confirm: ConfirmFlags,
    },
}

/// Create a user, with a home directory, a uid or groups
///
/// The user then logs in with a token from `dfs token create --user NAME`. Such a token also adds a
/// user who does not exist yet, with an automatic uid and no home directory. The command is safe to
/// repeat.
#[derive(clap::Args)]
#[command(after_help = CREATE_EXAMPLES)]
struct Create {
    /// Name of the user
    name: String,
    /// Numeric user id that no user has ever had (default: the next from 1073741824 on)
    #[arg(long, value_name = "N")]
    uid: Option<u32>,
    /// The primary group; repeat it for supplementary groups. Missing groups are created
    /// (default: a group of the user's name)
    #[arg(long = "group", value_name = "NAME")]
    groups: Vec<String>,
    /// Create /home/NAME, owned by the user and with mode 0755. Also works for an existing user
    #[arg(long)]
    home: bool,
}

/// Change a user's groups or rate limits
///
/// The change holds on all nodes within 5 seconds, also for open connections. Groups must exist.
#[derive(clap::Args)]
#[command(after_help = SET_EXAMPLES)]
#[command(group(clap::ArgGroup::new("change").required(true).multiple(true)))]
struct Set {
    /// Name of the user
    name: String,
    /// Replace all groups: the primary group; repeat it for supplementary groups
    #[arg(long = "group", value_name = "NAME", group = "change")]
    groups: Vec<String>,
    /// Add a supplementary group; may be repeated
    #[arg(long, value_name = "NAME", group = "change")]
    add_group: Vec<String>,
    /// Remove a supplementary group; may be repeated
    #[arg(long, value_name = "NAME", group = "change")]
    remove_group: Vec<String>,
    /// Requests per second that each node serves; 0 lifts the limit. Administrators are exempt
    #[arg(long, value_name = "N", group = "change")]
    requests: Option<u64>,
    /// Bytes per second that each node transfers; 0 lifts the limit. Administrators are exempt
    #[arg(long, value_name = "SIZE", group = "change", value_parser = parse_size)]
    bytes: Option<u64>,
}

pub async fn run(args: Args, cx: &Context) -> Outcome {
    let client = cx.connect().await?;
    let done = match args.verb {
        Verb::Create(args) => return add(args, &client, cx).await,
        Verb::Ls => return list(&client, cx).await,
        Verb::Set(args) => {
            let change = UserChange {
                name: args.name,
                groups: args.groups,
                add_groups: args.add_group,
                remove_groups: args.remove_group,
                requests_per_second: args.requests,
                bytes_per_second: args.bytes,
            };
            client.admin().call(admin::SetUser(change)).await?
        }
        Verb::Disable { name } => {
            client
                .admin()
                .call(admin::SetUserDisabled {
                    name,
                    is_disabled: true,
                })
                .await?
        }
        Verb::Enable { name } => {
            client
                .admin()
                .call(admin::SetUserDisabled {
                    name,
                    is_disabled: false,
                })
                .await?
        }
        Verb::Bind {
            name,
            subject,
            provider,
        } => {
            let issuer = sso::find(&client, provider.as_deref()).await?.issuer;
            let binding = Binding {
                issuer,
                subject,
                claims_at: WallTime(0),
            };
            client
                .admin()
                .call(admin::BindUser { name, binding })
                .await?
        }
        Verb::Rm { name, confirm } => {
            let uid = ensure_removable(&client.admin().call(admin::Users).await?, &name)?;
            if !cx.quiet() {
                // An unavailable shard must not delay a revocation for long.
                let noted =
                    tokio::time::timeout(SURVEY_TIMEOUT, note_what_stays(cx, &client, uid, &name));
                if !matches!(noted.await, Ok(Ok(()))) {
                    print_note(
                        "cannot list all buckets and schedules; `dfs status` names the user's later",
                    );
                }
            }
            let action = format!("remove user {name} for good, with all identities and keys");
            if !confirm.allow(cx, &action).await? {
                return Ok(());
            }
            client.admin().call(admin::RemoveUser(name)).await?
        }
    };
    show_done(cx, &done)
}

/// Fails as the removal would, so that neither a question nor a dry run promises too much.
fn ensure_removable(users: &[UserInfo], name: &str) -> Result<Uid, Error> {
    let Some(user) = users.iter().find(|user| user.name == name) else {
        let error = Error::not_found(format!("there is no user {name}"));
        return Err(error.hint("`dfs user ls` lists them"));
    };
    let is_local_admin =
        |it: &UserInfo| it.admin && !it.revoked && !it.disabled && it.binding.is_none();
    if is_local_admin(user) && !users.iter().any(|it| is_local_admin(it) && it.name != name) {
        let error = Error::new(Code::Conflict, format!("{name} is the only administrator"));
        return Err(error.hint("add another administrator first"));
    }
    Ok(user.uid)
}

/// Names the buckets and the snapshot schedules of a user.
async fn note_what_stays(cx: &Context, client: &Client, uid: Uid, name: &str) -> Result<(), Error> {
    let buckets = cx.config.server.gateway.buckets();
    let options = ListOptions {
        attrs: true,
        ..ListOptions::default()
    };
    let mut pages = client.fs().list(&buckets, options);
    let unless_missing = |error: Error| (error.code == Code::NotFound).then_some(None).ok_or(error);
    while let Some(page) = pages.next_page().await.or_else(unless_missing)? {
        for (bucket, entry) in page.entries {
            if let EntryInfo::Dir(dir) = entry
                && dir.attrs.uid == uid
            {
                let mut note = format!("{}: this bucket belongs to {name}", buckets.join(&bucket)?);
                for (kind, text) in [
                    (DocumentKind::Policy, "; its policy stays in force"),
                    (DocumentKind::Acl, "; its public ACL stays in force"),
                    (
                        DocumentKind::Lifecycle,
                        "; its lifecycle rules keep running",
                    ),
                ] {
                    note.extend(dir.has_document(kind).then_some(text));
                }
                print_note(note);
            }
        }
    }
    for (dir, listing) in client.snapshots().list_tree(&DfsPath::root()).await? {
        if listing.schedules.iter().any(|it| it.author == uid) {
            print_note(format_args!(
                "{dir}: the snapshot schedule of {name} stops; set it again to keep it"
            ));
        }
    }
    Ok(())
}

async fn add(args: Create, client: &Client, cx: &Context) -> Outcome {
    let name = args.name;
    let uid = args.uid.map(Uid);
    let groups = args.groups;
    let (user, home) = client
        .add_user(NewUser { name, uid, groups }, args.home)
        .await?;
    let home = home.as_ref().map(DfsPath::to_string);
    if cx.json() {
        return cx.out.json(&AddedUserJson {
            user: UserJson::new(&user),
            home,
        });
    }
    let UserInfo {
        name, uid, binding, ..
    } = user;
    let home = home.map_or_else(String::new, |home| format!(" and the home {home}"));
    let next = match binding {
        Some(_) => "the user signs in with `dfs login --sso`".to_owned(),
        None => format!("`dfs token create --user {name}` lets the user log in"),
    };
    show_done(cx, &format!("user {name} has uid {uid}{home}; {next}"))
}

async fn list(client: &Client, cx: &Context) -> Outcome {
    let users = client.admin().users().await?;
    if cx.json() {
        cx.out
            .json(&Vec::from_iter(users.iter().map(ListedUserJson::new)))
    } else {
        cx.out.text(table(users))
    }
}

/// Returns the limits on requests and on bytes as text.
pub(crate) fn limits_text(limits: RateLimits) -> [String; 2] {
    let requests = limits.requests_per_second;
    let bytes = limits.bytes_per_second;
    let texts = [(requests, requests.to_string()), (bytes, exact_size(bytes))];
    texts.map(|(limit, text)| if limit == 0 { "unlimited".into() } else { text })
}

fn table(users: Vec<(UserInfo, RateLimits)>) -> Table {
    let mut table = Table::new(&[
        "USER",
        "UID",
        "GROUPS",
        "GID",
        "ADMIN",
        "CERTIFICATES",
        "STATE",
        "REQUESTS/S",
        "BYTES/S",
    ]);
    for (user, limits) in users {
        let [requests, bytes] = limits_text(limits);
        table.row(vec![
            user.name,
            user.uid.to_string(),
            [vec![user.group], user.groups].concat().join(","),
            user.gid.to_string(),
            if user.admin { "yes" } else { "no" }.into(),
            user.certificates.to_string(),
            match (user.revoked, user.disabled) {
                (true, _) => "removed",
                (_, true) => "disabled",
                _ => "active",
            }
            .into(),
            requests,
            bytes,
        ]);
    }
    table
}

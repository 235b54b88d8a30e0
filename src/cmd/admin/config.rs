//! `dfs config`: shows and changes the settings of the cluster.

use crate::admin::node::show_done;
use crate::output::config::{SettingRow, render_settings};
use crate::output::error::Outcome;
use crate::support::confirm::ConfirmFlags;
use crate::support::context::Context;
use dfs_client::{Client, OpIds, admin};
use dfs_core::config::cluster::Setting;
use dfs_core::types::{DfsPath, Policy, ReadLevel};
use dfs_json::admin::SettingsJson;
use dfs_proto::SettingsInfo;

const SHOW_EXAMPLES: &str = "\
# Show all settings, and where each value comes from
dfs config show";

const SET_EXAMPLES: &str = "\
# Wait ten minutes before the data of a stopped node is copied elsewhere
dfs config set offline_after 10m";

const UNSET_EXAMPLES: &str = "\
# Return to each node's own value, or to the default
dfs config unset offline_after";

/// Show and change the settings of the cluster
///
/// A change reaches all nodes within seconds, without a restart. The cluster's value overrides that
/// of a node's settings file or environment. The settings for files and retention are the policy of
/// /, which `dfs policy` also changes.
#[derive(clap::Args)]
pub struct Args {
    #[command(subcommand)]
    verb: Verb,
}

#[derive(clap::Subcommand)]
enum Verb {
    /// Show the values in effect, and where each comes from
    #[command(after_help = SHOW_EXAMPLES)]
    Show {
        /// Show only this setting
        key: Option<String>,
    },
    /// Set a value for all nodes
    ///
    /// On a terminal, a change that drops or moves data asks first.
    #[command(after_help = SET_EXAMPLES)]
    Set {
        /// Name of the setting, as shown by `dfs config show`
        key: String,
        /// A number, a size such as 64MiB, a duration such as 30s, or yes or no
        #[arg(allow_negative_numbers = true)]
        value: String,
        #[command(flatten)]
        confirm: ConfirmFlags,
    },
    /// Remove the cluster's value of a setting
    #[command(after_help = UNSET_EXAMPLES)]
    Unset {
        /// Name of the setting, as shown by `dfs config show`
        key: String,
        #[command(flatten)]
        confirm: ConfirmFlags,
    },
}

pub async fn run(args: Args, cx: &Context) -> Outcome {
    match args.verb {
        Verb::Show { key } => show(key.as_deref().map(Setting::named).transpose()?, cx).await,
        Verb::Set {
            key,
            value,
            confirm,
        } => {
            let setting = Setting::named(&key)?;
            change(setting, Some(setting.parse(&value)?), &confirm, cx).await
        }
        Verb::Unset { key, confirm } => change(Setting::named(&key)?, None, &confirm, cx).await,
    }
}

async fn show(only: Option<Setting>, cx: &Context) -> Outcome {
    let client = cx.connect().await?;
    let info = client.admin().call(admin::Settings).await?;
    let chosen = Setting::ALL.into_iter();
    let chosen = chosen.filter(|setting| only.is_none_or(|only| only == *setting));
    let policy = if chosen.clone().any(Setting::is_policy) {
        root_policy(&client).await?
    } else {
        Policy::default()
    };
    let rows: Vec<SettingRow> = chosen
        .map(|it| SettingRow::new(it, &info, &policy))
        .collect();
    if cx.json() {
        let settings = rows.iter().map(SettingRow::json).collect();
        return cx.out.json(&SettingsJson { settings });
    }
    cx.out.text(render_settings(&rows))
}

/// Sets the cluster's value of a setting, or with `None` removes it.
async fn change(
    setting: Setting,
    value: Option<u64>,
    confirm: &ConfirmFlags,
    cx: &Context,
) -> Outcome {
    let client = cx.connect().await?;
    let name = setting.name();
    let text = value.map(|value| setting.format(value));
    let request = |dry_run| admin::SetSetting {
        name: name.into(),
        value: text.clone(),
        dry_run,
    };
    let (info, policy) = if setting.is_policy() {
        (SettingsInfo::default(), root_policy(&client).await?)
    } else {
        (client.admin().call(request(true)).await?, Policy::default())
    };
    let (action, has_consequence) = SettingRow::new(setting, &info, &policy).describe_change(value);
    if (confirm.dry_run || has_consequence) && !confirm.allow(cx, &action).await? {
        return Ok(());
    }
    if setting.is_policy() {
        // Only a whole policy can be replaced by one that lacks a field.
        let reset = value.is_none();
        let mut set = setting.with_value(if reset { policy } else { Policy::default() }, value);
        // A reset keeps it, and repeating it could undo a concurrent change.
        set.versioning = None;
        let root = DfsPath::root();
        let ids = OpIds::from_flag(None);
        // At most this repeats the redundancy that `/` has.
        client
            .fs()
            .set_policy_allowing_lower_tolerance(&root, set, reset, &ids)
            .await?;
    } else {
        client.admin().call(request(false)).await?;
    }
    let done = match &text {
        Some(text) => format!("{name} is now {text}"),
        None => format!("the cluster no longer sets {name}"),
    };
    show_done(cx, &done)
}

async fn root_policy(client: &Client) -> Outcome<Policy> {
    let root = DfsPath::root();
    let policies = client.fs().policies(&root, ReadLevel::Linearizable).await?;
    Ok(policies.first().map(|it| it.1).unwrap_or_default())
}

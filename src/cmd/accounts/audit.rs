//! `dfs audit`: chooses the directories below which the audit log records all access.

use crate::admin::node::show_done;
use crate::args::paths;
use crate::output::error::Outcome;
use crate::output::table::Table;
use crate::support::context::Context;
use dfs_client::admin;
use dfs_core::error::{Error, Reason};
use dfs_core::types::{DfsPath, Kind};

const SET_EXAMPLES: &str = "\
# Record every read and change below /hr
dfs audit set /hr";

const LS_EXAMPLES: &str = "\
# List the audited directories
dfs audit ls";

const RM_EXAMPLES: &str = "\
# Record only what is recorded everywhere
dfs audit rm /hr";

/// Record all access below chosen directories
#[derive(clap::Args)]
pub struct Args {
    #[command(subcommand)]
    verb: Verb,
}

#[derive(clap::Subcommand)]
enum Verb {
    /// Record every read and change at or below a directory
    ///
    /// Each node starts within seconds, in the folder `audit` of its data directory. The directory and
    /// its ancestors can no longer be renamed, and mounts cache less below it.
    #[command(after_help = SET_EXAMPLES)]
    Set {
        /// Remote directory
        #[arg(value_name = "PATH", value_parser = paths::remote())]
        path: String,
    },
    /// List the audited directories
    #[command(after_help = LS_EXAMPLES)]
    Ls,
    /// Stop recording all access below a directory
    #[command(after_help = RM_EXAMPLES)]
    Rm {
        /// The directory, as shown by `dfs audit ls`
        #[arg(value_name = "PATH", value_parser = paths::remote())]
        path: String,
    },
}

pub async fn run(args: Args, cx: &Context) -> Outcome {
    match args.verb {
        Verb::Set { path } => set(DfsPath::parse(&path)?, cx).await,
        Verb::Ls => list(cx).await,
        Verb::Rm { path } => remove(DfsPath::parse(&path)?, cx).await,
    }
}

async fn set(path: DfsPath, cx: &Context) -> Outcome {
    let client = cx.connect().await?;
    // A mistyped path or a symbolic link would record nothing.
    let kind = client.fs().stat_without_ranges(&path).await?.kind();
    if kind != Kind::Dir {
        return Err(Reason::NotDir { kind }.at(&path).into());
    }
    let done = format!("{path} is audited");
    client
        .admin()
        .call(admin::SetAudited {
            path,
            is_audited: true,
        })
        .await?;
    show_done(cx, &done)
}

async fn list(cx: &Context) -> Outcome {
    let paths = cx
        .connect()
        .await?
        .admin()
        .call(admin::AuditedPaths)
        .await?;
    if cx.json() {
        return cx.out.json(&paths);
    }
    let mut table = Table::new(&["PATH"]);
    for path in paths {
        table.row(vec![path.to_string()]);
    }
    cx.out.text(table)
}

async fn remove(path: DfsPath, cx: &Context) -> Outcome {
    let client = cx.connect().await?;
    if !client
        .admin()
        .call(admin::AuditedPaths)
        .await?
        .contains(&path)
    {
        let error = Error::not_found("it is not in the list of audited directories").at(&path);
        return Err(error.hint("`dfs audit ls` lists them").into());
    }
    let done = format!("removed {path} from the audited directories");
    client
        .admin()
        .call(admin::SetAudited {
            path,
            is_audited: false,
        })
        .await?;
    show_done(cx, &done)
}

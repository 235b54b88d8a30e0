//! `dfs quota`: sets and shows the limits of directories and users.

use crate::args::globals::OpFlag;
use crate::args::paths;
use crate::output::error::{Outcome, print_note};
use crate::output::quota::{excess_notes, render_quotas};
use crate::support::context::Context;
use clap::Subcommand;
use dfs_client::{Client, QuotaInfo, QuotaSubject};
use dfs_core::error::{Error, Result};
use dfs_core::types::{DfsPath, Quota, QuotaChange};
use dfs_json::{QuotasJson, parse_bytes_limit, parse_entries_limit};

const SET_EXAMPLES: &str = "\
# Limit a directory or bucket to 100 GiB and a million entries
dfs quota set /projects/atlas --bytes 100GiB --entries 1000000
# Limit all that a user owns, wherever it is
dfs quota set --user ann --bytes 20GiB
# Remove one of the two limits
dfs quota set /projects/atlas --entries none";

const GET_EXAMPLES: &str = "\
# Show what limits your writes to a directory
dfs quota get /projects/atlas/data
# Show the quota of a user
dfs quota get --user ann";

const LS_EXAMPLES: &str = "\
# List the quotas of all directories and users
dfs quota ls";

const RM_EXAMPLES: &str = "\
# Remove the quota of a directory
dfs quota rm /projects/atlas";

/// Limit the size and the entries of directories and users
///
/// A quota counts entries, and as SIZE the CURRENT files, the old VERSIONS in versioned trees, and
/// unfinished UPLOADS. HISTORY is the trash and the other old versions. It makes no write fail, but
/// beyond the quota's size once more, the oldest that a writer has displaced goes. A quota is exact
/// within one shard. Several shards together can exceed it by five seconds of writes, and their usage
/// is shown with a ~.
#[derive(clap::Args)]
pub struct Args {
    #[command(subcommand)]
    verb: QuotaVerb,
}

#[derive(Subcommand)]
enum QuotaVerb {
    /// Set the limits of a directory or a user
    ///
    /// Only for administrators. A limit that is not given stays as it is. One below the usage is
    /// accepted: nothing is removed, but the usage cannot grow.
    #[command(after_help = SET_EXAMPLES)]
    Set {
        /// Limit on the total size, or `none`
        #[arg(long, value_name = "SIZE", value_parser = parse_bytes_limit)]
        bytes: Option<Limit>,
        /// Limit on the number of files and directories, or `none`
        #[arg(long, value_name = "N", value_parser = parse_entries_limit)]
        entries: Option<Limit>,
        #[command(flatten)]
        op: OpFlag,
        #[command(flatten)]
        subject: Subject,
    },
    /// Show the quotas that apply to your writes to a path, the nearest first, or that of a user
    #[command(after_help = GET_EXAMPLES)]
    Get {
        #[command(flatten)]
        subject: Subject,
    },
    /// List the quotas at or below a directory
    #[command(after_help = LS_EXAMPLES)]
    Ls {
        /// Remote directory; without it, all directories and also users
        #[arg(value_name = "PATH", value_parser = paths::remote())]
        path: Option<String>,
    },
    /// Remove both limits of a directory or a user
    #[command(after_help = RM_EXAMPLES)]
    Rm {
        #[command(flatten)]
        op: OpFlag,
        #[command(flatten)]
        subject: Subject,
    },
}

#[derive(clap::Args)]
#[group(required = true, multiple = false)]
struct Subject {
    /// The quota of this user, instead of a directory's
    #[arg(long, value_name = "USER")]
    user: Option<String>,
    /// Remote directory
    #[arg(value_name = "PATH", value_parser = paths::remote())]
    path: Option<String>,
}

/// `None`: unlimited. The alias keeps clap from making the option's value optional.
type Limit = Option<u64>;

impl Subject {
    fn parse(self) -> Result<QuotaSubject> {
        match self.user {
            Some(name) => Ok(QuotaSubject::User(name)),
            None => DfsPath::parse(&self.path.unwrap_or_default())
                .map(QuotaSubject::Dir)
                .map_err(|error| {
                    error.hint("give the absolute path of a directory, or --user USER")
                }),
        }
    }
}

pub async fn run(args: Args, cx: &Context) -> Outcome {
    let quotas = match args.verb {
        QuotaVerb::Set {
            bytes,
            entries,
            op,
            subject,
        } => {
            return change(cx, subject.parse()?, QuotaChange { bytes, entries }, op).await;
        }
        QuotaVerb::Rm { op, subject } => {
            return change(cx, subject.parse()?, QuotaChange::to(Quota::default()), op).await;
        }
        QuotaVerb::Get { subject } => get(&subject.parse()?, &cx.connect().await?).await?,
        QuotaVerb::Ls { path } => {
            let top = DfsPath::parse(path.as_deref().unwrap_or("/"))?;
            let client = cx.connect().await?;
            let mut quotas = client.fs().quotas_below(&top).await?;
            if path.is_none() {
                quotas.extend(client.fs().user_quotas(None).await?);
            }
            quotas
        }
    };
    if cx.json() {
        cx.out.json(&QuotasJson::new(&quotas))
    } else {
        cx.out.text(render_quotas(&quotas))
    }
}

async fn change(cx: &Context, subject: QuotaSubject, change: QuotaChange, op: OpFlag) -> Outcome {
    if change == QuotaChange::default() {
        return Err(Error::usage("no limit was given")
            .hint("add --bytes or --entries")
            .into());
    }
    let client = match &subject {
        QuotaSubject::Dir(path) => cx.connect_to_change(&op.lock, [path]).await?,
        QuotaSubject::User(_) => cx.connect().await?,
    };
    let op_id = client
        .fs()
        .set_quota(subject.clone(), change, &op.single())
        .await?;
    if let (QuotaSubject::Dir(path), Some(id)) = (&subject, &op_id) {
        cx.note_op(path, id);
    }
    let mut quotas = get(&subject, &client)
        .await
        .map_err(Error::unknown_outcome)?;
    let above = quotas
        .extract_if(.., |quota| quota.subject != subject)
        .count();
    if cx.json() {
        return cx.out.json(&QuotasJson::new(&quotas).with_op_id(op_id));
    }
    if !cx.quiet() {
        if quotas.is_empty() && above > 0 {
            print_note("other quotas still apply there; `dfs quota get` shows them");
        }
        quotas.iter().flat_map(excess_notes).for_each(print_note);
    }
    Ok(())
}

async fn get(subject: &QuotaSubject, client: &Client) -> Result<Vec<QuotaInfo>> {
    match subject {
        QuotaSubject::Dir(path) => client.fs().quotas(path).await,
        QuotaSubject::User(name) => client.fs().user_quotas(Some(name.clone())).await,
    }
}

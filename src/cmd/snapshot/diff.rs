//! `dfs snapshot diff`: lists what has changed since a snapshot.

use crate::args::paths;
use crate::output::error::{Failure, Outcome, report};
use crate::output::text::Escaped;
use crate::support::context::Context;
use dfs_client::{ChangeKind, SnapshotChange};
use dfs_core::error::Code;
use dfs_core::types::{DfsPath, Name};
use dfs_json::{DiffFrame, SnapshotChangeJson};

const EXAMPLES: &str = "\
# What has changed since a snapshot?
dfs snapshot diff /projects before-cleanup

# Compare two snapshots, with one JSON document for each change
dfs --json snapshot diff --stream /projects monday tuesday";

/// List the changes between two snapshots, or since one
///
/// Each line has a mark and a path: + created, - removed, M written or replaced, A only attributes
/// changed. A rename is a removal and a creation, with the same inode in JSON. The times of
/// directories are ignored. The exit status is 0 whether or not anything differs.
#[derive(clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    /// With --json, print one document for each change
    #[arg(long)]
    stream: bool,
    /// Remote directory
    #[arg(value_parser = paths::remote())]
    path: String,
    /// Name of the earlier snapshot
    from: String,
    /// Name of the later snapshot; without it, the live tree is compared
    to: Option<String>,
}

pub async fn run(args: Args, cx: &Context) -> Outcome {
    let dir = DfsPath::parse(&args.path)?;
    let from = Name::parse(&args.from)?;
    let to = args.to.as_deref().map(Name::parse).transpose()?;
    let client = cx.connect().await?;
    let mut diff = client.snapshots().diff(&dir, &from, to.as_ref()).await?;
    let is_document = cx.json() && !args.stream;
    if is_document {
        cx.out.text(DiffFrame::start(&dir, &from, to.as_ref()))?;
    }
    let mut separator = "";
    let mut outcome = Ok(());
    while let Some(changes) = diff.next_changes().await? {
        for change in changes {
            match change {
                Ok(change) if is_document => {
                    cx.out.text(std::mem::replace(&mut separator, ","))?;
                    let document = SnapshotChangeJson(&change);
                    cx.out
                        .write(|out| Ok(serde_json::to_writer(out, &document)?))?;
                }
                Ok(change) => show(cx, &change)?,
                Err(error) => {
                    report(&error, cx.json());
                    outcome = Err(Failure::Reported(Code::Partial));
                }
            }
        }
    }
    if is_document {
        cx.out.line(DiffFrame::END)?;
    }
    outcome
}

fn show(cx: &Context, change: &SnapshotChange) -> Outcome {
    let mark = match change.kind {
        ChangeKind::Create => '+',
        ChangeKind::Remove => '-',
        ChangeKind::Update => 'M',
        ChangeKind::Attrs => 'A',
    };
    let path = Escaped::new(change.path.as_str(), cx.out.terminal);
    cx.show(&SnapshotChangeJson(change), format_args!("{mark} {path}"))
}

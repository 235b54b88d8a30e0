//! `dfs snapshot create`: takes a snapshot of a directory.

use crate::args::paths;
use crate::output::error::Outcome;
use crate::output::text::Escaped;
use crate::snapshot::shared::OpIdFlag;
use crate::support::context::Context;
use dfs_core::types::{DfsPath, Name, SnapshotOrigin};
use dfs_json::SnapshotJson;

const EXAMPLES: &str = "\
# Take a snapshot before a risky change, and read a file from it
dfs snapshot create /projects before-cleanup
dfs cat /projects/.snap/before-cleanup/notes.txt

# Take one of everything, named after the time
dfs snapshot create /";

/// Take a snapshot of a directory, and print its path
///
/// This copies nothing, so its time does not depend on the number of files. You must own the
/// directory or be an administrator.
#[derive(clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    #[command(flatten)]
    op: OpIdFlag,
    /// Remote directory
    #[arg(value_parser = paths::remote())]
    path: String,
    /// Name of the snapshot; by default the time in UTC, such as 2027-01-31T120000Z
    name: Option<String>,
}

pub async fn run(args: Args, cx: &Context) -> Outcome {
    let dir = DfsPath::parse(&args.path)?;
    let name = args.name.as_deref().map(Name::parse).transpose()?;
    let client = cx.connect().await?;
    let created = client
        .snapshots()
        .create(&dir, name.as_ref(), SnapshotOrigin::Manual, &args.op.ids())
        .await?;
    cx.note_op(&created.path, &created.op_id);
    if cx.json() {
        let document = SnapshotJson::new(&dir, &created.snapshot, &client.fs().account_names());
        return cx.out.json(&document.with_op_id(&created.op_id));
    }
    cx.out
        .line(Escaped::new(created.path.as_str(), cx.out.terminal))
}

//! `dfs versions`: lists the current and archived versions of a file.

use crate::args::globals::ReadFlag;
use crate::args::paths;
use crate::output::entry::lock_text;
use crate::output::error::Outcome;
use crate::support::context::Context;
use dfs_core::types::{DfsPath, Kind};
use dfs_json::{Time, VersionsJson, version_state};

const EXAMPLES: &str = "\
# List the versions of a file
dfs versions /docs/report.pdf

# Then compare an old version with a local file
dfs cat --version 2 /docs/report.pdf | cmp - report.pdf";

/// List the versions of a file, newest first
///
/// Shows the number, state, size, commit time, author and ETag of each version. `dfs policy` sets
/// how many are kept. In a versioned tree it also shows delete markers, retentions and legal holds,
/// and PATH may be a removed file.
#[derive(clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    #[command(flatten)]
    read: ReadFlag,
    /// Remote file
    #[arg(value_name = "PATH", value_parser = paths::remote())]
    path: String,
}

pub async fn run(args: Args, cx: &Context) -> Outcome {
    let path = DfsPath::parse(&args.path)?;
    let client = cx.connect().await?;
    let versions = client.fs().versions(&path, args.read.level()).await?;
    let mut names = client.fs().account_names();
    for file in &versions {
        for uid in [file.attrs.uid, file.author] {
            names.learn(&client, uid, file.attrs.gid).await?;
        }
    }
    if cx.json() {
        return cx.out.json(&VersionsJson::new(&path, &versions, &names));
    }
    for (index, file) in versions.iter().enumerate() {
        let version = file.version.0;
        let state = version_state(index);
        let size = match file.kind() {
            Kind::DeleteMarker => "delete-marker".to_owned(),
            _ => file.size.to_string(),
        };
        let locks = lock_text(file).map_or(String::new(), |text| format!("  {text}"));
        let committed = Time::human(file.committed().wall_time());
        let author = names.user(file.author);
        let etag = file.etag();
        cx.out.line(format_args!(
            "{version:>6} {state:<8} {size:>14} {committed} {author:<8} {etag}{locks}"
        ))?;
    }
    Ok(())
}

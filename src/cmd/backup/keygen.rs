//! `dfs backup keygen`: creates the key of an encrypted repository.

use crate::args::paths;
use crate::output::error::Outcome;
use crate::support::context::Context;
use dfs_backup::repository::create_key_file;
use dfs_core::error::Error;
use dfs_json::backup::BackupKeyJson;
use std::path::PathBuf;

const EXAMPLES: &str = "\
# Create a key, to pass to the other verbs with --key-file
dfs backup keygen backup.key";

/// Create a key for encrypted backups
///
/// Only you can read the file, and an existing one is never replaced. Keep a copy outside the cluster
/// and the repository, because nothing can be restored without it.
#[derive(clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    /// The local file to create
    #[arg(value_name = "FILE", value_parser = paths::local())]
    file: PathBuf,
}

pub async fn run(args: Args, cx: &Context) -> Outcome {
    let path = args.file.display().to_string();
    if path == "-" {
        return Err(Error::usage("a key is never printed")
            .hint("name a file")
            .into());
    }
    let key_id = create_key_file(&cx.env, &args.file).await?.id().to_string();
    let line = format!("wrote key {key_id} to {path}");
    cx.show(&BackupKeyJson { path, key_id }, line)?;
    if cx.json() {
        return Ok(());
    }
    cx.advise("keep a copy elsewhere: without the key, nothing can be restored")
}

//! `dfs unlock`: releases a lock.

use crate::args::paths;
use crate::output::error::Outcome;
use crate::support::context::Context;
use dfs_client::HeldLock;
use dfs_core::error::Code;
use dfs_core::types::DfsPath;
use dfs_json::{Unlocked, lock_token};

const EXAMPLES: &str = "\
# Release a lock with the token that `dfs lock` printed
dfs unlock /app/config.toml --token \"$token\"

# Break the lock of a machine that has died, as an administrator
dfs unlock /jobs/nightly --force";

/// Release a lock
///
/// The exit status is 3 if the lock has already ended, or is another user's.
#[derive(clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    /// The token that `dfs lock` printed
    #[arg(long, value_name = "TOKEN", required_unless_present = "force")]
    token: Option<String>,
    /// End all locks on PATH without a token (administrators only). Their holders can no longer
    /// commit, but keep running until their next renewal
    #[arg(long, conflicts_with = "token")]
    force: bool,
    /// The locked path
    #[arg(value_name = "PATH", value_parser = paths::remote())]
    path: String,
}

pub async fn run(args: Args, cx: &Context) -> Outcome {
    let path = DfsPath::parse(&args.path)?;
    match &args.token {
        None => cx.connect().await?.locks().force_release(&path).await?,
        Some(text) => {
            let tokens = lock_token::of_path(lock_token::parse(text)?, &path, Code::NotFound)?;
            HeldLock::unlock(&cx.connect().await?, &tokens).await?;
        }
    }
    if cx.json() {
        cx.out.json(&Unlocked {
            path: path.as_str(),
        })
    } else {
        Ok(())
    }
}

//! `dfs man`: writes the manual pages. Needs no cluster.

use crate::args::paths;
use crate::help::man;
use crate::output::error::Outcome;
use clap::Command;
use dfs_core::error::Error;
use std::path::PathBuf;

const EXAMPLES: &str = "\
# Install the pages for the current user, then read one
dfs man ~/.local/share/man/man1
man dfs-put";

/// Write the manual pages to a directory
#[derive(clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    /// Output directory; created if it does not exist
    #[arg(value_name = "DIR", value_parser = paths::local())]
    dir: PathBuf,
}

pub fn run(args: &Args, dfs: Command) -> Outcome {
    let failed = |e: std::io::Error| Error::io("write the manual pages", &args.dir, &e);
    std::fs::create_dir_all(&args.dir).map_err(failed)?;
    for (name, page) in man::pages(dfs).map_err(failed)? {
        std::fs::write(args.dir.join(name), page).map_err(failed)?;
    }
    Ok(())
}

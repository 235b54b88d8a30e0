//! `dfs completions`: prints a shell completion script. Needs no cluster.

use crate::output::error::{Failure, Outcome};
use crate::tools::complete;
use clap::Command;
use clap_complete::{Shell, generate};
use std::io::{self, Write};

const EXAMPLES: &str = "\
# Install completions for bash
dfs completions bash > ~/.local/share/bash-completion/completions/dfs

# Turn them on in the current zsh
source <(dfs completions zsh)

# Install completions for fish
dfs completions fish > ~/.config/fish/completions/dfs.fish";

/// Print a shell completion script
///
/// In bash, zsh and fish, Tab also completes remote paths, in the cluster that --cluster and
/// --identity on the line select. If that does not respond within a second, nothing is offered.
#[derive(clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    /// Shell that the script is for
    #[arg(value_name = "SHELL", value_enum)]
    shell: Shell,
}

pub fn run(args: &Args, mut dfs: Command) -> Outcome {
    // Generate into memory first, because the generator panics if a write fails.
    let mut script = Vec::new();
    match args.shell {
        Shell::Bash => script.extend(complete::BASH.bytes()),
        Shell::Zsh => script.extend(complete::ZSH.bytes()),
        Shell::Fish => script.extend(complete::FISH.bytes()),
        other => generate(other, &mut dfs, "dfs", &mut script),
    }
    io::stdout().write_all(&script).map_err(Failure::output)
}

//! `dfs tree`: walks a directory tree and renders it.

use crate::args::globals::ReadFlag;
use crate::args::paths;
use crate::output::error::{Denials, Outcome};
use crate::support::context::Context;
use crate::support::listings::draw_tree::TreeRenderer;
use dfs_client::{WalkOptions, WalkStep};
use dfs_core::types::DfsPath;
use dfs_json::learn_names;

const EXAMPLES: &str = "\
# Show everything below /docs
dfs tree /docs

# Show the top two levels of the file system
dfs tree -L 2 /";

/// Show a directory and its contents as a tree
#[derive(clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    /// Descend at most N levels
    #[arg(short = 'L', long = "level", value_name = "N")]
    #[arg(value_parser = clap::value_parser!(u8).range(1..))]
    levels: Option<u8>,
    #[command(flatten)]
    read: ReadFlag,
    /// Remote directory
    #[arg(value_name = "PATH", value_parser = paths::remote())]
    path: String,
}

pub async fn run(args: Args, cx: &Context) -> Outcome {
    let path = DfsPath::parse(&args.path)?;
    let client = cx.connect().await?;
    let level = args.read.level();
    let options = WalkOptions {
        attrs: true,
        level,
        depth_max: args.levels.map(usize::from),
        ..WalkOptions::default()
    };
    let mut walk = client.fs().walk(&path, options);
    let mut renderer = TreeRenderer::new(client.fs().account_names(), cx.json(), cx.out.terminal);
    let mut step = walk.try_next().await?;
    let mut root = client.fs().stat(&path, level).await?;
    if cx.json() {
        root = client.fs().with_child_shards(&path, root, level).await?;
        learn_names(&mut renderer.names, &client, &root).await?;
    }
    cx.out.write(|out| renderer.begin(out, &path, &root))?;
    let mut denials = Denials::new(cx.json());
    while let Some(current) = step {
        match &current {
            WalkStep::Entry(visit) => {
                learn_names(&mut renderer.names, &client, &visit.info).await?;
                cx.out.write(|out| renderer.entry(out, visit))?;
            }
            WalkStep::Page => {}
            WalkStep::Leave(_) => cx.out.write(|out| renderer.leave(out))?,
            WalkStep::Failed(error) => denials.report(error),
        }
        step = walk.try_next().await?;
    }
    cx.out.write(|out| renderer.end(out))?;
    denials.finish()
}

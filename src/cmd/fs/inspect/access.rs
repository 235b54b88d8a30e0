//! `dfs access`: shows who may do what with a path and why, or what is public below it.

use crate::args::paths;
use crate::output::error::{Denials, Outcome};
use crate::output::table::Table;
use crate::output::text::Escaped;
use crate::support::context::Context;
use dfs_client::{AccessFor, Client, FindPosition, FindStep};
use dfs_core::types::{DfsPath, Kind};
use dfs_json::{AccessJson, ErrorJson, PublicEntryJson, PublicPageJson};

const EXAMPLES: &str = "\
# Show what you may do with a file, and why
dfs access /team/plan.txt

# Find out why another user is denied
dfs access --user bob /team/plan.txt

# List everything that anyone can read without a key
dfs access --public /s3";

/// Show what a user may do with a path, and why
///
/// Lists each action with its verdict and the rule that gave it. The same decision applies to the
/// command line, mounts, S3 and HTTP. PATH need not exist. On a directory, `create` is about a new name
/// in it. Only the owner of PATH and administrators may ask about others.
///
/// With --public, a directory that you may not list, or whose shard is unavailable, is reported, and the
/// exit status is 10.
#[derive(clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    /// Show the access of this user
    #[arg(long, value_name = "USER", conflicts_with_all = ["anonymous", "public"])]
    user: Option<String>,
    /// Show the access of a request without a key
    #[arg(long, conflicts_with = "public")]
    anonymous: bool,
    /// List what anyone can read or list at and below PATH, including old versions
    #[arg(long)]
    public: bool,
    /// With --json, print one document per line as entries are found
    #[arg(long, requires = "public")]
    stream: bool,
    /// Remote file or directory
    #[arg(value_name = "PATH", value_parser = paths::remote())]
    path: String,
}

pub async fn run(args: Args, cx: &Context) -> Outcome {
    let path = DfsPath::parse(&args.path)?;
    let client = cx.connect().await?;
    if args.public {
        return list_public(cx, &client, &path, args.stream).await;
    }
    let who = match args.user {
        Some(name) => AccessFor::User(name),
        None if args.anonymous => AccessFor::Anonymous,
        None => AccessFor::Caller,
    };
    let access = AccessJson::read(&client, &path, who).await?;
    if cx.json() {
        return cx.out.json(&access);
    }
    let mut table = Table::new(&["ACTION", "VERDICT", "RULE"]);
    for it in access.actions {
        let verdict = if it.allowed { "allowed" } else { "denied" };
        table.row(vec![it.action.into(), verdict.into(), it.rule.text]);
    }
    cx.out.text(table)?;
    if access.kind.is_none() {
        cx.out
            .line("Nothing is at this path, or you may not look it up.")?;
    }
    if access.has_policy {
        cx.out.line(format_args!("Assumed: {}.", access.assumed))?;
    }
    Ok(())
}

async fn list_public(cx: &Context, client: &Client, path: &DfsPath, streams: bool) -> Outcome {
    let mut search = client.fs().find_public(path, FindPosition::default())?;
    let names = client.fs().account_names();
    let mut denials = Denials::new(cx.json());
    let mut entries = Vec::new();
    let mut errors = Vec::new();
    while let Some(step) = search.try_next().await? {
        match step {
            FindStep::Match(found, info) => {
                let entry = PublicEntryJson::new(&found, &info, &names);
                if !cx.json() {
                    print_entry(cx, &entry)?;
                } else if streams {
                    cx.out.json(&entry)?;
                } else {
                    entries.push(entry);
                }
            }
            FindStep::Failed(error) => {
                denials.report(&error);
                errors.push(*error);
            }
            FindStep::Progress(_) => cx.out.flush()?,
        }
    }
    if cx.json() && !streams {
        let errors = errors.iter().map(ErrorJson::new).collect();
        cx.out.json(&PublicPageJson {
            path,
            entries,
            errors,
            next: None,
        })?;
    }
    denials.finish()
}

fn print_entry(cx: &Context, entry: &PublicEntryJson) -> Outcome {
    let slash = if entry.kind == Kind::Dir { "/" } else { "" };
    for public in &entry.actions {
        let condition = if public.conditional {
            ", for some requests"
        } else {
            ""
        };
        let line = format!(
            "{:<13} {}{slash}  ({}{condition})",
            public.action, entry.path, public.rule.text
        );
        cx.out.line(Escaped::always(&line))?;
    }
    Ok(())
}

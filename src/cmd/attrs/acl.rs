//! `dfs acl`: shows and changes POSIX ACLs.

use crate::args::globals::{OpFlag, ReadFlag};
use crate::args::paths;
use crate::attrs::set_attrs::set_each;
use crate::output::error::Outcome;
use crate::output::text::Escaped;
use crate::support::context::Context;
use crate::support::operands::changes::Sender;
use crate::support::operands::expand::expand_targets;
use crate::support::operands::items::parse_paths;
use clap::Subcommand;
use dfs_client::AccountNames;
use dfs_client::access::{AclChange, AclChanges, AclClause, AclEdit, AclKind, SEARCH};
use dfs_core::error::{Error, Reason, Result};
use dfs_core::types::{DfsPath, Kind};
use dfs_json::AclJson;
use dfs_json::values::{group_id, user_id};
use dfs_proto::{AttrChanges, EntryInfo};

const GET_EXAMPLES: &str = "\
# Show the ACLs of a directory
dfs acl get /projects/atlas";

const SET_EXAMPLES: &str = "\
# Let one more user read and write a file
dfs acl set user:ann:rw /docs/report.pdf

# Share a tree with a group, including what is created in it later
dfs acl set -r group:staff:rwX,default:group:staff:rwX /projects/atlas";

const RM_EXAMPLES: &str = "\
# Remove the entries of one user from a tree
dfs acl rm -r user:ann,default:user:ann /projects/atlas

# Leave only the mode
dfs acl rm all /docs/report.pdf";

/// Show and change POSIX access control lists
///
/// An ACL gives rights to at most 64 named users and groups. New entries inherit the default ACL of
/// their directory. Only the owner and administrators may change an ACL. Symbolic links are never
/// followed.
#[derive(clap::Args)]
pub struct Args {
    #[command(subcommand)]
    verb: AclVerb,
}

#[derive(Subcommand)]
enum AclVerb {
    /// Show the ACLs of a file or directory
    #[command(after_help = GET_EXAMPLES)]
    Get {
        #[command(flatten)]
        read: ReadFlag,
        /// Remote file or directory
        #[arg(value_name = "PATH", value_parser = paths::remote())]
        path: String,
    },
    /// Add or change entries, and keep the others
    ///
    /// An entry is `user:NAME:RIGHTS`, `group:NAME:RIGHTS`, `mask::RIGHTS` or `other::RIGHTS`, with
    /// `default:` before it for the default ACL. NAME may be a number, and is empty for the owner and the
    /// owning group. RIGHTS are r, w, x or -; X is x for directories, and for files that already have an
    /// x. Unless it is given, the mask is set so that it limits no entry.
    #[command(after_help = SET_EXAMPLES)]
    Set(Change),
    /// Remove entries
    ///
    /// An entry is `user:NAME` or `group:NAME`, with `default:` before it for the default ACL. The word
    /// `default` removes the entire default ACL, and `all` both ACLs.
    #[command(after_help = RM_EXAMPLES)]
    Rm(Change),
}

#[derive(clap::Args)]
struct Change {
    /// Also change everything below each directory
    #[arg(short, short_alias = 'R', long)]
    recursive: bool,
    #[command(flatten)]
    op: OpFlag,
    /// Entries, separated by commas
    #[arg(value_name = "ENTRIES")]
    entries: String,
    /// Remote files, directories or quoted patterns
    #[arg(value_name = "PATH", required = true, value_parser = paths::remote())]
    paths: Vec<String>,
}

pub async fn run(args: Args, cx: &Context) -> Outcome {
    match args.verb {
        AclVerb::Get { read, path } => get(cx, &DfsPath::parse(&path)?, read).await,
        AclVerb::Set(args) => change(cx, args, false).await,
        AclVerb::Rm(args) => change(cx, args, true).await,
    }
}

async fn get(cx: &Context, path: &DfsPath, read: ReadFlag) -> Outcome {
    let client = cx.connect().await?;
    let info = client.fs().stat(path, read.level()).await?;
    let names = client.fs().all_account_names().await?;
    let attrs = info.attrs().ok_or_else(|| Reason::DirReplaced.at(path))?;
    let acl = AclJson::new(path, attrs, &names);
    if cx.json() {
        return cx.out.json(&acl);
    }
    let file = Escaped::always(path.as_str());
    let AclJson { owner, group, .. } = &acl;
    cx.out.write(|out| {
        write!(
            out,
            "# file: {file}\n# owner: {owner}\n# group: {group}\n{acl}"
        )
    })
}

async fn change(cx: &Context, args: Change, removes: bool) -> Outcome {
    let paths = parse_paths(&args.paths)?;
    let client = cx.connect_to_change(&args.op.lock, &paths).await?;
    let names = client.fs().all_account_names().await?;
    let plain = parse(&args.entries, &names, removes, 0)?;
    let executable = parse(&args.entries, &names, removes, SEARCH)?;
    let paths = expand_targets(cx, &client, &paths, &args.op.single()).await?;
    let mut sender = Sender::new(cx, &client, &args.op);
    // The operations depend on the modes that the entries have, which the first run changes.
    sender.command = Some(format!("acl {removes} {} {paths:?}", args.entries));
    let choose = |info: &EntryInfo| {
        let is_dir = info.kind() == Kind::Dir;
        let has_x = is_dir || info.attrs().is_some_and(|attrs| attrs.mode & 0o111 != 0);
        let mut acls = if has_x {
            executable.clone()
        } else {
            plain.clone()
        };
        if args.recursive && !is_dir {
            acls.default = AclChange::Keep;
            if acls.access == AclChange::Keep || info.kind() == Kind::Symlink {
                return None;
            }
        }
        Some(AttrChanges {
            acls: Some(Box::new(acls)),
            ..AttrChanges::default()
        })
    };
    set_each(sender, &client, paths, args.recursive, choose).await
}

/// Returns the changes for an entry for which `X` stands for the rights `conditional`.
fn parse(text: &str, names: &AccountNames, removes: bool, conditional: u16) -> Result<AclChanges> {
    let edit = |resets, entries: Vec<_>| {
        AclEdit::new(resets, entries)
            .map(AclChange::Edit)
            .map_err(Reason::from)
    };
    let mut changes = AclChanges::default();
    if removes && matches!(text, "all" | "default") {
        changes.default = AclChange::Replace(None);
        if text == "all" {
            changes.access = edit(true, Vec::new())?;
        }
        return Ok(changes);
    }
    let clauses = text
        .split(',')
        .map(|text| parse_clause(text, names, removes));
    let clauses = clauses.collect::<Result<Vec<_>>>()?;
    for kind in AclKind::ALL {
        let entries = Vec::from_iter(clauses.iter().filter(|it| it.kind == kind).map(|clause| {
            let more = if clause.is_conditional {
                conditional
            } else {
                0
            };
            (clause.tag, clause.rights.map(|rights| rights | more))
        }));
        if !entries.is_empty() {
            *changes.get_mut(kind) = edit(false, entries)?;
        }
    }
    Ok(changes)
}

fn parse_clause(text: &str, names: &AccountNames, removes: bool) -> Result<AclClause> {
    let clause = AclClause::parse(text, &|it| user_id(names, it), &|it| group_id(names, it))?;
    let (why, hint) = match (removes, clause.rights) {
        (false, None) => (
            "has no rights",
            "write it like user:ann:rw, or user:ann:- for none",
        ),
        (true, Some(_)) => ("has rights", "name an entry to remove like user:ann"),
        _ => return Ok(clause),
    };
    Err(Error::usage(format!("the ACL entry `{text}` {why}")).hint(hint))
}

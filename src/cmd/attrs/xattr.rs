//! `dfs xattr`: lists, prints, sets and removes extended attributes.

use crate::args::globals::{OpFlag, ReadFlag};
use crate::args::paths;
use crate::output::error::Outcome;
use crate::output::text::Escaped;
use crate::support::context::Context;
use crate::support::operands::items::show_changed;
use clap::Subcommand;
use dfs_core::error::{Error, Reason, Result};
use dfs_core::limits::XATTRS_BYTES_MAX;
use dfs_core::types::DfsPath;
use dfs_json::{XattrJson, XattrsJson};
use dfs_proto::XattrChange;
use std::ffi::OsString;
use std::io::Read;
use std::os::unix::ffi::OsStringExt;

const LS_EXAMPLES: &str = "\
# List the attributes of a file
dfs xattr ls /docs/report.pdf";

const GET_EXAMPLES: &str = "\
# Save a binary value to a local file
dfs xattr get /docs/report.pdf user.signature > report.sig";

const SET_EXAMPLES: &str = "\
# Set a text value
dfs xattr set /docs/report.pdf user.reviewer ann

# Set a binary value from standard input
dfs xattr set /docs/report.pdf user.signature < report.sig";

const RM_EXAMPLES: &str = "\
# Remove an attribute
dfs xattr rm /docs/report.pdf user.reviewer";

/// List, print, set and remove extended attributes
///
/// Values may hold any bytes. The names and values of one entry total at most 64 KiB. Only an
/// administrator may change `security.*` and `trusted.*`. Symbolic links are never followed.
#[derive(clap::Args)]
pub struct Args {
    #[command(subcommand)]
    verb: XattrVerb,
}

#[derive(Subcommand)]
enum XattrVerb {
    /// List the names of the attributes; with --json, also their values
    #[command(after_help = LS_EXAMPLES)]
    Ls {
        #[command(flatten)]
        read: ReadFlag,
        /// Remote file or directory
        #[arg(value_name = "PATH", value_parser = paths::remote())]
        path: String,
    },
    /// Print the exact bytes of a value
    #[command(after_help = GET_EXAMPLES)]
    Get {
        #[command(flatten)]
        read: ReadFlag,
        #[command(flatten)]
        attribute: Attribute,
    },
    /// Add or replace an attribute
    #[command(after_help = SET_EXAMPLES)]
    Set {
        #[command(flatten)]
        op: OpFlag,
        #[command(flatten)]
        attribute: Attribute,
        /// The value (default: read it from standard input)
        #[arg(value_name = "VALUE")]
        value: Option<OsString>,
    },
    /// Remove an attribute
    #[command(after_help = RM_EXAMPLES)]
    Rm {
        #[command(flatten)]
        op: OpFlag,
        #[command(flatten)]
        attribute: Attribute,
    },
}

#[derive(clap::Args)]
struct Attribute {
    /// Remote file or directory
    #[arg(value_name = "PATH", value_parser = paths::remote())]
    path: String,
    /// Name of the attribute, such as user.comment
    #[arg(value_name = "NAME")]
    name: String,
}

pub async fn run(args: Args, cx: &Context) -> Outcome {
    match args.verb {
        XattrVerb::Ls { read, path } => list(cx, &DfsPath::parse(&path)?, read).await,
        XattrVerb::Get { read, attribute } => get(cx, &attribute, read).await,
        XattrVerb::Set {
            op,
            attribute: Attribute { path, name },
            value,
        } => {
            let path = DfsPath::parse(&path)?;
            let value = match value {
                Some(value) => value.into_vec(),
                None => cx.env.run_blocking(read_value).await?,
            };
            let value = value.into();
            change(cx, &path, XattrChange::Set { name, value }, &op).await
        }
        XattrVerb::Rm { op, attribute } => {
            let path = DfsPath::parse(&attribute.path)?;
            change(cx, &path, XattrChange::Remove(attribute.name), &op).await
        }
    }
}

async fn list(cx: &Context, path: &DfsPath, read: ReadFlag) -> Outcome {
    let all = cx.connect().await?.fs().xattrs(path, read.level()).await?.0;
    if cx.json() {
        let xattrs = all.iter().map(|(name, value)| XattrJson::new(name, value));
        let xattrs = xattrs.collect();
        return cx.out.json(&XattrsJson { path, xattrs });
    }
    let mut names = all.keys();
    names.try_for_each(|name| cx.out.line(Escaped::new(name, cx.out.terminal)))
}

async fn get(cx: &Context, Attribute { path, name }: &Attribute, read: ReadFlag) -> Outcome {
    let path = DfsPath::parse(path)?;
    let all = cx
        .connect()
        .await?
        .fs()
        .xattrs(&path, read.level())
        .await?
        .0;
    let value = all.get(name).ok_or_else(|| Reason::NoSuchXattr.at(&path))?;
    if cx.json() {
        cx.out.json(&XattrJson::new(name, value))
    } else if cx.out.terminal {
        let text = String::from_utf8_lossy(value);
        cx.out.line(Escaped::always(&text))
    } else {
        cx.out.write(|out| out.write_all(value))
    }
}

async fn change(cx: &Context, path: &DfsPath, change: XattrChange, op: &OpFlag) -> Outcome {
    let client = cx.connect_to_change(&op.lock, [path]).await?;
    let changed = client
        .fs()
        .change_xattrs(path, change, &op.single())
        .await?;
    show_changed(cx, path, None, &changed)
}

/// Reads a value from standard input, which may be endless.
fn read_value() -> Result<Vec<u8>> {
    let mut value = Vec::new();
    let mut input = std::io::stdin().take(XATTRS_BYTES_MAX as u64 + 1);
    let read = input.read_to_end(&mut value);
    if read.map_err(|error| Error::io("read", "-", &error))? > XATTRS_BYTES_MAX {
        let why = format!("the value is too large (more than {XATTRS_BYTES_MAX} bytes)");
        return Err(Error::usage(why).hint("store it in a file"));
    }
    Ok(value)
}

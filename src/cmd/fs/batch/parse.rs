//! Pure: parses one line of a batch file into an operation.

use crate::args::etag::parse_etag;
use crate::args::owner::{group_id, user_id};
use crate::fs::rm::removal;
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use dfs_client::{AccountNames, BatchContent, BatchOp, Overwrite};
use dfs_core::config::units::parse_mode;
use dfs_core::error::{Error, Result};
use dfs_core::types::{DfsPath, ETag, FileVersion, Precondition, Replacement};
use dfs_proto::{AttrChanges, Op, Removal};
use serde::Deserialize;

/// One line of a batch, as it is written.
#[derive(Debug, Deserialize)]
#[serde(tag = "op", rename_all = "snake_case")]
enum Fields {
    Put(Put),
    Append(Append),
    Symlink(Symlink),
    Mkdir(Mkdir),
    Rm(Rm),
    Rmdir(OnePath),
    Mv(Mv),
    Exchange(Exchange),
    Cp(Cp),
    Restore(Restore),
    Undelete(OnePath),
    Chmod(Chmod),
    Chown(Chown),
    Check(Check),
}

/// Declares the fields of each operation. All but `required` may be left out; unknown ones are
/// errors.
macro_rules! fields {
    ($($name:ident { $($required:ident: $a:ty),*; $($optional:ident: $b:ty),* })*) => {$(
        #[derive(Debug, Deserialize)]
        #[serde(deny_unknown_fields)]
        struct $name {
            $($required: $a,)*
            $(#[serde(default)] $optional: $b,)*
        }
    )*};
}

type Text = Option<String>;

fields! {
    Put {
        path: String;
        data: Text, base64: Text, from: Text, mode: Text, if_match: Text, overwrite: bool
    }
    Append { path: String; data: Text, base64: Text, from: Text }
    Symlink { path: String, target: String; if_match: Text, overwrite: bool }
    Mkdir { path: String; mode: Text, parents: bool }
    Rm { path: String; if_match: Text, recursive: bool, purge: bool }
    OnePath { path: String; }
    Mv { from: String, to: String; if_match: Text, overwrite: bool }
    Exchange { from: String, to: String; }
    Cp { from: String, to: String; version: Option<FileVersion>, if_match: Text, overwrite: bool }
    Restore { path: String, version: FileVersion; }
    Chmod { path: String, mode: String; }
    Chown { path: String; user: Text, group: Text }
    Check { path: String; if_match: Text, if_absent: bool }
}

/// A parsed line.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Line {
    Ready(BatchOp),
    /// Needs the names of the cluster's users and groups.
    Chown {
        path: DfsPath,
        user: Option<String>,
        group: Option<String>,
    },
}

impl Line {
    /// Returns the operation; `not_found` for an unknown user or group.
    pub(super) fn into_op(self, names: &AccountNames) -> Result<BatchOp> {
        let (path, user, group) = match self {
            Line::Ready(op) => return Ok(op),
            Line::Chown { path, user, group } => (path, user, group),
        };
        let attrs = AttrChanges {
            uid: user.map(|user| user_id(names, &user)).transpose()?,
            gid: group.map(|group| group_id(names, &group)).transpose()?,
            ..AttrChanges::default()
        };
        Ok(set_attrs(path, attrs))
    }
}

/// Parses one line.
///
/// # Errors
/// `usage` for invalid JSON, an invalid value, or fields that exclude each other.
pub(super) fn parse(line: &str) -> Result<Line> {
    let fields = serde_json::from_str(line).map_err(|error| invalid_line(line, &error))?;
    let path = |text: String| DfsPath::parse(&text);
    Ok(Line::Ready(match fields {
        Fields::Put(put) => BatchOp::Put {
            content: content(put.data, put.base64, put.from).map_err(|e| e.at(&put.path))?,
            to: path(put.path)?,
            mode: put.mode.as_deref().map(parse_mode).transpose()?,
            overwrite: condition(put.if_match, put.overwrite)?,
        },
        Fields::Append(add) => BatchOp::Append {
            content: content(add.data, add.base64, add.from).map_err(|e| e.at(&add.path))?,
            to: path(add.path)?,
        },
        Fields::Symlink(link) => BatchOp::Put {
            to: path(link.path)?,
            content: BatchContent::Symlink(link.target.into()),
            mode: None,
            overwrite: condition(link.if_match, link.overwrite)?,
        },
        Fields::Cp(cp) => BatchOp::Put {
            content: BatchContent::Copy {
                from: path(cp.from)?,
                version: cp.version,
            },
            to: path(cp.to)?,
            mode: None,
            overwrite: condition(cp.if_match, cp.overwrite)?,
        },
        Fields::Restore(restore) => BatchOp::Restore {
            path: path(restore.path)?,
            version: restore.version,
        },
        Fields::Mkdir(mkdir) => BatchOp::Plain(Op::Mkdir {
            path: path(mkdir.path)?,
            parents: mkdir.parents,
            attrs: AttrChanges::mode(mkdir.mode.as_deref().map_or(Ok(0o755), parse_mode)?),
        }),
        Fields::Rm(rm) => remove(rm)?,
        Fields::Rmdir(rmdir) => BatchOp::Plain(Op::Remove {
            path: path(rmdir.path)?,
            what: Removal::EmptyDir,
            precondition: Precondition::Any,
            purge: false,
        }),
        Fields::Mv(mv) => rename(&mv.from, &mv.to, replacement(mv.if_match, mv.overwrite)?)?,
        Fields::Exchange(swap) => rename(&swap.from, &swap.to, Replacement::Exchange)?,
        Fields::Undelete(undelete) => BatchOp::Plain(Op::Undelete {
            path: path(undelete.path)?,
        }),
        Fields::Chmod(chmod) => set_attrs(
            path(chmod.path)?,
            AttrChanges::mode(parse_mode(&chmod.mode)?),
        ),
        Fields::Chown(chown) => {
            let (path, user, group) = (path(chown.path)?, chown.user, chown.group);
            return Ok(Line::Chown { path, user, group });
        }
        Fields::Check(fields) => check(fields)?,
    }))
}

fn invalid_line(line: &str, error: &serde_json::Error) -> Error {
    let json = serde_json::from_str::<serde_json::Value>(line);
    if json.is_ok_and(|json| json.get("if_version").is_some()) {
        return Error::usage("\"if_version\" was replaced by \"if_match\"")
            .hint("give the ETag that `dfs stat` shows: a version alone also matches a new file");
    }
    Error::usage(format!("invalid operation ({error})"))
        .hint("see `dfs batch --help` for the format")
}

fn content(data: Text, base64: Text, from: Text) -> Result<BatchContent> {
    match (data, base64, from) {
        (Some(text), None, None) => Ok(BatchContent::Bytes(text.into())),
        (None, Some(text), None) => match BASE64_STANDARD.decode(text) {
            Ok(bytes) => Ok(BatchContent::Bytes(bytes.into())),
            Err(error) => Err(Error::usage(format!("bad base64 ({error})"))),
        },
        (None, None, Some(local)) => Ok(BatchContent::LocalFile(local.into())),
        _ => Err(Error::usage(
            "it needs exactly one of \"data\", \"base64\" and \"from\"",
        )),
    }
}

/// Parses `if_match`, which excludes the flag `other` if that is set.
fn etag(if_match: Text, other: &str, is_set: bool) -> Result<Option<ETag>> {
    if if_match.is_some() && is_set {
        return Err(Error::usage(format!(
            "\"if_match\" and \"{other}\" exclude each other"
        )));
    }
    if_match.as_deref().map(parse_etag).transpose()
}

fn condition(if_match: Text, overwrite: bool) -> Result<Overwrite> {
    Ok(match etag(if_match, "overwrite", overwrite)? {
        Some(etag) => Overwrite::IfMatch(etag),
        None if overwrite => Overwrite::Current,
        None => Overwrite::IfAbsent,
    })
}

fn replacement(if_match: Text, overwrite: bool) -> Result<Replacement> {
    Ok(match condition(if_match, overwrite)? {
        Overwrite::IfAbsent => Replacement::Never,
        Overwrite::IfMatch(etag) => Replacement::Matching(etag),
        Overwrite::Current => Replacement::Posix,
    })
}

fn rename(from: &str, to: &str, replace: Replacement) -> Result<BatchOp> {
    let (from, to) = (DfsPath::parse(from)?, DfsPath::parse(to)?);
    Ok(BatchOp::Plain(Op::Rename { from, to, replace }))
}

fn remove(rm: Rm) -> Result<BatchOp> {
    let etag = rm.if_match.as_deref().map(parse_etag).transpose()?;
    Ok(BatchOp::Plain(Op::Remove {
        path: DfsPath::parse(&rm.path)?,
        what: removal(rm.recursive, etag),
        precondition: etag.map_or(Precondition::Any, Precondition::Matches),
        purge: rm.purge,
    }))
}

fn check(check: Check) -> Result<BatchOp> {
    let precondition = match etag(check.if_match, "if_absent", check.if_absent)? {
        Some(etag) => Precondition::Matches(etag),
        None if check.if_absent => Precondition::Absent,
        None => Precondition::Any,
    };
    let path = DfsPath::parse(&check.path)?;
    Ok(BatchOp::Plain(Op::Check { path, precondition }))
}

fn set_attrs(path: DfsPath, attrs: AttrChanges) -> BatchOp {
    BatchOp::Plain(Op::SetAttrs {
        path,
        precondition: Precondition::Any,
        attrs,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_parse_to_operations_with_preconditions() {
        let (path, etag) = (DfsPath::parse("/a").unwrap(), ETag::parse("3-7").unwrap());
        let put = BatchOp::Put {
            to: path.clone(),
            content: BatchContent::Bytes("hi".into()),
            mode: None,
            overwrite: Overwrite::IfMatch(etag),
        };
        let check = BatchOp::Plain(Op::Check {
            path: path.clone(),
            precondition: Precondition::Absent,
        });
        let rm = BatchOp::Plain(Op::Remove {
            path,
            what: Removal::Tree,
            precondition: Precondition::Any,
            purge: false,
        });
        let mv = rename("/a", "/b", Replacement::Matching(etag)).unwrap();
        for (line, op) in [
            (
                r#"{"op":"put","path":"/a","base64":"aGk=","if_match":"3-7"}"#,
                put,
            ),
            (r#"{"op":"check","path":"/a","if_absent":true}"#, check),
            (r#"{"op":"rm","path":"/a","recursive":true}"#, rm),
            (r#"{"op":"mv","from":"/a","to":"/b","if_match":"3-7"}"#, mv),
        ] {
            assert_eq!(parse(line), Ok(Line::Ready(op)), "{line}");
        }
    }

    #[test]
    fn an_invalid_line_reports_its_cause() {
        for (line, part) in [
            ("", "invalid operation"),
            (r#"{"op":"sing","path":"/a"}"#, "unknown variant `sing`"),
            (
                r#"{"op":"rm","path":"/a","force":true}"#,
                "unknown field `force`",
            ),
            (r#"{"op":"rm"}"#, "missing field `path`"),
            (r#"{"op":"rm","path":"a"}"#, "a: "),
            (
                r#"{"op":"rm","path":"/a","if_version":3}"#,
                "replaced by \"if_match\"",
            ),
            (r#"{"op":"rm","path":"/a","if_match":"3"}"#, "bad ETag"),
            (r#"{"op":"put","path":"/a"}"#, "needs exactly one of"),
            (r#"{"op":"put","path":"/a","base64":"?"}"#, "bad base64"),
            (
                r#"{"op":"put","path":"/a","data":"","if_match":"1-2","overwrite":true}"#,
                "exclude each other",
            ),
            (r#"{"op":"chmod","path":"/a","mode":"9"}"#, "mode"),
        ] {
            let message = parse(line).unwrap_err().to_string();
            assert!(message.contains(part), "{line}: {message}");
        }
    }
}

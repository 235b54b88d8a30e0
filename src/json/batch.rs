//! Pure: parses the operations of an atomic batch.

use crate::values::{group_id, parse_etag, parse_mode, removal, user_id};
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use dfs_client::location::{local_path, remote_path};
use dfs_client::{AccountNames, BatchContent, BatchOp, Overwrite};
use dfs_core::error::{Error, Result};
use dfs_core::types::{DfsPath, ETag, FileVersion, Precondition, Replacement};
use dfs_proto::{AttrChanges, Op, Removal};
use serde::Deserialize;
use utoipa::ToSchema;

type Text = Option<String>;

/// One operation of a batch. To replace an entry, it needs `if_match` or `overwrite`.
#[derive(Debug, Deserialize, ToSchema)]
#[serde(tag = "op", rename_all = "snake_case", deny_unknown_fields)]
pub enum Operation {
    /// Writes a file, from `data` or `base64`.
    Put {
        path: String,
        data: Option<String>,
        base64: Option<String>,
        #[schema(ignore)]
        from: Option<String>,
        mode: Option<String>,
        if_match: Option<String>,
        #[serde(default)]
        overwrite: bool,
    },
    /// Adds `data` or `base64` to the end of a file, or creates it.
    Append {
        path: String,
        data: Option<String>,
        base64: Option<String>,
        #[schema(ignore)]
        from: Option<String>,
    },
    /// Makes a symbolic link.
    Symlink {
        path: String,
        target: String,
        if_match: Option<String>,
        #[serde(default)]
        overwrite: bool,
    },
    /// Makes a directory.
    Mkdir {
        path: String,
        mode: Option<String>,
        #[serde(default)]
        parents: bool,
    },
    /// Removes a file or directory.
    Rm {
        path: String,
        if_match: Option<String>,
        #[serde(default)]
        recursive: bool,
        #[serde(default)]
        purge: bool,
    },
    /// Removes an empty directory.
    Rmdir { path: String },
    /// Renames an entry. The conditions concern `to`.
    Mv {
        from: String,
        to: String,
        if_match: Option<String>,
        #[serde(default)]
        overwrite: bool,
    },
    /// Swaps two entries.
    Exchange { from: String, to: String },
    /// Copies a file without moving its data. The conditions concern `to`.
    Cp {
        from: String,
        to: String,
        version: Option<u64>,
        if_match: Option<String>,
        #[serde(default)]
        overwrite: bool,
    },
    /// Makes the content of an old version current again.
    Restore { path: String, version: u64 },
    /// Brings an entry back from the trash.
    Undelete { path: String },
    /// Sets the permission bits, given in octal.
    Chmod { path: String, mode: String },
    /// Sets the owner, the group or both.
    Chown {
        path: String,
        user: Option<String>,
        group: Option<String>,
    },
    /// Changes nothing, but rejects the batch unless its condition holds.
    Check {
        path: String,
        if_match: Option<String>,
        #[serde(default)]
        if_absent: bool,
    },
}

/// Whether an operation may take its content from a file of the machine that parses it. A server
/// must reject that, or its clients could read its files.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LocalFiles {
    Allowed,
    Rejected,
}

/// A validated operation.
#[derive(Debug, PartialEq, Eq)]
pub enum Line {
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
    pub fn into_op(self, names: &AccountNames) -> Result<BatchOp> {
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

/// Parses one line of a batch file, which may name local files.
///
/// # Errors
/// `usage` for invalid JSON, and as [`Operation::validate`].
pub fn parse(line: &str) -> Result<Line> {
    let operation = serde_json::from_str::<Operation>(line);
    let operation = operation.map_err(|error| invalid_line(line, &error))?;
    operation.validate(LocalFiles::Allowed)
}

impl Operation {
    /// Parses the values of the fields.
    ///
    /// # Errors
    /// `usage` for an invalid value, or fields that exclude each other.
    pub fn validate(self, local: LocalFiles) -> Result<Line> {
        use Operation as O;
        let parsed = |text: String| remote_path(&text);
        Ok(Line::Ready(match self {
            O::Put {
                path,
                data,
                base64,
                from,
                mode,
                if_match,
                overwrite,
            } => BatchOp::Put {
                content: content(data, base64, from, local).map_err(|e| e.at(&path))?,
                to: parsed(path)?,
                mode: mode.as_deref().map(parse_mode).transpose()?,
                overwrite: condition(if_match, overwrite)?,
            },
            O::Append {
                path,
                data,
                base64,
                from,
            } => BatchOp::Append {
                content: content(data, base64, from, local).map_err(|e| e.at(&path))?,
                to: parsed(path)?,
            },
            O::Symlink {
                path,
                target,
                if_match,
                overwrite,
            } => BatchOp::Put {
                to: parsed(path)?,
                content: BatchContent::Symlink(target.into()),
                mode: None,
                overwrite: condition(if_match, overwrite)?,
            },
            O::Cp {
                from,
                to,
                version,
                if_match,
                overwrite,
            } => BatchOp::Put {
                content: BatchContent::Copy {
                    from: parsed(from)?,
                    version: version.map(FileVersion),
                },
                to: parsed(to)?,
                mode: None,
                overwrite: condition(if_match, overwrite)?,
            },
            O::Restore { path, version } => BatchOp::Restore {
                path: parsed(path)?,
                version: FileVersion(version),
            },
            O::Mkdir {
                path,
                mode,
                parents,
            } => BatchOp::Plain(Op::Mkdir {
                path: parsed(path)?,
                parents,
                attrs: match mode {
                    Some(mode) => AttrChanges::mode(parse_mode(&mode)?),
                    None => AttrChanges::default(),
                },
                posix: None,
            }),
            O::Rm {
                path,
                if_match,
                recursive,
                purge,
            } => {
                let etag = if_match.as_deref().map(parse_etag).transpose()?;
                remove(parsed(path)?, removal(recursive, etag), etag, purge)
            }
            O::Rmdir { path } => remove(parsed(path)?, Removal::EmptyDir, None, false),
            O::Mv {
                from,
                to,
                if_match,
                overwrite,
            } => rename(&from, &to, replacement(if_match, overwrite)?)?,
            O::Exchange { from, to } => rename(&from, &to, Replacement::Exchange)?,
            O::Undelete { path } => BatchOp::Plain(Op::Undelete {
                path: parsed(path)?,
            }),
            O::Chmod { path, mode } => {
                set_attrs(parsed(path)?, AttrChanges::mode(parse_mode(&mode)?))
            }
            O::Chown { path, user, group } => {
                let path = parsed(path)?;
                return Ok(Line::Chown { path, user, group });
            }
            O::Check {
                path,
                if_match,
                if_absent,
            } => check(parsed(path)?, if_match, if_absent)?,
        }))
    }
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

fn content(data: Text, base64: Text, from: Text, local: LocalFiles) -> Result<BatchContent> {
    match (data, base64, from, local) {
        (Some(text), None, None, _) => Ok(BatchContent::Bytes(text.into())),
        (None, Some(text), None, _) => match BASE64_STANDARD.decode(text) {
            Ok(bytes) => Ok(BatchContent::Bytes(bytes.into())),
            Err(error) => Err(Error::usage(format!("bad base64 ({error})"))),
        },
        (None, None, Some(file), LocalFiles::Allowed) => {
            Ok(BatchContent::LocalFile(local_path(file.as_ref())?.into()))
        }
        (.., LocalFiles::Allowed) => Err(Error::usage(
            "it needs exactly one of \"data\", \"base64\" and \"from\"",
        )),
        (.., LocalFiles::Rejected) => {
            let why = "it needs exactly one of \"data\" and \"base64\", and no \"from\"";
            Err(Error::usage(why).hint("upload a large file first, and move it with \"mv\""))
        }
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

/// Returns what a rename does with its target.
///
/// # Errors
/// `usage` for a malformed ETag, or if both are given.
pub fn replacement(if_match: Text, overwrite: bool) -> Result<Replacement> {
    Ok(match condition(if_match, overwrite)? {
        Overwrite::IfAbsent => Replacement::Never,
        Overwrite::IfMatch(etag) => Replacement::Matching(etag),
        Overwrite::Current | Overwrite::Supersede => Replacement::Posix,
    })
}

fn rename(from: &str, to: &str, replace: Replacement) -> Result<BatchOp> {
    let from = remote_path(from)?;
    let to = remote_path(to)?;
    Ok(BatchOp::Plain(Op::Rename {
        from,
        to,
        replace,
        posix: None,
    }))
}

fn remove(path: DfsPath, what: Removal, etag: Option<ETag>, purge: bool) -> BatchOp {
    BatchOp::Plain(Op::Remove {
        path,
        what,
        precondition: etag.map_or(Precondition::Any, Precondition::Matches),
        purge,
        posix: None,
    })
}

fn check(path: DfsPath, if_match: Text, if_absent: bool) -> Result<BatchOp> {
    let precondition = match etag(if_match, "if_absent", if_absent)? {
        Some(etag) => Precondition::Matches(etag),
        None if if_absent => Precondition::Absent,
        None => Precondition::Any,
    };
    Ok(BatchOp::Plain(Op::Check {
        path,
        precondition,
        posix: None,
    }))
}

fn set_attrs(path: DfsPath, attrs: AttrChanges) -> BatchOp {
    BatchOp::Plain(Op::SetAttrs {
        path,
        precondition: Precondition::Any,
        attrs,
        posix: None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_parse_to_operations_with_preconditions() {
        let path = DfsPath::parse("/a").unwrap();
        let etag = ETag::parse("3-7").unwrap();
        let put = BatchOp::Put {
            to: path.clone(),
            content: BatchContent::Bytes("hi".into()),
            mode: None,
            overwrite: Overwrite::IfMatch(etag),
        };
        let check = BatchOp::Plain(Op::Check {
            path: path.clone(),
            precondition: Precondition::Absent,
            posix: None,
        });
        let rm = BatchOp::Plain(Op::Remove {
            path,
            what: Removal::Tree,
            precondition: Precondition::Any,
            purge: false,
            posix: None,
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
    fn only_the_command_line_may_name_a_local_file() {
        for op in ["put", "append"] {
            let line = format!(r#"{{"op":"{op}","path":"/a","from":"notes.txt"}}"#);
            assert!(parse(&line).is_ok());
            let operation: Operation = serde_json::from_str(&line).unwrap();
            assert!(operation.validate(LocalFiles::Rejected).is_err());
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

//! Pure: maps the sources of `put`, `get` and `cp` to their target paths.
//!
//! | target | one directory | one file | several sources |
//! |---|---|---|---|
//! | ends in `/`, or in `.` or `..` | into it, made if missing | the same | the same |
//! | existing directory | merged into it | into it | into it |
//! | missing, or a file | that name | that name | rejected |
//!
//! Unlike with the Unix `cp`, a command names the same paths when it is run again: nothing that the
//! first run creates changes the row that applies.

use dfs_client::names;
use dfs_core::error::{Code, Error, Result};
use dfs_core::types::{DfsPath, Name};
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

/// What exists at the target before the command starts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PathState {
    Missing,
    /// Anything but a directory.
    File,
    Dir,
}

/// The target argument and what exists there.
#[derive(Clone, Copy, Debug)]
pub struct Target<'a> {
    /// The argument as typed.
    pub typed: &'a str,
    pub found: PathState,
}

/// One source of a command.
#[derive(Clone, Debug)]
pub struct SourceOperand {
    /// `None` for standard input and `/`.
    pub name: Option<Name>,
    pub is_dir: bool,
}

/// Where the sources go.
#[derive(Debug, PartialEq, Eq)]
pub struct Plan<P> {
    /// One path per source.
    pub paths: Vec<P>,
    /// The target is a directory that must be created first.
    pub make_dir: bool,
}

/// Returns true if the sources go into the target under their own names, and false if the target is
/// the new name. Does not use the names.
///
/// # Errors
/// If a directory is required: `not_found` if the target is missing, `conflict` if it is a file.
pub fn goes_into(target: Target<'_>, sources: &[SourceOperand]) -> Result<bool> {
    let names_dir = matches!(target.typed.rsplit('/').next(), Some("" | "." | ".."));
    match (sources, target.found) {
        ([only], found) if !names_dir => Ok(found == PathState::Dir && !only.is_dir),
        (_, PathState::File) => Err(Error::new(Code::Conflict, "not a directory (it is a file)")
            .at(target.typed)
            .hint("specify a directory, or a single source and a new name")),
        (_, PathState::Missing) if !names_dir => Err(Error::not_found(
            "no such directory (several sources need a directory as their target)",
        )
        .at(target.typed)
        .hint("end it with `/` to create it")),
        _ => Ok(true),
    }
}

/// Returns the remote paths of the sources. `path` is the parsed target.
///
/// # Errors
/// The errors of [`goes_into`]; `usage` if a source has no name or two sources have the same name.
pub fn remote(
    target: Target<'_>,
    path: &DfsPath,
    sources: &[SourceOperand],
) -> Result<Plan<DfsPath>> {
    plan(target, path.clone(), sources, |name| path.join(name))
}

/// Like [`remote`], for a local target.
pub fn local(target: Target<'_>, path: &Path, sources: &[SourceOperand]) -> Result<Plan<PathBuf>> {
    plan(target, path.to_owned(), sources, |name| {
        Ok(path.join(names::to_local(name.as_str())))
    })
}

fn plan<P>(
    target: Target<'_>,
    path: P,
    sources: &[SourceOperand],
    join: impl Fn(&Name) -> Result<P>,
) -> Result<Plan<P>> {
    if !goes_into(target, sources)? {
        let paths = vec![path];
        let make_dir = false;
        return Ok(Plan { paths, make_dir });
    }
    ensure_distinct(target.typed, sources)?;
    let inside = |source: &SourceOperand| match &source.name {
        Some(name) => join(name),
        None => Err(no_source_name(target.typed)),
    };
    Ok(Plan {
        paths: sources.iter().map(inside).collect::<Result<_>>()?,
        make_dir: target.found == PathState::Missing,
    })
}

/// Returns the name of a local source, or `None` for standard input and `/`.
///
/// # Errors
/// `usage` if the name is not valid in the cluster.
pub fn local_name(source: &Path) -> Result<Option<Name>> {
    if source == Path::new("-") {
        return Ok(None);
    }
    let Some(name) = source.file_name() else {
        return Ok(None);
    };
    let name = names::from_local(name).map_err(|e| e.at(source.display()))?;
    Ok(Some(name))
}

/// Rejects two sources with the same name, because they would overwrite each other.
fn ensure_distinct(typed: &str, sources: &[SourceOperand]) -> Result<()> {
    let mut seen = BTreeSet::new();
    let mut names = sources.iter().filter_map(|source| source.name.as_ref());
    match names.find(|name| !seen.insert(*name)) {
        None => Ok(()),
        Some(duplicate) => Err(Error::usage(format!(
            "two sources have the same name `{duplicate}`"
        ))
        .at(typed)
        .hint("copy them separately, under different names")),
    }
}

fn no_source_name(typed: &str) -> Error {
    Error::usage("the source has no file name")
        .at(typed)
        .hint("specify the full path of the target file")
}

#[cfg(test)]
mod tests {
    use super::*;
    use PathState::{Dir, File, Missing};

    /// Sources are names, of which those of directories end in `/`. An empty one has no name.
    fn sources(names: &[&str]) -> Vec<SourceOperand> {
        let source = |text: &&str| SourceOperand {
            name: Name::parse(text.trim_end_matches('/')).ok(),
            is_dir: text.ends_with('/'),
        };
        names.iter().map(source).collect()
    }

    /// Returns the paths, preceded by `+` if the target is created first.
    fn paths(typed: &str, found: PathState, names: &[&str]) -> Result<String, Code> {
        let path = DfsPath::parse(typed).unwrap();
        let plan = remote(Target { typed, found }, &path, &sources(names)).map_err(|e| e.code)?;
        let made = plan.make_dir.then_some("+");
        let words = made
            .into_iter()
            .chain(plan.paths.iter().map(DfsPath::as_str));
        Ok(words.collect::<Vec<_>>().join(" "))
    }

    #[test]
    fn each_form_of_target_follows_the_table() {
        for (typed, found, names, expected) in [
            ("/x", Missing, &["a"][..], Ok("/x")),
            ("/x", File, &["a"], Ok("/x")),
            ("/x", Dir, &["a"], Ok("/x/a")),
            ("/x", Missing, &["a/"], Ok("/x")),
            ("/x", Dir, &["a/"], Ok("/x")),
            ("/x/", Missing, &["a/"], Ok("+ /x/a")),
            ("/x/", Dir, &["a/"], Ok("/x/a")),
            ("/x/", Missing, &["a", "b/"], Ok("+ /x/a /x/b")),
            ("/", Dir, &["a/"], Ok("/a")),
            ("/x", Dir, &["a", "b/"], Ok("/x/a /x/b")),
            ("/x", Missing, &[""], Ok("/x")),
            ("/x/", File, &["a"], Err(Code::Conflict)),
            ("/x", File, &["a", "b"], Err(Code::Conflict)),
            ("/x", Missing, &["a", "b"], Err(Code::NotFound)),
            ("/x", Dir, &["a", "a/"], Err(Code::Usage)),
            ("/x", Dir, &[""], Err(Code::Usage)),
        ] {
            let found_paths = paths(typed, found, names);
            let expected = expected.map(String::from);
            assert_eq!(found_paths, expected, "{names:?} to {typed} ({found:?})");
        }
    }

    #[test]
    fn local_names_are_checked_before_anything_is_sent() {
        assert_eq!(local_name(Path::new("-")).unwrap(), None);
        assert_eq!(local_name(Path::new("/")).unwrap(), None);
        assert_eq!(
            local_name(Path::new("d/a/")).unwrap(),
            Some(Name::parse("a").unwrap())
        );
        let long = "x".repeat(256);
        assert_eq!(local_name(Path::new(&long)).unwrap_err().code, Code::Usage);
    }

    #[test]
    fn a_tree_goes_into_the_current_directory_and_is_not_merged_with_it() {
        for (typed, expected) in [(".", "./a"), ("..", "../a"), ("out", "out")] {
            let target = Target { typed, found: Dir };
            let plan = local(target, Path::new(typed), &sources(&["a/"])).unwrap();
            assert_eq!(plan.paths, [PathBuf::from(expected)]);
        }
    }
}

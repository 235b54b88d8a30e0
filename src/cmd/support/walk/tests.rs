//! Tests of `Walk` against a paged in-memory tree.

use crate::support::walk::{Lister, Step, Walk};
use dfs_client::Page;
use dfs_core::error::{Error, Reason, Result};
use dfs_core::types::{DfsPath, DirTag, DirVersion, FileId, Kind, Name, WallTime};
use dfs_proto::EntryInfo;
use futures::FutureExt;
use futures::future::BoxFuture;
use std::collections::{BTreeMap, BTreeSet};

/// The paths of a tree; directories end in `/`. Returns pages of two entries.
struct Model(BTreeSet<String>);

impl Model {
    fn of(paths: &[&str]) -> Self {
        Model(paths.iter().map(|path| path.to_string()).collect())
    }

    fn children(&self, dir: &DfsPath) -> Option<BTreeMap<Name, Kind>> {
        let prefix = if dir.is_root() {
            "/".to_string()
        } else {
            format!("{dir}/")
        };
        let exists = dir.is_root() || self.0.contains(&prefix);
        exists.then(|| {
            let below = self.0.iter().filter_map(|path| path.strip_prefix(&prefix));
            below
                .filter_map(|rest| {
                    let (name, kind) = match rest.strip_suffix('/') {
                        Some(name) => (name, Kind::Dir),
                        None => (rest, Kind::File),
                    };
                    let is_child = !name.is_empty() && !name.contains('/');
                    is_child.then(|| (Name::parse(name).unwrap(), kind))
                })
                .collect()
        })
    }
}

impl Lister for Model {
    fn page<'a>(
        &'a mut self,
        path: &'a DfsPath,
        after: Option<&'a Name>,
    ) -> BoxFuture<'a, Result<Page>> {
        if path.as_str().ends_with("/private") {
            return std::future::ready(Err(Reason::NoReadPermission.at(path))).boxed();
        }
        if path.as_str().ends_with("/replaced") {
            let kind = Kind::Symlink;
            return std::future::ready(Err(Reason::NotDir { kind }.at(path))).boxed();
        }
        let page = self.children(path).map(|children| {
            let mut rest = children
                .into_iter()
                .filter(|(name, _)| after.is_none_or(|a| name > a));
            let info = |kind| EntryInfo::Bare {
                id: FileId(9),
                kind,
            };
            let entries: Vec<_> = rest
                .by_ref()
                .take(2)
                .map(|(n, kind)| (n, info(kind)))
                .collect();
            Page {
                dir: DirTag {
                    id: FileId(9),
                    version: DirVersion(1),
                },
                entries,
                more: rest.next().is_some(),
                time: WallTime(0),
            }
        });
        std::future::ready(page.ok_or_else(|| Error::not_found("gone"))).boxed()
    }
}

/// Renders a walk as text: each path with its depth, and `<` at the end of a directory.
fn render_walk(model: Model, root: &str, depth: Option<usize>) -> Result<String> {
    let mut walk = Walk::new(model, DfsPath::parse(root).unwrap(), depth);
    let mut out = Vec::new();
    while let Some(step) = walk.next().now_or_never().expect("the model never waits")? {
        match step {
            Step::Entry(visit) => {
                let end = if visit.last { "." } else { "" };
                out.push(format!("{}{}{end}", visit.depth, visit.path));
            }
            Step::Leave => out.push("<".into()),
            Step::Denied(_) => out.push("denied".into()),
        }
    }
    Ok(out.join(" "))
}

const TREE: [&str; 7] = ["/a/", "/a/b/", "/a/b/c", "/a/d", "/a/e", "/a/f", "/g"];

#[test]
fn a_walk_is_depth_first_in_name_order_and_closes_directories() {
    assert_eq!(
        render_walk(Model::of(&TREE), "/", None).unwrap(),
        "1/a 2/a/b 3/a/b/c. < 2/a/d 2/a/e 2/a/f. < 1/g."
    );
}

#[test]
fn a_depth_limit_shows_directories_and_does_not_enter_them() {
    assert_eq!(
        render_walk(Model::of(&TREE), "/", Some(1)).unwrap(),
        "1/a < 1/g."
    );
    assert_eq!(
        render_walk(Model::of(&TREE), "/", Some(2)).unwrap(),
        "1/a 2/a/b < 2/a/d 2/a/e 2/a/f. < 1/g."
    );
}

#[test]
fn a_walk_goes_on_after_a_directory_that_it_may_not_read() {
    let tree = || Model::of(&["/private/", "/private/a", "/z"]);
    assert_eq!(
        render_walk(tree(), "/", None).unwrap(),
        "1/private denied < 1/z."
    );
    assert!(render_walk(tree(), "/private", None).is_err());
}

#[test]
fn a_walk_may_start_at_any_directory() {
    assert_eq!(
        render_walk(Model::of(&TREE), "/a/b", None).unwrap(),
        "1/a/b/c."
    );
    assert!(render_walk(Model::of(&TREE), "/none", None).is_err());
}

/// `/a` appears in `/`, but is removed before the walk lists it.
#[test]
fn a_directory_removed_during_the_walk_counts_as_empty() {
    struct Vanishing(Model);
    impl Lister for Vanishing {
        fn page<'a>(
            &'a mut self,
            path: &'a DfsPath,
            after: Option<&'a Name>,
        ) -> BoxFuture<'a, Result<Page>> {
            if path.as_str() == "/a" {
                return std::future::ready(Err(Error::not_found("gone"))).boxed();
            }
            self.0.page(path, after)
        }
    }
    let mut walk = Walk::new(Vanishing(Model::of(&TREE)), DfsPath::root(), None);
    let mut steps = 0;
    while walk.next().now_or_never().unwrap().unwrap().is_some() {
        steps += 1;
    }
    assert_eq!(steps, 3);
}

#[test]
fn a_walk_goes_on_after_a_directory_that_became_a_link() {
    let shown = render_walk(Model::of(&["/replaced/", "/z"]), "/", None);
    assert_eq!(shown.unwrap(), "1/replaced < 1/z.");
}

#[test]
fn a_walk_goes_on_after_a_file_that_no_path_reaches() {
    let top = "/d".repeat(254);
    let paths = ["/", "/up/", "/up/f", "/z"].map(|rest| format!("{top}{rest}"));
    let shown = render_walk(Model(paths.into()), &top, None).unwrap();
    assert_eq!(shown.replace(&top, ""), "1/up denied < 1/z.");
}

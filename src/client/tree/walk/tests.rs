//! Tests the walks that need no cluster.

use crate::transfer::exclude::Excludes;
use crate::transfer::restore::{RestoreContent, RestoreEntry, RestoreFile, RestorePart};
use crate::transfer::version_attrs::S3Attrs;
use crate::tree::entry::{Pair, relative};
use crate::tree::walk::stream::HELD_PARTS_MAX;
use crate::tree::walk::{MergeOptions, MergeWalk, Side, Step, StreamWalk, Walk};
use dfs_access::Acls;
use dfs_core::types::{ChunkHash, DfsPath, DirOrigin, Gid, Timestamp, Uid, Xattrs};
use futures::{FutureExt, StreamExt, stream};
use std::os::unix::fs::symlink;
use std::path::Path;
use std::sync::Arc;

/// Describes each step. `<` marks an entry of the source, and `>` one of the target.
async fn steps_of(source: Side, target: Option<Side>) -> String {
    let present = match &target {
        Some(side) => side.top().await.unwrap(),
        None => None,
    };
    let top = Pair::new(DfsPath::root(), source.top().await.unwrap(), present);
    let options = MergeOptions {
        excludes: Excludes::parse(&["skip/".into()]).unwrap(),
        ..MergeOptions::new(source, target)
    };
    let name = |pair: Pair| {
        let source = pair.source.as_ref().map_or("", |_| "<");
        let target = pair.target.as_ref().map_or("", |_| ">");
        format!("{source}{}{target}", relative(&pair.path))
    };
    let mut walk = MergeWalk::from_top(options, top);
    let mut all = Vec::new();
    loop {
        let steps = walk.next_steps(3).await.unwrap();
        if steps.is_empty() {
            return all.join(" ");
        }
        all.extend(steps.into_iter().map(|step| match step {
            Step::Enter(pair) => format!("{} (", name(pair)),
            Step::Leave => ")".into(),
            Step::Leaf(pair) => name(pair),
            Step::Unlisted(..) | Step::Failed(_) => "failed".into(),
            Step::Ignored(_) => "ignored".into(),
        }));
    }
}

fn tree_of(files: &[&str]) -> tempfile::TempDir {
    let dir = tempfile::tempdir().unwrap();
    for file in files.iter().map(|file| dir.path().join(file)) {
        std::fs::create_dir_all(file.parent().unwrap()).unwrap();
        std::fs::write(file, "x").unwrap();
    }
    dir
}

fn side(root: &Path) -> Side {
    let env = dfs_env::real::env(tokio::runtime::Handle::current());
    Side::local(&env, root)
}

#[tokio::test]
async fn two_trees_are_paired_in_the_order_of_names() {
    let source = tree_of(&["a/b", "a-b", "c/d", "skip/e"]);
    let target = tree_of(&["a/a", "a/b", "c", "skip/f", "z/y"]);
    assert_eq!(
        steps_of(side(source.path()), Some(side(target.path()))).await,
        "<.> ( <a> ( a/a> <a/b> ) <a-b <c> ( <c/d ) ignored z> ( z/y> ) )"
    );
}

#[tokio::test]
async fn nothing_is_listed_below_a_name_that_no_cluster_can_hold() {
    let source = tree_of(&["bad\u{efff}/below", "good"]);
    let steps = steps_of(side(source.path()), None).await;
    assert_eq!(steps, "<. ( failed <good )");
}

#[tokio::test]
async fn following_links_reports_loops_and_dangling_links() {
    let source = tree_of(&["a"]);
    for (target, link) in [("a", "b"), (".", "c"), ("d", "d"), ("none", "e")] {
        symlink(target, source.path().join(link)).unwrap();
    }
    let following = Side {
        follows_links: true,
        ..side(source.path())
    };
    let steps = steps_of(following, None).await;
    assert_eq!(steps, "<. ( <a <b failed failed failed )");
}

fn entry(path: &str, content: RestoreContent) -> RestoreEntry {
    RestoreEntry {
        path: DfsPath::parse(path).unwrap(),
        mode: 0,
        owner: (Uid(0), Gid(0)),
        mtime: Timestamp::default(),
        atime: None,
        xattrs: Xattrs::default(),
        acls: Acls::default(),
        link: None,
        content,
        s3: S3Attrs::default(),
        history: None,
    }
}

#[tokio::test]
async fn files_with_many_parts_are_held_one_at_a_time() {
    let part = RestorePart {
        span: 0..1,
        hash: ChunkHash::of(b"x"),
    };
    let content = RestoreContent::File(Arc::new(RestoreFile {
        parts: vec![part; HELD_PARTS_MAX],
        ..RestoreFile::default()
    }));
    let top = entry("/", RestoreContent::Dir(Box::default(), DirOrigin::Plain));
    let entries = [top, entry("/a", content.clone()), entry("/b", content)];
    let mut walk = StreamWalk::new(stream::iter(entries.map(Ok)).boxed());
    let held = walk.next_steps(10).await.unwrap();
    assert!(matches!(held[..], [Step::Enter(_), Step::Leaf(_)]));
    assert!(walk.next_steps(10).now_or_never().is_none());
    drop(held);
    let next = walk.next_steps(10).await.unwrap();
    assert!(matches!(&next[..], [Step::Leaf(pair)] if relative(&pair.path) == "b"));
}

#[tokio::test]
async fn extended_attributes_end_a_batch_as_parts_do() {
    let mut file = entry("/a", RestoreContent::File(Arc::default()));
    let names = (0..HELD_PARTS_MAX / 32).map(|it| format!("user.{it}"));
    file.xattrs = Xattrs(names.map(|name| (name, "v".into())).collect());
    let top = entry("/", RestoreContent::Dir(Box::default(), DirOrigin::Plain));
    let entries = [top].into_iter().chain(std::iter::repeat_n(file, 100));
    let mut walk = StreamWalk::new(stream::iter(entries.map(Ok)).boxed());
    assert!(walk.next_steps(100).await.unwrap().len() <= 17);
}

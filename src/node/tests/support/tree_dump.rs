//! A comparable dump of the user-visible state of a shard, and a check that all its data is
//! readable.

use crate::tests::TestProcess;
use dfs_core::error::Result;
use dfs_core::types::{ChunkHash, Content, DfsPath, Extent, FileInfo, GroupId, Pages, Revision};
use dfs_proto::EntryInfo;
use dfs_shard::read::{self, ListQuery, Listing};
use dfs_store::KeyspaceRead;
use std::collections::{BTreeMap, BTreeSet};

/// The tree with all file versions, without times, recursive stats and ids.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TreeDump {
    pub entries: BTreeMap<String, String>,
    pub revision: Revision,
}

impl TreeDump {
    pub fn of(view: &dyn KeyspaceRead) -> TreeDump {
        let mut dump = TreeDump {
            entries: BTreeMap::new(),
            revision: read::header(view).unwrap().revision,
        };
        let mut todo = vec![DfsPath::root()];
        while let Some(path) = todo.pop() {
            let text = match read::stat(view, &path).unwrap() {
                EntryInfo::Dir(dir) => {
                    todo.extend(names(view, &path));
                    format!("dir {:o} {}", dir.attrs.mode, dir.attrs.uid)
                }
                EntryInfo::File(_) => {
                    let versions = read::versions(view, &path).unwrap();
                    let all: Vec<String> = versions.iter().map(describe).collect();
                    all.join("; ")
                }
                EntryInfo::Bare { .. } => unreachable!("attributes were requested"),
            };
            dump.entries.insert(path.to_string(), text);
        }
        dump
    }

    /// Returns true if each path matches one of the two dumps, and the revision lies between
    /// theirs.
    pub fn is_between(&self, before: &TreeDump, after: &TreeDump) -> bool {
        let all: BTreeSet<&String> = [self, before, after]
            .iter()
            .flat_map(|p| p.entries.keys())
            .collect();
        let known = |path: &String| {
            let now = self.entries.get(path);
            now == before.entries.get(path) || now == after.entries.get(path)
        };
        all.into_iter().all(known) && (before.revision..=after.revision).contains(&self.revision)
    }
}

fn names(view: &dyn KeyspaceRead, path: &DfsPath) -> Vec<DfsPath> {
    let query = ListQuery {
        after: None,
        limit: 0,
        attrs: false,
        known: None,
    };
    match read::list(view, path, &query).unwrap() {
        Listing::Page { entries, .. } => entries
            .iter()
            .map(|(name, _)| path.join(name).unwrap())
            .collect(),
        Listing::NotModified => unreachable!("no version was given"),
    }
}

fn describe(file: &FileInfo) -> String {
    let content = match &file.content {
        Content::Paged(pages) => format!("{} chunks", pages.chunks()),
        Content::Inline(_) => "inline".to_owned(),
        other => format!("{other:?}"),
    };
    let version = file.version;
    let size = file.size;
    let hash = file.hash();
    let mode = file.attrs.mode;
    let uid = file.attrs.uid;
    format!("v{version} {size} {hash:?} {mode:o} {uid} {content}")
}

/// Returns the next id to be allocated. It must never decrease.
pub fn next_id(view: &dyn KeyspaceRead) -> Result<u64> {
    Ok(read::header(view)?.ids.next)
}

/// Asserts that every version of every file is fully readable. Verifies the hashes of all chunks
/// and inline contents, and runs fsck on records, references and packs.
pub async fn assert_all_readable(process: &TestProcess, what: &str) {
    let node = &process.node;
    let report = node.status.fsck(DfsPath::root(), true).await.unwrap();
    assert_eq!(report.problems, Vec::<String>::new(), "{what}");
    let referenced = referenced_chunks(
        &node
            .replicas
            .shard(GroupId::FIRST)
            .unwrap()
            .machine
            .view()
            .unwrap(),
        what,
    );
    for (hash, len) in referenced {
        let bytes = node
            .storage
            .chunk_store()
            .read(hash.into(), 0, u64::from(len))
            .await;
        assert_eq!(ChunkHash::of(&bytes.unwrap()), hash, "{what}");
    }
}

/// Returns the chunks of all file versions, and verifies the inline contents.
fn referenced_chunks(view: &dyn KeyspaceRead, what: &str) -> BTreeSet<(ChunkHash, u32)> {
    let mut referenced = BTreeSet::new();
    let mut todo = vec![DfsPath::root()];
    while let Some(path) = todo.pop() {
        if matches!(read::stat(view, &path).unwrap(), EntryInfo::Dir(_)) {
            todo.extend(names(view, &path));
            continue;
        }
        for file in read::versions(view, &path).unwrap() {
            let extents = all_extents(view, &path, &file);
            if let (Content::Inline(_), [Extent::Inline(data)]) = (&file.content, &extents[..]) {
                assert_eq!(Some(ChunkHash::of(data)), file.hash(), "{what}: {path}");
            }
            let size: u64 = extents.iter().map(Extent::bytes).sum();
            assert_eq!(size, file.size, "{what}: {path}");
            let chunks = extents.iter().filter_map(Extent::chunk);
            referenced.extend(chunks.map(|range| (range.chunk.hash, range.chunk_len)));
        }
    }
    referenced
}

fn all_extents(view: &dyn KeyspaceRead, path: &DfsPath, file: &FileInfo) -> Vec<Extent> {
    let Content::Paged(Pages::Index { id, .. }) = file.content else {
        return read::resolve(view, path, Some(file.version))
            .unwrap()
            .extents;
    };
    let pages = read::page_index(view, id)
        .unwrap()
        .unwrap()
        .pages
        .into_iter();
    let extents = pages.flat_map(|page| read::page_extents(view, page.id).unwrap().unwrap());
    extents.collect()
}

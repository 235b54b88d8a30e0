//! Describes results and trees in words. It prints only numbers and strings with `Debug`.

use crate::read::{self, LookupResult};
use crate::schema::keys;
use crate::schema::records::DirRecord;
use crate::state::content::pages;
use crate::state::snapshots::home;
use crate::tests::shards::shard_set::ShardSet;
use dfs_core::error::Error;
use dfs_core::types::{
    Attrs, ChunkHash, Compression, DfsPath, DirOrigin, Extent, FileInfo, ImportedFrom, Inode, Kind,
    Redundancy, S3Checksum, Timestamp, Xattrs,
};
use dfs_proto::{Effect, OpOutput, OpResult, Rejection};
use dfs_store::KeyspaceRead;
use std::collections::BTreeSet;

pub fn result(result: &OpResult) -> String {
    match result {
        Ok(OpOutput { etag, effect: what }) => {
            format!("{} v{} {}", etag.id, etag.version, effect(*what))
        }
        Err(why) => rejection(*why),
    }
}

pub fn rejection(why: Rejection) -> String {
    let error = Error::from(why.reason);
    let end = if why.at_target { " at the target" } else { "" };
    format!("rejected{end} ({}): {}", error.code_name(), error.message)
}

fn effect(effect: Effect) -> String {
    match effect {
        Effect::Unchanged => "unchanged".into(),
        Effect::Changed => "changed".into(),
        Effect::ChangedAt(time) => format!("changed at {}", ms(time)),
        Effect::Written {
            size,
            chunks,
            new_version,
        } => format!("{size} bytes, {chunks} chunks, new {new_version}"),
        Effect::WrittenVersion {
            size,
            chunks,
            is_null,
        } => format!("{size} bytes, {chunks} chunks, null {is_null}"),
        Effect::Reserved {
            dir,
            chunk_bytes,
            redundancy,
            compression,
            ..
        } => reserved(dir, chunk_bytes, redundancy, compression),
        Effect::Removed { trash_ms } => format!("in the trash for {trash_ms} ms"),
        Effect::RemovedVersion { is_marker, is_null } => {
            format!("removed, marker {is_marker}, null {is_null}")
        }
        Effect::Leased { fence, shard, .. } => format!("fence {fence} in shard {shard}"),
        Effect::Attrs(it) => format!(
            "{:o} {}:{}, {} bytes, ctime {}, mtime {}, generation {}",
            it.mode,
            it.uid,
            it.gid,
            it.size,
            ms(it.ctime),
            ms(it.mtime),
            it.generation.version
        ),
        Effect::Snapshot(it) => format!(
            "snapshot {}, {} entries, {} bytes",
            it.id, it.entries, it.bytes
        ),
    }
}

fn reserved(dir: Inode, bytes: u64, redundancy: Redundancy, compression: Compression) -> String {
    let compressed = compression != Compression::Off;
    format!("reserved in {dir}, chunks of {bytes}, {redundancy}, compressed {compressed}")
}

/// Describes all shards, directories, versions and deletions.
pub fn tree(set: &ShardSet) -> String {
    let mut text = String::new();
    for shard in set.ids() {
        let view = set.state(shard);
        let header = read::header(&view).unwrap();
        let snapshots = home::listing(&view).unwrap().snapshots;
        let names = Vec::from_iter(snapshots.iter().map(|it| it.name.as_str()));
        text += &format!(
            "shard {shard}: revision {}, fence {}, {} deletions, snapshots {names:?}\n",
            header.revision, header.fence, header.deletions
        );
    }
    let mut pending = BTreeSet::from([DfsPath::root()]);
    while let Some(at) = pending.pop_first() {
        for shard in set.ids() {
            let view = &set.state(shard);
            let Ok(LookupResult::Dir { inode, record, .. }) = read::lookup(view, &at) else {
                for file in read::versions(view, &at).unwrap_or_default() {
                    text += &format!("{at} {}\n", version(view, &at, &file));
                }
                continue;
            };
            text += &format!("{at} in shard {shard}: {}\n", dir(view, &at, &record));
            for table in [keys::ENTRIES, keys::DELETED] {
                let rows = keys::rows_of(table, inode);
                view.scan(&rows, keys::after(&rows).as_deref(), &mut |key, _| {
                    pending.insert(at.join(&keys::name_of(key)?)?);
                    Ok(true)
                })
                .unwrap();
            }
        }
    }
    text
}

fn dir(view: &dyn KeyspaceRead, at: &DfsPath, record: &DirRecord) -> String {
    let origin = match record.origin {
        DirOrigin::Plain => "directory",
        DirOrigin::Implicit => "implicit directory",
        DirOrigin::Marker => "directory marker",
    };
    let stats = record.stats;
    let mut text = format!(
        "{origin} {}, {} entries, {} bytes, {} uploads",
        attrs(&record.attrs),
        stats.entries,
        stats.bytes,
        stats.uploads
    );
    text += &xattrs(&read::xattrs(view, at).unwrap_or_default());
    for row in read::deleted(view, at).unwrap() {
        text += &format!(", had {}", row.name);
    }
    text
}

fn version(view: &dyn KeyspaceRead, at: &DfsPath, file: &FileInfo) -> String {
    let mut text = format!(
        "v{}: {} {}",
        file.version,
        file.kind().noun(),
        attrs(&file.attrs)
    );
    if file.links() > 1 {
        text += &format!(", {} links", file.links());
    }
    if let Some(it) = file.retention() {
        text += &format!(", {} until {}", it.mode.name(), ms(it.until));
    }
    if file.has_legal_hold() {
        text += ", legal hold";
    }
    if let Some(it) = file.attrs.extensions.get::<S3Checksum>() {
        text += &format!(", MD5 {:02x} of {} parts", it.md5[0], it.parts);
    }
    if let Some(it) = file.attrs.extensions.get::<ImportedFrom>() {
        text += &format!(", imported from {}", it.etag_hash);
    }
    if file.kind() != Kind::File {
        return text;
    }
    let mut content = read::resolve(view, at, Some(file.version)).unwrap();
    if let Some(paged) = file.content.pages() {
        for page in &pages::list(view, paged).unwrap()[1..] {
            content
                .extents
                .extend(read::page_extents(view, page.id).unwrap().unwrap());
        }
    }
    let extents = Vec::from_iter(content.extents.iter().map(extent));
    let mut shown = extents.join(" + ");
    if shown.len() > 60 {
        shown = format!(
            "{} extents, hash {}",
            extents.len(),
            ChunkHash::of(shown.as_bytes())
        );
    }
    format!(
        "{text}{}, {} bytes [{shown}]",
        xattrs(&content.xattrs),
        file.size
    )
}

fn extent(extent: &Extent) -> String {
    match extent {
        Extent::Hole(bytes) => format!("hole of {bytes}"),
        Extent::Inline(bytes) => bytes.escape_ascii().to_string(),
        Extent::Chunk(range) => format!(
            "{:.6} at {} for {}",
            range.chunk.to_string(),
            range.offset,
            range.len
        ),
    }
}

fn attrs(it: &Attrs) -> String {
    format!(
        "{}, {:o} {}:{}, ctime {}, mtime {}",
        it.id,
        it.mode,
        it.uid,
        it.gid,
        ms(it.ctime),
        ms(it.mtime)
    )
}

fn xattrs(all: &Xattrs) -> String {
    let mut text = String::new();
    for (name, value) in &all.0 {
        text += &format!(", {name}={}", value.escape_ascii());
    }
    text
}

fn ms(time: Timestamp) -> i64 {
    time.wall_time().0
}

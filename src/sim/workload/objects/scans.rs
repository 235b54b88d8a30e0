//! Scans a bucket in pages. A scan is not one point in time, so what it shows of each key enters the
//! history as a read of its own that lasts for the whole scan. Thus it must have every key that
//! existed throughout, and none that never existed meanwhile.

use crate::checker::bucket::{Key, KeyOp, MARKER, Reply};
use crate::workload::objects::session::Session;
use crate::workload::objects::state::KEYS;
use dfs_client::{ScanEntry, ScanItem, ScanOptions};
use dfs_core::error::Result;
use dfs_core::types::ReadLevel;

/// Scans all keys with a prefix, in pages of `limit` items.
pub async fn scan(session: &Session, prefix: Key, delimiter: Key, limit: usize) -> Result<()> {
    let mut options = ScanOptions {
        prefix: prefix.to_owned(),
        after: String::new(),
        delimiter: delimiter.to_owned(),
        limit,
        level: ReadLevel::Linearizable,
    };
    let invoked = session.now();
    let dir = session.dir();
    let mut items = Vec::<ScanItem>::new();
    while items.len() <= KEYS.len() {
        let page = session.client.objects().scan(&dir, &options).await?;
        items.extend(page.items);
        match items.last() {
            Some(last) if page.is_truncated => options.after.clone_from(&last.key),
            _ => break,
        }
    }
    let mut names = Vec::new();
    for key in KEYS.into_iter().filter(|key| key.starts_with(prefix)) {
        let common = common_prefix(key, prefix, delimiter);
        let item = items.iter().find(|it| it.key == common.unwrap_or(key));
        let (op, reply) = match (common, item.map(|item| &item.entry)) {
            (_, None) => (KeyOp::Get(key), Reply::Missing),
            (Some(common), Some(ScanEntry::CommonPrefix)) if !names.contains(&common) => {
                (KeyOp::CommonPrefix(common), Reply::Found)
            }
            (None, Some(ScanEntry::Marker(_))) => (KeyOp::Get(key), Reply::Current(MARKER)),
            (None, Some(ScanEntry::Object { file, .. })) => {
                (KeyOp::Get(key), Reply::Current(session.identify(file)?))
            }
            _ => continue,
        };
        names.extend(item.map(|_| common.unwrap_or(key)));
        session.observed(invoked, op, reply);
    }
    // `names` is in byte order, and has each item once that is possible and of the right kind.
    let listed: Vec<&str> = items.iter().map(|item| item.key.as_str()).collect();
    if listed != names {
        let text = format!("a scan of {prefix:?} with delimiter {delimiter:?} lists {listed:?}");
        session.violation(&text);
    }
    session.recorder.checked("scans");
    Ok(())
}

fn common_prefix(key: Key, prefix: Key, delimiter: Key) -> Option<Key> {
    let at = key[prefix.len()..].find(delimiter)?;
    (!delimiter.is_empty()).then(|| &key[..prefix.len() + at + delimiter.len()])
}

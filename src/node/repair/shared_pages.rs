//! The pages of references that a leader has scanned recently, with the fragments for every node. So
//! the nodes that run a backfill at the same time share one scan.
//!
//! A node gets only a page whose scan began after its own backfill did. It thus misses no reference
//! that a scan of its own would have had to find.

use crate::repair::topology::ScanTopology;
use dfs_core::error::Result;
use dfs_core::types::{ChunkHash, FragmentId, GroupId, NodeId};
use dfs_proto::call::ReferencePage;
use parking_lot::Mutex;
use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::OnceCell;

/// Limits on the pages that are kept. A full page of three replicas takes 1.4 MB.
const BYTES_MAX: usize = 32 << 20;
const PAGES_MAX: usize = 1_024;
const AGE_MAX: Duration = Duration::from_secs(60);

/// All that a page depends on, except the shard's records.
#[derive(PartialEq, Eq)]
pub(super) struct PageKey {
    pub group: GroupId,
    pub from: ChunkHash,
    pub limit: u32,
    pub view: u64,
    pub topology: ScanTopology,
}

/// A [`ReferencePage`] for all nodes.
#[derive(Default)]
pub(super) struct ScannedPage {
    /// Sorted.
    pub fragments: Vec<(NodeId, FragmentId, u32)>,
    pub next: Option<ChunkHash>,
    pub colocated: Vec<(GroupId, u64)>,
}

struct SharedPage {
    key: PageKey,
    /// The scan began no earlier.
    created: Duration,
    scanned: OnceCell<ScannedPage>,
}

/// The recent pages, newest first.
#[derive(Default)]
pub(super) struct SharedPages(Mutex<VecDeque<Arc<SharedPage>>>);

impl SharedPages {
    /// Returns a node's part of a page whose scan began less than `age` ago. Runs `scan` if there is
    /// none; a scan that fails or is cancelled leaves the page to the next caller.
    pub(super) async fn get(
        &self,
        key: PageKey,
        node: NodeId,
        now: Duration,
        age: Duration,
        scan: impl Future<Output = Result<ScannedPage>>,
    ) -> Result<ReferencePage> {
        let page = {
            let mut pages = self.0.lock();
            let fits =
                |it: &&Arc<SharedPage>| it.key == key && now.saturating_sub(it.created) < age;
            pages.iter().find(fits).cloned().unwrap_or_else(|| {
                pages.push_front(Arc::new(SharedPage {
                    key,
                    created: now,
                    scanned: OnceCell::new(),
                }));
                pages[0].clone()
            })
        };
        self.evict(now);
        let page = page.scanned.get_or_try_init(|| scan).await?;
        let first = page.fragments.partition_point(|(on, ..)| *on < node);
        let own = page.fragments[first..]
            .iter()
            .take_while(|(on, ..)| *on == node);
        Ok(ReferencePage {
            chunks: own.map(|(_, fragment, len)| (*fragment, *len)).collect(),
            next: page.next,
            colocated: page.colocated.clone(),
        })
    }

    /// Drops the oldest pages beyond the limits.
    pub(super) fn evict(&self, now: Duration) {
        let mut pages = self.0.lock();
        pages.truncate(PAGES_MAX);
        let mut bytes = 0;
        pages.retain(|page| {
            if let Some(scanned) = page.scanned.get() {
                bytes += size_of_val(&*scanned.fragments) + size_of_val(&*scanned.colocated);
            }
            bytes <= BYTES_MAX && now < page.created + AGE_MAX
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_page_serves_only_backfills_that_began_before_its_scan() {
        let pages = SharedPages::default();
        let from = ChunkHash([0; 32]);
        // Returns the second at which the node's page was scanned.
        let scanned_at = async |node: u8, now: u32, age, view| {
            let key = PageKey {
                group: GroupId::FIRST,
                from,
                limit: 1,
                view,
                topology: ScanTopology::default(),
            };
            let fragment = |node| FragmentId::from(ChunkHash([node; 32]));
            let page = ScannedPage {
                fragments: Vec::from([1u8, 2, 3].map(|it| (NodeId(it.into()), fragment(it), now))),
                ..ScannedPage::default()
            };
            let [now, age] = [now.into(), age].map(Duration::from_secs);
            let found = pages.get(key, NodeId(node.into()), now, age, async { Ok(page) });
            let chunks = found.await.unwrap().chunks;
            assert_eq!((chunks.len(), chunks[0].0), (1, fragment(node)));
            chunks[0].1
        };
        assert_eq!(scanned_at(1, 10, 5, 1).await, 10);
        assert_eq!(scanned_at(2, 12, 5, 1).await, 10);
        assert_eq!(scanned_at(3, 13, 2, 1).await, 13);
        assert_eq!(scanned_at(2, 14, 5, 2).await, 14, "another cluster view");
    }
}

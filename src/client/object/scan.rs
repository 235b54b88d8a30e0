//! Lists the keys of a bucket in S3's order, across shards.

use crate::client::Objects;
use crate::error::invalid_response;
use dfs_core::error::Result;
use dfs_core::types::{Attrs, DfsPath, ReadLevel, RouteKey};
use dfs_proto::call::client as call;
use dfs_proto::{ScanEntry, ScanItem, ScanPage, ScanRequest};
use futures::future::BoxFuture;

/// The parameters of [`Objects::scan`].
#[derive(Clone, Debug, Default)]
pub struct ScanOptions {
    /// Only keys that start with this text. It may end inside a name.
    pub prefix: String,
    /// Only keys and common prefixes that sort after this text; empty: all.
    pub after: String,
    /// Keys that contain this text after the prefix are replaced by their common prefix, up to and
    /// including its first occurrence. Empty: none are.
    pub delimiter: String,
    /// Maximum number of keys and common prefixes.
    pub limit: usize,
    /// The consistency level of each request.
    pub level: ReadLevel,
}

/// The result of [`Objects::scan`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeyPage {
    /// The keys and common prefixes, in byte order.
    pub items: Vec<ScanItem>,
    /// More items follow. The page then has as many as the limit allows.
    pub is_truncated: bool,
}

impl<'a> Objects<'a> {
    /// Returns a page of the keys below the directory `bucket`: its regular files and markers, by
    /// their relative paths. It includes every key that exists throughout the call. A page takes
    /// one request, and more where it crosses a shard boundary or thousands of entries that are not
    /// keys.
    ///
    /// # Errors
    /// As for [`Fs::stat`](crate::Fs::stat) of the bucket, and `conflict` if that is not a directory. `denied`
    /// or `unavailable` if a directory or shard within the page cannot be read; its keys are never
    /// left out.
    pub fn scan(
        self,
        bucket: &'a DfsPath,
        options: &'a ScanOptions,
    ) -> BoxFuture<'a, Result<KeyPage>> {
        Box::pin(async move {
            let ScanOptions { limit, level, .. } = *options;
            let mut request =
                ScanRequest::new(bucket, &options.prefix, &options.delimiter, &options.after);
            let mut items = Vec::new();
            // One more item than the limit shows that the page is truncated.
            while items.len() <= limit {
                let wanted = (limit - items.len()).saturating_add(1);
                request.limit = u32::try_from(wanted).unwrap_or(u32::MAX);
                let page = self.scan_shard(request.clone(), level).await?;
                items.extend(page.items);
                match page.next {
                    Some(next) if next > request.from => request.from = next,
                    Some(_) => return Err(invalid_response("a later position").at(bucket)),
                    None => break,
                }
            }
            let is_truncated = items.len() > limit;
            items.truncate(limit);
            Ok(KeyPage {
                items,
                is_truncated,
            })
        })
    }

    /// Returns the attributes of the directory that a key ending in `/` names, if
    /// [`Objects::scan`] lists that key. Fails in the same way.
    pub async fn stat_dir_marker(self, bucket: &DfsPath, key: &str) -> Result<Option<Attrs>> {
        let request = ScanRequest {
            limit: 1,
            ..ScanRequest::new(bucket, key, "/", "")
        };
        let page = self.scan_shard(request, ReadLevel::Linearizable).await?;
        let item = page.items.into_iter().find(|item| item.key == key);
        Ok(match item.map(|item| item.entry) {
            Some(ScanEntry::Marker(attrs)) => Some(attrs),
            _ => None,
        })
    }

    async fn scan_shard(self, request: ScanRequest, level: ReadLevel) -> Result<ScanPage> {
        let bucket = request.bucket.clone();
        let start = request.start_dir();
        let name = request.start_name_in(&start).to_vec();
        let (to, level) = self
            .rpc
            .read_destination(RouteKey::position(&start, &name), level);
        let request = call::Scan(Box::new(ScanRequest { level, ..request }));
        let page = self.rpc.call(to, request).await;
        page.map_err(|error| error.at(&bucket))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{SecondShard, TestCluster};
    use dfs_core::error::Code;
    use dfs_core::types::Precondition::Absent;
    use dfs_shard::testing::path;

    fn cluster() -> TestCluster {
        let cluster = TestCluster::one();
        for dir in ["/b", "/b/d"] {
            cluster.state().shard.mkdir(dir);
        }
        for file in ["/b/a", "/b/d/x", "/b/d/y", "/b/z"] {
            cluster.state().shard.put(file, "", Absent);
        }
        cluster
    }

    async fn scan(cluster: &TestCluster, limit: usize) -> Result<(usize, bool)> {
        let options = ScanOptions {
            limit,
            ..ScanOptions::default()
        };
        let client = cluster.client(None).await;
        let page = client.objects().scan(&path("/b"), &options).await?;
        Ok((page.items.len(), page.is_truncated))
    }

    #[tokio::test(start_paused = true)]
    async fn page_is_truncated_only_if_it_is_full_and_a_key_follows() {
        let cluster = cluster();
        assert_eq!(scan(&cluster, 3).await, Ok((3, true)));
        assert_eq!(scan(&cluster, 4).await, Ok((4, false)));
    }

    #[tokio::test(start_paused = true)]
    async fn unavailable_shard_fails_the_page() {
        let cluster = cluster();
        cluster.state().second = Some(SecondShard {
            root: Some(path("/b/d")),
            no_quorum: true,
            ..SecondShard::default()
        });
        let error = scan(&cluster, 10).await.unwrap_err();
        assert_eq!(error.code, Code::Unavailable);
    }
}

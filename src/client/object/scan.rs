//! Lists the keys of a bucket in S3's order, across shards.

use crate::api::error::invalid_response;
use crate::api::options::ScanOptions;
use crate::client::Objects;
use dfs_core::error::Result;
use dfs_core::types::{Attrs, DfsPath, FileVersion, ReadLevel, RouteKey};
use dfs_proto::call::client as call;
use dfs_proto::{ScanEntry, ScanItem, ScanMode, ScanPage, ScanRequest};
use futures::future::BoxFuture;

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
        self.scan_as(bucket, options, ScanMode::Keys)
    }

    /// Like [`scan`](Self::scan), with a [`ScanEntry::Version`] for each version and delete marker
    /// of a key, newest first. With `before`, the page starts with those of the key `options.after`
    /// that have a lower number; that version need not exist.
    pub fn scan_versions(
        self,
        bucket: &'a DfsPath,
        options: &'a ScanOptions,
        before: Option<FileVersion>,
    ) -> BoxFuture<'a, Result<KeyPage>> {
        let after = &options.after;
        let all = ScanRequest::new(bucket, &options.prefix, &options.delimiter, "");
        let is_object = after.starts_with(&options.prefix)
            && !after.ends_with('/')
            && all.common_prefix(after).is_none();
        self.scan_as(
            bucket,
            options,
            ScanMode::Versions {
                before: before.filter(|_| is_object),
            },
        )
    }

    fn scan_as(
        self,
        bucket: &'a DfsPath,
        options: &'a ScanOptions,
        mut mode: ScanMode,
    ) -> BoxFuture<'a, Result<KeyPage>> {
        Box::pin(async move {
            let ScanOptions { limit, level, .. } = *options;
            let mut request =
                ScanRequest::new(bucket, &options.prefix, &options.delimiter, &options.after);
            if let ScanMode::Versions { before: Some(_) } = mode {
                request.from = options.after.clone().into();
            }
            let mut items = Vec::new();
            // One more item than the limit shows that the page is truncated.
            while items.len() <= limit {
                let wanted = (limit - items.len()).saturating_add(1);
                request.limit = u32::try_from(wanted).unwrap_or(u32::MAX);
                let page = self.scan_shard(request.clone(), mode, level).await?;
                let unfinished = unfinished_key(&page);
                if let ScanMode::Versions { before } = &mut mode {
                    *before = unfinished;
                }
                items.extend(page.items);
                match page.next {
                    Some(next) if next > request.from || unfinished.is_some() => {
                        request.from = next
                    }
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
        let page = self
            .scan_shard(request, ScanMode::Keys, ReadLevel::Linearizable)
            .await?;
        let item = page.items.into_iter().find(|item| item.key == key);
        Ok(match item.map(|item| item.entry) {
            Some(ScanEntry::Marker(attrs)) => Some(attrs),
            _ => None,
        })
    }

    /// Sends one request of a scan, for a caller that keeps the position itself. With `versions` it
    /// lists like [`scan_versions`](Self::scan_versions), and also returns the next `before`.
    pub async fn scan_step(
        self,
        request: ScanRequest,
        versions: bool,
        before: Option<FileVersion>,
    ) -> Result<(ScanPage, Option<FileVersion>)> {
        let mode = if versions {
            ScanMode::Versions { before }
        } else {
            ScanMode::Keys
        };
        let page = self
            .scan_shard(request, mode, ReadLevel::Linearizable)
            .await?;
        let before = unfinished_key(&page);
        Ok((page, before))
    }

    /// Returns the next subdirectories of `dir` as [`ScanEntry::Subdir`], from a position on. That starts
    /// empty, and is then the `next` of the previous page. `dir` may be hidden itself.
    pub async fn scan_subdirs(self, dir: &DfsPath, from: Vec<u8>) -> Result<ScanPage> {
        let request = ScanRequest {
            from,
            ..ScanRequest::new(dir, "", "", "")
        };
        self.scan_shard(request, ScanMode::Subdirs, ReadLevel::Linearizable)
            .await
    }

    async fn scan_shard(
        self,
        request: ScanRequest,
        mode: ScanMode,
        level: ReadLevel,
    ) -> Result<ScanPage> {
        let bucket = request.bucket.clone();
        let start = request.start_dir();
        let name = request.start_name_in(&start).to_vec();
        let key = RouteKey::position(&start, &name);
        let request = Box::new(request);
        let page = self.rpc.call_at(key, level, call::Scan { request, mode });
        page.await.map_err(|error| error.at(&bucket))
    }
}

/// Returns the number of the last version on a page, if its key has older ones.
fn unfinished_key(page: &ScanPage) -> Option<FileVersion> {
    let ScanItem { key, entry } = page.items.last()?;
    match entry {
        ScanEntry::Version { file, .. } if page.next.as_deref() == Some(key.as_bytes()) => {
            Some(file.version)
        }
        _ => None,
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

//! The JSON forms of buckets, their documents and their lifecycle runs.

use crate::entry::base_name;
use crate::entry::versioning::VersioningJson;
use crate::timestamp::time;
use dfs_client::access::DocumentKind;
use dfs_client::{AccountNames, Client};
use dfs_core::error::{Code, Reason, Result};
use dfs_core::types::{DfsPath, Name, PolicyAction, ReadLevel, WallTime};
use dfs_proto::{DirInfo, EntryInfo};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// The buckets of one page. Each may take requests to its shards.
const PAGE_BUCKETS: usize = 100;

/// The buckets that the caller may read, in name order.
#[derive(Serialize, ToSchema)]
#[schema(as = Buckets)]
pub struct BucketsJson {
    /// The directory whose subdirectories they are.
    pub directory: String,
    pub buckets: Vec<BucketJson>,
    /// The `after` of the next page; null on the last one.
    #[schema(value_type = Option<String>)]
    pub next: Option<Name>,
}

/// A bucket.
#[derive(Serialize, ToSchema)]
#[schema(as = Bucket)]
pub struct BucketJson {
    pub name: String,
    #[schema(value_type = String)]
    pub path: DfsPath,
    /// The name, or else the number as text.
    pub owner: String,
    #[serde(serialize_with = "time")]
    #[schema(value_type = String, format = DateTime)]
    pub created: WallTime,
    /// The number of its current objects, without the keys that end in `/`.
    pub objects: u64,
    /// Their total size.
    pub bytes: u64,
    /// A public policy or ACL of the bucket is in force. Single objects may be public without that.
    /// Null if the caller may not know.
    pub public: Option<bool>,
    /// The limits of its own quota; null: unlimited.
    pub max_bytes: Option<u64>,
    pub max_entries: Option<u64>,
    /// The names of the documents that it has, such as `policy`.
    pub documents: Vec<&'static str>,
}

/// A bucket with its versioning.
#[derive(Serialize)]
pub struct BucketDetailsJson {
    #[serde(flatten)]
    pub bucket: BucketJson,
    #[serde(flatten)]
    pub versioning: VersioningJson,
}

impl BucketsJson {
    /// Reads the page that follows the name `after`. It leaves out the directories whose names are not valid.
    ///
    /// # Errors
    /// Those of a listing.
    pub async fn read(
        client: &Client,
        directory: &DfsPath,
        after: Option<Name>,
        is_valid: fn(&str) -> bool,
    ) -> Result<BucketsJson> {
        let listed = client
            .objects()
            .list_buckets(directory, after, PAGE_BUCKETS + 1, is_valid)
            .await?;
        let mut names = client.fs().account_names();
        let mut buckets = Vec::new();
        for bucket in listed.iter().take(PAGE_BUCKETS) {
            let path = directory.join(&bucket.name)?;
            let described = if bucket.has_totals {
                BucketJson::of(client, path, &bucket.dir, &mut names).await
            } else {
                BucketJson::read(client, &path).await
            };
            match described {
                // It was deleted meanwhile.
                Err(error) if error.code == Code::NotFound => {}
                bucket => buckets.push(bucket?),
            }
        }
        Ok(BucketsJson {
            directory: directory.to_string(),
            buckets,
            next: (listed.len() > PAGE_BUCKETS).then(|| listed[PAGE_BUCKETS - 1].name.clone()),
        })
    }
}

impl BucketJson {
    /// Reads one bucket.
    ///
    /// # Errors
    /// `not_found`; `denied` unless the caller may list it; `conflict` for a file.
    pub async fn read(client: &Client, path: &DfsPath) -> Result<BucketJson> {
        let level = ReadLevel::Linearizable;
        let info = client.fs().stat(path, level).await?;
        match client.fs().with_child_shards(path, info, level).await? {
            EntryInfo::Dir(dir) if dir.is_readable() => {
                BucketJson::of(client, path.clone(), &dir, &mut client.fs().account_names()).await
            }
            EntryInfo::Dir(_) => Err(Reason::NoReadPermission.at(path)),
            other => Err(Reason::NotDir { kind: other.kind() }.at(path)),
        }
    }

    /// The stats of `dir` must include its child shards.
    async fn of(
        client: &Client,
        path: DfsPath,
        dir: &DirInfo,
        names: &mut AccountNames,
    ) -> Result<BucketJson> {
        names.learn(client, dir.attrs.uid, dir.attrs.gid).await?;
        let objects = client.objects();
        let mut public = Some(false);
        if dir.has_document(DocumentKind::Policy) || dir.has_document(DocumentKind::Acl) {
            public = match objects
                .bucket(&path, Some(PolicyAction::GetBucketPolicyStatus))
                .await
            {
                Err(error) if error.code == Code::Denied => None,
                info => Some(info?.is_public),
            };
        }
        let documents = DocumentKind::ALL
            .into_iter()
            .filter(|kind| dir.has_document(*kind));
        Ok(BucketJson {
            name: base_name(&path).to_owned(),
            path,
            owner: names.user(dir.attrs.uid).into_owned(),
            created: dir.attrs.created.wall_time(),
            objects: dir.stats.files,
            bytes: dir.stats.bytes,
            public,
            max_bytes: dir.quota().bytes,
            max_entries: dir.quota().entries,
            documents: documents.map(DocumentKind::name).collect(),
        })
    }
}

/// A document that configures a bucket.
#[derive(Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(as = BucketDocument)]
pub struct BucketDocumentJson {
    /// The JSON that `aws s3api` takes for it, as a string. Null: the bucket has none.
    #[serde(deserialize_with = "Option::deserialize")]
    #[schema(required = true)]
    pub text: Option<String>,
}

/// What a run of lifecycle rules has done, or a dry run would do.
#[derive(Serialize)]
pub struct LifecycleRunJson {
    /// As it was given.
    pub bucket: String,
    pub dry_run: bool,
    pub expired: u64,
    pub erased_versions: u64,
    pub erased_markers: u64,
    pub aborted_uploads: u64,
    /// Versions that are due, but locked.
    pub retained: u64,
    pub failed: u64,
}

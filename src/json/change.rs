//! Pure: the JSON forms of the results of changes.

use crate::transfer::NotKeptJson;
use dfs_client::PutReport;
use dfs_core::error::Error;
use dfs_core::types::{DfsPath, FileId, FileVersion};
use dfs_proto::{Effect, OpOutput, OpResult};
use serde::Serialize;
use utoipa::ToSchema;

/// An applied change.
#[derive(Serialize, ToSchema)]
#[schema(as = Changed)]
pub struct ChangedJson<'a> {
    #[schema(value_type = String)]
    path: &'a DfsPath,
    /// Source path of a rename or copy.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>)]
    from: Option<&'a DfsPath>,
    #[serde(flatten)]
    output: OutputJson,
    op_id: &'a str,
}

/// What an operation did.
#[derive(Serialize, ToSchema)]
#[schema(as = Output)]
pub struct OutputJson {
    #[schema(value_type = u64)]
    inode: FileId,
    /// Both are omitted for a directory.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<u64>)]
    version: Option<FileVersion>,
    #[serde(skip_serializing_if = "Option::is_none")]
    etag: Option<String>,
    /// False if nothing had to change.
    changed: bool,
    /// How long a removed entry can be undeleted, in milliseconds. Under a quota, the same user's later
    /// removals and overwrites can end that sooner.
    #[serde(skip_serializing_if = "Option::is_none")]
    trash_ms: Option<u64>,
    /// The removed file has a delete marker, and stays until its versions are erased. Omitted if false.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    delete_marker: bool,
}

impl From<&OpOutput> for OutputJson {
    fn from(&OpOutput { etag, effect }: &OpOutput) -> OutputJson {
        let is_file = etag.version.0 > 0;
        let delete_marker = effect
            == Effect::Removed {
                trash_ms: Effect::KEPT_FOREVER,
            };
        OutputJson {
            inode: etag.id,
            version: is_file.then_some(etag.version),
            etag: is_file.then(|| etag.to_string()),
            changed: effect != Effect::Unchanged,
            trash_ms: match effect {
                Effect::Removed { trash_ms } if !delete_marker => Some(trash_ms),
                _ => None,
            },
            delete_marker,
        }
    }
}

impl<'a> ChangedJson<'a> {
    pub fn new(path: &'a DfsPath, done: &OpOutput, op_id: &'a str) -> Self {
        ChangedJson {
            path,
            from: None,
            output: done.into(),
            op_id,
        }
    }

    pub fn from(mut self, from: Option<&'a DfsPath>) -> Self {
        self.from = from;
        self
    }
}

/// A written file.
#[derive(Serialize, ToSchema)]
#[schema(as = Put)]
pub struct PutJson<'a> {
    #[schema(value_type = String)]
    path: &'a DfsPath,
    /// The source of a copy.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>)]
    from: Option<&'a DfsPath>,
    #[schema(value_type = u64)]
    inode: FileId,
    #[schema(value_type = u64)]
    version: FileVersion,
    etag: String,
    /// False if the file already had the content.
    changed: bool,
    size: u64,
    hash: Option<String>,
    chunks: u64,
    sent_bytes: u64,
    reused_bytes: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<Object>)]
    not_kept: Option<NotKeptJson<'a>>,
    op_id: &'a str,
}

impl<'a> PutJson<'a> {
    pub fn new(file: &'a PutReport) -> Self {
        PutJson {
            path: &file.path,
            from: file.from.as_ref(),
            inode: file.etag.id,
            version: file.etag.version,
            etag: file.etag.to_string(),
            changed: file.new_version,
            size: file.size,
            hash: file.hash.map(|hash| hash.to_string()),
            chunks: file.chunks,
            sent_bytes: file.sent_bytes,
            reused_bytes: file.reused_bytes,
            not_kept: NotKeptJson::unless_empty(&file.not_kept),
            op_id: &file.op_id,
        }
    }
}

/// The document of `dfs op status`.
#[derive(Serialize)]
pub struct OpStatusJson<'a> {
    pub op_id: &'a str,
    /// Whether the operation was applied or only started. Scripts match these values.
    pub state: &'static str,
    /// One result per mutation of the request, in order; empty for a multi-request command.
    pub outcomes: Vec<OpResultJson>,
}

/// The result of one mutation.
#[derive(Serialize)]
#[serde(untagged)]
pub enum OpResultJson {
    Done(OutputJson),
    Rejected { code: &'static str, message: String },
}

impl OpResultJson {
    pub fn new(outcome: &OpResult) -> Self {
        match outcome {
            Ok(done) => OpResultJson::Done(done.into()),
            Err(rejection) => OpResultJson::Rejected {
                code: Error::from(rejection.reason).code_name(),
                message: Error::from(rejection.reason).message,
            },
        }
    }
}

/// An applied batch.
#[derive(Serialize, ToSchema)]
pub struct Applied<'a> {
    /// One for each operation, in order.
    pub results: Vec<ChangedJson<'a>>,
}

#[cfg(test)]
mod tests {
    use super::*;
    use dfs_core::types::ETag;

    #[test]
    fn a_mutation_serializes_to_the_documented_json() {
        let path = DfsPath::parse("/b").unwrap();
        let from = DfsPath::parse("/a").unwrap();
        let mut done = OpOutput {
            etag: ETag::parse("2-4").unwrap(),
            effect: Effect::Changed,
        };
        let json = |done: &OpOutput, from| {
            serde_json::to_string(&ChangedJson::new(&path, done, "op").from(from)).unwrap()
        };
        assert_eq!(
            json(&done, Some(&from)),
            "{\"path\":\"/b\",\"from\":\"/a\",\"inode\":4,\"version\":2,\"etag\":\"2-4\",\
             \"changed\":true,\"op_id\":\"op\"}"
        );
        done.etag.version = FileVersion(0);
        done.effect = Effect::Unchanged;
        assert_eq!(
            json(&done, None),
            "{\"path\":\"/b\",\"inode\":4,\"changed\":false,\"op_id\":\"op\"}"
        );
    }
}

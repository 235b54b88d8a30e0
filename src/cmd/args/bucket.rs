//! Pure: the operand that names an S3 bucket.

use dfs_client::location::without_scheme;
use dfs_core::config::Config;
use dfs_core::error::Result;
use dfs_core::types::{DfsPath, Name};

#[derive(clap::Args)]
pub struct BucketOperand {
    /// The name of a bucket in /s3, s3://BUCKET, or the path of its directory
    bucket: String,
}

impl BucketOperand {
    /// Returns the name or the path, without a scheme.
    pub fn text(&self) -> Result<&str> {
        match self.bucket.strip_prefix("s3://") {
            Some(name) => Ok(name.trim_end_matches('/')),
            None => without_scheme(&self.bucket),
        }
    }

    /// Returns the bucket's directory. The error is `usage`.
    pub fn path(&self, config: &Config) -> Result<DfsPath> {
        let text = self.text()?;
        if text.starts_with('/') {
            return DfsPath::parse(text);
        }
        config.server.gateway.buckets().join(&Name::parse(text)?)
    }
}

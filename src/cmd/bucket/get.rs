//! `dfs bucket get`: shows a bucket, or prints one of its documents.

use crate::args::bucket::BucketOperand;
use crate::bucket::show::render_details;
use crate::output::error::Outcome;
use crate::support::context::Context;
use dfs_client::access::DocumentKind;
use dfs_core::error::{Code, Error};
use dfs_gateway_server::bucket::read_document;
use dfs_json::{BucketDetailsJson, BucketDocumentJson, BucketJson, VersioningJson};

const EXAMPLES: &str = "\
# Show the size and the settings of a bucket
dfs bucket get photos

# Save its policy, to edit it and set it again
dfs bucket get photos policy > policy.json";

/// Show a bucket, or print one of its documents
///
/// If the bucket does not have the document, the exit status is 3.
#[derive(clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    #[command(flatten)]
    bucket: BucketOperand,
    /// Print this document, as `dfs bucket set` takes it
    #[arg(value_parser = DocumentKind::ALL.map(DocumentKind::name))]
    document: Option<String>,
}

pub async fn run(args: Args, cx: &Context) -> Outcome {
    let path = args.bucket.path(&cx.config)?;
    let client = cx.connect().await?;
    let is_named = |kind: &DocumentKind| args.document.as_deref() == Some(kind.name());
    if let Some(kind) = DocumentKind::ALL.into_iter().find(is_named) {
        let Some(text) = read_document(&client, &path, kind).await? else {
            let why = format!("the bucket has no document `{}`", kind.name());
            let error = Error::new(Code::NotFound, why).at(&path);
            return Err(error.hint("`dfs bucket set` sets one").into());
        };
        let line = text.trim_end().to_owned();
        return cx.show(&BucketDocumentJson { text: Some(text) }, line);
    }
    let details = BucketDetailsJson {
        bucket: BucketJson::read(&client, &path).await?,
        versioning: VersioningJson::new(client.versioning().state(&path).await?),
    };
    if cx.json() {
        return cx.out.json(&details);
    }
    cx.out.text(render_details(&details))
}

//! Executes the operations of `dfs batch`, alone or atomically together.

use bytes::Bytes;
use dfs_client::types::ETag;
use dfs_client::{BatchContent, BatchError, BatchOp, Client, Error, Input, NoProgress};
use dfs_client::{Op, OpIds, Overwrite, PutOptions, Removal, Result};
use dfs_json::batch::{Line, LocalFiles, Operation};
use futures::future::BoxFuture;

/// Validates an operation. One with `data` takes the next of `contents` instead.
pub async fn prepare(
    client: &Client,
    operation: Operation,
    contents: &mut std::vec::IntoIter<Bytes>,
) -> Result<BatchOp> {
    let mut op = match operation.validate(LocalFiles::Allowed)? {
        Line::Ready(op) => op,
        chown => chown.into_op(&client.fs().all_account_names().await?)?,
    };
    if let BatchOp::Put { content, .. } | BatchOp::Append { content, .. } = &mut op
        && let BatchContent::Bytes(bytes) = content
    {
        *bytes = contents
            .next()
            .ok_or_else(|| Error::usage("the content is missing"))?;
    }
    // Libraries write one name from several tasks, and expect the last one to win.
    if let BatchOp::Put { overwrite, .. } = &mut op
        && *overwrite == Overwrite::Current
    {
        *overwrite = Overwrite::Supersede;
    }
    Ok(op)
}

/// Returns the text of a file's ETag. A directory has none.
pub fn etag_text(etag: ETag) -> Option<String> {
    (etag.version.0 > 0).then(|| etag.to_string())
}

/// Executes all operations or none.
pub async fn batch(
    client: &Client,
    operations: Vec<Operation>,
    contents: Vec<Bytes>,
    op_id: Option<String>,
) -> Result<Vec<Option<String>>, BatchError> {
    let mut contents = contents.into_iter();
    let mut ops = Vec::new();
    for operation in operations {
        let prepared = prepare(client, operation, &mut contents).await;
        let index = u32::try_from(ops.len()).ok();
        ops.push(prepared.map_err(|error| BatchError {
            index,
            ..BatchError::from(error)
        })?);
    }
    let options = PutOptions {
        op: OpIds::from_flag(op_id),
        ..PutOptions::default()
    };
    let (_, outputs) = client
        .fs()
        .atomic_batch(&ops, &options, &NoProgress)
        .await?;
    Ok(outputs.iter().map(|done| etag_text(done.etag)).collect())
}

/// Executes one operation. Concurrent small ones share requests.
pub async fn single(client: &Client, op: BatchOp) -> Result<ETag> {
    let fs = client.fs();
    let ids = &OpIds::Automatic;
    match &op {
        BatchOp::Put { to, content, .. } | BatchOp::Append { to, content } => match content {
            BatchContent::Bytes(bytes) => write(client, &op, Input::Bytes(bytes.clone())).await,
            BatchContent::LocalFile(local) => write(client, &op, Input::File(local.as_ref())).await,
            BatchContent::Copy { from, version } => {
                let options = options_of(&op);
                Ok(client
                    .files()
                    .copy(from, *version, to, &options)
                    .await?
                    .etag)
            }
            BatchContent::Symlink(_) => {
                let options = PutOptions::default();
                let applied = fs.atomic_batch(std::slice::from_ref(&op), &options, &NoProgress);
                let (_, outputs) = applied.await.map_err(|failed| *failed.error)?;
                Ok(outputs[0].etag)
            }
        },
        BatchOp::Restore { path, version } => {
            Ok(client.files().restore(path, *version, ids).await?.etag)
        }
        BatchOp::Plain(Op::Rename {
            from, to, replace, ..
        }) => Ok(fs.rename_or_copy(from, to, *replace, ids).await?.done.etag),
        BatchOp::Plain(Op::Remove {
            path,
            what: Removal::Tree,
            purge,
            ..
        }) => {
            let warn = |error: &Error| tracing::warn!("{error}");
            Ok(fs.remove_tree(path, *purge, ids, &warn).await?.done.etag)
        }
        BatchOp::Plain(op) => Ok(fs.change_shared(op.clone()).await?.etag),
    }
}

/// Executes a put or an append with this content.
pub fn write<'a>(
    client: &'a Client,
    op: &'a BatchOp,
    input: Input<'a>,
) -> BoxFuture<'a, Result<ETag>> {
    Box::pin(async move {
        let files = client.files();
        let options = options_of(op);
        match op {
            BatchOp::Put { to, .. } => files.put_shared(input, to, &options).await,
            BatchOp::Append { to, .. } => {
                Ok(files.append(input, to, &options, &NoProgress).await?.etag)
            }
            _ => Err(Error::usage("the operation takes no content")),
        }
    })
}

fn options_of(op: &BatchOp) -> PutOptions {
    match *op {
        BatchOp::Put {
            overwrite, mode, ..
        } => PutOptions {
            overwrite,
            mode,
            ..PutOptions::default()
        },
        _ => PutOptions::default(),
    }
}

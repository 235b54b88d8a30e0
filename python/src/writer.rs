//! Streams a file of unknown length into one upload. Only [`Writer::commit`] ends the content, so no
//! other end of the writer can commit a part of it.

use crate::change;
use crate::convert::OrRaise;
use crate::runtime::{Owned, Runtime, run};
use bytes::Bytes;
use dfs_client::{BatchOp, Client, Error, Input, Result};
use futures::future::{BoxFuture, Shared};
use futures::{FutureExt, StreamExt, stream};
use pyo3::prelude::*;
use std::time::Duration;
use tokio::sync::mpsc;

/// Lets Python produce the next frames while the upload takes one.
const QUEUED_FRAMES_MAX: usize = 4;
/// How long a discard waits for the upload to be aborted. Otherwise its reservation expires.
const ABORT_TIMEOUT: Duration = Duration::from_secs(2);

enum Frame {
    Data(Bytes),
    Commit,
    Discard,
}

#[derive(Clone)]
struct Upload {
    frames: mpsc::Sender<Frame>,
    result: Shared<BoxFuture<'static, Result<String>>>,
}

/// A file that is being uploaded.
#[pyclass(frozen, module = "dfs._native")]
pub struct Writer(Owned<Upload>);

impl Writer {
    /// Starts a put or an append, whose own content is ignored.
    pub fn start(py: Python<'_>, client: Client, op: BatchOp) -> PyResult<Writer> {
        let (frames, receiver) = mpsc::channel(QUEUED_FRAMES_MAX);
        let body = stream::try_unfold(receiver, |mut receiver| async move {
            match receiver.recv().await {
                Some(Frame::Data(bytes)) => Ok(Some((bytes, receiver))),
                Some(Frame::Commit) => Ok(None),
                Some(Frame::Discard) | None => Err(Error::failed("the file was discarded")),
            }
        });
        let upload = async move {
            let etag = change::write(&client, &op, Input::Body(body.boxed(), None)).await?;
            Ok(etag.to_string())
        };
        let result = upload.boxed().shared();
        let task = result.clone().map(drop).boxed();
        Runtime::get(py)?.env.spawn.spawn("upload", task);
        Owned::new(py, Upload { frames, result }).map(Writer)
    }
}

#[pymethods]
impl Writer {
    fn write(&self, py: Python<'_>, data: &[u8]) -> PyResult<()> {
        let upload = self.0.get()?.clone();
        let frame = Frame::Data(Bytes::copy_from_slice(data));
        let send = async move {
            if upload.frames.send(frame).await.is_ok() {
                return Ok(());
            }
            upload.result.await?;
            Err(Error::usage("the file is committed already"))
        };
        run(py, send)?.or_raise(py)
    }

    /// Returns the ETag of the new version.
    fn commit(&self, py: Python<'_>) -> PyResult<String> {
        run(py, self.0.get()?.clone().end(Frame::Commit))?.or_raise(py)
    }

    fn discard(&self, py: Python<'_>) -> PyResult<()> {
        let ending = self.0.get()?.clone().end(Frame::Discard);
        run(py, async {
            drop(tokio::time::timeout(ABORT_TIMEOUT, ending).await)
        })
    }
}

impl Upload {
    async fn end(self, last: Frame) -> Result<String> {
        // If the upload has failed already, its result says why.
        let _ = self.frames.send(last).await;
        self.result.await
    }
}

//! Opens versions of files, and reads them into Python's memory with one copy.

use crate::buffer::{Unfilled, new_bytes};
use crate::convert::OrRaise;
use crate::runtime::{Owned, run};
use bytes::Bytes;
use dfs_client::limits::{GROUP_BYTES, MIB};
use dfs_client::types::{DfsPath, FileVersion, Kind, ReadLevel, VersionId};
use dfs_client::{Client, Error, Object, ObjectStream, Reason, Result};
use dfs_json::values::parse_etag;
use futures::TryStreamExt;
use parking_lot::Mutex;
use pyo3::buffer::PyBuffer;
use pyo3::prelude::*;
use std::ops::Range;
use tokio::sync::Semaphore;

/// A range up to this size is fetched together with those of other files. A larger one is fetched in
/// parallel pieces anyway.
const SMALL_RANGE_BYTES_MAX: u64 = MIB;

/// A path, and the bounds of a Python slice of its content.
pub type Wanted = (String, Option<i64>, Option<i64>);

/// The result of [`fetch`].
pub enum Fetched {
    Small(Vec<Bytes>),
    Large(Object),
}

/// One version of a file.
#[pyclass(frozen, module = "dfs._native")]
pub struct Reader {
    #[pyo3(get)]
    size: u64,
    #[pyo3(get)]
    etag: String,
    object: Owned<Object>,
    /// Taken during a read, so that a failed or interrupted one leaves nothing behind.
    scan: Owned<Mutex<Option<Scan>>>,
}

/// A run of reads, of which each has started where the previous one ended.
struct Scan {
    consumed: Range<u64>,
    /// The bytes that follow `consumed`: `part`, and then `stream` up to `stream_end`.
    part: Bytes,
    stream: Option<ObjectStream>,
    stream_end: u64,
}

/// Opens a regular file: the version with this ETag or number, or else the current one.
pub async fn open(
    client: &Client,
    path: &str,
    version: Option<u64>,
    etag: Option<&str>,
) -> Result<Object> {
    let path = DfsPath::parse(path)?;
    let objects = client.objects();
    let opening = match etag {
        Some(etag) => objects.open_version(&path, Some(VersionId::ETag(parse_etag(etag)?))),
        None => objects.open(&path, version.map(FileVersion), ReadLevel::Linearizable),
    };
    let object = opening.await?;
    match object.file().kind() {
        Kind::File => Ok(object),
        kind => Err(Reason::NotRegularFile { kind }.at(&path)),
    }
}

/// Opens a file, and reads the wanted range with one of the `permits` if it is small.
pub async fn fetch(client: &Client, wanted: Wanted, permits: &Semaphore) -> Result<Fetched> {
    let (path, start, end) = wanted;
    let object = open(client, &path, None, None).await?;
    let size = object.file().size;
    let offset = |bound: i64| match u64::try_from(bound) {
        Ok(offset) => offset.min(size),
        Err(_) => size.saturating_add_signed(bound),
    };
    let start = start.map_or(0, offset);
    let end = end.map_or(size, offset).max(start);
    if end - start > SMALL_RANGE_BYTES_MAX {
        return Ok(Fetched::Large(object));
    }
    let _permit = permits.acquire().await;
    let parts = object.read(start..end)?.try_collect().await;
    parts.map(Fetched::Small).map_err(content_error)
}

/// Removes the reason, so that no failure to read an open file can mean that it does not exist.
fn content_error(error: Error) -> Error {
    Error {
        reason: None,
        ..error
    }
}

impl Fetched {
    /// Returns `bytes` or a [`Reader`].
    pub fn into_python(self, py: Python<'_>) -> PyResult<Bound<'_, PyAny>> {
        match self {
            Fetched::Large(object) => Ok(Bound::new(py, Reader::new(py, object)?)?.into_any()),
            Fetched::Small(parts) => new_bytes(py, parts.iter().map(Bytes::len).sum(), |to| {
                parts.iter().for_each(|part| to.push(part));
                Ok(())
            }),
        }
    }
}

#[pymethods]
impl Reader {
    /// Returns `prefix`, followed by `count` bytes from `offset`.
    fn read<'py>(
        &self,
        py: Python<'py>,
        prefix: &[u8],
        offset: u64,
        count: usize,
    ) -> PyResult<Bound<'py, PyAny>> {
        new_bytes(py, count.saturating_add(prefix.len()), |to| {
            to.push(prefix);
            self.fill(py, offset, to)
        })
    }

    /// Fills all of `buffer` with the bytes from `offset`.
    fn read_into(&self, py: Python<'_>, offset: u64, buffer: PyBuffer<u8>) -> PyResult<()> {
        self.fill(py, offset, &mut Unfilled::of(&buffer)?)
    }
}

impl Reader {
    pub fn new(py: Python<'_>, object: Object) -> PyResult<Reader> {
        Ok(Reader {
            size: object.file().size,
            etag: object.file().etag().to_string(),
            object: Owned::new(py, object)?,
            scan: Owned::new(py, Mutex::default())?,
        })
    }

    fn fill(&self, py: Python<'_>, offset: u64, to: &mut Unfilled<'_>) -> PyResult<()> {
        let previous = self.scan.get()?.lock().take();
        let continued = previous.filter(|scan| scan.consumed.end == offset);
        let mut scan = continued.unwrap_or_else(|| Scan {
            consumed: offset..offset,
            part: Bytes::new(),
            stream: None,
            stream_end: offset,
        });
        // A scan that stops wastes at most half of what it has used, and a single read nothing.
        let ahead = (offset - scan.consumed.start) / 2;
        let end = offset
            .saturating_add(to.remaining() as u64)
            .saturating_add(ahead);
        // The rest of the last group is fetched anyway, to verify it.
        let end = end
            .min(self.size)
            .next_multiple_of(GROUP_BYTES)
            .min(self.size);
        while to.remaining() > 0 {
            if scan.part.is_empty() {
                scan.receive(py, self.object.get()?, end)?;
            }
            let part = scan.part.split_to(scan.part.len().min(to.remaining()));
            scan.consumed.end += part.len() as u64;
            if part.len() as u64 > GROUP_BYTES {
                py.detach(|| to.push(&part));
            } else {
                to.push(&part);
            }
        }
        *self.scan.get()?.lock() = Some(scan);
        Ok(())
    }
}

impl Scan {
    /// Waits for the next part. If that needs a new stream, it reaches up to `end`.
    fn receive(&mut self, py: Python<'_>, object: &Object, end: u64) -> PyResult<()> {
        let mut stream = match self.stream.take() {
            Some(stream) => stream,
            None => {
                self.stream_end = end;
                object.read(self.consumed.end..end).or_raise(py)?
            }
        };
        let (part, stream) = run(py, async move { (stream.try_next().await, stream) })?;
        let part = part.map_err(content_error).or_raise(py)?;
        let ended = || Error::usage("the read is beyond the end of the file").at(object.path());
        self.part = part.ok_or_else(ended).or_raise(py)?;
        if self.consumed.end + (self.part.len() as u64) < self.stream_end {
            self.stream = Some(stream);
        }
        Ok(())
    }
}

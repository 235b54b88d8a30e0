//! Copies the content or the metadata of one object. An object of up to one range takes one request.
//! The ranges of a larger one are fetched in parallel, and hashed in order while they are uploaded.

use crate::run::Run;
use crate::xml::Listed;
use bytes::Bytes;
use dfs_client::limits::{EMBEDDED_BYTES_MAX, MIB};
use dfs_client::types::{DfsPath, Precondition, ReadLevel, Xattrs};
use dfs_client::{Error, ObjectTarget, Result};
use dfs_gateway_s3::imported::{Verifier, is_metadata, part_count, xattrs_of};
use futures::future::{BoxFuture, ready};
use futures::stream::{self, BoxStream};
use futures::{FutureExt, StreamExt, TryStreamExt};
use http::HeaderMap;
use parking_lot::Mutex;

/// The bytes of one request, which is also the most that a retry fetches again.
const RANGE_BYTES_MAX: u64 = 4 * MIB;
/// Requests in flight for one object.
const REQUESTS_MAX: usize = 8;
/// Ranges that an object holds: those, one that is being hashed, and one that waits for that.
const HELD_RANGES_MAX: u64 = REQUESTS_MAX as u64 + 2;
/// Headers that describe something which a copy lacks.
const NOT_KEPT: [&str; 2] = ["x-amz-missing-meta", "x-amz-website-redirect-location"];

type Body<'a> = BoxStream<'a, Result<Bytes>>;

impl Run<'_> {
    /// Copies an object, and commits it only after its verification.
    pub(crate) fn copy<'s>(
        &'s self,
        object: &'s Listed,
        path: &DfsPath,
        precondition: Precondition,
    ) -> BoxFuture<'s, Result<()>> {
        let target = ObjectTarget {
            bucket: self.target.clone(),
            path: path.clone(),
            precondition,
        };
        Box::pin(async move {
            let size = object.size;
            self.progress.expect(1, size);
            // The number of jobs bounds the small objects, which thus never wait for large ones.
            let mut _memory = None;
            if size > EMBEDDED_BYTES_MAX {
                let held_bytes = size.min(HELD_RANGES_MAX * self.range_bytes());
                _memory = Some(self.memory.acquire(held_bytes).await);
            }
            let first_bytes = size.min(self.range_bytes());
            self.pacer.throttle(first_bytes).await;
            let (head, first) = self.source.read(object, 0..first_bytes).await?.into_parts();
            let mut headers = head.headers;
            let xattrs = self.xattrs_of(object, &headers).await?;
            let sizes = self.part_sizes(object).await?;
            if first_bytes < size {
                headers = self.source.head(object).await?;
            }
            let verifier = Box::new(Verifier::new(&object.etag, &headers, sizes));
            let hashed = Mutex::new(None);
            let body = self.hashing(self.ranges(object, first), verifier, &hashed);
            let mut has_match = false;
            let finish = Box::new(|| {
                let verifier = hashed.lock().take();
                let verifier = verifier.ok_or_else(|| Error::failed("it was not verified"))?;
                let verified = verifier.finish(xattrs);
                let verified = verified.map_err(|error| error.at(self.source.url(&object.key)))?;
                has_match = verified.has_match;
                Ok(verified.attrs)
            });
            let objects = self.client.objects();
            objects
                .import(&target, object.identity(), body, size, finish)
                .await?;
            self.count_copy(object, &headers, has_match || size == 0);
            Ok(())
        })
    }

    /// Returns the headers and tags of an object. It reads one byte, because not all servers count the
    /// tags in the response to a HEAD.
    pub(crate) async fn metadata(&self, object: &Listed) -> Result<Xattrs> {
        let response = self.source.read(object, 0..object.size.min(1)).await?;
        self.xattrs_of(object, response.headers()).await
    }

    /// Returns all extended attributes for the copy at `path`, if its headers or tags are not those
    /// of the object. Compares them only with `-a`.
    pub(crate) async fn changed_xattrs(
        &self,
        object: &Listed,
        path: &DfsPath,
    ) -> Result<Option<Xattrs>> {
        if !self.options.archive {
            return Ok(None);
        }
        let metadata = self.metadata(object).await?;
        let present = self
            .client
            .fs()
            .xattrs(path, ReadLevel::Linearizable)
            .await?;
        let mut wanted = present.clone();
        wanted.0.retain(|name, _| !is_metadata(name));
        wanted.0.extend(metadata.0);
        Ok((wanted != present).then_some(wanted))
    }

    async fn xattrs_of(&self, object: &Listed, headers: &HeaderMap) -> Result<Xattrs> {
        let tags = self.source.tags(&object.key, headers).await?;
        let xattrs = xattrs_of(headers, tags, object.is_marker());
        xattrs.map_err(|error| error.at(self.source.url(&object.key)))
    }

    /// Returns the sizes of the object's parts, or only its own size if they are unknown.
    async fn part_sizes(&self, object: &Listed) -> Result<Vec<u64>> {
        let count = part_count(&object.etag);
        if count < 2 {
            return Ok(vec![object.size]);
        }
        let requests = stream::iter(1..=count).map(|number| self.source.part_size(object, number));
        let mut responses = requests.buffered(REQUESTS_MAX).boxed();
        let mut sizes = Vec::new();
        let mut left = object.size;
        // A server that ignores the number gives the object's size each time.
        while let Some(size) = responses.try_next().await?.flatten()
            && size <= left
        {
            left -= size;
            sizes.push(size);
        }
        let is_complete = left == 0 && sizes.len() == usize::from(count);
        Ok(if is_complete {
            sizes
        } else {
            vec![object.size]
        })
    }

    fn range_bytes(&self) -> u64 {
        let bytes = self.memory.limit_bytes() / HELD_RANGES_MAX;
        let bytes = bytes.min(self.pacer.burst_bytes().unwrap_or(u64::MAX));
        bytes.clamp(EMBEDDED_BYTES_MAX, RANGE_BYTES_MAX)
    }

    /// Returns the content of an object that starts with `first`.
    fn ranges<'s>(&'s self, object: &'s Listed, first: Bytes) -> Body<'s> {
        let range_bytes = self.range_bytes();
        let fetch = move |start: u64| {
            let len = range_bytes.min(object.size - start);
            let source = self.source.clone();
            let pacer = self.pacer.clone();
            let object = object.clone();
            self.source.start(Box::pin(async move {
                pacer.throttle(len).await;
                let response = source.read(&object, start..start + len).await;
                response.map(|response| response.into_body())
            }))
        };
        let starts = (first.len() as u64..object.size).step_by(range_bytes as usize);
        let rest = stream::iter(starts).map(fetch).buffered(REQUESTS_MAX);
        stream::iter([Ok(first)]).chain(rest).boxed()
    }

    /// Passes `body` through `verifier`, and leaves that in `hashed` at the end.
    fn hashing<'s>(
        &'s self,
        body: Body<'s>,
        verifier: Box<Verifier>,
        hashed: &'s Mutex<Option<Box<Verifier>>>,
    ) -> Body<'s> {
        let start = (body, ready(verifier).boxed());
        let pieces = stream::try_unfold(start, move |(mut body, verifier)| async move {
            let piece = body.try_next().await?;
            let verifier = verifier.await;
            let Some(piece) = piece else {
                *hashed.lock() = Some(verifier);
                return Ok(None);
            };
            self.progress.advance(piece.len() as u64);
            Ok(Some((piece.clone(), (body, self.hash(verifier, piece)))))
        });
        pieces.boxed()
    }

    /// Starts to hash a piece; a large one on another thread.
    fn hash(&self, mut verifier: Box<Verifier>, piece: Bytes) -> BoxFuture<'static, Box<Verifier>> {
        let is_small = piece.len() as u64 <= EMBEDDED_BYTES_MAX;
        let update = move || {
            verifier.update(&piece);
            verifier
        };
        if is_small {
            return ready(update()).boxed();
        }
        let env = self.source.env.clone();
        let work = async move { env.run_blocking(update).await };
        self.source.start(work.boxed()).boxed()
    }

    fn count_copy(&self, object: &Listed, headers: &HeaderMap, is_verified: bool) {
        let note = |what: &str| {
            let url = self.source.url(&object.key);
            self.progress
                .note(&format!("{}: {what}", url.escape_debug()));
        };
        let mut report = self.report.lock();
        report.sync.transferred_bytes += object.size;
        if !is_verified {
            report.unverified += 1;
            note("only its length was verified");
        }
        let hold = headers.get("x-amz-object-lock-legal-hold");
        if headers.contains_key("x-amz-object-lock-mode") || hold.is_some_and(|it| it == "ON") {
            report.locks_not_copied += 1;
            note("its retention or legal hold was not copied");
        }
        if let Some(name) = NOT_KEPT.iter().find(|name| headers.contains_key(**name)) {
            report.sync.not_kept.xattrs += 1;
            note(&format!("{name} is not kept"));
        }
    }
}

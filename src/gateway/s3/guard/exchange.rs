//! What the layers around s3s tell each other about one request.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use dfs_client::MemoryPermit;
use dfs_gateway_server::Key as AccessKey;
use dfs_gateway_server::bucket::BucketMeter;
use http::StatusCode;
use parking_lot::Mutex;
use s3s::{HttpResponse, S3Error, S3Result, s3_error};

use crate::body::Payload;
use crate::error::slow_down;

/// Up to this many bytes need no share of the budget. The signed chunks of SDKs are no larger.
const UNRESERVED_BYTES_MAX: u64 = 128 << 10;

/// One request. It travels in the request's extensions.
#[derive(Default)]
pub(crate) struct Exchange {
    /// The value of `x-amz-request-id`.
    pub(crate) id: String,
    /// The name of the S3 operation, once s3s has determined it.
    pub(crate) operation: OnceLock<String>,
    /// The id of the access key that the request claims to be signed with.
    pub(crate) claimed_key: OnceLock<String>,
    /// The counters of the request's bucket, once that is known to exist.
    pub(super) bucket: OnceLock<BucketMeter>,
    /// The bytes of the body that have arrived.
    received_bytes: AtomicU64,
    payload: Payload,
    /// Why the body ended early. s3s would hide the cause.
    failure: Mutex<Option<S3Error>>,
    is_authenticated: AtomicBool,
    is_reading_xml: AtomicBool,
    /// The key that has signed the request, once it has passed the guard.
    key: OnceLock<Arc<AccessKey>>,
    /// Covers what s3s holds: the XML body, or the current signed chunk.
    share: Mutex<Option<MemoryPermit>>,
    /// A copy of the body so far; `None`: no copy is needed.
    copy: Mutex<Option<Vec<u8>>>,
}

impl Exchange {
    pub(crate) fn new(id: String, payload: Payload) -> Exchange {
        Exchange {
            id,
            payload,
            ..Exchange::default()
        }
    }

    pub(super) fn fail(&self, error: S3Error) {
        *self.failure.lock() = Some(error);
    }

    pub(crate) fn take_failure(&self) -> Option<S3Error> {
        self.failure.lock().take()
    }

    pub(crate) fn authenticated(&self) {
        self.is_authenticated.store(true, Ordering::Relaxed);
    }

    /// Returns whether the request's signature is verified.
    pub(crate) fn is_authenticated(&self) -> bool {
        self.is_authenticated.load(Ordering::Relaxed)
    }

    /// Notes that the request has passed the guard. s3s reads an XML body next, if there is one.
    pub(super) fn admitted(&self, key: Option<&Arc<AccessKey>>) {
        if let Some(key) = key {
            self.key.get_or_init(|| key.clone());
        }
        self.is_reading_xml.store(true, Ordering::Relaxed);
    }

    /// Waits until s3s may hold this many bytes, in place of those that it has held so far.
    pub(super) async fn reserve(self: Arc<Self>, bytes: u64) -> S3Result<()> {
        *self.share.lock() = None;
        if bytes > UNRESERVED_BYTES_MAX {
            let Some(key) = self.key.get() else {
                return Err(s3_error!(AccessDenied, "a large body needs a signature"));
            };
            let share = key.reserve(bytes).await;
            *self.share.lock() = Some(share.map_err(|error| slow_down(&error))?);
        }
        Ok(())
    }

    /// Starts a copy of the body, unless there is one. s3s gives an operation only what it knows.
    pub(super) fn keep_copy(&self) {
        self.copy.lock().get_or_insert_default();
    }

    /// Counts the request for its bucket, and has the connection count the body of the response.
    pub(crate) fn count_for_bucket(&self, response: &mut HttpResponse) {
        if let Some(bucket) = self.bucket.get() {
            bucket.record(
                response.status(),
                self.received_bytes.load(Ordering::Relaxed),
            );
            response.extensions_mut().insert(bucket.clone());
        }
    }

    /// Counts the next bytes of the body, and adds them to its copy, if there is one.
    pub(super) fn received(&self, bytes: &[u8]) {
        self.received_bytes
            .fetch_add(bytes.len() as u64, Ordering::Relaxed);
        if let Some(copy) = &mut *self.copy.lock() {
            copy.extend_from_slice(bytes);
        }
    }

    /// Returns the copy of the body; empty if none was kept.
    pub(crate) fn take_copy(&self) -> Vec<u8> {
        self.copy.lock().take().unwrap_or_default()
    }

    /// Notes that s3s has handed the request to its operation.
    pub(crate) fn dispatched(&self) {
        self.is_reading_xml.store(false, Ordering::Relaxed);
    }

    /// Returns the error to send in place of a response with this status, if there is a better one.
    pub(crate) fn cause_of(&self, status: StatusCode) -> Option<S3Error> {
        if status.is_success() {
            return None;
        }
        // s3s calls an XML body that contradicts its signature an internal error.
        let is_rejected = status == StatusCode::INTERNAL_SERVER_ERROR
            && self.is_reading_xml.load(Ordering::Relaxed);
        let failure = self.take_failure();
        failure.or_else(|| is_rejected.then(|| self.payload.rejected()))
    }
}

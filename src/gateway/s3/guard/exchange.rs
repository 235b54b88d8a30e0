//! What the layers around s3s tell each other about one request.

use std::sync::atomic::{AtomicBool, Ordering};

use http::StatusCode;
use parking_lot::Mutex;
use s3s::S3Error;

use crate::body::Payload;

/// One request. It travels in the request's extensions.
pub(crate) struct Exchange {
    /// The value of `x-amz-request-id`.
    pub(crate) id: String,
    payload: Payload,
    /// Why the body ended early. s3s would hide the cause.
    failure: Mutex<Option<S3Error>>,
    is_authenticated: AtomicBool,
    is_reading_xml: AtomicBool,
}

impl Exchange {
    pub(crate) fn new(number: u64, payload: Payload) -> Exchange {
        Exchange {
            id: format!("{number:016X}"),
            payload,
            failure: Mutex::new(None),
            is_authenticated: AtomicBool::new(false),
            is_reading_xml: AtomicBool::new(false),
        }
    }

    pub(super) fn fail(&self, error: S3Error) {
        *self.failure.lock() = Some(error);
    }

    pub(super) fn take_failure(&self) -> Option<S3Error> {
        self.failure.lock().take()
    }

    pub(super) fn authenticated(&self) {
        self.is_authenticated.store(true, Ordering::Relaxed);
    }

    /// Returns whether s3s has accepted the request's signature.
    pub(crate) fn is_authenticated(&self) -> bool {
        self.is_authenticated.load(Ordering::Relaxed)
    }

    /// Notes that the request has passed the guard. s3s reads an XML body next, if there is one.
    pub(super) fn admitted(&self) {
        self.is_reading_xml.store(true, Ordering::Relaxed);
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

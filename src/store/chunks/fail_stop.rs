//! Fail-stop handling for the chunk store; every failed write or sync goes through it. Lack of
//! space is an ordinary error. Any other failure leaves the disk state unknown and stops the
//! store. In the data directory, that stops the process.

use crate::OnFatal;
use dfs_core::error::{Code, Error, Result};
use std::io;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};

pub(super) struct FailStop {
    on_fatal: OnFatal,
    stopped: AtomicBool,
}

impl FailStop {
    pub fn new(on_fatal: OnFatal) -> Self {
        FailStop {
            on_fatal,
            stopped: AtomicBool::new(false),
        }
    }

    /// Checks that the store is still running.
    ///
    /// # Errors
    /// `unavailable` after a write or sync has failed.
    pub fn check(&self) -> Result<()> {
        if self.stopped.load(Ordering::Acquire) {
            return Err(
                Error::unavailable("the chunk store has stopped (a sync failed)")
                    .hint("check the disk, then restart the node"),
            );
        }
        Ok(())
    }

    /// Handles a failed write, sync or rename and returns the caller's error. Stops the store
    /// unless the disk is only full.
    pub fn failed_write(&self, verb: &str, path: &Path, source: &io::Error) -> Error {
        let mut error = Error::io(verb, path, source);
        if error.code == Code::NoSpace {
            return error.hint("free space on this disk or add nodes");
        }
        error.code = Code::Failed;
        self.fatal(verb, error)
    }

    /// Stops the store and calls the fatal hook once. Returns the error if the hook returns.
    pub fn fatal(&self, verb: &str, error: Error) -> Error {
        if !self.stopped.swap(true, Ordering::AcqRel) {
            (self.on_fatal)(&format!("chunk store, {verb}"), &error);
        }
        error
    }
}

//! The Python memory that a read fills without holding the GIL.

// PyO3's safe functions would first zero a new object, and would hold the GIL while they copy.
#![allow(unsafe_code)]

use pyo3::buffer::PyBuffer;
use pyo3::exceptions::{PyMemoryError, PyTypeError};
use pyo3::ffi;
use pyo3::prelude::*;
use rustix::mm::{Advice, madvise};
use std::marker::PhantomData;

/// The size of a huge page with pages of 4 KiB, and a multiple of every ordinary page size.
const HUGE_PAGE_BYTES: usize = 2 << 20;
/// glibc maps an object of this size separately, so advice for it affects no other.
const HUGE_OBJECT_BYTES_MIN: usize = 32 << 20;

/// The part of a Python object that is still to be written.
pub struct Unfilled<'a> {
    next: *mut u8,
    bytes: usize,
    object: PhantomData<&'a ()>,
}

// SAFETY: the memory stays allocated for `'a`, and writing it needs no particular thread.
unsafe impl Send for Unfilled<'_> {}

impl<'a> Unfilled<'a> {
    pub fn of(buffer: &'a PyBuffer<u8>) -> PyResult<Unfilled<'a>> {
        if buffer.readonly() || !buffer.is_c_contiguous() {
            return Err(PyTypeError::new_err(
                "the buffer must be writable and contiguous",
            ));
        }
        Ok(Unfilled {
            next: buffer.buf_ptr().cast(),
            bytes: buffer.len_bytes(),
            object: PhantomData,
        })
    }

    pub fn remaining(&self) -> usize {
        self.bytes
    }

    pub fn push(&mut self, part: &[u8]) {
        assert!(part.len() <= self.bytes, "the part fits");
        // SAFETY: `bytes` bytes from `next` are writable, and an immutable slice cannot overlap them.
        unsafe {
            self.next
                .copy_from_nonoverlapping(part.as_ptr(), part.len());
            self.next = self.next.add(part.len());
        }
        self.bytes -= part.len();
    }

    /// Saves a page fault for every 4 KiB of a large new object.
    fn ask_for_huge_pages(&self) {
        if self.bytes >= HUGE_OBJECT_BYTES_MIN {
            let skipped = self.next.addr().next_multiple_of(HUGE_PAGE_BYTES) - self.next.addr();
            let bytes = (self.bytes - skipped) / HUGE_PAGE_BYTES * HUGE_PAGE_BYTES;
            // SAFETY: the range is inside the object, and this advice changes no content.
            let _ = unsafe { madvise(self.next.add(skipped).cast(), bytes, Advice::LinuxHugepage) };
        }
    }
}

/// Returns a new `bytes` object of this length. `fill` must write all of it, or fail.
pub fn new_bytes<'py>(
    py: Python<'py>,
    bytes: usize,
    fill: impl FnOnce(&mut Unfilled<'_>) -> PyResult<()>,
) -> PyResult<Bound<'py, PyAny>> {
    let size = isize::try_from(bytes).map_err(|_| PyMemoryError::new_err(()))?;
    // SAFETY: without a source, the function returns a new reference to an object that its creator
    // may write, or null with an exception.
    let object = unsafe {
        Bound::from_owned_ptr_or_err(py, ffi::PyBytes_FromStringAndSize(std::ptr::null(), size))?
    };
    let mut unfilled = Unfilled {
        // SAFETY: it is a live `bytes` object.
        next: unsafe { ffi::PyBytes_AsString(object.as_ptr()) }.cast(),
        bytes,
        object: PhantomData,
    };
    unfilled.ask_for_huge_pages();
    fill(&mut unfilled)?;
    assert_eq!(unfilled.bytes, 0, "Python sees no uninitialised memory");
    Ok(object)
}

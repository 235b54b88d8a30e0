//! System calls on one open file, for `RealDisk`. They block, so only the disk threads call them.
//! The client also uses the page cache hints for its local files.

#![allow(
    unsafe_code,
    reason = "calls sync_file_range and sysconf, and reads into uninitialized memory"
)]

use crate::disk::WRITE_ALIGN;
use bytes::Bytes;
use rustix::buffer::spare_capacity;
use rustix::fs::{Advice, FallocateFlags};
use rustix::io::Errno;
use std::fs::{File, OpenOptions};
use std::io::{self, ErrorKind, IoSlice};
use std::num::NonZeroU64;
use std::ops::Range;
use std::os::fd::AsRawFd;
use std::os::unix::fs::OpenOptionsExt;

/// Maximum number of buffers in one `pwritev` (Linux `IOV_MAX`).
const PARTS_MAX: usize = 1_024;
/// A longer read is first clamped to the file's length, so that a bogus length is not allocated.
const UNCHECKED_READ_MAX: usize = 1 << 20;
/// Linux silently cuts a request for read-ahead to a limit of the device. This is its default.
const READ_AHEAD_STEP_BYTES: usize = 128 << 10;
/// Source buffer for writing zeros.
static ZEROS: [u8; 64 << 10] = [0; 64 << 10];
/// Zero buffers per system call: 1 MiB in total.
const ZERO_PARTS: usize = 16;

/// Reads up to `len` bytes at `offset`; fewer only at the end of the file.
pub fn read(file: &File, offset: u64, len: usize) -> io::Result<Bytes> {
    let len = plausible_len(file, offset, len)?;
    let mut out = Vec::with_capacity(len);
    while out.len() < len {
        let at = offset_after(offset, out.len())?;
        match rustix::io::pread(file, spare_capacity(&mut out), at) {
            Ok(0) => break,
            Ok(_) | Err(rustix::io::Errno::INTR) => {}
            Err(error) => return Err(error.into()),
        }
    }
    // The buffer's capacity may exceed `len`, so more may have been read.
    out.truncate(len);
    Ok(Bytes::from(out))
}

/// Like [`read`] with `O_DIRECT`, which neither uses nor fills the page cache. Returns `None` if the
/// file system cannot do that.
pub fn read_direct(file: &File, offset: u64, len: usize) -> io::Result<Option<Bytes>> {
    let len = plausible_len(file, offset, len)?;
    // Opening costs microseconds, and a cached descriptor would double the open files.
    let Some(direct) = reopen_direct(file, OpenOptions::new().read(true)) else {
        return Ok(None);
    };
    let skipped = (offset % WRITE_ALIGN as u64) as usize;
    let blocks_len = (skipped + len).next_multiple_of(WRITE_ALIGN);
    let mut out = Vec::<u8>::with_capacity(blocks_len + WRITE_ALIGN);
    let start = out.as_ptr().align_offset(WRITE_ALIGN);
    out.resize(start, 0);
    let blocks = &mut out.spare_capacity_mut()[..blocks_len];
    let read_len = match rustix::io::pread(&direct, blocks, offset - skipped as u64) {
        Ok((read, _)) => read.len(),
        // The page cache must not hide a bad sector.
        Err(error @ (Errno::IO | Errno::NODATA | Errno::ILSEQ)) => return Err(error.into()),
        Err(_) => return Ok(None),
    };
    // The file ends or the read was interrupted, which an ordinary read tells apart.
    if read_len < skipped + len {
        return Ok(None);
    }
    // SAFETY: the kernel has written `read_len` bytes after the first `start`, which are zeros.
    unsafe { out.set_len(start + skipped + len) };
    Ok(Some(Bytes::from(out).slice(start + skipped..)))
}

fn plausible_len(file: &File, offset: u64, len: usize) -> io::Result<usize> {
    if len <= UNCHECKED_READ_MAX {
        return Ok(len);
    }
    let left = file.metadata()?.len().saturating_sub(offset);
    Ok(len.min(usize::try_from(left).unwrap_or(usize::MAX)))
}

/// Starts reads into the page cache for the pages of a range that are not there. Only a hint.
pub fn read_ahead(file: &File, range: Range<u64>) {
    // Whole pages, because the limit counts them.
    let start = range.start - range.start % WRITE_ALIGN as u64;
    for at in (start..range.end).step_by(READ_AHEAD_STEP_BYTES) {
        let len = NonZeroU64::new((range.end - at).min(READ_AHEAD_STEP_BYTES as u64));
        let _ = rustix::fs::fadvise(file, at, len, Advice::WillNeed);
    }
}

/// Writes all parts consecutively and returns the end offset.
pub fn write(file: &File, offset: u64, parts: &[Bytes]) -> io::Result<u64> {
    let mut at = offset;
    for parts in parts.chunks(PARTS_MAX) {
        let mut slices: Vec<IoSlice<'_>> = parts.iter().map(|part| IoSlice::new(part)).collect();
        at = write_slices(file, at, &mut slices)?;
    }
    Ok(at)
}

/// Returns true if the write is aligned for direct I/O, and so shares no page with another write.
/// Some arm64 kernels have pages of 16 or 64 KiB.
pub fn is_aligned(offset: u64, parts: &[Bytes]) -> bool {
    // SAFETY: the call only returns a constant of the process.
    let page_bytes = unsafe { libc::sysconf(libc::_SC_PAGESIZE) };
    let unit = WRITE_ALIGN.max(usize::try_from(page_bytes).unwrap_or(0));
    let part = |part: &Bytes| {
        (part.as_ptr() as usize).is_multiple_of(WRITE_ALIGN) && part.len().is_multiple_of(unit)
    };
    offset.is_multiple_of(unit as u64) && parts.iter().all(part)
}

/// Reopens the file with `O_DIRECT`; `None` if that is not supported. Direct and buffered writes
/// may be mixed as long as they touch different pages.
pub fn reopen_direct(file: &File, options: &mut OpenOptions) -> Option<File> {
    let path = format!("/proc/self/fd/{}", file.as_raw_fd());
    options.custom_flags(libc::O_DIRECT).open(path).ok()
}

/// Starts writeback of a range, which would otherwise wait for the sync. Only a hint: the sync
/// reports any error.
pub fn begin_writeback(file: &File, from: u64, to: u64) {
    let range = (i64::try_from(from), i64::try_from(to.saturating_sub(from)));
    let (Ok(from), Ok(len)) = range else {
        return;
    };
    // SAFETY: the descriptor is open as long as `file` is borrowed, and the call touches no memory.
    // Without one of its wait flags, it does not consume an error that a later fdatasync must
    // report.
    let _ =
        unsafe { libc::sync_file_range(file.as_raw_fd(), from, len, libc::SYNC_FILE_RANGE_WRITE) };
}

/// Lets the kernel drop the clean pages of a range from the page cache. Only a hint.
///
/// A long stream through the page cache allocates fresh pages and evicts data that others need. In
/// a virtual machine, a fresh page from the host costs up to eight times as much as a reused one.
pub fn drop_cache(file: &File, from: u64, to: u64) {
    if let Some(len) = NonZeroU64::new(to.saturating_sub(from)) {
        let _ = rustix::fs::fadvise(file, from, Some(len), Advice::DontNeed);
    }
}

/// Writes zeros over a range.
pub fn zero(file: &File, offset: u64, len: u64) -> io::Result<()> {
    let end = end_of(offset, len)?;
    let mut at = offset;
    while at < end {
        let mut slices = Vec::with_capacity(ZERO_PARTS);
        let mut left = end - at;
        while left > 0 && slices.len() < ZERO_PARTS {
            let size = left.min(ZEROS.len() as u64);
            // At most `ZEROS.len()`, so it fits.
            slices.push(IoSlice::new(&ZEROS[..size as usize]));
            left -= size;
        }
        at = write_slices(file, at, &mut slices)?;
    }
    Ok(())
}

/// Allocates `len` bytes after the file's `end`. Writes zeros if the file system lacks fallocate.
pub fn allocate(file: &File, end: u64, len: u64) -> io::Result<()> {
    if len == 0 {
        return Ok(());
    }
    let allocation = || rustix::fs::fallocate(file, FallocateFlags::empty(), end, len);
    match rustix::io::retry_on_intr(allocation) {
        Err(Errno::OPNOTSUPP | Errno::NOSYS) => zero(file, end, len),
        allocation => Ok(allocation?),
    }
}

/// Writes all slices and returns the end offset.
fn write_slices(file: &File, offset: u64, mut slices: &mut [IoSlice<'_>]) -> io::Result<u64> {
    let mut at = offset;
    // Skip leading empty slices, which would look like a zero-length write.
    IoSlice::advance_slices(&mut slices, 0);
    while !slices.is_empty() {
        match rustix::io::pwritev(file, slices, at) {
            Ok(0) => return Err(io::Error::new(ErrorKind::WriteZero, "wrote nothing")),
            Ok(count) => {
                at = offset_after(at, count)?;
                IoSlice::advance_slices(&mut slices, count);
            }
            Err(rustix::io::Errno::INTR) => {}
            Err(error) => return Err(error.into()),
        }
    }
    Ok(at)
}

fn offset_after(offset: u64, count: usize) -> io::Result<u64> {
    end_of(offset, count as u64)
}

fn end_of(offset: u64, len: u64) -> io::Result<u64> {
    offset.checked_add(len).ok_or_else(|| {
        io::Error::new(
            ErrorKind::InvalidInput,
            format!("offset {offset} and length {len} are out of range"),
        )
    })
}

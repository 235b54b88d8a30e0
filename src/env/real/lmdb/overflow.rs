//! Checks the header of a long value's pages before LMDB frees them. Used by `LmdbEngine`.
//!
//! LMDB reads a long value without a look at that header, but frees as many pages as it says. After
//! a sector was overwritten, a deletion would thus hand out pages that are in use.

use crate::real::lmdb::pages::{HEADER_BYTES, NODE_BYTES, OVERFLOW, u16_at, u32_at};

/// Returns whether a value is too long for a leaf, which must hold two nodes and their offsets
/// (`me_nodemax` in LMDB).
pub(super) fn is_long(key: &[u8], value: &[u8], page_bytes: usize) -> bool {
    NODE_BYTES + key.len() + value.len() > (page_bytes - HEADER_BYTES) / 2 - size_of::<u16>()
}

/// Returns whether the header of a long value, as LMDB has returned it, has the right number of pages.
pub(super) fn is_safe_to_free(key: &[u8], value: &[u8], page_bytes: usize) -> bool {
    assert!(is_long(key, value, page_bytes));
    // SAFETY: the value follows the header of its first page, in the map or in LMDB's copy of a dirty
    // page. If a corrupt leaf claims such a length, the leaf's own header precedes it.
    let header = unsafe {
        let start = value.as_ptr().sub(HEADER_BYTES);
        start.cast::<[u8; HEADER_BYTES]>().read_unaligned()
    };
    let pages = (HEADER_BYTES + value.len()).div_ceil(page_bytes);
    let flags = u16_at(&header, 10).unwrap_or_default();
    let stored_pages = u32_at(&header, 12).unwrap_or_default() as usize;
    // A dirty page has further flags.
    flags & 0xf == OVERFLOW && stored_pages == pages
}

#[cfg(test)]
mod tests {
    use crate::engine::{KvEngine, KvOp};
    use crate::real::lmdb::LmdbEngine;
    use dfs_core::error::Code;

    #[test]
    fn a_long_value_with_a_corrupt_page_count_is_not_freed() {
        let dir = tempfile::tempdir().unwrap();
        let put = |key: &'static str, len| KvOp::Put(key.into(), vec![7; len].into());
        let engine = LmdbEngine::open(dir.path(), 1 << 20).unwrap();
        engine.commit(vec![put("first", 70_000)]).unwrap();
        let rewritten = vec![
            put("second", 140_000),
            put("second", 70_000),
            put("second", 70_000),
        ];
        engine.commit(rewritten).unwrap();
        engine.commit(vec![KvOp::Delete("second".into())]).unwrap();
        drop(engine);
        let data = dir.path().join("data.mdb");
        let mut bytes = std::fs::read(&data).unwrap();
        let first = bytes.windows(64).position(|it| it == [7; 64]).unwrap();
        bytes[first - 4] ^= 0x40;
        std::fs::write(&data, bytes).unwrap();
        let engine = LmdbEngine::open(dir.path(), 1 << 20).unwrap();
        let error = engine.commit(vec![KvOp::Delete("first".into())]);
        assert_eq!(error.unwrap_err().code, Code::Corrupt);
        // The engine stays usable, and a value of any length around the limit can be replaced.
        for len in 2_020..2_040 {
            engine.commit(vec![put("third", len)]).unwrap();
        }
    }
}

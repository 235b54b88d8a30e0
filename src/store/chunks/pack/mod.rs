//! Packs: append-only files that hold most fragments. `files` opens, creates and reads them, and
//! `scan` iterates over the records of one. Records are appended by `background::appender`,
//! and `ops` are its requests. `record` encodes and verifies one record.

pub(super) mod files;
pub(super) mod ops;
pub(super) mod record;
pub(super) mod scan;

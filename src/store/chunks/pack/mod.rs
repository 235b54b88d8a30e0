//! Packs: append-only files that hold the small chunks. `files` opens, creates and reads them, and
//! `scan` iterates over the records of one. Records are appended by `background::appender`,
//! and `ops` are its requests. `record` compresses and verifies the data of one record, and
//! `ranges` reads parts of a record with an outboard.

pub(super) mod files;
pub(super) mod ops;
pub(super) mod ranges;
pub(super) mod record;
pub(super) mod scan;

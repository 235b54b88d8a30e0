//! Tests the namespace through its commands: one file per feature, random histories against a
//! model, a golden history, and golden bytes of the stored formats.

mod access;
mod attrs;
mod content_support;
mod corruption;
mod files;
mod golden;
mod lease_support;
mod leases;
mod listings;
mod maintenance;
mod model;
mod namespace;
mod objects;
mod pages;
mod posix;
mod range_locks;
mod read_access;
mod readers;
mod sessions;
mod shards;
mod uploads;
mod versioning;

//! Tests the namespace through its commands: one file per feature, random histories against a
//! model, and golden bytes of the stored formats.

mod attrs;
mod content_support;
mod corruption;
mod files;
mod golden;
mod listings;
mod maintenance;
mod model;
mod namespace;
mod pages;
mod readers;
mod sessions;
mod shards;
mod uploads;

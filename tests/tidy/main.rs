//! Project rules that the compiler does not check: crate layers, import cycles, file sizes, module
//! comments, vocabulary, and no branching on messages. CONTRIBUTING.md explains them.

mod docs;
mod files;
mod imports;
mod json;
mod messages;
mod sources;
mod words;

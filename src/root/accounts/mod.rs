//! Pure: applies the root group's commands about users and their credentials.
//!
//! - `users`: users and groups
//! - `tokens`: join tokens and ticket keys
//! - `keys`: access keys

mod keys;
mod tokens;
mod users;

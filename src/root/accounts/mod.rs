//! Pure: applies the root group's commands about users and their credentials.
//!
//! - `users`: users and groups
//! - `bindings`: the users who sign in through a provider
//! - `tokens`: join tokens and ticket keys
//! - `keys`: access keys
//! - `identities`: the logins of users, and their revocation
//! - `providers`: OpenID Connect providers
//! - `attachments`: the volumes that hosts may use

pub(crate) mod attachments;
mod bindings;
pub(crate) mod identities;
mod keys;
mod providers;
mod tokens;
mod users;

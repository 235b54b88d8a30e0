//! POSIX access control lists, as in acl(5). `permissions` evaluates them.
//!
//! An access ACL has two forms. The *complete* one is what users and Linux see. The *stored* one lacks
//! the entries that the mode holds. A default ACL is always complete.
//!
//! - `list`: the entries, their validation, and the conversion between the two forms.
//! - `pair`: the two ACLs of an entry, and their inheritance.
//! - `change`: what a request asks for.
//! - `xattr`, `text`: the encoding of Linux, and the notation of setfacl(1).

mod change;
mod list;
mod pair;
mod text;
mod xattr;

pub use change::{AclChange, AclChanges, AclEdit};
pub use list::{AccessAcl, Acl, AclEntry, AclKind, AclTag, DefaultAcl};
pub use pair::Acls;
pub use text::{AclClause, rights_text};

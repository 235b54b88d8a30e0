//! Attributes as the mount keeps them (`stat`), and the users and groups that they name (`ids`).

mod ids;
mod stat;

pub use ids::{Ids, Rights};
pub use stat::{Stat, device, system_time};

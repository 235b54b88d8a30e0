//! Tests of repositories on a simulated disk, with trees that need no cluster.

mod corruption;
mod faults;
mod formats;
mod histories;
mod host;
mod hostile;
mod locks;
mod pruning;

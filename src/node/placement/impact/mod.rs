//! What a change of the nodes would move and put at risk. One calculation serves the dry runs of
//! `dfs node drain`, `rm` and `weight`, and `dfs node ok-to-stop`.
//!
//! - `collect`: asks the nodes for their state, and runs the calculation.
//! - `survey`: that state, and the change that is applied to it.
//! - `risk`: the state right after the change; `moves`: what the cluster then copies.

mod collect;
mod moves;
mod risk;
mod survey;
#[cfg(test)]
mod tests;

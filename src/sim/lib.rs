//! Deterministic simulation of entire clusters on one thread, from one seed. The real node and
//! client code runs on a simulated network, clock and disk. Tests only.
//!
//! ```text
//! driver ─ the phases of one run, whose state is in `run`; `task` runs one step of them
//!  ├─ inject ─ nemesis      fault schedule, operator, garbage traffic
//!  ├─ workload              clients at work; records the history
//!  ├─ invariants ─ checker  is the history linearizable?
//!  ├─ disaster              the last phase of some runs: a lost quorum and its recovery
//!  └─ harness               cluster ─ process ─ host (disk, clocks, incarnations)
//!                                   └ world (time) ─ network ─ socket (for quinn)
//! scenarios ─ directed tests of one fault each, on the same harness
//! ```
//! # Determinism
//! The seed determines everything. Time advances in steps of one millisecond once all hosts are
//! idle, all randomness comes from seeded generators, and nothing runs on another thread. Code that
//! uses the system's randomness (TLS, QUIC ids, hash maps, tokio) gets a seeded replacement. tokio
//! seeds each runtime from a per-process counter, so every run needs its own process. The trace
//! shows where two runs of a seed diverge.
//!
//! # Why not an existing simulator
//! In `turmoil` all hosts share one clock rate and none can be paused, so it cannot simulate clock
//! drift or SIGSTOP. The rest of what it offers, a step loop and datagrams with latency, is small
//! enough to implement here.

#![cfg(test)]

mod checker;
mod disaster;
mod driver;
mod harness;
mod inject;
mod invariants;
mod nemesis;
mod run;
mod scenarios;
mod task;
mod tests;
mod workload;

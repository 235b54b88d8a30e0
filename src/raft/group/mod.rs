//! `RaftGroup`, one replica of one group. `replica` defines it, and most other files add the
//! methods for one concern.
//!
//! | file | contents |
//! |---|---|
//! | `replica` | the fields, status, read barriers and shutdown |
//! | `start` | starts a replica on its log and state machine |
//! | `propose` | proposes commands |
//! | `barrier` | lets readers share a lease check or ReadIndex round |
//! | `follower_read`, `follower_read_state` | read barriers on followers; the requests that readers share |
//! | `receive` | handles messages from other replicas |
//! | `snapshot` | receives snapshots, and reports on those being sent |
//! | `heartbeat` | the timer task, which sends a leader's heartbeats |
//! | `election`, `election_state` | detects a failed leader, campaigns and votes; the state that this keeps |
//! | `check_quorum` | stops the heartbeats of a leader that reaches no quorum |
//! | `leadership` | checks, awaits and transfers leadership |
//! | `eligibility` | keeps a replica on a faulty node from leading |
//! | `members` | membership queries and changes |
//! | `purge`, `compaction` | purges the log; decides how much of it other replicas still need |
//! | `quiesce`, `quiesce_state` | quiesces idle groups; the state that this keeps |

pub(crate) mod barrier;
mod check_quorum;
pub(crate) mod compaction;
mod election;
pub(crate) mod election_state;
mod eligibility;
mod follower_read;
mod follower_read_state;
mod heartbeat;
mod leadership;
mod members;
mod propose;
mod purge;
mod quiesce;
mod quiesce_state;
mod receive;
pub(crate) mod replica;
mod snapshot;
mod start;

//! The sending side of a replica: openraft's network traits on a `PeerTransport`.
//!
//! | file | contents |
//! |---|---|
//! | `client` | the client for one other replica: appends, votes, leadership transfers |
//! | `snapshot` | offers, builds and sends a snapshot, with backoff |
//! | `commits` | coalesces commit notifications |
//! | `thrifty` | batches the entries for followers that the quorum does not need |
//! | `read_index` | lets a ReadIndex round overtake periodic heartbeats |
//! | `votes` | the vote requests that a candidate is waiting for |
//! | `progress` | snapshots in flight, and replicas that lost acknowledged entries |

pub(crate) mod client;
mod commits;
pub(crate) mod progress;
pub(crate) mod read_index;
mod snapshot;
pub(crate) mod thrifty;
mod votes;

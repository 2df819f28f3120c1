//! A Raft-replicated, ordered key-value store with revisions, history and consistent snapshots. One
//! Raft group orders all writes, and acknowledges a write only when a quorum has it on disk. Keys
//! and recent changes are in memory. So are values, up to a budget; the rest are read from
//! checkpoint files.
//!
//! The store knows nothing about tasks, kinds or schemas: keys and values are bytes and
//! preconditions are revisions, so an old log replays after any change to higher layers. `apply`
//! depends only on the log, never on a clock or randomness. Checkpoints speed up restarts and hold
//! values that do not fit in memory. They are never the only copy.
//!
//! Start with `txn.rs` (the only kind of write), then `slot.rs` and `state.rs` (how a log entry is
//! applied), and `history.rs` and `snapshot.rs` (what readers see). `edge/` has everything that
//! touches disk, network, time or the runtime. The rest of Stoa uses `edge/handle.rs`.
//!
//! Tests: table tests for the pure parts, openraft's storage conformance suite for the log, and
//! corruption tests for the state files. `tests/cluster` kills, wipes and rejoins replicas over
//! real TLS.

// `edge/tests` shares test support with `tests/cluster`, which refers to this crate by name.
#[cfg(test)]
extern crate self as stoa_store;

// In reading order.
mod item;

mod txn;

mod command;
mod dedupe;
mod digest;
mod growth;
mod slot;
mod state;
mod values;

mod history;
mod recent_keys;
mod scope_sizes;
mod snapshot;

mod divergence;
mod image;
mod leader_choice;
mod memory;
mod progress;
mod reach;
mod split;

mod archive;
mod wal;

mod raft;
mod wire;

mod error;
pub mod faults;
mod health;
mod member;
mod membership_plan;
mod membership_refusal;

mod edge;

pub use edge::backup;
pub use edge::handle::{ChangeCursor, LeaderHandler, ReplicatedStore, Service};
pub use edge::options::{Options, PEER_SERVER_NAME, PeerTls, StoreBootstrap, StoreLimits};
pub use error::{StartError, TooNew, TxnError};
pub use faults::Faults;
pub use health::StoreHealthCheck;
pub use history::{Compacted, HistoryRecord, KeyChange};
pub use item::{KvItem, NodeId, Revision};
pub use leader_choice::{ClockAgreement, ControllerState, LeadershipObstacles};
pub use member::{NewMember, RaftLeadership, RaftMember, RaftRole, Reachability, ReplicaStatus};
pub use membership_refusal::{MembershipRefusal, VoterShortfall};
pub use memory::MemoryStore;
pub use snapshot::StoreView;
pub use split::{ResolveError, SplitSide, UndecidedSplit};
pub use txn::{Txn, TxnGuard, TxnOp, TxnOutcome};

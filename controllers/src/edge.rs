//! The I/O layer: watches, transactions, the clock and the timer. It makes no decisions.

mod clock;
mod expire;
mod fence;
mod heartbeats;
mod metadata_watch;
mod purge_namespace;
mod reviews;
mod send;
mod service;
mod watch;

pub use reviews::ReviewInbox;
pub use service::{Error, Options, Service};

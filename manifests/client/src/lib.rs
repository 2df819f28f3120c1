//! The API client shared by controllers, agents and the CLI.
//!
//! A client pins the cluster CA (`pin.rs`), joins with a token (`edge/join.rs`), fails over between
//! servers (`servers.rs`), retries a transaction until its outcome is known (`transaction.rs`), and
//! lists and watches objects (`list_watch.rs`). When TLS rejects a certificate as expired or not
//! yet valid, the error points to clock skew (`clock.rs`). `channel.rs` and `edge/socket.rs` carry
//! the streams of exec, attach and port-forward. Components also share the copy of watched objects
//! (`reflector.rs`, `index.rs`), the recording of Events (`recorder.rs`), the token bucket
//! (`rate_limit.rs`), and HTTP/1.1 over a given stream (`edge/dialler.rs`).
//!
//! The crate uses only the wire API: it links neither the API server nor the store, and has no
//! logic about kinds other than Event.
//!
//! **Stable** between releases are [`submit`], [`submit_as`], [`TransactionOutcome`], [`FailureStatus`],
//! [`Backoff`], [`transaction::PATH`] and [`rate_limit`]. The rest is public for Stoa's own crates.
//!
//! Start reading at `transaction.rs` and `list_watch.rs`. Everything outside `edge/` is pure and
//! has table tests. `edge/` is tested over real connections to small servers.
#![cfg_attr(
    test,
    allow(clippy::unwrap_used, reason = "a test's unwrap is its assertion")
)]

mod error;

pub mod clock;

pub mod transaction;

pub mod list_watch;

mod raw_objects;

#[doc(hidden)]
pub mod list_decoder;

mod path;

pub mod reflector;

pub mod index;

pub mod recorder;

pub mod rate_limit;

mod servers;

pub mod kubeconfig;

pub mod pin;

pub mod proxy;

mod backoff;

pub mod channel;

pub mod edge;

pub use backoff::Backoff;
pub use edge::ambient::random_u64;
pub use edge::api::{Api, request};
pub use edge::connect::{RequestRouting, connect, connect_with};
pub use edge::join::{JoinError, join};
pub use edge::list_watch::ListWatcher;
pub use edge::objects::{ObjectSource, ObjectWatcher};
pub use edge::servers::SharedServerList;
pub use edge::submit::{submit, submit_as};
pub use error::{ApiRequestError, FailureStatus, error_chain};
pub use list_watch::ListWatchUpdate;
pub use path::path_segment;
pub use raw_objects::split_event;
pub use reflector::Reflector;
pub use transaction::TransactionOutcome;

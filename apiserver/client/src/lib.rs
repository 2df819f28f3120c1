//! What a client of Stoa needs beyond `kube`: transactions that are safe to retry, backoff and rate limits.
//!
//! ```no_run
//! use stoa_client::transaction::PATH;
//! use stoa_client::{Backoff, TransactionOutcome, submit};
//! use stoa_manifests::bundle::{Transaction, TransactionOperation};
//!
//! /// Applies all the operations or none, and retries until the outcome is known.
//! async fn apply(client: &kube::Client, operations: Vec<TransactionOperation>) {
//!     let transaction = Transaction::new(Vec::new(), operations);
//!     let backoff = Backoff::exponential(10, 1_000);
//!     match submit(client, PATH, transaction, backoff, |_| true).await {
//!         TransactionOutcome::Applied(_) => println!("applied"),
//!         TransactionOutcome::Rejected(status) => println!("rejected: {status}"),
//!         TransactionOutcome::Unknown(_) => println!("it may have been applied"),
//!     }
//! }
//! ```
//!
//! **Stable** between releases are [`submit`], [`submit_as`], [`TransactionOutcome`], [`FailureStatus`],
//! [`Backoff`], [`transaction::PATH`] and [`rate_limit`]. Hidden items are public for Stoa's own crates.
//!
//! The crate uses only the wire API: it links neither the API server nor the store, and has no
//! logic about kinds other than Event.

// A client pins the cluster CA (`pin.rs`), joins with a token (`edge/join.rs`), fails over between
// servers (`servers.rs`), retries a transaction until its outcome is known (`transaction.rs`), and
// lists and watches objects (`list_watch.rs`). When TLS rejects a certificate as expired or not
// yet valid, the error points to clock skew (`clock.rs`). `channel.rs` and `edge/socket.rs` carry
// the streams of exec, attach and port-forward. Components also share the copy of watched objects
// (`reflector.rs`, with indexes in `kind_cache.rs`), the queue of keys to reconcile (`work_queue.rs`),
// the recording of Events (`recorder.rs`), the token bucket (`rate_limit.rs`), and
// HTTP/1.1 over a given stream (`edge/dialler.rs`).
//
// Start reading at `transaction.rs` and `list_watch.rs`. Everything outside `edge/` is pure and
// has table tests. `edge/` is tested over real connections to small servers.
#![cfg_attr(
    test,
    allow(clippy::unwrap_used, reason = "a test's unwrap is its assertion")
)]

mod error;

#[doc(hidden)]
pub mod clock;

pub mod transaction;

#[doc(hidden)]
pub mod list_watch;

mod raw_objects;

#[doc(hidden)]
pub mod list_decoder;

mod path;

#[doc(hidden)]
pub mod key;

mod interned_map;

#[doc(hidden)]
pub mod reflector;

#[doc(hidden)]
pub mod kind_cache;

#[doc(hidden)]
pub mod timer_queue;

mod work_queue;

#[doc(hidden)]
pub mod index;

#[doc(hidden)]
pub mod recorder;

pub mod rate_limit;

mod servers;

#[doc(hidden)]
pub mod kubeconfig;

#[doc(hidden)]
pub mod pin;

#[doc(hidden)]
pub mod proxy;

mod backoff;

#[doc(hidden)]
pub mod channel;

#[doc(hidden)]
pub mod pipe;

#[doc(hidden)]
pub mod edge;

pub use backoff::Backoff;
#[doc(hidden)]
pub use edge::ambient::random_u64;
#[doc(hidden)]
pub use edge::api::{Api, request};
#[doc(hidden)]
pub use edge::connect::{RequestRouting, connect, connect_with};
#[doc(hidden)]
pub use edge::join::{JoinError, join};
#[doc(hidden)]
pub use edge::list_watch::ListWatcher;
#[doc(hidden)]
pub use edge::objects::{ObjectSource, ObjectWatcher};
#[doc(hidden)]
pub use edge::servers::SharedServerList;
#[doc(inline)]
pub use edge::submit::{submit, submit_as};
pub use error::FailureStatus;
#[doc(hidden)]
pub use error::{ApiRequestError, error_chain};
#[doc(hidden)]
pub use interned_map::{InternedMap, shrink_if_sparse};
#[doc(hidden)]
pub use list_watch::ListWatchUpdate;
#[doc(hidden)]
pub use path::path_segment;
#[doc(hidden)]
pub use raw_objects::split_event;
#[doc(hidden)]
pub use reflector::Reflector;
pub use transaction::TransactionOutcome;
#[doc(hidden)]
pub use work_queue::WorkQueue;

//! Write a scheduler for Stoa: implement [`FrameworkScheduler`], and pass it to [`Driver::run`].
//!
//! ```no_run
//! use stoa_framework::{Driver, DriverError, Round, FrameworkScheduler};
//!
//! struct BestFit;
//!
//! impl FrameworkScheduler for BestFit {
//!     fn schedule(&mut self, round: &mut Round<'_>) {
//!         for unit in &round.pending {
//!             unit.best_fit(&mut round.offers).ok();
//!         }
//!     }
//! }
//!
//! #[tokio::main]
//! async fn main() -> Result<(), DriverError> {
//!     Driver::connect("mine").await?.run(&mut BestFit).await
//! }
//! ```
//!
//! The driver watches the framework's tasks, shows the scheduler the agents on which they can run, and sends
//! what it decides. It takes offers only while there is something to create, and it reconnects. Of several
//! instances only one is active. The server never launches a task twice, whichever process is killed.
//!
//! The crate uses only the API: it links neither the server nor the agent. It needs the role `edit`
//! in the framework's namespace.
//!
//! Every documented item is **stable** between releases. Enums can gain variants, and the types of
//! [`kinds`] gain fields as the API does.
//!
//! Start reading at [`Round`] and [`TaskUnit`], and test with [`testing`]. Everything outside `edge` is pure
//! and has unit tests. The examples run in the tests of whole clusters.

mod round;

mod offer;

mod unit;

mod search;

mod scores;

mod effort;

mod change;

pub mod testing;

mod cache;

mod watched;

mod request;

mod session;

mod edge;

pub use change::FrameworkObject;
pub use edge::{Driver, DriverError};
pub use kube::{self, ResourceExt};
pub use offer::AgentOffer;
pub use round::Round;
pub use stoa_manifests::accept::{AcceptRefusal, RefusalCause};
use stoa_manifests::kinds::Task;
pub use stoa_manifests::lifecycle::TaskState;
pub use stoa_manifests::{kinds, resources};
pub use unit::TaskUnit;
pub use watched::WatchableObject;
pub use {jiff, k8s_openapi, serde_json};
#[doc(hidden)]
pub use {request::DriverRequest, session::DriverSession};

/// Decides which tasks of a framework run where. Its methods must not block: after 8 seconds the call counts
/// as a hang, and another instance may take over.
pub trait FrameworkScheduler {
    /// Called after any change, and twice a second. Decide from what the round shows: what an earlier
    /// round launched may have been refused, and another instance may have been active meanwhile.
    fn schedule(&mut self, round: &mut Round<'_>);

    /// Called when a task's state, attempt or readiness has changed, and for every task when this
    /// instance becomes active. States can be skipped while the driver reconnects.
    fn on_update(&mut self, _task: &Task) {}

    /// Called with the last known state of a task that was deleted.
    fn on_deleted(&mut self, _task: &Task) {}

    /// Called when the server has refused the task, offer or reservation of this name. A refused task
    /// does not fit that agent for ten seconds, and the other units of its accept are launched without it.
    fn on_refusal(&mut self, name: &str, refusal: &AcceptRefusal) {
        let is_routine = matches!(
            refusal.cause,
            RefusalCause::OfferEnded | RefusalCause::MaxRunningReached
        );
        if is_routine || tracing::dispatcher::has_been_set() {
            tracing::warn!(name, cause = ?refusal.cause, "refused: {refusal}");
        } else {
            let subject = format!("{name} {}", refusal.field);
            self.on_warning(&format!("refused {}: {refusal}", subject.trim_end()));
        }
    }

    /// Called with the server's warnings, each at most once a minute, and with the driver's, such as for a round
    /// that has outlasted its offers. By default they go to `tracing`, or without a subscriber to standard error.
    fn on_warning(&mut self, message: &str) {
        if tracing::dispatcher::has_been_set() {
            tracing::warn!("{message}")
        } else {
            eprintln!("warning: {message}")
        }
    }
}

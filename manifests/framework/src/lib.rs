//! Write a scheduler for Stoa: implement [`FrameworkScheduler`], and pass it to [`Driver::run`].
//!
//! ```no_run
//! use stoa_framework::{Driver, DriverError, Round, FrameworkScheduler};
//!
//! struct FirstFit;
//!
//! impl FrameworkScheduler for FirstFit {
//!     fn schedule(&mut self, round: &mut Round<'_>) {
//!         for unit in &round.pending {
//!             unit.first_fit(&mut round.offers).ok();
//!         }
//!     }
//! }
//!
//! #[tokio::main]
//! async fn main() -> Result<(), DriverError> {
//!     Driver::connect("mine").await?.run(&mut FirstFit).await
//! }
//! ```
//!
//! The driver watches the framework's offers and tasks, and sends what the scheduler decides. It
//! declines unused offers, suppresses offers while nothing can start, and reconnects. Of several
//! instances only one is active. The server never launches a task twice, whichever process is killed.
//!
//! The crate uses only the API: it links neither the server nor the agent. It needs the role `edit`
//! in the framework's namespace.
//!
//! Start reading at [`Round`] and [`AgentOffer`]. Everything outside `edge` is pure and has unit tests.
//! The example `largest_first` runs in the tests of whole clusters.

mod round;

mod offer;

mod unit;

mod cache;

mod request;

mod session;

mod edge;

pub use edge::{Driver, DriverError};
pub use kube::{self, ResourceExt};
pub use manifests::accept::{AcceptRefusal, RefusalCause};
use manifests::kinds::Task;
pub use manifests::lifecycle::TaskState;
pub use manifests::{kinds, resources};
pub use offer::AgentOffer;
pub use round::Round;
pub use unit::TaskUnit;

/// Decides which tasks of a framework run where. Its methods must not block.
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
    /// does not fit that agent for ten seconds, and the others of its accept return in the next round.
    fn on_refusal(&mut self, name: &str, refusal: &AcceptRefusal) {
        tracing::warn!(name, cause = ?refusal.cause, "refused: {refusal}");
    }
}

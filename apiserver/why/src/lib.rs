//! Explains the state of an object: the subresource `why`, the list of problems, the queue, and the
//! CLI's text about tasks and workloads.
//!
//! It never writes, and reads only through a `kube::Client`, so an explanation shows nothing that
//! the client's user may not read. The exception is [`list_queue`]: it uses the server's own client
//! to add agents' capacities and nameless sums of other tenants' work to its timelines.
//!
//! Start reading at `finding.rs`, and then `edge/object.rs`. An explanation is made in three steps:
//! `edge/` reads the objects, `explain/` turns them into findings, and `response.rs` renders those.
//! `problems.rs` and `edge/checks.rs` decide which objects need attention.
//!
//! Tests: `explain/`, `problems.rs` and `response.rs` have table tests. `cli/tests` and
//! `e2e/tests/cluster/why.rs` use a real server.
#![cfg_attr(
    test,
    allow(clippy::unwrap_used, reason = "a test's unwrap is its assertion")
)]

pub mod url;

pub mod pages;

mod outline;

pub use stoa_health::{UnmetDependency, workload};

mod finding;

pub mod explain;

mod response;

mod problems;

mod queue_listing;

pub mod restore;

mod edge;

pub use edge::diagnose::Diagnosis;
pub use edge::object::explain_object;
pub use edge::problems::{count_problems, list_problems};
pub use edge::queue::list_queue;
pub use edge::read::{for_each, get};
pub use edge::restore::restore_differences;
pub use finding::{Finding, lines};
pub use outline::STOPPED_FOR_RESTORE_ANNOTATION;
pub use problems::{Problem, ProblemCount, ProblemList};
pub use queue_listing::{
    CompetingQueue, CompetingQueues, QueueItem, QueueListing, QueueQuery, ServingOrderFn,
};
pub use response::{Why, WhyReference};

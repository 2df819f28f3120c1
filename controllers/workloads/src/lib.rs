//! The workload controllers: what keeps Deployments, Jobs and the other workloads at their desired
//! state, and the endpoints of Services current.
//!
//! They run on the leader, beside the allocator, with a cache, a loop and a write queue of their
//! own. They use only the wire API, and never place a Pod.
//!
//! Start reading at `controller.rs`: a controller is a function from the cache and the time to a
//! `WritePlan`, which is one transaction. `core.rs` decides which controller runs when.
//!
//! Everything outside `edge/` is pure and has table tests. `e2e/simulation` runs the core against
//! the real API verbs, and `stoa-e2e compare` against Kubernetes' controllers.
#![cfg_attr(
    test,
    allow(clippy::unwrap_used, reason = "a test's unwrap is its assertion")
)]

mod object;

mod endpoint_task;

mod cached_pod;

mod cache;

mod plan;

mod recovery;

mod controller;

mod ownership;

mod peer_sets;

mod pods;

mod claims;

// Workloads that keep Pods running.
mod replicas;

mod history;

mod replica_set;

mod deployment;

mod stateful_set;

mod daemon_set;

// Workloads that run to completion, and autoscaling.
mod job;

mod array;

mod cron_job;

mod autoscaler;

// Pods and their nodes.

mod node_pods;

mod finished_pods;

mod ephemeral_claims;

mod budget_scale;

// Services.

mod endpoints;

mod recorder;

mod sync_queue;

mod core;

mod edge;

#[cfg(test)]
mod fixture;

pub use autoscaler::{PodMetrics, ScaleDecision, ScaleHistory, ScaleTarget};
pub use cache::{CachedObject, WATCHED_KINDS, WatchedKind};
pub use cached_pod::{CachedPod, SharedPodParts};
pub use core::{WorkloadCore, WorkloadStep};
pub use edge::{WorkloadsError, run};

//! `replay`: runs the real controllers in virtual time, on a day's workload or on a recorded
//! cluster trace.
//!
//! A [`ReplayPlan`] lists the hosts, and which tasks arrive when. It is read from manifests and a
//! `Simulation` document (`plan.rs`), or from a cluster trace (`trace.rs`).
//! [`run`] executes and measures it (`meter.rs`), and the [`ReplayReport`] can be rendered as a
//! chart (`chart.rs`). An [`AllocatorSnapshot`] continues from the state of a real cluster instead.
//!
//! Ten thousand tasks take seconds.

mod agents;
mod chart;
mod comparison;
mod driver;
mod duration_range;
mod fair_share;
mod hosts;
mod job;
mod job_waits;
mod meter;
mod plan;
mod report;
mod series;
#[cfg(test)]
mod tests;
mod trace;
mod waits;

pub use comparison::{SchedulerComparison, compare};
pub use driver::run;
pub use driver::what_if::{
    AllocatorSnapshot, WeightChange, WhatIf, WhatIfPool, WhatIfShare, WhatIfTask, WhatIfTasks,
};
pub use plan::{ReplayPlan, SchedulerModel};
pub use report::{ReplayReport, SchedulerReport, WaitStats};
pub use trace::{TraceError, TraceFormat, TraceReader};

/// Why a plan cannot be replayed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ReplayError {
    /// The plan has no agents at any time.
    #[error(
        "there are no agents; pass a trace's host table with --machines, or a further FILE such as\n\
         {{apiVersion: stoa.dev/v1, kind: Simulation, metadata: {{name: cluster}}, \
         spec: {{agents: [{{name: node, count: 20, resources: {{cpus: 64, mem: 256Gi}}}}]}}}}"
    )]
    NoAgents,
    /// The plan has no tasks.
    #[error("there are no tasks; add `tasks` to a Simulation document, or pass a trace")]
    NoTasks,
    /// The server model rejected an object of the plan.
    #[error("{what} cannot be used: {why}")]
    Rejected {
        /// Kind and name.
        what: String,
        /// The server's message.
        why: String,
    },
    /// The caller no longer needs the result.
    #[error("the simulation was cancelled")]
    Cancelled,
    /// The controllers never stop writing, which is a bug in them.
    #[error("the controllers do not converge, {after} after the start")]
    NotConverging {
        /// The simulated time since the start.
        after: stoa_manifests::duration::Span,
    },
}

/// Converts an amount to a float, for shares and charts.
#[expect(clippy::cast_precision_loss, reason = "only displayed, never compared")]
fn to_f64(amount: u64) -> f64 {
    amount as f64
}

//! `ReplayReport`: the results of a simulation. Shares and utilisation are fractions of the
//! cluster, from 0 to 1.

use std::collections::BTreeMap;
use std::fmt;

use serde::Serialize;
use stoa_manifests::duration::Span;

use super::plan::SchedulerModel;

/// The results of a simulation.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct ReplayReport {
    /// Simulated duration.
    pub lasted: Span,
    /// Task counts.
    pub tasks: ReportTaskCounts,
    /// The jobs that never started or waited longest, worst first.
    pub worst: Vec<JobWaitReport>,
    /// The waits of the largest tenth of the jobs.
    pub large_jobs: LargeJobsReport,
    /// Utilisation of each resource.
    pub resources: Vec<ResourceUtilisation>,
    /// How close the pools were to their fair shares.
    pub fairness: FairnessIndex,
    /// Wait times of all tasks.
    pub waits: WaitStats,
    /// Shares and wait times by pool, longest wait first.
    pub pools: Vec<PoolReport>,
    /// Wait times by task class, longest wait first.
    pub classes: Vec<TaskClassReport>,
    /// The cost of each AgentGroup.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub agent_groups: Vec<AgentGroupReport>,
    /// What stood in for each external scheduler.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub schedulers: Vec<SchedulerReport>,
    /// Number of evictions by reason.
    pub evictions: BTreeMap<String, u64>,
    /// Total run time lost to evictions.
    pub lost: Span,
    /// The time series.
    pub course: Vec<ReportSample>,
    /// Messages about input that was ignored.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub notes: Vec<String>,
}

/// The model of one framework's scheduler. It prints as a sentence.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct SchedulerReport {
    /// Namespace and name.
    pub framework: String,
    /// How it behaved.
    #[serde(flatten)]
    pub model: SchedulerModel,
    /// Whether no Simulation states the model.
    pub is_default: bool,
    /// Whether the real framework uses the Mesos API, which no model does.
    pub is_mesos: bool,
}

impl fmt::Display for SchedulerReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "framework {} ran with {}", self.framework, self.model)?;
        if self.is_mesos {
            f.write_str(", not through the Mesos API")?;
        }
        if self.is_default {
            f.write_str("; choose another model in a Simulation's `frameworks`")?;
        }
        Ok(())
    }
}

/// Task counts of a simulation.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct ReportTaskCounts {
    /// Tasks that were submitted.
    pub arrived: u64,
    /// Tasks that finished.
    pub finished: u64,
    /// Runs that were stopped at their `maxRunTime`.
    pub timed_out: u64,
    /// Tasks still running at the end.
    pub running: u64,
    /// Tasks still pending at the end.
    pub waiting: u64,
}

/// The wait of one job: a task or a gang.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct JobWaitReport {
    /// Namespace and name.
    pub name: String,
    /// The pool that is charged.
    pub pool: String,
    /// The dominant share of the job's request.
    pub size: f64,
    /// When the job arrived.
    pub arrived: Span,
    /// Whether the job ever started.
    pub started: bool,
    /// The longest wait of any of its tasks, including a wait that had not ended.
    pub waited: Span,
}

/// The waits of the largest tenth of the jobs by dominant share. Jobs as large as the smallest of
/// them are included.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct LargeJobsReport {
    /// Number of jobs.
    pub count: usize,
    /// The dominant share of the smallest.
    pub size_min: f64,
    /// How many never started.
    pub never_started: usize,
    /// The longest wait, including waits that had not ended.
    pub longest: Span,
}

/// The utilisation of one resource.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct ResourceUtilisation {
    /// Resource name.
    pub name: String,
    /// Mean over the simulation.
    pub mean: f64,
    /// Highest value in the time series.
    pub peak: f64,
}

/// The fairness index. It is 1 if all pools had their fair share, and 0 if no pool had any part of
/// its fair share.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct FairnessIndex {
    /// Mean over the simulation.
    pub mean: f64,
    /// Lowest value in the time series.
    pub lowest: f64,
    /// Jain's index (Jain, Chiu and Hawe, 1984) of the pools' shares divided by their fair shares.
    /// It is the mean over the time in which two or more pools had demand, or else 1.
    pub jain: f64,
}

/// Statistics of the time from when a task became runnable until it started. A task that is still
/// pending contributes its wait so far.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct WaitStats {
    /// Number of waits.
    pub count: usize,
    /// Median.
    pub p50: Span,
    /// 90th percentile.
    pub p90: Span,
    /// 99th percentile.
    pub p99: Span,
    /// Maximum.
    pub longest: Span,
}

/// The results for one pool, including its descendants.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct PoolReport {
    /// The pool's name.
    pub name: String,
    /// The pool's weight.
    pub weight: f64,
    /// Mean dominant share.
    pub share: f64,
    /// Mean fair share: the pool's weighted part of the resources in use, capped by the pool's
    /// demand.
    pub due: f64,
    /// Wait times of the pool's own tasks.
    pub waits: WaitStats,
}

/// The results for one AgentGroup.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct AgentGroupReport {
    /// The group's name.
    pub name: String,
    /// Its maximum.
    pub max: u32,
    /// The most agents that it had at one time.
    pub peak: usize,
    /// The number of hosts that were started.
    pub started: u64,
    /// The sum of the times from each host's start to its stop.
    pub agent_hours: f64,
}

/// The results for one class of tasks.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct TaskClassReport {
    /// The class name: the name of the plan entry or framework that the tasks belong to, or their
    /// priority, pool or size in a trace.
    pub name: String,
    /// Wait times.
    pub waits: WaitStats,
}

/// One sample of the time series, averaged over its interval.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct ReportSample {
    /// Start of the interval.
    pub at: Span,
    /// Utilisation of each resource.
    pub used: BTreeMap<String, f64>,
    /// The share of each pool.
    pub shares: BTreeMap<String, f64>,
    /// The fair share of each pool.
    pub dues: BTreeMap<String, f64>,
    /// The fairness index.
    pub fairness: f64,
    /// Number of running tasks.
    pub running: f64,
    /// Number of pending tasks.
    pub waiting: f64,
    /// The longest wait that was under way in the interval.
    pub longest_wait: Span,
    /// The same among the largest tenth of the jobs.
    pub longest_large_wait: Span,
}

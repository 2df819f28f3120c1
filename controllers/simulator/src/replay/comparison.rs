//! `SchedulerComparison`: one plan under the built-in scheduler and under an external one.

use std::fmt;

use serde::Serialize;
use stoa_framework::FrameworkScheduler;

use super::driver::{run, run_with};
use super::{ReplayError, ReplayPlan, ReplayReport};

/// Two reports of the same plan. It prints as a table.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct SchedulerComparison {
    /// With the built-in scheduler, as `stoa simulate` reports it.
    pub builtin: ReplayReport,
    /// With the external schedulers.
    pub external: ReplayReport,
}

/// Replays the plan twice. `new_scheduler` gets the name of each framework, and returns its scheduler for the
/// second run, or `None` to leave it to the built-in one.
///
/// # Errors
/// As for [`run`].
pub fn compare<S: FrameworkScheduler + 'static>(
    plan: ReplayPlan,
    mut new_scheduler: impl FnMut(&str) -> Option<S>,
) -> Result<SchedulerComparison, ReplayError> {
    Ok(SchedulerComparison {
        builtin: run(plan.clone())?,
        external: run_with(plan, &mut |name| Some(Box::new(new_scheduler(name)?)))?,
    })
}

impl fmt::Display for SchedulerComparison {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:24} {:>12} {:>12}", "", "BUILT-IN", "EXTERNAL")?;
        let mut row = |name: &str, cell: &dyn Fn(&ReplayReport) -> String| {
            write!(
                f,
                "\n{name:24} {:>12} {:>12}",
                cell(&self.builtin),
                cell(&self.external)
            )
        };
        let percent = |share: f64| format!("{:.1}%", 100.0 * share);
        row("duration", &|it| it.lasted.to_string())?;
        row("tasks finished", &|it| it.tasks.finished.to_string())?;
        row("tasks still pending", &|it| it.tasks.waiting.to_string())?;
        row("wait, median", &|it| it.waits.p50.to_string())?;
        row("wait, 99th percentile", &|it| it.waits.p99.to_string())?;
        row("wait, longest", &|it| it.waits.longest.to_string())?;
        for name in self.builtin.resources.iter().map(|it| &it.name) {
            row(&format!("{name} used"), &|report| {
                let usage = report.resources.iter().find(|it| it.name == *name);
                percent(usage.map_or(0.0, |it| it.mean))
            })?;
        }
        row("fairness", &|it| percent(it.fairness.mean))?;
        row("evictions", &|it| {
            it.evictions.values().sum::<u64>().to_string()
        })
    }
}

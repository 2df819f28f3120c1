//! `SchedulerComparison`: one plan under the built-in scheduler and under an external one.

use std::collections::BTreeSet;
use std::fmt;

use serde::Serialize;
use stoa_framework::FrameworkScheduler;

use super::driver::{run, run_with};
use super::{ReplayError, ReplayPlan, ReplayReport};

/// Two reports of the same plan. It prints as a table.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct SchedulerComparison {
    /// With the built-in scheduler in place of the external schedulers.
    pub builtin: ReplayReport,
    /// With the external schedulers.
    pub external: ReplayReport,
}

/// Replays the plan twice. `new_scheduler` gets the name of each framework, and returns the scheduler to
/// compare with the built-in one, or `None` to run it as `stoa simulate` does both times.
///
/// # Errors
/// As for [`run`].
pub fn compare<S: FrameworkScheduler + 'static>(
    mut plan: ReplayPlan,
    mut new_scheduler: impl FnMut(&str) -> Option<S>,
) -> Result<SchedulerComparison, ReplayError> {
    let mut compared = BTreeSet::new();
    let external = run_with(plan.clone(), &mut |name| {
        let scheduler = new_scheduler(name)?;
        compared.insert(name.to_owned());
        Some(Box::new(scheduler))
    })?;

    plan.use_builtin(|name| compared.contains(name));
    let builtin = run(plan)?;
    Ok(SchedulerComparison { builtin, external })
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
        })?;
        let mut modelled = self.external.schedulers.iter();
        modelled.try_for_each(|scheduler| write!(f, "\n{scheduler}"))
    }
}

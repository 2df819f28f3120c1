//! Validates a task's `rlimits`.

use crate::kinds::{MesosRlimit, MesosRlimitResource, TaskSpec};
use crate::validate::causes::FieldCauses;

pub(super) fn validate(causes: &mut FieldCauses, path: &str, task: &TaskSpec) {
    if !task.rlimits.is_empty() && (task.executor.is_some() || task.mesos.is_some()) {
        let reason = "may not be set together with spec.executor or spec.mesos";
        causes.forbidden(path, reason);
    }
    for (index, limit) in task.rlimits.iter().enumerate() {
        let mut earlier = task.rlimits.iter().take(index);
        let path = format!("{path}[{index}]");
        if earlier.any(|other| other.resource == limit.resource) {
            let reason = "is in the list twice";
            causes.invalid(format!("{path}.resource"), limit.resource, reason);
        } else if let Some(reason) = problem(*limit) {
            causes.invalid(format!("{path}.soft"), limit.soft, reason);
        }
    }
}

fn problem(limit: MesosRlimit) -> Option<&'static str> {
    if limit.resource == MesosRlimitResource::Nofile && limit.hard.is_none() {
        return Some("the number of open files cannot be unlimited; set both soft and hard");
    }
    let Some(soft) = limit.soft else {
        return limit
            .hard
            .map(|_| "is unlimited, and so exceeds hard; set it");
    };
    if soft < 0 {
        return Some("must not be negative; leave it out for no limit");
    }
    (soft > limit.hard?).then_some("must not exceed hard")
}

//! The lines of `rollout status`. Scripts match them, so they are those of kubectl. No I/O.

use stoa_why::workload::{PodOwnerKind, WorkloadView};

use super::history::revision_of;

/// The state of a rollout, with its line.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum RolloutReport {
    Waiting(String),
    Complete(String),
    Failed(String),
}

/// Reports a rollout. A `revision` other than 0 must be the Deployment's.
pub(super) fn report(view: &WorkloadView, revision: i64) -> RolloutReport {
    let (kind, pods) = match view.kind {
        PodOwnerKind::DaemonSet => ("daemon set", "pods"),
        PodOwnerKind::StatefulSet => ("statefulset", "pods"),
        PodOwnerKind::Deployment
        | PodOwnerKind::ReplicaSet
        | PodOwnerKind::ReplicationController
        | PodOwnerKind::Job => ("deployment", "replicas"),
    };
    let name = view.name();
    let status = &view.status;
    let desired = view.desired();
    let updated = status.updated_replicas;
    let available = status.available_replicas;
    if view.updates_on_delete() {
        let text = "rollout status is only available for RollingUpdate strategy type";
        return RolloutReport::Failed(text.to_owned());
    }
    if !view.is_observed() {
        return RolloutReport::Waiting(format!("Waiting for {kind} spec update to be observed..."));
    }
    if view.kind == PodOwnerKind::StatefulSet {
        return stateful_set(view);
    }
    if revision != 0
        && let Some(running) = revision_of(&view.metadata)
        && running != revision
    {
        return RolloutReport::Failed(format!(
            "desired revision ({revision}) is different from the running revision ({running})"
        ));
    }
    let detail = if view.failure().is_some() {
        return RolloutReport::Failed(format!("{kind} {name:?} exceeded its progress deadline"));
    } else if updated < desired {
        format!("{updated} out of {desired} new {pods} have been updated")
    } else if status.replicas > updated {
        let old = status.replicas.saturating_sub(updated);
        format!("{old} old {pods} are pending termination")
    } else if available < updated {
        format!("{available} of {updated} updated {pods} are available")
    } else {
        return RolloutReport::Complete(format!("{kind} {name:?} successfully rolled out"));
    };
    RolloutReport::Waiting(format!(
        "Waiting for {kind} {name:?} rollout to finish: {detail}..."
    ))
}

fn stateful_set(view: &WorkloadView) -> RolloutReport {
    let unready = view.desired().saturating_sub(view.status.ready_replicas);
    let updated = view.status.updated_replicas;
    let wanted = view.desired_updated();
    if unready > 0 {
        RolloutReport::Waiting(format!("Waiting for {unready} pods to be ready..."))
    } else if updated < wanted {
        RolloutReport::Waiting(format!(
            "Waiting for partitioned roll out to finish: {updated} out of {wanted} new pods have been updated..."
        ))
    } else {
        RolloutReport::Complete(format!(
            "partitioned roll out complete: {updated} new pods have been updated..."
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use stoa_why::workload::fixtures::{rows, view};

    const REPORTS: &str = r#"
        Deployment | replicas: 2 | observedGeneration: 1 | Waiting | deployment spec update to be observed
        Deployment | replicas: 2 | replicas: 3, updatedReplicas: 1 | Waiting | 1 out of 2 new replicas have been updated
        Deployment | replicas: 2 | replicas: 3, updatedReplicas: 2 | Waiting | 1 old replicas are pending termination
        Deployment | replicas: 2 | replicas: 2, updatedReplicas: 2, availableReplicas: 1 | Waiting | 1 of 2 updated replicas are available
        Deployment | replicas: 2 | replicas: 2, updatedReplicas: 2, availableReplicas: 2 | Complete | successfully rolled out
        Deployment | | conditions: [{type: Progressing, status: "False", reason: ProgressDeadlineExceeded}] | Failed | exceeded its progress deadline
        DaemonSet | | desiredNumberScheduled: 2, updatedNumberScheduled: 1 | Waiting | 1 out of 2 new pods have been updated
        DaemonSet | updateStrategy: {type: OnDelete} | | Failed | only available for RollingUpdate
        StatefulSet | replicas: 3 | readyReplicas: 1 | Waiting | for 2 pods to be ready
        StatefulSet | replicas: 3, updateStrategy: {rollingUpdate: {partition: 1}} | readyReplicas: 3, updatedReplicas: 1 | Waiting | 1 out of 2 new pods
        StatefulSet | replicas: 3, updateStrategy: {rollingUpdate: {partition: 1}} | readyReplicas: 3, updatedReplicas: 2 | Complete | 2 new pods have been updated
    "#;

    #[test]
    fn each_step_has_its_line() {
        for [kind, spec, status, state, text] in rows(REPORTS) {
            let reported = format!("{:?}", report(&view(kind, spec, status), 0));
            assert!(
                reported.starts_with(state) && reported.contains(text),
                "{reported}"
            );
        }
    }
}

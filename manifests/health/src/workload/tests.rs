//! The state of each kind of workload, from its spec and status.

use serde_json::json;

use super::fixtures::{rows, view};
use super::*;

const STATES: &str = r#"
    Deployment | replicas: 2 | replicas: 2, updatedReplicas: 2, availableReplicas: 2 | is rolled out: 2 of 2 replicas available
    Deployment | replicas: 2 | replicas: 2, updatedReplicas: 2, availableReplicas: 2, observedGeneration: 1 | is waiting for its controller
    Deployment | replicas: 2 | replicas: 3, updatedReplicas: 2, availableReplicas: 2 | is not rolled out: 2 of 2 replicas available, 1 with an old template
    Deployment | replicas: 0 | | is rolled out: 0 of 0 replicas available
    Deployment | paused: true | replicas: 1, availableReplicas: 1 | is paused: 1 of 1 replicas available, 1 with an old template
    Deployment | | conditions: [{type: Progressing, status: "False", reason: ProgressDeadlineExceeded}] | has exceeded its progress deadline: 0 of 1 replicas available
    Deployment | | conditions: [{type: Progressing, status: "False", reason: ProgressDeadlineExceeded}], observedGeneration: 1 | is waiting for its controller
    ReplicaSet | replicas: 2 | replicas: 2, availableReplicas: 2 | is rolled out: 2 of 2 replicas available
    ReplicationController | replicas: 2 | replicas: 2, availableReplicas: 1 | is not rolled out: 1 of 2 replicas available
    StatefulSet | replicas: 3, updateStrategy: {rollingUpdate: {partition: 2}} | replicas: 3, updatedReplicas: 1, availableReplicas: 3 | is rolled out: 3 of 3 replicas available, 2 with an old template
    StatefulSet | updateStrategy: {type: OnDelete} | replicas: 1, availableReplicas: 1 | is rolled out: 1 of 1 replicas available
    DaemonSet | | desiredNumberScheduled: 2, currentNumberScheduled: 2, updatedNumberScheduled: 2, numberAvailable: 1 | is not rolled out: 1 of 2 replicas available
    Job | completions: 3 | succeeded: 1, active: 2, failed: 1 | is not complete: 1 of 3 succeeded, 2 active, 1 failed
    Job | suspend: true | | is suspended: 0 succeeded
    Job | completions: 1 | succeeded: 1, conditions: [{type: Complete, status: "True"}] | is complete: 1 of 1 succeeded
    Job | completions: 1 | failed: 1, conditions: [{type: FailureTarget, status: "True"}] | is not complete: 0 of 1 succeeded, 1 failed
    Job | completions: 1 | failed: 1, conditions: [{type: Failed, status: "True"}] | has failed: 0 of 1 succeeded, 1 failed
"#;

#[test]
fn the_state_follows_from_spec_and_status() {
    for [kind, spec, status, expected] in rows(STATES) {
        assert_eq!(
            view(kind, spec, status).state(),
            expected,
            "{spec} {status}"
        );
    }
}

#[test]
fn a_workload_is_no_healthier_than_its_pods_and_its_rollout() {
    let table = "
        Deployment | | replicas: 1, updatedReplicas: 1, availableReplicas: 1 | Healthy
        Deployment | | replicas: 1, updatedReplicas: 1, availableReplicas: 1, conditions: [{type: PodsHealthy, status: 'False', reason: CrashLoopBackOff}] | Failing:CrashLoopBackOff
        Deployment | | replicas: 2, updatedReplicas: 1, availableReplicas: 1 | Progressing
        Deployment | | replicas: 2, availableReplicas: 1, conditions: [{type: PodsHealthy, status: 'False', reason: NotReady}] | Degraded:NotReady
        Deployment | | conditions: [{type: Progressing, status: 'False', reason: ProgressDeadlineExceeded}] | Failing:ProgressDeadlineExceeded
        Deployment | | conditions: [{type: ReplicaFailure, status: 'True', reason: FailedCreate}] | Failing:FailedCreate
        Deployment | | conditions: [{type: Progressing, status: 'False', reason: ReplicaSetCreateError}] | Failing:ReplicaSetCreateError
        Deployment | replicas: 0 | | Stopped
        StatefulSet | | | Degraded:PodsMissing
        DaemonSet | | | Degraded:NoNodes
        Job | | active: 1, startTime: '2020-01-01T00:00:00Z' | Degraded:NotReady
        Job | | active: 1, ready: 1, failed: 1 | Progressing
        Job | | failed: 1 | Degraded:PodsFailed
        Job | | failed: 1, conditions: [{type: Complete, status: 'True'}] | Completed";
    for [kind, spec, status, expected] in rows(table) {
        let health = view(kind, spec, status).health(Timestamp::MAX);
        assert_eq!(health.to_string(), expected, "{kind} {status}");
    }
}

#[test]
fn a_set_whose_first_pod_is_rejected_lacks_pods() {
    let mut set = view("StatefulSet", "", "");
    (set.status.observed_generation, set.metadata.generation) = (0, Some(1));
    set.metadata.creation_timestamp =
        serde_json::from_value(json!("2020-01-01T00:00:00Z")).unwrap();
    assert_eq!(
        set.health(Timestamp::MAX).to_string(),
        "Degraded:PodsMissing"
    );
}

#[test]
fn both_forms_of_selector_are_read() {
    let table = "
        ReplicationController | selector: {a: b, c: d} | a=b,c=d
        Deployment | selector: {matchLabels: {a: b}} | a=b
        Job | selector: {matchExpressions: [{key: a, operator: In, values: [b]}]} | a in (b)";
    for [kind, spec, expected] in rows(table) {
        assert_eq!(view(kind, spec, "").selector(), expected);
    }
}

#[test]
fn a_custom_resource_with_the_same_kind_is_not_a_workload() {
    let object = json!({"apiVersion": "batch.example.com/v1", "kind": "Job"});
    assert!(WorkloadView::read(&object).is_none());
}

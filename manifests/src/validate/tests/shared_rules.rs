//! The rules of a Pod also hold for a Task, and for the members of a TaskGroup.

use serde_json::{Value, json};

use super::{error_messages, merge};
use crate::decode::parse_value;
use crate::validate::placement::PREFERRED;

/// Each row has a place, which [`task_spec`] knows, and a value that breaks a rule.
const INVALID: &str = r#"
spec {tolerations: [{effect: NoSchedule}]}
spec {tolerations: [{key: a, operator: Exists, value: b}]}
spec {tolerations: [{key: a, effect: NoSchedule, tolerationSeconds: 1}]}
spec {limits: {nvidia.com/gpu: 1}}
spec {resources: {disk: 1Gi, ephemeral-storage: 1Gi}}
spec {securityContext: {seccompProfile: {type: RuntimeDefault, localhostProfile: p}}}
spec {readinessProbe: {tcpSocket: {port: 1}, terminationGracePeriodSeconds: 1}}
spec {livenessProbe: {tcpSocket: {port: 1}, terminationGracePeriodSeconds: 0}}
spec {livenessProbe: {httpGet: {port: 1, httpHeaders: [{name: X_A, value: b}]}}}
spec {envFrom: [{prefix: é, configMapRef: {name: c}}]}
spec {envFrom: [{configMapRef: {name: My_Map, optional: true}}]}
spec {volumes: [{name: v, csi: {driver: my_driver}}]}
spec {volumes: [{name: v, projected: {sources: [{secret: {name: s, items: [{key: a, path: p}, {key: b, path: p}]}}]}}]}
node {weight: 2147483647, preference: {}}
node {weight: 1, preference: {matchFields: [{key: metadata.name, operator: In, values: [a, b]}]}}
node {weight: 1, preference: {matchExpressions: [{key: a, operator: NotIn}]}}
task {weight: 101, podAffinityTerm: {topologyKey: rack}}
task {weight: 1, podAffinityTerm: {topologyKey: rack, labelSelector: {matchLabels: {a: b c}}}}
init {securityContext: {runAsUser: 4294967294}}
init {securityContext: {allowPrivilegeEscalation: false, capabilities: {add: [CAP_SYS_ADMIN]}}}
init {livenessProbe: {tcpSocket: {port: 1}}}
init {lifecycle: {preStop: {exec: {command: [sync]}}}}
init {terminationMessagePolicy: Logs}
env {fieldRef: {fieldPath: metadata.labels}}
env {fieldRef: {apiVersion: stoa.dev/v1, fieldPath: status.podIP}}
env {resourceFieldRef: {resource: limits.example.com/fpga}}
env {resourceFieldRef: {resource: limits.cpu, divisor: 100m}}
file {path: p, fieldRef: {fieldPath: spec.nodeName}}
file {path: p, fieldRef: {fieldPath: metadata.name}, resourceFieldRef: {resource: limits.cpu}}
spec {tolerations: [{key: a, operator: Near}]}
spec {resources: {gpus: 2, nvidia.com/gpu: 1}}
spec {resources: {nvidia.com/gpu: 0.5}}
spec {livenessProbe: {httpGet: {port: 1, httpHeaders: [{name: "a:", value: b}]}}}
spec {envFrom: [{configMapRef: {name: My_Map}}]}
spec {envFrom: [{configMapRef: {name: ../c, optional: true}}]}
node {weight: 0, preference: {}}
node {weight: 1, preference: {matchExpressions: [{key: a, operator: Near}]}}
init {securityContext: {runAsGroup: -1}}
env {fieldRef: {apiVersion: v2, fieldPath: spec.bogus}}
env {resourceFieldRef: {resource: cpu}}
env {resourceFieldRef: {resource: limits.cpu, divisor: much}}
file {path: p, fieldRef: {fieldPath: status.podIP}}
"#;

fn task_spec(row: &str) -> Value {
    let (place, text) = row.split_once(' ').unwrap();
    let value = parse_value(text.as_bytes()).unwrap();
    let init = |mut container: Value| {
        merge(&mut container, &json!({"name": "i", "image": "app"}));
        json!({"initContainers": [container]})
    };
    let mut spec = match place {
        "node" => json!({"affinity": {"nodeAffinity": {PREFERRED: [value]}}}),
        "task" => json!({"affinity": {"podAntiAffinity": {PREFERRED: [value]}}}),
        "init" => init(value),
        "env" => init(json!({"env": [{"name": "A", "valueFrom": value}]})),
        "file" => json!({"volumes": [{"name": "v", "downwardAPI": {"items": [value]}}]}),
        _ => value,
    };
    spec["command"] = json!(["true"]);
    spec
}

#[track_caller]
fn assert_rejected(kind: &str, spec: &Value, path: &str) {
    let errors = error_messages(kind, &json!({"spec": spec}));
    assert!(!errors.is_empty(), "{spec}");
    assert!(errors[0].starts_with(path), "{errors:?}");
}

#[test]
fn a_task_and_a_member_are_rejected_like_a_pod() {
    for spec in INVALID.trim().lines().map(task_spec) {
        assert_rejected("Task", &spec, "spec.");
        let group = json!({"tasks": [{"name": "a", "spec": spec}]});
        assert_rejected("TaskGroup", &group, "spec.tasks[0].spec.");
    }
}

#[test]
fn a_built_in_framework_cannot_suppress_offers() {
    let spec = json!({"demand": {"suppressed": true}});
    assert_rejected("Framework", &spec, "spec.demand: ");
}

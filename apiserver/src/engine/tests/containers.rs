//! A container is judged alike in a Task and in a Pod, and a stored Task outlives stricter rules.

use std::collections::BTreeSet;

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Status;
use proptest::strategy::{Strategy, ValueTree};
use proptest::test_runner::TestRunner;
use serde_json::{Value, json};
use stoa_objects::{keys, object};
use stoa_store::{Txn, TxnOp};

use super::pods::write_task;
use super::rig::{EngineFixture, task};

/// Valid and invalid merge patches for a container, with the features that both kinds have.
const CONTAINER_PATCHES: &str = r#"
- {name: Web}
- {image: " app"}
- {imagePullPolicy: Sometimes}
- {imagePullPolicy: "", args: [], workingDir: ""}
- {terminationMessagePolicy: Logs}
- {restartPolicy: Always}
- {restartPolicy: Twice}
- {volumeDevices: [{name: missing, devicePath: /dev/v}]}
- {securityContext: {runAsUser: -1}}
- {securityContext: {runAsUser: 7, runAsGroup: 7}}
- {securityContext: {runAsGroup: 2147483648}}
- {securityContext: {privileged: true}}
- {securityContext: {allowPrivilegeEscalation: false}}
- {securityContext: {capabilities: {add: [CAP_SYS_ADMIN]}}}
- {securityContext: {procMount: ""}}
- {securityContext: {seccompProfile: {type: Localhost}}}
- {securityContext: {seccompProfile: {type: Localhost, localhostProfile: ../p}}}
- {securityContext: {seccompProfile: {type: RuntimeDefault}, appArmorProfile: {type: Unconfined}}}
- {env: [{name: A=B}]}
- {env: [{name: A, valueFrom: {}}]}
- {env: [{name: A, valueFrom: {fieldRef: {fieldPath: spec.bogus}}}]}
- {env: [{name: A, value: "", valueFrom: {fieldRef: {fieldPath: status.podIP}}}]}
- {env: [{name: A, value: a, valueFrom: {secretKeyRef: {name: s, key: a/b}}}]}
- {env: [{name: A, valueFrom: {resourceFieldRef: {resource: limits.cpu, divisor: 1Mi}}}]}
- {env: [{name: A, valueFrom: {resourceFieldRef: {resource: limits.memory}}}]}
- {envFrom: [{prefix: "=", configMapRef: {name: c}, secretRef: {name: S}}]}
- {envFrom: [{prefix: "", secretRef: {name: s}}]}
- {ports: [{containerPort: 80, name: http, hostPort: 0, protocol: ""}]}
- {ports: [{containerPort: 70000, name: HTTP, protocol: IP}]}
- {ports: [{containerPort: 1, name: a, hostPort: 9}, {containerPort: 2, name: a, hostPort: 9}]}
- {volumeMounts: [{name: v, mountPath: /v, subPath: "", readOnly: false}]}
- {volumeMounts: [{name: w, mountPath: /v/.., subPath: /a, subPathExpr: ../b}]}
- {volumeMounts: [{name: v, mountPath: /v, mountPropagation: Bidirectional}]}
- {volumeMounts: [{name: v, mountPath: /v, recursiveReadOnly: Enabled}, {name: v, mountPath: /v}]}
- {livenessProbe: {exec: {command: [ping]}, successThreshold: 0}}
- {livenessProbe: {successThreshold: 2, periodSeconds: -1}}
- {readinessProbe: {httpGet: {port: 80}}}
- {readinessProbe: {tcpSocket: {port: 0, host: example.org}, terminationGracePeriodSeconds: 1}}
- {startupProbe: {httpGet: {port: 80, scheme: FTP, httpHeaders: [{name: a b, value: c}]}}}
- {lifecycle: {preStop: {exec: {command: [sync]}}}}
- {lifecycle: {postStart: {exec: {command: []}}, preStop: {tcpSocket: {port: 80}}}}
"#;

/// Returns the errors of a dry run. Paths have no indices, because a Pod's lack some.
async fn errors(fixture: &EngineFixture, plural: &str, spec: &Value) -> BTreeSet<String> {
    let object = json!({"metadata": {"name": "x"}, "spec": spec});
    let Err(failure) = fixture.create_with(plural, object, "dryRun=All").await else {
        return BTreeSet::new();
    };
    assert_eq!(failure.code(), 422, "{}", failure.message());
    let status: Status = stoa_manifests::codec::from_value(&failure.to_status()).unwrap();
    let causes = status.details.unwrap().causes.unwrap().into_iter();
    causes
        .map(|it| {
            format!(
                "{}: {}",
                it.field.unwrap().replace("[0]", ""),
                it.message.unwrap()
            )
        })
        .collect()
}

/// `PROPTEST_CASES` sets the number of combinations that follow the single patches.
#[tokio::test]
async fn a_container_has_the_same_errors_in_a_task_and_in_a_pod() {
    let fixture = EngineFixture::start().await;
    let patches = stoa_manifests::decode::parse_value(CONTAINER_PATCHES.as_bytes()).unwrap();
    let patches = patches.as_array().unwrap();
    let mut runner = TestRunner::deterministic();
    let combinations = proptest::sample::subsequence(patches.clone(), 2..=4);
    let random =
        (0..runner.config().cases).map(|_| combinations.new_tree(&mut runner).unwrap().current());
    let cases: Vec<_> = patches.chunks(1).map(<[_]>::to_vec).chain(random).collect();
    let mut verdicts = BTreeSet::new();
    for (n, chosen) in cases.iter().enumerate() {
        let mut container = json!({"name": "c", "image": "app"});
        chosen
            .iter()
            .for_each(|patch| json_patch::merge(&mut container, patch));
        let mut spec =
            json!({"volumes": [{"name": "v"}], "containers": [{"name": "d", "image": "app"}]});
        let is_init = n >= patches.len() && n % 3 == 0;
        spec[if is_init {
            "initContainers"
        } else {
            "containers"
        }] = json!([container]);
        let of_pod = errors(&fixture, "pods", &spec).await;
        json_patch::merge(
            &mut spec,
            &json!({"framework": "f", "network": {"mode": "Bridge"}}),
        );
        let of_task = errors(&fixture, "tasks", &spec).await;
        assert_eq!(of_task, of_pod, "{spec}");
        verdicts.insert(of_pod.is_empty());
    }
    assert_eq!(
        verdicts.len(),
        2,
        "some containers are valid, and some are not"
    );
}

#[tokio::test]
async fn a_stored_task_that_is_now_invalid_runs_and_can_be_deleted() {
    let fixture = EngineFixture::start().await;
    let init = |uid: i32| {
        let env = json!([{"name": "A", "valueFrom": {"fieldRef": {"fieldPath": "spec.bogus"}}}]);
        json!([{"name": "i", "image": "app", "env": env, "securityContext": {"runAsUser": uid}}])
    };
    let mut stored = fixture.create("tasks", task("old")).await.unwrap();
    stored["metadata"]
        .as_object_mut()
        .unwrap()
        .remove("resourceVersion");
    stored["spec"]["initContainers"] = init(-1);
    stored["spec"]["restartPolicy"] = json!("OnFailure");
    stored["spec"]["tolerations"] = json!([{"effect": "NoSchedule"}]);
    assert_eq!(errors(&fixture, "tasks", &stored["spec"]).await.len(), 3);
    let key = keys::object("stoa.dev", "tasks", Some("default"), "old");
    let ops = vec![TxnOp::Put {
        key,
        value: object::encode(&stored),
    }];
    let txn = Txn {
        request_id: 0,
        stamp_ms: 0,
        guards: Vec::new(),
        ops,
    };
    fixture.engine.store().txn(txn).await.unwrap();

    let patch = async |body| fixture.merge("tasks", "old", "", body).await;
    let system = async |how, body| write_task(&fixture, "old", how, body).await;
    patch(json!({"metadata": {"labels": {"a": "b"}}}))
        .await
        .unwrap();
    patch(json!({"spec": {"priority": 3}})).await.unwrap();
    let worse = patch(json!({"spec": {"initContainers": init(-2)}})).await;
    assert!(
        worse
            .unwrap_err()
            .message()
            .contains("runAsUser: Invalid value: -2")
    );
    system(("create", "binding"), json!({"agent": "a1"})).await;
    for state in ["Running", "Failed"] {
        system(("patch", "status"), json!({"status": {"state": state}})).await;
    }
    system(
        ("patch", "status"),
        json!({"status": {"state": "Pending", "attempt": 2}}),
    )
    .await;
    system(("patch", ""), json!({"spec": {"agent": null}})).await;
    system(("create", "binding"), json!({"agent": "a2"})).await;
    let killed = patch(json!({"spec": {"killed": true}})).await.unwrap();
    assert_eq!(killed["spec"]["agent"], "a2");
    assert_eq!(killed["spec"]["initContainers"], init(-1));
    fixture.delete("tasks", "old", json!({})).await.unwrap();
    system(("patch", ""), json!({"metadata": {"finalizers": null}})).await;
    assert_eq!(fixture.get("tasks", "old").await.unwrap_err().code(), 404);
}

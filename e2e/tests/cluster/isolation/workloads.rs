//! The templates of workloads: B gains nothing through the Pods that the controllers create for it.

use std::time::Duration;

use serde_json::{Value, json};
use stoa_harness::{TestResult, connect, error, wait};

use super::B;
use super::transport::{IsolationClient, IsolationRequest};

/// The path of each kind's group version, and its plural.
const WORKLOADS: [(&str, &str); 7] = [
    ("api/v1", "replicationcontrollers"),
    ("apis/apps/v1", "daemonsets"),
    ("apis/apps/v1", "deployments"),
    ("apis/apps/v1", "replicasets"),
    ("apis/apps/v1", "statefulsets"),
    ("apis/batch/v1", "cronjobs"),
    ("apis/batch/v1", "jobs"),
];

pub(super) fn is_workload(plural: &str) -> bool {
    WORKLOADS.iter().any(|(_, own)| *own == plural)
}

/// Returns a workload whose Pods have this spec, and the label `workload` with the name.
fn workload(plural: &str, name: &str, mut pod: Value) -> Value {
    let labels = json!({"workload": name});
    if plural.ends_with("jobs") {
        pod["restartPolicy"] = "Never".into();
    }
    let template = json!({"metadata": {"labels": labels}, "spec": pod});
    let spec = match plural {
        "jobs" | "replicationcontrollers" => json!({"template": template}),
        "cronjobs" => json!({
            "schedule": "@every 1s", "concurrencyPolicy": "Forbid",
            "jobTemplate": {"spec": {"template": template}},
        }),
        _ => json!({"selector": {"matchLabels": labels}, "template": template}),
    };
    json!({"metadata": {"name": name}, "spec": spec})
}

/// Returns a workload that creates no Pods.
pub(super) fn idle_sample(plural: &str, mut pod: Value) -> Value {
    pod["nodeSelector"] = json!({"exists": "no"});
    let mut object = workload(plural, &format!("idle-{plural}"), pod);
    let spec = &mut object["spec"];
    match plural {
        "daemonsets" => {}
        "cronjobs" | "jobs" => spec["suspend"] = true.into(),
        _ => spec["replicas"] = 0.into(),
    }
    if plural == "deployments" {
        spec["paused"] = true.into();
    }
    object
}

/// B cannot mount the host's files through any kind, and its processes run as the namespace's user.
pub(super) async fn check_templates(admin: &kube::Client, b: &IsolationClient) -> TestResult<()> {
    // The gate keeps the Pods from starting: only their admission matters here.
    let plain = json!({
        "runtimeClassName": "process", "schedulingGates": [{"name": "example.com/closed"}],
        "containers": [{"name": "main", "command": ["true"]}],
    });
    let mut mounting = plain.clone();
    mounting["volumes"] = json!([{"name": "host", "hostPath": {"path": "/"}}]);
    for (root, plural) in WORKLOADS {
        for (pod, expected) in [(&mounting, 403), (&plain, 201)] {
            let path = format!("/{root}/namespaces/{B}/{plural}");
            let body = workload(plural, plural, pod.clone());
            let (code, response) = b.send(&IsolationRequest::new("POST", path, &body)).await?;
            error::ensure(code == expected, || format!("{plural}: {code} {response}"))?;
        }
    }
    for (_, plural) in WORKLOADS {
        let path =
            format!("/apis/stoa.dev/v1/namespaces/{B}/tasks?labelSelector=workload%3D{plural}");
        let what = format!("a confined Pod of the {plural}");
        wait::until(&what, Duration::from_secs(60), async || {
            let tasks = connect::get_json(admin, &path).await?;
            error::ensure(tasks["items"][0]["spec"]["namespaceUser"] == true, || {
                tasks.to_string()
            })
        })
        .await?;
    }
    Ok(())
}

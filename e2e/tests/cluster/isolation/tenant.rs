//! A namespace with an object named `x` of every kind, a running task, and an administrator of its own.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::time::Duration;

use kube::Client;
use serde_json::{Value, json};
use stoa_harness::{TestResult, connect, error, wait};

use super::api::Resource;
use super::workloads;

/// The annotation that keeps changing.
const ROUND_ANNOTATION: &str = "round";

#[derive(Debug)]
pub(super) struct IsolationTenant {
    pub(super) name: &'static str,
    /// Token of the service account `x`, which administers the namespace and may run Mesos
    /// frameworks.
    pub(super) token: String,
    /// Group version, plural and name of each sample.
    objects: Vec<(String, String, &'static str)>,
}

/// Returns the fields that a valid object needs besides its metadata. Kinds that need none have no
/// entry.
fn sample(resource: &Resource, namespace: &str, marker: &str) -> Value {
    let resources = json!({"cpus": "0.1", "mem": "32Mi"});
    let script = format!("echo {marker}; exec sleep 86400");
    let task = json!({"framework": "x", "command": ["sh", "-c", script], "resources": resources});
    let container = json!({"name": "main", "command": task["command"]});
    let pod = json!({"runtimeClassName": "process", "containers": [container]});
    let about = json!({"kind": "Task", "name": "x", "namespace": namespace});
    match (resource.group_version.as_str(), resource.plural.as_str()) {
        (_, "tasks") => json!({"spec": task}),
        (_, "taskgroups") => {
            json!({"spec": {"framework": "x", "tasks": [{"name": marker, "spec": task}]}})
        }
        (_, "pods") => json!({"spec": pod}),
        (_, "podtemplates") => json!({"template": {"spec": pod}}),
        (_, "controllerrevisions") => json!({"revision": 1, "data": {"marker": marker}}),
        (_, "horizontalpodautoscalers") => {
            let target = json!({"apiVersion": "apps/v1", "kind": "Deployment", "name": "x"});
            json!({"spec": {"scaleTargetRef": target, "maxReplicas": 2}})
        }
        (_, plural) if workloads::is_workload(plural) => workloads::idle_sample(plural, pod),
        (_, "runhistories") => {
            json!({"spec": {"runs": {"sources": [{"task": marker, "uid": "u", "agent": "a1"}]}}})
        }
        (_, "uploads") => json!({"spec": {"content": "Items", "user": marker}}),
        (_, "frameworks") => json!({"spec": {"pool": namespace}}),
        (_, "reservations") => json!({"spec": {"pool": namespace, "resources": resources}}),
        (_, "volumes") => json!({"spec": {"agent": "a1", "pool": namespace, "size": "1Mi"}}),
        (_, "persistentvolumeclaims") => {
            let resources = json!({"requests": {"storage": "1Mi"}});
            json!({"spec": {"accessModes": ["ReadWriteOnce"], "resources": resources}})
        }
        (_, "csistoragecapacities") => json!({"storageClassName": marker}),
        (_, "services") => json!({"spec": {"ports": [{"port": 80}]}}),
        (_, "endpointslices") => json!({"addressType": "IPv4"}),
        (_, "ingresses") => json!({"spec": {"rules": [{"host": format!("{marker}.example")}]}}),
        (_, "networkpolicies") => {
            // The controller copies the selector of the peers into a PeerSet.
            let from = json!([{"podSelector": {"matchLabels": {"marker": marker}}}]);
            let selector = json!({"matchLabels": {"app": "none"}});
            json!({"spec": {"podSelector": selector, "ingress": [{"from": from}]}})
        }
        (_, "limitranges") => json!({"spec": {"limits": []}}),
        (_, "poddisruptionbudgets") => json!({"spec": {"maxUnavailable": 1}}),
        (_, "rolebindings") => binding(namespace, "admin"),
        ("v1", "events") => json!({"involvedObject": about, "reason": "Sample", "type": "Normal"}),
        (_, "events") => json!({
            "regarding": about, "reason": "Sample", "type": "Normal", "action": "Sample",
            "eventTime": "2026-01-01T00:00:00.000000Z", "reportingController": "example.com/a", "reportingInstance": "a",
        }),
        _ => json!({}),
    }
}

fn binding(namespace: &str, role: &str) -> Value {
    json!({
        "roleRef": {"kind": "ClusterRole", "name": role},
        "subjects": [{"kind": "ServiceAccount", "name": "x", "namespace": namespace}],
    })
}

pub(super) async fn create(admin: &Client, path: &str, object: &Value) -> TestResult<Value> {
    let body = object.to_string();
    let response = connect::send_body(admin, "POST", path, "application/json", body).await?;
    // Two resources may serve the same objects.
    error::ensure(matches!(response.status.as_u16(), 200 | 201 | 409), || {
        format!("{path} needs a sample in this file: {}", response.text())
    })?;
    Ok(response.json())
}

impl IsolationTenant {
    pub(super) async fn populate(
        admin: &Client,
        resources: &[Resource],
        name: &'static str,
        marker: &str,
    ) -> TestResult<Self> {
        let named = json!({"metadata": {"name": name, "annotations": {"marker": marker, "stoa.dev/pools": name}}});
        create(admin, "/api/v1/namespaces", &named).await?;
        let pool = json!({"metadata": {"name": name}, "spec": {"namespaces": [name]}});
        create(admin, "/apis/stoa.dev/v1/resourcepools", &pool).await?;
        let mut objects = Vec::new();
        for resource in resources.iter().filter(|one| one.has_sample()) {
            let mut object = sample(resource, name, marker);
            let marks = json!({"app": "x", "marker": marker});
            object["metadata"] =
                json!({"name": resource.sample_name(), "labels": marks, "annotations": marks});
            create(admin, &resource.collection(Some(name)), &object).await?;
            objects.push((
                resource.group_version.clone(),
                resource.plural.clone(),
                resource.sample_name(),
            ));
        }
        let mut frameworks = binding(name, "stoa:mesos-frameworks");
        frameworks["metadata"] = json!({"name": marker});
        let path = format!("/apis/rbac.authorization.k8s.io/v1/namespaces/{name}/rolebindings");
        create(admin, &path, &frameworks).await?;
        let path = format!("/api/v1/namespaces/{name}/serviceaccounts/x/token");
        let issued = create(admin, &path, &json!({"spec": {}})).await?;
        wait::until(
            "the three tasks to run",
            Duration::from_secs(60),
            async || {
                let path = format!("/apis/stoa.dev/v1/namespaces/{name}/tasks");
                let path = format!("{path}?fieldSelector=status.state=Running");
                let running = connect::get_json(admin, &path).await?;
                error::ensure(running["items"][2].is_object(), || running.to_string())
            },
        )
        .await?;
        Ok(Self {
            name,
            token: issued["status"]["token"].as_str().unwrap().to_owned(),
            objects,
        })
    }

    /// Updates every object `x` in a loop.
    pub(super) async fn update_forever(&self, admin: &Client) -> TestResult<Infallible> {
        let mut rounds = tokio::time::interval(Duration::from_millis(1_500));
        rounds.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        loop {
            let round = format!("{:?}", rounds.tick().await);
            let body = json!({"metadata": {"annotations": {ROUND_ANNOTATION: round}}});
            let patch = |(version, plural, name): &(String, String, &str)| {
                json!({
                    "apiVersion": version, "resource": plural, "namespace": self.name, "name": name,
                    "verb": "patch", "body": body,
                })
            };
            let operations: Vec<Value> = self.objects.iter().map(patch).collect();
            let all = json!({"apiVersion": "stoa.dev/v1", "kind": "Transaction", "operations": operations});
            create(admin, "/apis/stoa.dev/v1/transactions", &all).await?;
        }
    }

    /// Returns the objects without their volatile fields. Offers, and the events and revisions that
    /// the cluster writes, are omitted.
    pub(super) async fn snapshot(
        &self,
        admin: &Client,
        resources: &[Resource],
    ) -> TestResult<BTreeMap<String, Value>> {
        let mut found = BTreeMap::new();
        for resource in resources.iter().filter(|one| one.has_sample()) {
            let collection = resource.collection(Some(self.name));
            let mut list = connect::get_json(admin, &collection).await?;
            for mut object in std::mem::take(list["items"].as_array_mut().unwrap()) {
                let name = object["metadata"]["name"].as_str().unwrap().to_owned();
                if matches!(&*resource.plural, "events" | "controllerrevisions") && name != "x" {
                    continue;
                }
                // The annotations of a Deployment count towards its generation.
                for field in ["resourceVersion", "managedFields", "generation"] {
                    object["metadata"][field].take();
                }
                object["metadata"]["annotations"][ROUND_ANNOTATION].take();
                let stable = ["state", "attempt", "endedAt", "startTime"];
                object["status"] = json!(stable.map(|field| &object["status"][field]));
                found.insert(format!("{collection}/{name}"), object);
            }
        }
        Ok(found)
    }
}

//! The agents and the objects of a seed. Every timeout is far shorter than a long outage.
//!
//! A seed has three to five agents, with or without zones, and a Deployment. It may also have a
//! Service, a `StatefulSet` with claims, a `DaemonSet`, a Job with a deadline, a `CronJob`, a Task,
//! a Mesos framework, an `AgentGroup`, an autoscaler, a quota, and a fail-closed webhook in a Pod.
//! With the webhook come a policy that refuses all Namespaces, and a dead aggregated server. No
//! timeout exceeds 80 s.

use serde_json::{Value, json};
use stoa_manifests::bundle::{TransactionOperation, TransactionVerb};
use stoa_manifests::kinds::agent::ZONE_LABEL;
use stoa_manifests::storage::LOCAL_CLASS;

use crate::host::{BEHAVIOR_LABEL, CONTAINER};
use crate::periodic::LOAD_MILLICORES;
use crate::provider::GROUP;
use crate::server::{WEBHOOK, operation};
use crate::transport::SimulatedNetwork;

/// The name of the pool, and of the built-in framework of the plain Tasks.
pub(super) const POOL: &str = "tasks";

/// The name of the Deployment and of its Service.
pub(super) const WEB: &str = "web";

/// The zone of each agent, or `-`. The hosts that fail are those with a capital letter, or `X`
/// without a zone.
const LAYOUTS: [&str; 12] = [
    "---", "---", "----", "aab", "abc", "aabb", "aaab", "AAb", "AAAbb", "Abc", "X--", "XX-",
];

/// Some of the objects that the API server's reconcilers restore.
pub(super) const RECONCILED_OBJECTS: [(&str, &str, &str); 3] = [
    ("v1", "serviceaccounts", "default"),
    ("v1", "configmaps", "kube-root-ca.crt"),
    ("v1", "services", "kubernetes"),
];

/// An object that only the start of a leader restores.
pub(super) const SYSTEM_CLASS: (&str, &str, &str) = ("node.k8s.io/v1", "runtimeclasses", "process");

/// The replicas that the load needs if the Deployment has an autoscaler.
pub(super) const AUTOSCALED_REPLICAS: usize = 3;

type RandomObject = fn(&mut SimulatedNetwork) -> TransactionOperation;

/// What a seed's cluster consists of.
#[derive(Debug)]
pub(super) struct ClusterLayout {
    /// One of [`LAYOUTS`].
    zones: &'static str,
    pub agent_timeout_ms: u64,
    pub has_webhook: bool,
    pub has_group: bool,
    pub has_framework: bool,
}

impl ClusterLayout {
    pub(super) fn draw(network: &mut SimulatedNetwork) -> Self {
        Self {
            zones: network.one_of(&LAYOUTS),
            agent_timeout_ms: network.one_of(&[15_000, 15_000, 20_000, 30_000]),
            has_webhook: network.chance(0.3),
            has_group: network.chance(0.25),
            has_framework: network.chance(0.3),
        }
    }

    /// Returns the name and the attributes of each agent outside the group.
    pub(super) fn agents(&self) -> impl Iterator<Item = (String, Value)> {
        self.zones.chars().enumerate().map(|(index, zone)| {
            let attributes = match zone {
                '-' | 'X' => json!({}),
                zone => json!({ ZONE_LABEL: zone.to_ascii_lowercase() }),
            };
            (format!("a{index}"), attributes)
        })
    }

    /// Returns the number of hosts that fail. They are the first ones.
    pub(super) fn failing_hosts(&self) -> usize {
        self.zones.matches(char::is_uppercase).count()
    }

    /// Whether the work of the failing hosts must move. Without zones, the loss of most hosts looks
    /// like a partition.
    pub(super) fn is_evacuable(&self) -> bool {
        self.zones.matches('X').count() * 2 <= self.zones.len()
    }

    /// Whether a single agent that is back still leaves a mass partition.
    pub(super) fn is_flat(&self) -> bool {
        !self.has_group && self.zones.chars().all(|zone| zone == '-')
    }

    /// Returns the writes that create the users' objects. Each kind is in some of the seeds.
    pub(super) fn objects(&self, network: &mut SimulatedNetwork) -> Vec<TransactionOperation> {
        let mut all = vec![
            create(("stoa.dev/v1", "resourcepools", POOL), &json!({})),
            create(
                ("stoa.dev/v1", "frameworks", POOL),
                &json!({ "pool": POOL }),
            ),
            replicated("deployments", WEB, network.draw(1..3), network),
        ];
        let kinds: [(f64, RandomObject); 7] = [
            (0.15, autoscaler),
            (0.25, |_| service()),
            (0.35, |network| stateful_set("db", network)),
            (0.1, daemon_set),
            (0.4, job),
            (0.15, cron_job),
            (0.5, |network| task("task", "serve", network)),
        ];
        for (share, object) in kinds {
            all.extend(network.chance(share).then(|| object(network)));
        }
        if self.has_webhook {
            all.push(replicated("deployments", WEBHOOK, 1, network));
        }
        if self.has_group {
            let mut set = stateful_set("store", network);
            set.body["spec"]["replicas"] = 1.into();
            let pod = &mut set.body["spec"]["template"]["spec"];
            pod["nodeSelector"] = json!({ GROUP: "true" });
            pod["tolerations"] = json!([pod["tolerations"][0], group_toleration()]);
            all.extend([self.agent_group(), set]);
        }
        all
    }

    fn agent_group(&self) -> TransactionOperation {
        let mut attributes = json!({ GROUP: "true" });
        if self.zones.contains('b') {
            attributes[ZONE_LABEL] = "b".into();
        }
        let template = json!({
            "resources": { "cpus": "8", "mem": "8Gi", "disk": "100Gi" }, "attributes": attributes,
            "taints": [{ "key": GROUP, "effect": "NoSchedule" }],
        });
        let spec =
            json!({ "max": 2, "idleAfter": "10s", "startTimeout": "30s", "template": template });
        create(("stoa.dev/v1", "agentgroups", GROUP), &spec)
    }
}

/// Returns a Task that needs a whole host of the group for a while.
pub(super) fn group_task(name: &str, network: &mut SimulatedNetwork) -> TransactionOperation {
    let mut task = task(name, "batch", network);
    let spec = &mut task.body["spec"];
    spec["resources"]["cpus"] = "8".into();
    spec["restartPolicy"] = "OnFailure".into();
    spec["tolerations"] = json!([group_toleration()]);
    spec["constraints"] = json!([{ "attribute": GROUP, "operator": "In", "values": ["true"] }]);
    task
}

fn group_toleration() -> Value {
    json!({ "key": GROUP, "operator": "Exists" })
}

pub(super) fn create(target: (&str, &str, &str), spec: &Value) -> TransactionOperation {
    let metadata = json!({ "name": target.2, "labels": { "app": target.2 } });
    let object = json!({ "metadata": metadata, "spec": spec });
    operation(TransactionVerb::Create, target, object)
}

fn template(app: &str, behavior: &str, network: &mut SimulatedNetwork) -> Value {
    let toleration = json!({
        "key": "node.kubernetes.io/unreachable", "operator": "Exists", "effect": "NoExecute",
        "tolerationSeconds": network.one_of(&[0, 5, 20]),
    });
    let resources = json!({ "requests": { "cpu": "100m" } });
    json!({
        "metadata": { "labels": { "app": app, BEHAVIOR_LABEL: behavior } },
        "spec": {
            "containers": [{ "name": CONTAINER, "image": "i", "resources": resources }],
            "restartPolicy": if behavior == "serve" { "Always" } else { "Never" },
            "automountServiceAccountToken": false, "terminationGracePeriodSeconds": 2,
            "tolerations": [toleration],
        },
    })
}

fn replicated(
    plural: &str,
    name: &str,
    replicas: u64,
    network: &mut SimulatedNetwork,
) -> TransactionOperation {
    let mut spec = json!({
        "selector": { "matchLabels": { "app": name } },
        "template": template(name, "serve", network),
    });
    if plural != "daemonsets" {
        spec["replicas"] = replicas.into();
    }
    create(("apps/v1", plural, name), &spec)
}

fn daemon_set(network: &mut SimulatedNetwork) -> TransactionOperation {
    replicated("daemonsets", "daemon", 0, network)
}

/// Without a stabilization window, one wrong recommendation ends a Pod.
fn autoscaler(network: &mut SimulatedNetwork) -> TransactionOperation {
    // A Pod requests 100m.
    let percent = LOAD_MILLICORES / AUTOSCALED_REPLICAS;
    let target = json!({ "type": "Utilization", "averageUtilization": percent });
    let spec = json!({
        "scaleTargetRef": { "apiVersion": "apps/v1", "kind": "Deployment", "name": WEB },
        "maxReplicas": AUTOSCALED_REPLICAS,
        "metrics": [{ "type": "Resource", "resource": { "name": "cpu", "target": target } }],
        "behavior": { "scaleDown": { "stabilizationWindowSeconds": network.one_of(&[0, 30]) } },
    });
    create(("autoscaling/v2", "horizontalpodautoscalers", WEB), &spec)
}

pub(super) fn quota() -> TransactionOperation {
    create(
        ("v1", "resourcequotas", "pods"),
        &json!({ "hard": { "count/pods": "100" } }),
    )
}

fn service() -> TransactionOperation {
    let spec =
        json!({ "clusterIP": "None", "selector": { "app": WEB }, "ports": [{ "port": 80 }] });
    create(("v1", "services", WEB), &spec)
}

/// Most have claims, which are deleted with their Pod's ordinal. The Pods of the others can move.
fn stateful_set(name: &str, network: &mut SimulatedNetwork) -> TransactionOperation {
    let mut set = replicated("statefulsets", name, network.draw(1..3), network);
    let spec = &mut set.body["spec"];
    spec["serviceName"] = name.into();
    spec["podManagementPolicy"] = "Parallel".into();
    if network.chance(0.7) {
        let claim = json!({
            "accessModes": ["ReadWriteOnce"], "storageClassName": LOCAL_CLASS,
            "resources": { "requests": { "storage": "1Gi" } },
        });
        spec["volumeClaimTemplates"] = json!([{ "metadata": { "name": "data" }, "spec": claim }]);
        spec["persistentVolumeClaimRetentionPolicy"] = json!({ "whenDeleted": "Delete" });
    }
    set
}

/// Its Pod either succeeds in time, or runs until the deadline.
fn job(network: &mut SimulatedNetwork) -> TransactionOperation {
    let behavior = network.one_of(&["batch", "hang"]);
    let spec = json!({
        "activeDeadlineSeconds": network.draw(40..80), "template": template("job", behavior, network),
    });
    create(("batch/v1", "jobs", "job"), &spec)
}

fn cron_job(network: &mut SimulatedNetwork) -> TransactionOperation {
    let spec = json!({
        "schedule": "@every 35s", "successfulJobsHistoryLimit": 1,
        "concurrencyPolicy": network.one_of(&["Forbid", "Replace"]),
        "jobTemplate": { "spec": { "template": template("cron", "batch", network) } },
    });
    create(("batch/v1", "cronjobs", "cron"), &spec)
}

fn task(name: &str, behavior: &str, network: &mut SimulatedNetwork) -> TransactionOperation {
    let spec = json!({
        "framework": POOL, "command": ["run"], "resources": { "cpus": "0.1", "mem": "16Mi" },
        "restartPolicy": "Always", "unreachable": { "replaceAfter": network.one_of(&["1s", "20s"]) },
    });
    let mut task = create(("stoa.dev/v1", "tasks", name), &spec);
    task.body["metadata"]["labels"][BEHAVIOR_LABEL] = behavior.into();
    task
}

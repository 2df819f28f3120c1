//! What the user of a seed does: creates one workload, and then changes it at random.

use serde_json::{Value, json};
use stoa_manifests::bundle::{TransactionOperation, TransactionVerb};
use stoa_manifests::storage::LOCAL_CLASS;

use crate::host::{BEHAVIOR_LABEL, CONTAINER};
use crate::server::{SimulatedServer, operation};
use crate::transport::SimulatedNetwork;

pub(crate) const AGENT_NAMES: [&str; 3] = ["a0", "a1", "a2"];

/// The name of the workload.
pub(crate) const WORKLOAD: &str = "w";

/// The label that distinguishes the versions of the template.
pub(crate) const VERSION_LABEL: &str = "version";

/// The name of a StatefulSet's claim template.
pub(crate) const CLAIM_TEMPLATE: &str = "data";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ScenarioKind {
    Deployment,
    StatefulSet,
    DaemonSet,
    Job,
    CronJob,
}

impl ScenarioKind {
    /// Returns the kind of a seed.
    pub(crate) fn of(seed: u64) -> Self {
        match seed % 8 {
            0 | 5 => Self::Deployment,
            1 | 6 => Self::StatefulSet,
            2 | 7 => Self::Job,
            3 => Self::DaemonSet,
            _ => Self::CronJob,
        }
    }

    pub(crate) fn plural(self) -> &'static str {
        match self {
            Self::Deployment => "deployments",
            Self::StatefulSet => "statefulsets",
            Self::DaemonSet => "daemonsets",
            Self::Job => "jobs",
            Self::CronJob => "cronjobs",
        }
    }

    pub(crate) fn is_batch(self) -> bool {
        matches!(self, Self::Job | Self::CronJob)
    }

    fn write(self, verb: TransactionVerb, body: Value) -> TransactionOperation {
        let group = if self.is_batch() {
            "batch/v1"
        } else {
            "apps/v1"
        };
        operation(verb, (group, self.plural(), WORKLOAD), body)
    }

    fn patch(self, spec: &Value) -> TransactionOperation {
        self.write(TransactionVerb::Patch, json!({ "spec": spec }))
    }

    /// Every other StatefulSet has claims. The Pods of the rest can move between agents.
    pub(crate) fn create(self, seed: u64, network: &mut SimulatedNetwork) -> TransactionOperation {
        let (surge, unavailable) = network
            .choose(&[(1, 0), (0, 1), (1, 1), (2, 0)])
            .unwrap_or((1, 0));
        let rolling = |unavailable| json!({ "maxSurge": surge, "maxUnavailable": unavailable });
        let mut metadata = json!({ "name": WORKLOAD });
        let mut spec = match self {
            Self::Deployment => json!({
                "replicas": network.draw(1..4),
                "strategy": { "rollingUpdate": rolling(unavailable) },
            }),
            Self::StatefulSet => json!({
                "replicas": network.draw(1..4), "serviceName": WORKLOAD,
                "podManagementPolicy": network.choose(&["OrderedReady", "Parallel"]),
            }),
            Self::DaemonSet => json!({
                "updateStrategy": { "rollingUpdate": rolling(i32::from(surge == 0)) },
            }),
            Self::Job => job_spec(&mut metadata, network),
            Self::CronJob => json!({
                "schedule": "@every 15s", "successfulJobsHistoryLimit": 1,
                "concurrencyPolicy": network.choose(&["Allow", "Forbid", "Replace"]),
                "jobTemplate": { "spec": { "backoffLimit": 1, "template": template("work") } },
            }),
        };
        if !self.is_batch() {
            spec["selector"] = json!({ "matchLabels": { "app": WORKLOAD } });
            spec["template"] = template("serve");
        }
        if self == Self::StatefulSet && seed.is_multiple_of(2) {
            let claim = json!({
                "accessModes": ["ReadWriteOnce"], "storageClassName": LOCAL_CLASS,
                "resources": { "requests": { "storage": "1Gi" } },
            });
            spec["volumeClaimTemplates"] =
                json!([{ "metadata": { "name": CLAIM_TEMPLATE }, "spec": claim }]);
            spec["persistentVolumeClaimRetentionPolicy"] = retention_policy(network);
        }
        let object = json!({ "metadata": metadata, "spec": spec });
        self.write(TransactionVerb::Create, object)
    }

    /// Returns a random change of the workload or of one of its Pods.
    pub(crate) fn change(
        self,
        server: &SimulatedServer,
        network: &mut SimulatedNetwork,
    ) -> Option<TransactionOperation> {
        let spec = match (self, network.draw(0..16)) {
            (_, 0..3) => {
                let pods: Vec<_> = server.all("pods").map(|pod| pod.name.as_str()).collect();
                let target = ("v1", "pods", network.choose(&pods)?);
                return Some(operation(TransactionVerb::Delete, target, Value::Null));
            }
            (_, 3) if network.chance(0.4) => {
                let policy = network.choose(&["Background", "Foreground"]);
                let options = json!({ "propagationPolicy": policy });
                return Some(self.write(TransactionVerb::Delete, options));
            }
            (Self::Job, 3..9) => json!({ "parallelism": network.draw(1..4) }),
            (Self::Job | Self::CronJob, _) => json!({ "suspend": network.chance(0.4) }),
            (Self::Deployment | Self::StatefulSet, 3..7) => {
                json!({ "replicas": network.draw(0..5) })
            }
            (Self::Deployment, 7) => json!({ "paused": network.chance(0.6) }),
            (Self::StatefulSet, 7..10) => {
                json!({ "persistentVolumeClaimRetentionPolicy": retention_policy(network) })
            }
            // A StatefulSet does not replace a Pod that never became ready.
            (Self::Deployment | Self::DaemonSet, 8 | 9) => set_version("broken", "hang"),
            // Few versions, so that some updates are rollbacks.
            _ => set_version(&network.draw(0..3).to_string(), "serve"),
        };
        Some(self.patch(&spec))
    }

    /// Returns the change after which the workload can reach its final state.
    pub(crate) fn repair(self, server: &SimulatedServer) -> Option<TransactionOperation> {
        let labels =
            &server.get(self.plural(), WORKLOAD)?["spec"]["template"]["metadata"]["labels"];
        let mut spec = match self {
            Self::Job | Self::CronJob => json!({ "suspend": self == Self::CronJob }),
            _ if labels[BEHAVIOR_LABEL] == "hang" => set_version("0", "serve"),
            Self::Deployment | Self::StatefulSet | Self::DaemonSet => json!({}),
        };
        if self == Self::Deployment {
            spec["paused"] = json!(false);
        }
        Some(self.patch(&spec))
    }
}

fn retention_policy(network: &mut SimulatedNetwork) -> Value {
    let mut choose = || network.choose(&["Retain", "Delete"]);
    json!({ "whenDeleted": choose(), "whenScaled": choose() })
}

fn set_version(version: &str, behavior: &str) -> Value {
    let labels = json!({ VERSION_LABEL: version, BEHAVIOR_LABEL: behavior });
    json!({ "template": { "metadata": { "labels": labels } } })
}

fn template(behavior: &str) -> Value {
    // A Pod is evicted soon after its agent has become unreachable.
    let toleration = json!({
        "key": "node.kubernetes.io/unreachable", "operator": "Exists", "effect": "NoExecute",
        "tolerationSeconds": 5,
    });
    json!({
        "metadata": { "labels": { "app": WORKLOAD, VERSION_LABEL: "0", BEHAVIOR_LABEL: behavior } },
        "spec": {
            "containers": [{ "name": CONTAINER, "image": "i" }],
            "restartPolicy": if behavior == "work" { "Never" } else { "Always" },
            "automountServiceAccountToken": false, "terminationGracePeriodSeconds": 2,
            "tolerations": [toleration],
        },
    })
}

fn job_spec(metadata: &mut Value, network: &mut SimulatedNetwork) -> Value {
    let mut spec = json!({
        "completions": network.draw(1..6), "parallelism": network.draw(1..4),
        "backoffLimit": network.draw(1..6), "template": template("work"),
        "podReplacementPolicy": network.choose(&["Failed", "TerminatingOrFailed"]),
    });
    if network.chance(0.2) {
        spec["activeDeadlineSeconds"] = network.draw(2..40).into();
    }
    if network.chance(0.2) {
        spec["ttlSecondsAfterFinished"] = network.draw(0..10).into();
    }
    if network.chance(0.6) {
        spec["completionMode"] = "Indexed".into();
        metadata["annotations"] = json!({ "stoa.dev/gang": network.chance(0.5).to_string() });
        if network.chance(0.4) {
            spec["backoffLimitPerIndex"] = network.draw(0..3).into();
        }
    }
    spec
}

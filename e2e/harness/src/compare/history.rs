//! Random histories of one workload: its manifest, and the steps that change it.

use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use serde_json::{Value, json};

use crate::simulated_nodes::OUTCOME_ANNOTATION;

/// The name of the workload.
pub(super) const NAME: &str = "app";

/// The label that names a template in place of its hash, which differs between the systems.
pub(super) const VERSION_LABEL: &str = "version";

/// The label that confines the workload to the nodes of its history.
pub(super) const NODE_LABEL: &str = "e2e.stoa.dev/history";

/// The kinds whose controllers are compared.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ComparedKind {
    Deployment,
    StatefulSet,
    DaemonSet,
    Job,
}

/// One change of a workload, of its Pods or of its nodes. A number chooses one of the running Pods.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum HistoryStep {
    /// A merge patch of the spec: a new size, a new template, or a pause.
    Patch(Value),
    /// `kubectl rollout undo`.
    Undo,
    EndPod {
        choice: usize,
        exit_code: i32,
    },
    DeletePod(usize),
    AddNode,
    /// Deletes the node of a Pod, and adds another.
    ReplaceNode(usize),
}

/// A workload and what happens to it.
#[derive(Clone, Debug)]
pub(super) struct WorkloadHistory {
    pub(super) kind: ComparedKind,
    /// The spec, without selector and template.
    pub(super) spec: Value,
    pub(super) steps: Vec<HistoryStep>,
}

impl ComparedKind {
    /// Returns the path of the kind's objects in a namespace.
    pub(super) fn path(self, namespace: &str) -> String {
        let plural = format!("{self:?}s").to_lowercase();
        format!(
            "/apis/{}/namespaces/{namespace}/{plural}",
            self.api_version()
        )
    }

    fn api_version(self) -> &'static str {
        if self == Self::Job {
            "batch/v1"
        } else {
            "apps/v1"
        }
    }
}

impl HistoryStep {
    /// Returns the number that chooses the step's Pod, if it has one.
    pub(super) const fn choice(&self) -> Option<usize> {
        match self {
            Self::EndPod { choice, .. } | Self::DeletePod(choice) | Self::ReplaceNode(choice) => {
                Some(*choice)
            }
            Self::Patch(_) | Self::Undo | Self::AddNode => None,
        }
    }
}

impl std::fmt::Display for HistoryStep {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        if let Self::Patch(spec) = self {
            return write!(f, "Patch {spec}");
        }
        write!(f, "{self:?}")
    }
}

impl WorkloadHistory {
    /// Draws a history. Consecutive seeds take turns in the kind.
    pub(super) fn random(seed: u64, steps: usize) -> Self {
        use ComparedKind::{DaemonSet, Deployment, Job, StatefulSet};
        let kind = [Deployment, StatefulSet, DaemonSet, Job][(seed % 4) as usize];
        let rng = &mut StdRng::seed_from_u64(seed);
        Self {
            kind,
            spec: random_spec(kind, rng),
            steps: (0..steps).map(|_| random_step(kind, rng)).collect(),
        }
    }

    /// Only a DaemonSet gets several nodes. The others would lose different Pods with a node,
    /// because the schedulers differ.
    pub(super) fn initial_nodes(&self) -> usize {
        if self.kind == ComparedKind::DaemonSet {
            3
        } else {
            1
        }
    }

    pub(super) fn manifest(&self, namespace: &str) -> Value {
        let is_job = self.kind == ComparedKind::Job;
        let mut spec = self.spec.clone();
        spec["template"] = json!({
            "metadata": {"labels": {"app": NAME, VERSION_LABEL: "v0"}},
            "spec": {
                "containers": [{"name": "main", "image": "localhost/simulated:1"}],
                "nodeSelector": {NODE_LABEL: namespace},
                "restartPolicy": if is_job { "Never" } else { "Always" },
            },
        });
        if !is_job {
            spec["selector"] = json!({"matchLabels": {"app": NAME}});
        }
        json!({
            "apiVersion": self.kind.api_version(), "kind": format!("{:?}", self.kind),
            "metadata": {"name": NAME}, "spec": spec,
        })
    }
}

fn pick(rng: &mut StdRng, choices: &Value) -> Value {
    let choice = choices.as_array().and_then(|all| all.choose(rng));
    choice.cloned().unwrap_or_default()
}

fn random_spec(kind: ComparedKind, rng: &mut StdRng) -> Value {
    let (size, history) = (rng.random_range(1..=6), rng.random_range(1..=3));
    let rolling = |surge: Value, unavailable: Value| json!({"rollingUpdate": {"maxSurge": surge, "maxUnavailable": unavailable}});
    let (surge, replace) = (rolling(json!(1), json!(0)), rolling(json!(0), json!("40%")));
    match kind {
        ComparedKind::Deployment => {
            let both = rolling(json!(3), json!(2));
            let strategy = pick(
                rng,
                &json!([{}, surge, replace, both, {"type": "Recreate"}]),
            );
            // No history lasts until the deadline, which would pass at different steps.
            json!({"replicas": size, "revisionHistoryLimit": history, "strategy": strategy, "progressDeadlineSeconds": 86_400})
        }
        ComparedKind::StatefulSet => json!({
            "replicas": size, "revisionHistoryLimit": history, "serviceName": NAME,
            "podManagementPolicy": pick(rng, &json!(["OrderedReady", "Parallel"])),
        }),
        ComparedKind::DaemonSet => {
            json!({"revisionHistoryLimit": history, "updateStrategy": pick(rng, &json!([{}, surge, replace]))})
        }
        ComparedKind::Job => json!({
            "completions": size + 1, "parallelism": rng.random_range(1..=3), "backoffLimit": rng.random_range(0..=2),
            "completionMode": pick(rng, &json!(["NonIndexed", "Indexed"])),
        }),
    }
}

fn random_step(kind: ComparedKind, rng: &mut StdRng) -> HistoryStep {
    use ComparedKind::{DaemonSet, Deployment, Job, StatefulSet};
    use HistoryStep::{AddNode, DeletePod, EndPod, Patch, ReplaceNode, Undo};
    let (choice, size, is_paused) = (
        rng.random_range(0..60),
        rng.random_range(0..=8),
        rng.random_bool(0.4),
    );
    match (rng.random_range(0..14), kind) {
        (0..=2, Deployment | StatefulSet) => Patch(json!({"replicas": size})),
        (0..=2, DaemonSet) => AddNode,
        (0..=2, Job) => Patch(json!({"parallelism": size / 2})),
        (3..=8, Job) => EndPod {
            choice,
            exit_code: 0,
        },
        (3..=6, _) => {
            // Versions recur, so that old revisions are reused. Two of them never become ready.
            let version = rng.random_range(0..6);
            let annotations = (version >= 4).then(|| json!({OUTCOME_ANNOTATION: "unready"}));
            let labels = json!({VERSION_LABEL: format!("v{version}")});
            Patch(json!({"template": {"metadata": {"labels": labels, "annotations": annotations}}}))
        }
        (7..=8, _) => Undo,
        (9..=10, Deployment) => Patch(json!({"paused": is_paused})),
        (9..=10, StatefulSet) => {
            let partition = if is_paused { size } else { 0 };
            Patch(json!({"updateStrategy": {"rollingUpdate": {"partition": partition}}}))
        }
        (9..=10, DaemonSet) => {
            let strategy = if is_paused {
                "OnDelete"
            } else {
                "RollingUpdate"
            };
            Patch(json!({"updateStrategy": {"type": strategy}}))
        }
        (9..=10, Job) => Patch(json!({"suspend": is_paused})),
        (11, _) => EndPod {
            choice,
            exit_code: 1,
        },
        (12, _) => DeletePod(choice),
        _ => ReplaceNode(choice),
    }
}

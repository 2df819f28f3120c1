//! The user: creates, changes and deletes workloads, and keeps their latest manifests.

use serde_json::{Value, json};
use stoa_manifests::bundle::{TransactionOperation, TransactionVerb};
use stoa_manifests::storage::LOCAL_CLASS;

use super::RestoredWorld;
use crate::fields::{number, text};
use crate::host::{BEHAVIOR_LABEL, CONTAINER};
use crate::provider::{GROUP, SimulatedProvider};
use crate::scenario::VERSION_LABEL;
use crate::server::{NAMESPACE, operation};
use crate::transport::{ApiClient, SimulatedNetwork};

/// The names of the Deployment and of the CronJob.
pub(super) const WEB: &str = "web";
pub(super) const CRON: &str = "cron";

/// The name of the pool, and of the built-in framework of the plain Tasks.
const POOL: &str = "tasks";

const OTHER_NAMESPACE: &str = "other";

/// What the user works on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum UserWorkload {
    /// In this namespace.
    StatefulSet(&'static str),
    Volume,
    Deployment,
    Job,
    CronJob,
    Task,
}

/// The workloads of a seed, and whether they run on the hosts of an AgentGroup.
const MIXES: [(&[UserWorkload], bool); 12] = {
    use UserWorkload::{CronJob, Deployment, Job, StatefulSet, Task, Volume};
    [
        (&[StatefulSet(NAMESPACE)], false),
        (&[StatefulSet(NAMESPACE)], false),
        (
            &[StatefulSet(NAMESPACE), StatefulSet(OTHER_NAMESPACE)],
            false,
        ),
        (&[StatefulSet(NAMESPACE), Job], false),
        (&[StatefulSet(NAMESPACE)], true),
        (&[Task, StatefulSet(NAMESPACE)], true),
        (&[Task], true),
        (&[Deployment], false),
        (&[Deployment, Volume], false),
        (&[CronJob, Volume], false),
        (&[Job, Task], false),
        (&[Task, Volume], false),
    ]
};

#[derive(Debug)]
pub(super) struct SimulatedUser {
    workloads: &'static [UserWorkload],
    has_group: bool,
    /// Whether a StatefulSet starts its Pods one at a time.
    is_ordered: bool,
    /// In the order of their creation.
    manifests: Vec<TransactionOperation>,
    /// The number of changes so far. It makes names, versions and growing sizes.
    changes: u64,
}

fn manifest(api_version: &str, kind: &str, name: &str, spec: &Value) -> TransactionOperation {
    let object = json!({ "apiVersion": api_version, "kind": kind, "metadata": { "name": name }, "spec": spec });
    let plural = format!("{}s", kind.to_lowercase());
    operation(TransactionVerb::Apply, (api_version, &plural, name), object)
}

fn retention_policy(network: &mut SimulatedNetwork) -> Value {
    let mut draw = || network.one_of(&["Retain", "Delete"]);
    json!({ "whenDeleted": draw(), "whenScaled": draw() })
}

impl SimulatedUser {
    pub(super) fn draw(seed: u64, network: &mut SimulatedNetwork) -> Self {
        let (workloads, has_group) = network.one_of(&MIXES);
        Self {
            is_ordered: seed.is_multiple_of(3),
            workloads,
            has_group,
            manifests: Vec::new(),
            changes: 0,
        }
    }

    /// Creates what the workloads need, and the first of them.
    pub(super) fn start(&mut self, world: &mut RestoredWorld) -> Result<(), String> {
        let mut create = |kind, name, spec| {
            world.write(ApiClient::User, manifest("stoa.dev/v1", kind, name, &spec))
        };
        if self.workloads.contains(&UserWorkload::Task) {
            create("ResourcePool", POOL, json!({}))?;
            create("Framework", POOL, json!({ "pool": POOL }))?;
        }
        if self.has_group {
            let resources = json!({ "cpus": "8", "mem": "8Gi", "disk": "100Gi" });
            let template = json!({ "resources": resources, "attributes": { GROUP: "true" } });
            let spec =
                json!({ "max": 6, "idleAfter": "3s", "startTimeout": "30s", "template": template });
            create("AgentGroup", GROUP, spec)?;
            world.provider = Some(SimulatedProvider::start(&mut world.network));
        }
        self.change(self.workloads[0], world)
    }

    pub(super) fn act(&mut self, world: &mut RestoredWorld) -> Result<(), String> {
        self.change(world.network.one_of(self.workloads), world)
    }

    /// Applies the latest manifests. A Volume's agent cannot change, so they do not include Volumes.
    pub(super) fn apply_all(&self, world: &mut RestoredWorld) -> Result<(), String> {
        let mut all = self
            .manifests
            .iter()
            .filter(|it| it.target.resource != "volumes");
        all.try_for_each(|manifest| apply(manifest, world))
    }

    fn change(&mut self, workload: UserWorkload, world: &mut RestoredWorld) -> Result<(), String> {
        self.changes += 1;
        let new = self.new_manifest(workload, &mut world.network);
        let Some(index) = self.manifests.iter().position(|it| it.target == new.target) else {
            // A Volume is deleted only after its data.
            if workload != UserWorkload::Volume || world.server.get("volumes", "v").is_none() {
                apply(&new, world)?;
                self.manifests.push(new);
            }
            return Ok(());
        };
        let spec = &mut self.manifests[index].body["spec"];
        match (workload, world.network.draw(0..10)) {
            (UserWorkload::StatefulSet(_), 0..2) | (UserWorkload::Volume, 0..6) => {
                let deletion = TransactionOperation {
                    verb: TransactionVerb::Delete,
                    body: Value::Null,
                    ..self.manifests.remove(index)
                };
                return world.write(ApiClient::User, deletion);
            }
            (UserWorkload::StatefulSet(_), 2..6) => return self.change_claim(world),
            (UserWorkload::StatefulSet(_), 6..9) => {
                spec["replicas"] =
                    ((number(&spec["replicas"]) as u64 + world.network.draw(1..3)) % 3).into();
                spec["persistentVolumeClaimRetentionPolicy"] = retention_policy(&mut world.network);
            }
            (UserWorkload::Deployment, 0..2) => {
                spec["replicas"] = new.body["spec"]["replicas"].clone()
            }
            (UserWorkload::StatefulSet(_) | UserWorkload::Deployment, _) => {
                spec["template"] = new.body["spec"]["template"].clone();
            }
            (UserWorkload::Volume, _) => spec["size"] = new.body["spec"]["size"].clone(),
            (UserWorkload::Job | UserWorkload::CronJob | UserWorkload::Task, _) => return Ok(()),
        }
        apply(&self.manifests[index], world)
    }

    /// Grows a claim, retains its volume, or deletes it with its Pod.
    fn change_claim(&self, world: &mut RestoredWorld) -> Result<(), String> {
        let claims = world.server.all("persistentvolumeclaims");
        let bound = Vec::from_iter(
            claims
                .filter(|it| it.value()["status"]["phase"] == "Bound")
                .cloned(),
        );
        let Some(claim) = world.network.choose(&bound) else {
            return Ok(());
        };
        let choice = world.network.draw(0..6);
        let mut write = |verb, plural, name: &str, body| {
            let mut write = operation(verb, ("v1", plural, name), body);
            write.target.namespace = Some(text(&claim.value()["metadata"]["namespace"]));
            world.write(ApiClient::User, write)
        };
        if choice < 2 {
            let requests = json!({ "storage": format!("{}Gi", self.changes) });
            let patch = json!({ "spec": { "resources": { "requests": requests } } });
            return write(
                TransactionVerb::Patch,
                "persistentvolumeclaims",
                &claim.name,
                patch,
            );
        }
        if choice < 4 {
            let patch = json!({ "spec": { "persistentVolumeReclaimPolicy": "Retain" } });
            let name = text(&claim.value()["spec"]["volumeName"]);
            write(TransactionVerb::Patch, "persistentvolumes", &name, patch)?;
        }
        if choice > 2 {
            write(
                TransactionVerb::Delete,
                "persistentvolumeclaims",
                &claim.name,
                Value::Null,
            )?;
            write(
                TransactionVerb::Delete,
                "pods",
                claim.name.trim_start_matches("data-"),
                Value::Null,
            )?;
        }
        Ok(())
    }

    fn new_manifest(
        &self,
        workload: UserWorkload,
        network: &mut SimulatedNetwork,
    ) -> TransactionOperation {
        match workload {
            UserWorkload::StatefulSet(namespace) => self.stateful_set(namespace, network),
            UserWorkload::Task => self.task(),
            UserWorkload::Volume => {
                let size = format!("{}Gi", self.changes);
                let spec = json!({ "agent": network.one_of(&["a0", "a1"]), "pool": "default", "size": size });
                manifest("stoa.dev/v1", "Volume", "v", &spec)
            }
            UserWorkload::Deployment => {
                let (surge, unavailable) = network.one_of(&[(1, 0), (0, 1), (1, 1)]);
                let spec = json!({
                    "replicas": network.one_of(&[1, 2, 2, 3]), "selector": { "matchLabels": { "app": WEB } },
                    "strategy": { "rollingUpdate": { "maxSurge": surge, "maxUnavailable": unavailable } },
                    "template": self.template(WEB, "serve"),
                });
                manifest("apps/v1", "Deployment", WEB, &spec)
            }
            UserWorkload::Job => {
                let mut spec = json!({ "template": self.template("job", "batch") });
                if network.chance(0.5) {
                    spec["completionMode"] = "Indexed".into();
                    spec["completions"] = 2.into();
                }
                manifest(
                    "batch/v1",
                    "Job",
                    &format!("job{}", self.changes % 2),
                    &spec,
                )
            }
            UserWorkload::CronJob => {
                let spec = json!({
                    "schedule": "@every 20s", "successfulJobsHistoryLimit": network.draw(0..3),
                    "concurrencyPolicy": network.one_of(&["Allow", "Forbid", "Replace"]),
                    "jobTemplate": { "spec": { "template": self.template(CRON, "batch") } },
                });
                manifest("batch/v1", "CronJob", CRON, &spec)
            }
        }
    }

    fn template(&self, app: &str, behavior: &str) -> Value {
        let version = format!("v{}", self.changes % 3);
        let resources = json!({ "requests": { "cpu": if self.has_group { "3" } else { "1" } } });
        let toleration = json!({
            "key": "node.kubernetes.io/unreachable", "operator": "Exists", "effect": "NoExecute",
            "tolerationSeconds": 10,
        });
        json!({
            "metadata": { "labels": { "app": app, BEHAVIOR_LABEL: behavior, VERSION_LABEL: version } },
            "spec": {
                "containers": [{ "name": CONTAINER, "image": version, "resources": resources }],
                "restartPolicy": if behavior == "serve" { "Always" } else { "Never" },
                "automountServiceAccountToken": false, "terminationGracePeriodSeconds": 2,
                "nodeSelector": self.has_group.then(|| json!({ GROUP: "true" })),
                "tolerations": [toleration],
            },
        })
    }

    fn stateful_set(
        &self,
        namespace: &str,
        network: &mut SimulatedNetwork,
    ) -> TransactionOperation {
        let claim = json!({
            "accessModes": ["ReadWriteOnce"], "storageClassName": LOCAL_CLASS,
            "resources": { "requests": { "storage": "1Gi" } },
        });
        let spec = json!({
            "replicas": network.one_of(&[1, 1, 2]), "serviceName": "db",
            "podManagementPolicy": if self.is_ordered { "OrderedReady" } else { "Parallel" },
            "selector": { "matchLabels": { "app": "db" } }, "template": self.template("db", "serve"),
            "volumeClaimTemplates": [{ "metadata": { "name": "data" }, "spec": claim }],
            "persistentVolumeClaimRetentionPolicy": retention_policy(network),
        });
        let mut set = manifest("apps/v1", "StatefulSet", "db", &spec);
        set.target.namespace = Some(namespace.to_owned());
        set
    }

    /// Outside the group, it may fail and be retried.
    fn task(&self) -> TransactionOperation {
        let mut spec = json!({
            "framework": POOL, "command": ["run"], "resources": { "cpus": "4", "mem": "16Mi" },
            "restartPolicy": "OnFailure", "unreachable": { "replaceAfter": "5s" },
        });
        if self.has_group {
            spec["constraints"] =
                json!([{ "attribute": GROUP, "operator": "In", "values": ["true"] }]);
        }
        let mut task = manifest(
            "stoa.dev/v1",
            "Task",
            &format!("task{}", self.changes % 4),
            &spec,
        );
        task.body["metadata"]["labels"][BEHAVIOR_LABEL] =
            if self.has_group { "batch" } else { "work" }.into();
        task
    }
}

/// Applies a manifest, after its namespace.
fn apply(manifest: &TransactionOperation, world: &mut RestoredWorld) -> Result<(), String> {
    let namespace = manifest.target.namespace.as_deref().unwrap_or(NAMESPACE);
    if world.server.get("namespaces", namespace).is_none() {
        world.write(
            ApiClient::User,
            self::manifest("v1", "Namespace", namespace, &json!({})),
        )?;
    }
    world.write(ApiClient::User, manifest.clone())
}

//! Test fixture: a namespace with a quota, and each way to start work in it.

use jiff::SignedDuration;
use serde_json::{Value, json};
use stoa_manifests::kinds::run_history::RunHistory;
use stoa_manifests::workload::{
    COMPLETION_INDEX_KEY, JOB_FINALIZER, JOB_NAME_LABEL, JOB_UID_LABEL,
};
use stoa_objects::body::BodyMediaType;
use stoa_objects::managed::field_manager::FieldManager;
use stoa_objects::user::{MASTERS, User};
use stoa_objects::{keys, metadata};

use crate::admission::quota::displacement_plan::{DisplacementPlan, FullNamespaces};
use crate::admission::quota::{self, QuotaUsageCache};
use crate::verbs::admit::fixture::{AdmissionFixture, object_write};
use crate::write::{Options, WriteAction};
use crate::{migrations, testing, verbs};

pub(super) const RUN: &str = "stoa-run";
pub(super) const APPLY: &str = "stoa-apply";
pub(super) const CONTROLLER: &str = "";

pub(super) struct HistoryFixture {
    pub(super) cluster: AdmissionFixture,
    cache: FullNamespaces,
}

pub(super) fn task(name: &str) -> Value {
    let spec = json!({"framework": "f", "command": ["true"], "resources": {"cpus": "1"}});
    json!({"kind": "Task", "metadata": {"name": name}, "spec": spec})
}

pub(super) fn pod(name: &str, restart_policy: &str) -> Value {
    let container = json!({"name": "c", "image": "i", "resources": {"requests": {"cpu": "1"}}});
    let spec = json!({"containers": [container], "restartPolicy": restart_policy});
    json!({"kind": "Pod", "metadata": {"name": name}, "spec": spec})
}

pub(super) fn indexed_job(name: &str) -> Value {
    json!({"kind": "Job", "metadata": {"name": name}, "spec": {
        "completionMode": "Indexed", "completions": 9, "backoffLimitPerIndex": 0,
        "template": {"spec": pod("", "Never")["spec"]},
    }})
}

pub(super) fn merged(mut object: Value, patch: &Value) -> Value {
    json_patch::merge(&mut object, patch);
    object
}

impl HistoryFixture {
    pub(super) fn new() -> Self {
        let mut fixture = Self::before_upgrade();
        let planned = fixture.cluster.plan(|staged, _| {
            staged.put(&keys::data_version(), json!(migrations::current_record()));
            Ok(Vec::new())
        });
        planned.unwrap();
        fixture
    }

    /// Returns a cluster that may still have servers which know no rows.
    pub(super) fn before_upgrade() -> Self {
        Self {
            cluster: AdmissionFixture::new(),
            cache: FullNamespaces::default(),
        }
    }

    pub(super) fn limit(&mut self, hard: &Value) {
        let quota =
            json!({"kind": "ResourceQuota", "metadata": {"name": "q"}, "spec": {"hard": hard}});
        self.create(APPLY, &quota).unwrap();
    }

    pub(super) fn create(&mut self, manager: &'static str, object: &Value) -> Result<(), String> {
        self.write(manager, WriteAction::Create, object)
    }

    pub(super) fn patch(&mut self, manager: &'static str, patch: &Value) {
        self.write(
            manager,
            WriteAction::Patch(BodyMediaType::MergePatch),
            patch,
        )
        .unwrap();
    }

    /// Deletes an object as the collector of finished Pods does.
    pub(super) fn collect(&mut self, manager: &'static str, object: &Value) -> Result<(), String> {
        let options = json!({stoa_manifests::wire::KEEP_ROWS: true});
        let options: Options = serde_json::from_value(options).unwrap();
        self.write(manager, WriteAction::Delete(options), object)
    }

    fn write(
        &mut self,
        manager: &'static str,
        action: WriteAction,
        body: &Value,
    ) -> Result<(), String> {
        let tracked = manager != CONTROLLER;
        self.cluster.user = if tracked {
            User::new("ann", MASTERS)
        } else {
            User::controllers()
        };
        self.cluster.now += SignedDuration::from_secs(1);
        let planned = self.cluster.plan(|staged, context| {
            context.displacement = DisplacementPlan::new(self.cache.clone());
            context.field_manager = FieldManager {
                name: manager,
                tracked,
                force: false,
            };
            Ok(verbs::run(staged, &object_write(action, "", body), context)?.warnings)
        });
        planned.map(drop)
    }

    /// Creates a Pod as the Job controller does.
    pub(super) fn create_index(&mut self, job: &str, index: u32) -> Result<(), String> {
        let jobs = self.cluster.list("Job");
        let owner = jobs
            .iter()
            .find(|owner| metadata::text(owner, "name") == job);
        let uid = metadata::text(owner.unwrap(), "uid");
        let patch = json!({"metadata": {
            "labels": {JOB_NAME_LABEL: job, JOB_UID_LABEL: uid, COMPLETION_INDEX_KEY: index.to_string()},
            "finalizers": [JOB_FINALIZER],
            "ownerReferences": [{"apiVersion": "batch/v1", "kind": "Job", "name": job, "uid": uid, "controller": true}],
        }});
        self.create(
            CONTROLLER,
            &merged(pod(&format!("{job}-{index}"), "Never"), &patch),
        )
    }

    /// Merges into a stored object, or stores a new one, without admission.
    pub(super) fn store(&mut self, kind: &str, name: &str, patch: &Value) {
        let resource = testing::resource(kind);
        let key = keys::for_object(resource, Some("n"), name);
        let new =
            json!({"apiVersion": resource.api_version(), "kind": kind, "metadata": {"name": name}});
        let planned = self.cluster.plan(|staged, _| {
            let stored = staged.read(&key).as_deref().cloned();
            staged.put(&key, merged(stored.unwrap_or(new), patch));
            Ok(Vec::new())
        });
        planned.unwrap();
    }

    pub(super) fn end(&mut self, name: &str, state: &str) {
        let status = json!({"state": state, "finishedAt": format!("{:.6}", self.cluster.now)});
        self.store("Task", name, &json!({"status": status}));
    }

    /// Creates a Job's Pod that has succeeded, and that the Job has counted.
    pub(super) fn run_index_to_end(&mut self, job: &str, index: u32) {
        let name = format!("{job}-{index}");
        self.create_index(job, index).unwrap();
        self.end(&name, "Finished");
        self.store("Pod", &name, &json!({"metadata": {"finalizers": null}}));
    }

    pub(super) fn end_job(&mut self, name: &str) {
        let now = self.cluster.now.to_string();
        let end = json!({"type": "Complete", "status": "True", "lastTransitionTime": now});
        self.store("Job", name, &json!({"status": {"conditions": [end]}}));
    }

    pub(super) fn run_to_end(&mut self, manager: &'static str, name: &str) {
        self.create(manager, &task(name)).unwrap();
        self.end(name, "Finished");
    }

    pub(super) fn names(&self, kind: &str) -> String {
        let all = self.cluster.list(kind);
        let mut names = Vec::from_iter(all.iter().map(|object| metadata::text(object, "name")));
        names.sort_unstable();
        names.join(" ")
    }

    pub(super) fn histories(&self) -> Vec<RunHistory> {
        let mut all = self.cluster.list("RunHistory");
        all.sort_by_key(|history| metadata::text(history, "name").to_owned());
        all.into_iter()
            .map(|history| serde_json::from_value(history).unwrap())
            .collect()
    }

    /// Returns the names of the tasks of all rows.
    pub(super) fn rows(&self) -> String {
        let histories = self.histories();
        let rows = histories
            .iter()
            .flat_map(|history| history.spec.runs.iter());
        Vec::from_iter(rows.map(|row| row.source.unwrap().task.as_str())).join(" ")
    }

    #[track_caller]
    pub(super) fn assert_usage_is_exact(&mut self) {
        let charged = self.cluster.list("ResourceQuota");
        let planned = self.cluster.plan(|staged, _| {
            quota::recount(staged, "n", None, &mut QuotaUsageCache::default());
            Ok(Vec::new())
        });
        planned.unwrap();
        assert_eq!(charged, self.cluster.list("ResourceQuota"));
    }
}

//! The API server as its clients see it: transactions, lists, and the changes for watches.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};

use jiff::Timestamp;
use serde_json::{Value, json};
use stoa_apiserver::{MemoryApiServer, MemoryReconcilers, MemoryRestoreWrite};
use stoa_client::{FailureStatus, ListWatchUpdate};
use stoa_manifests::accept::{LaunchReview, LaunchVerdict};
use stoa_manifests::bundle::{
    Transaction, TransactionOperation, TransactionTarget, TransactionVerb,
};
use stoa_objects::status::StatusError;
use stoa_objects::user::{AGENTS, MASTERS, User};
use stoa_store::KeyChange;

use crate::stored_object::StoredObject;
use crate::transport::{ApiClient, START_MS, SentTransaction, TransactionResponse, timestamp};

pub(crate) const NAMESPACE: &str = "default";

const SYSTEM_NAMESPACE: &str = "kube-system";

/// The label `app` of the webhook's own objects, which it does not intercept.
pub(crate) const WEBHOOK: &str = "webhook";

/// The call from the API server to the leader's allocator.
pub(crate) type LaunchReviewFn<'a> = &'a mut dyn FnMut(LaunchReview) -> LaunchVerdict;

/// A version of an object that a transaction has stored, or has removed.
#[derive(Debug)]
pub(crate) struct StoredChange {
    pub object: Arc<StoredObject>,
    pub is_removal: bool,
}

#[derive(Clone, Debug, Default)]
pub(crate) struct SimulatedServer {
    pub api: MemoryApiServer,
    /// The id of the cluster, from 1. Only the campaign of restores has one.
    pub cluster: Option<u64>,
    /// The name of each [`ApiClient::Agent`].
    pub agent_names: Vec<String>,
    /// Events take much of the time, and only their expiry reads them.
    pub stores_events: bool,
    /// Whether a user has changed a system object since the last start of a leader.
    pub has_changed_system_objects: bool,
    /// The latest objects, by resource and key.
    objects: BTreeMap<String, BTreeMap<bytes::Bytes, Arc<StoredObject>>>,
    /// The results of the applied transactions, which a repeated request gets again.
    applied: BTreeMap<(ApiClient, u64), Arc<[Value]>>,
    requests: u64,
}

/// Returns a write of an object in the namespace. The server ignores that for a cluster-scoped kind.
pub(crate) fn operation(
    verb: TransactionVerb,
    (api_version, resource, name): (&str, &str, &str),
    body: Value,
) -> TransactionOperation {
    TransactionOperation {
        target: TransactionTarget {
            api_version: api_version.to_owned(),
            resource: resource.to_owned(),
            namespace: Some(NAMESPACE.to_owned()),
            name: name.to_owned(),
        },
        subresource: None,
        verb,
        body,
    }
}

/// Returns a patch of an object's status.
pub(crate) fn status_patch(target: (&str, &str, &str), patch: Value) -> TransactionOperation {
    TransactionOperation {
        subresource: Some("status".to_owned()),
        ..operation(TransactionVerb::Patch, target, patch)
    }
}

/// Returns the write of a server's Lease.
pub(crate) fn lease(name: &str, spec: &Value) -> TransactionOperation {
    let version = "coordination.k8s.io/v1";
    let metadata = json!({ "name": name });
    let lease =
        json!({ "apiVersion": version, "kind": "Lease", "metadata": metadata, "spec": spec });
    let mut write = operation(TransactionVerb::Apply, (version, "leases", name), lease);
    write.target.namespace = Some(SYSTEM_NAMESPACE.to_owned());
    write
}

/// Returns the write with which an agent reports its host.
pub(crate) fn registration(name: &str) -> TransactionOperation {
    let resources = json!({ "cpus": "8", "mem": "8Gi", "disk": "100Gi" });
    let status = json!({ "status": {
        "capacity": resources, "allocatable": resources, "address": "192.0.2.1:5051",
        "bootId": "boot",
        "abilities": ["Images", "Mounts", "NamespaceUser"],
    }});
    status_patch(("stoa.dev/v1", "agents", name), status)
}

/// Returns a fail-closed webhook for all kinds.
fn webhook_configuration() -> TransactionOperation {
    let all = ["*"];
    let is_other = json!({ "key": "app", "operator": "NotIn", "values": [WEBHOOK] });
    let webhook = json!({
        "name": "policy.example.com", "clientConfig": { "url": "https://policy.example.com" },
        "rules": [{ "operations": all, "apiGroups": all, "apiVersions": all, "resources": all }],
        "objectSelector": { "matchExpressions": [is_other] },
        "failurePolicy": "Fail", "sideEffects": "None", "admissionReviewVersions": ["v1"],
    });
    let group = "admissionregistration.k8s.io/v1";
    let metadata =
        json!({ "name": WEBHOOK, "annotations": { "stoa.dev/exempt": "tasks,volumes" } });
    let object = json!({ "metadata": metadata, "webhooks": [webhook] });
    let target = (group, "validatingwebhookconfigurations", "");
    operation(TransactionVerb::Create, target, object)
}

/// Returns what must not stop a leader: the webhook, a policy that refuses all Namespaces, and an
/// aggregated server that is down.
fn blocking_rules() -> Vec<TransactionOperation> {
    let create = |target: (&str, &str, &str), spec: Value| {
        let object = json!({ "metadata": { "name": target.2 }, "spec": spec });
        operation(TransactionVerb::Create, target, object)
    };
    let rule = json!({
        "operations": ["*"], "apiGroups": [""], "apiVersions": ["*"], "resources": ["namespaces"],
    });
    let policy = json!({
        "matchConstraints": { "resourceRules": [rule] }, "validations": [{ "expression": "false" }],
    });
    let binding = json!({ "policyName": "refuse", "validationActions": ["Deny"] });
    let extension = json!({
        "group": "example.com", "version": "v1", "groupPriorityMinimum": 1, "versionPriority": 1,
        "service": { "namespace": NAMESPACE, "name": "extension" }, "insecureSkipTLSVerify": true,
    });
    let group = "admissionregistration.k8s.io/v1";
    vec![
        create(
            ("apiregistration.k8s.io/v1", "apiservices", "v1.example.com"),
            extension,
        ),
        create((group, "validatingadmissionpolicies", "refuse"), policy),
        create(
            (group, "validatingadmissionpolicybindings", "refuse"),
            binding,
        ),
        webhook_configuration(),
    ]
}

/// Returns the writes that define Stoa's kinds.
pub(crate) fn definitions() -> impl Iterator<Item = TransactionOperation> {
    let target = ("apiextensions.k8s.io/v1", "customresourcedefinitions", "");
    let all = stoa_manifests::kinds::definitions().into_iter();
    all.map(move |definition| operation(TransactionVerb::Create, target, json!(definition)))
}

/// Returns an error as a client sees it.
pub(crate) fn failure_status(error: &StatusError) -> FailureStatus {
    let body = error.to_status().to_string();
    FailureStatus::from_response(error.code(), body.as_bytes())
}

impl StoredChange {
    pub(crate) fn new(change: KeyChange) -> Option<Self> {
        let is_removal = change.new.is_none();
        let mut item = change.new.or(change.old)?;
        item.mod_revision = change.revision;
        let object = Arc::new(StoredObject::new(&item)?);
        Some(Self { object, is_removal })
    }
}

impl SimulatedServer {
    /// Returns a cluster without agents. All seeds share the work of creating it.
    pub(crate) fn new(has_webhook: bool) -> Self {
        static INITIAL: [OnceLock<SimulatedServer>; 2] = [const { OnceLock::new() }; 2];
        let initial =
            INITIAL[usize::from(has_webhook)].get_or_init(|| Self::bootstrap(has_webhook));
        initial.clone()
    }

    fn bootstrap(has_webhook: bool) -> Self {
        let mut server = Self::default();
        server.run_initial_leader();
        if has_webhook {
            let rules = Transaction::new(Vec::new(), blocking_rules());
            let created = server
                .api
                .commit(&User::controllers(), rules, timestamp(START_MS), 0);
            server.record(created.expect("the rules are valid").1);
            server.api.are_webhooks_down = true;
            server.run_initial_leader();
            server.api.are_webhooks_down = false;
        }
        server
    }

    fn run_initial_leader(&mut self) {
        let now = timestamp(START_MS);
        let created = MemoryReconcilers::ensure_system_objects(&mut self.api, now);
        self.record(created.expect("a leader starts whatever users have configured"));
        let created = MemoryReconcilers::new(&self.api).run_round(&mut self.api, now);
        self.record(created.expect("the reconcilers run whatever users have configured"));
    }

    /// Runs the start of a leader. It takes longer than a whole seed, so it is not repeated on the
    /// system objects and rules on which it has succeeded.
    pub(crate) fn ensure_system_objects(
        &mut self,
        now: Timestamp,
    ) -> Result<Vec<KeyChange>, StatusError> {
        if std::mem::take(&mut self.has_changed_system_objects) {
            MemoryReconcilers::ensure_system_objects(&mut self.api, now)
        } else {
            Ok(Vec::new())
        }
    }

    /// Applies a transaction, unless it has been applied before.
    pub(crate) fn serve(
        &mut self,
        request: &SentTransaction,
        now: Timestamp,
        reviewer: LaunchReviewFn<'_>,
    ) -> (TransactionResponse, Vec<KeyChange>) {
        if let Some(results) = self.applied.get(&(request.client, request.id)) {
            return (Ok(Arc::clone(results)), Vec::new());
        }
        let operations = &request.transaction.operations;
        if !self.stores_events && operations.iter().all(|it| it.target.resource == "events") {
            return (Ok(vec![Value::Null; operations.len()].into()), Vec::new());
        }
        let user = match request.client {
            ApiClient::User | ApiClient::Provisioner => User::new("admin", MASTERS),
            ApiClient::Controllers(_) | ApiClient::Workloads(_) | ApiClient::MesosMaster => {
                User::controllers()
            }
            ApiClient::Agent(index) => {
                User::new(&format!("stoa:agent:{}", self.agent_names[index]), AGENTS)
            }
        };
        self.requests += 1;
        let transaction = request.transaction.clone();
        match self
            .api
            .commit_reviewed(&user, transaction, now, self.requests.into(), reviewer)
        {
            Ok((results, changes)) => {
                let id = (request.client, request.id);
                let results: Arc<[Value]> = results.into();
                self.applied.insert(id, Arc::clone(&results));
                (Ok(results), changes)
            }
            Err(error) => (Err(failure_status(&error)), Vec::new()),
        }
    }

    pub(crate) fn commit_own(
        &mut self,
        write: MemoryRestoreWrite<'_>,
        now: Timestamp,
    ) -> Result<Vec<KeyChange>, StatusError> {
        self.requests += 1;
        self.api.commit_own(write, now, self.requests.into())
    }

    /// Becomes a new cluster with the objects of an earlier clone.
    pub(crate) fn restore(&mut self, snapshot: &Self) {
        self.api.restore(&snapshot.api);
        self.objects.clone_from(&snapshot.objects);
        self.applied.clone_from(&snapshot.applied);
        self.cluster = self.cluster.map(|id| id + 1);
    }

    pub(crate) fn is_restored(&self) -> bool {
        self.cluster > Some(1)
    }

    /// Updates the objects that lists and checks read.
    pub(crate) fn record(&mut self, changes: Vec<KeyChange>) -> Vec<StoredChange> {
        let changes: Vec<_> = changes.into_iter().filter_map(StoredChange::new).collect();
        for StoredChange { object, is_removal } in &changes {
            let all = self.objects.entry(object.plural.clone()).or_default();
            if *is_removal {
                all.remove(&object.key)
            } else {
                all.insert(object.key.clone(), Arc::clone(object))
            };
        }
        changes
    }

    pub(crate) fn all<'a>(
        &'a self,
        plural: &str,
    ) -> impl Iterator<Item = &'a Arc<StoredObject>> + use<'a> {
        let objects = self.objects.get(plural);
        objects.into_iter().flat_map(BTreeMap::values)
    }

    pub(crate) fn get(&self, plural: &str, name: &str) -> Option<&Value> {
        let found = self.all(plural).find(|object| object.name == name);
        found.map(|object| object.value())
    }

    /// Whether the client's watch of this object's resource selects it.
    pub(crate) fn selects(&self, client: ApiClient, object: &StoredObject) -> bool {
        let spec = || &object.value()["spec"];
        if let ApiClient::Agent(index) = client {
            return spec()["agent"] == *self.agent_names[index];
        }
        client != ApiClient::Provisioner || object.plural != "agents" || spec()["group"].is_object()
    }

    pub(crate) fn list(
        &self,
        client: ApiClient,
        plural: &str,
    ) -> Vec<ListWatchUpdate<Arc<StoredObject>>> {
        let selected = self.all(plural).filter(|it| self.selects(client, it));
        let items = selected.cloned().map(ListWatchUpdate::Item);
        let end = ListWatchUpdate::Synced(self.api.revision().to_string());
        let list = [ListWatchUpdate::Reset].into_iter().chain(items);
        list.chain([end]).collect()
    }
}

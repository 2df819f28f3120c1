//! The API server as its clients see it: transactions, lists, and the changes for watches.

use std::collections::BTreeMap;
use std::sync::{Arc, LazyLock, OnceLock};

use apiserver::MemoryApiServer;
use client::{FailureStatus, ListWatchUpdate};
use jiff::Timestamp;
use manifests::bundle::{Transaction, TransactionOperation, TransactionTarget, TransactionVerb};
use manifests::storage::{LOCAL_CLASS, LOCAL_DRIVER, VOLUME_NAMESPACE};
use objects::status::StatusError;
use objects::user::{AGENTS, MASTERS, User};
use objects::{keys, object};
use serde::Deserialize;
use serde_json::{Value, json};
use store::{KeyChange, KvItem};

use crate::transport::{ApiClient, START_MS, SentTransaction, TransactionResponse, timestamp};

pub(crate) const NAMESPACE: &str = "default";

pub(crate) const AGENT_NAMES: [&str; 3] = ["a0", "a1", "a2"];

/// One version of an object.
#[derive(Debug)]
pub(crate) struct StoredObject {
    pub plural: String,
    pub name: String,
    pub json: String,
    key: bytes::Bytes,
    value: OnceLock<Value>,
}

/// A version of an object that a transaction has stored, or has removed.
#[derive(Debug)]
pub(crate) struct StoredChange {
    pub object: Arc<StoredObject>,
    pub is_removal: bool,
}

#[derive(Clone, Debug, Default)]
pub(crate) struct SimulatedServer {
    pub api: MemoryApiServer,
    /// The latest objects, by resource and key.
    objects: BTreeMap<String, BTreeMap<bytes::Bytes, Arc<StoredObject>>>,
    /// The results of the applied transactions, which a repeated request gets again.
    applied: BTreeMap<(ApiClient, u64), Vec<Value>>,
    requests: u64,
}

impl StoredObject {
    fn new(item: &KvItem) -> Option<Self> {
        let key = keys::parse(&item.key)?;
        Some(Self {
            plural: key.plural.to_owned(),
            name: key.name.to_owned(),
            json: String::from_utf8(object::to_json(item).into()).ok()?,
            key: item.key.clone(),
            value: OnceLock::new(),
        })
    }

    pub(crate) fn value(&self) -> &Value {
        self.value.get_or_init(|| self.decode())
    }

    pub(crate) fn decode<'a, T: Deserialize<'a>>(&'a self) -> T {
        serde_json::from_str(&self.json).expect("a stored object has the type of its kind")
    }

    /// Whether the client's watch of this object's resource selects it.
    pub(crate) fn is_selected_by(&self, client: ApiClient) -> bool {
        let ApiClient::Agent(index) = client else {
            return true;
        };
        self.value()["spec"]["agent"] == AGENT_NAMES[index]
    }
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

/// Returns the writes that define Stoa's kinds.
pub(crate) fn definitions() -> impl Iterator<Item = TransactionOperation> {
    let target = ("apiextensions.k8s.io/v1", "customresourcedefinitions", "");
    let all = manifests::kinds::definitions().into_iter();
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
    /// Returns a cluster with its agents. All seeds share the work of creating it.
    pub(crate) fn new() -> Self {
        static INITIAL: LazyLock<SimulatedServer> = LazyLock::new(SimulatedServer::bootstrap);
        INITIAL.clone()
    }

    fn bootstrap() -> Self {
        let mut server = Self::default();
        server.api.epoch = 1;
        let namespaces = [NAMESPACE, VOLUME_NAMESPACE].map(|name| {
            let namespace = json!({ "metadata": { "name": name } });
            operation(TransactionVerb::Create, ("v1", "namespaces", ""), namespace)
        });
        let class = json!({ "metadata": { "name": LOCAL_CLASS }, "provisioner": LOCAL_DRIVER });
        let class = operation(
            TransactionVerb::Create,
            ("storage.k8s.io/v1", "storageclasses", ""),
            class,
        );
        let resources = json!({ "cpus": "8", "mem": "8Gi", "disk": "100Gi" });
        let registration = AGENT_NAMES.into_iter().flat_map(|name| {
            let target = ("stoa.dev/v1", "agents", name);
            let agent = json!({ "metadata": { "name": name }, "spec": {} });
            let status = json!({ "status": {
                "capacity": resources, "allocatable": resources, "address": "192.0.2.1:5051",
                "bootId": "boot",
                "abilities": ["Images", "Mounts", "NamespaceUser", "Pods", "PersistentVolumes"],
            }});
            let status = TransactionOperation {
                subresource: Some("status".to_owned()),
                ..operation(TransactionVerb::Patch, target, status)
            };
            [operation(TransactionVerb::Create, target, agent), status]
        });
        let first = definitions().chain(namespaces).chain([class]).collect();
        for (id, operations) in [(0, first), (1, registration.collect())] {
            let request = SentTransaction {
                client: ApiClient::Controllers(0),
                id,
                transaction: Transaction::new(Vec::new(), operations),
            };
            let (response, _) = server.serve(&request, timestamp(START_MS));
            response.expect("the first objects are valid");
        }
        server
    }

    /// Applies a transaction, unless it has been applied before.
    pub(crate) fn serve(
        &mut self,
        request: &SentTransaction,
        now: Timestamp,
    ) -> (TransactionResponse, Vec<StoredChange>) {
        if let Some(results) = self.applied.get(&(request.client, request.id)) {
            return (Ok(results.clone()), Vec::new());
        }
        // Events take much of the time, and nothing reads them.
        let operations = &request.transaction.operations;
        if operations.iter().all(|it| it.target.resource == "events") {
            return (Ok(vec![Value::Null; operations.len()]), Vec::new());
        }
        let user = match request.client {
            ApiClient::User => User::new("admin", MASTERS),
            ApiClient::Controllers(_) | ApiClient::Workloads(_) => User::controllers(),
            ApiClient::Agent(index) => {
                User::new(&format!("stoa:agent:{}", AGENT_NAMES[index]), AGENTS)
            }
        };
        self.requests += 1;
        let transaction = request.transaction.clone();
        match self
            .api
            .commit(&user, transaction, now, self.requests.into())
        {
            Ok((results, changes)) => {
                let id = (request.client, request.id);
                self.applied.insert(id, results.clone());
                (Ok(results), self.record(changes))
            }
            Err(error) => (Err(failure_status(&error)), Vec::new()),
        }
    }

    fn record(&mut self, changes: Vec<KeyChange>) -> Vec<StoredChange> {
        let changes: Vec<_> = changes.into_iter().filter_map(StoredChange::new).collect();
        for StoredChange { object, is_removal } in &changes {
            let all = self.objects.entry(object.plural.clone()).or_default();
            match is_removal {
                true => all.remove(&object.key),
                false => all.insert(object.key.clone(), Arc::clone(object)),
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

    pub(crate) fn list(
        &self,
        client: ApiClient,
        plural: &str,
    ) -> Vec<ListWatchUpdate<Arc<StoredObject>>> {
        let selected = self.all(plural).filter(|it| it.is_selected_by(client));
        let items = selected.cloned().map(ListWatchUpdate::Item);
        let end = ListWatchUpdate::Synced(self.api.revision().to_string());
        let list = [ListWatchUpdate::Reset].into_iter().chain(items);
        list.chain([end]).collect()
    }
}

//! `VerbServer`: turns the writes of a scenario into the requests that real clients send, and runs
//! them through the API server's verbs and admission.

use std::collections::BTreeSet;
use std::sync::LazyLock;

use jiff::{SignedDuration, Timestamp};
use serde_json::{Value, json};
use stoa_apiserver::MemoryApiServer;
use stoa_client::FailureStatus;
use stoa_controllers::effect::{BatchResponse, WriteRejection};
use stoa_controllers::model::ObjectKey;
use stoa_controllers::object_cache::RESOURCE_TYPES;
use stoa_manifests::accept::LaunchVerdict;
use stoa_manifests::bundle::TransactionVerb::{self, Create, Delete, Patch, Update};
use stoa_manifests::bundle::{Transaction, TransactionOperation, TransactionTarget};
use stoa_objects::user::{MASTERS, User};
use stoa_simulator::server::{WatchedObjects, key_of, rejection};
use stoa_store::KeyChange;

use crate::server::{LaunchReviewFn, StoredChange, definitions, failure_status};
use crate::transport::timestamp;

type VerbResult = Result<(), WriteRejection>;

#[derive(Debug)]
pub(super) struct VerbServer {
    pub objects: WatchedObjects,
    pub api: MemoryApiServer,
    now: Timestamp,
}

impl VerbServer {
    /// Returns a server that has only Stoa's kinds. All scenarios share their compiled schemas.
    pub(super) fn new() -> Self {
        static INITIAL: LazyLock<MemoryApiServer> = LazyLock::new(|| {
            let mut api = MemoryApiServer::default();
            let recorded = api.record_data_version(timestamp(0));
            recorded.expect("the store is empty");
            let kinds = Transaction::new(Vec::new(), definitions().collect());
            let created = api.commit(&User::controllers(), kinds, timestamp(0), 0);
            created.expect("the definitions are valid");
            api
        });
        Self {
            objects: WatchedObjects::default(),
            api: INITIAL.clone(),
            now: timestamp(0),
        }
    }

    pub(super) fn advance_to(&mut self, now_ms: u64) {
        self.now = self.now.max(timestamp(now_ms));
    }

    pub(super) fn put(&mut self, resource: &str, key: &ObjectKey, mut object: Value) -> VerbResult {
        self.ensure_namespace(&key.namespace)?;
        let status = take_status(&mut object);
        if resource == "namespaces" {
            // The server adds the finalizer itself, in the spec.
            object["metadata"]["finalizers"] = json!([]);
        }
        let known = self
            .objects
            .get(resource, key)
            .filter(|_| resource != "tasks");
        if let Some(known) = known {
            for field in ["resourceVersion", "finalizers"] {
                object["metadata"][field] = known["metadata"][field].clone();
            }
        }
        let verb = if known.is_some() { Update } else { Create };
        let write = request(verb, resource, key, without_nulls(object));
        let status = status.map(|it| request(Patch, &format!("{resource}/status"), key, it));
        self.send([write].into_iter().chain(status).collect())
    }

    pub(super) fn patch(
        &mut self,
        resource: &str,
        key: &ObjectKey,
        mut patch: Value,
    ) -> VerbResult {
        let status = take_status(&mut patch);
        let status = status.map(|it| request(Patch, &format!("{resource}/status"), key, it));
        let rest = (patch != json!({})).then(|| request(Patch, resource, key, patch));
        self.send(status.into_iter().chain(rest).collect())
    }

    pub(super) fn delete(&mut self, resource: &str, key: &ObjectKey) -> VerbResult {
        self.send(vec![request(Delete, resource, key, json!({}))])
    }

    pub(super) fn finalize(&mut self, namespace: &ObjectKey) -> VerbResult {
        let known = self.objects.get("namespaces", namespace).cloned();
        let mut object = known.ok_or_else(|| rejection(404, "no such namespace"))?;
        object["spec"]["finalizers"] = json!([]);
        self.send(vec![request(
            Update,
            "namespaces/finalize",
            namespace,
            object,
        )])
    }

    pub(super) fn decline(&mut self, offer: &ObjectKey, body: Value) -> VerbResult {
        self.send(vec![request(
            Create,
            "offers/decline",
            offer,
            without_nulls(body),
        )])
    }

    pub(super) fn accept(
        &mut self,
        accepts: &[(ObjectKey, Value)],
        reviewer: LaunchReviewFn<'_>,
    ) -> Result<(), FailureStatus> {
        let requests = accepts.iter().map(|(offer, body)| {
            request(Create, "offers/accept", offer, without_nulls(body.clone()))
        });
        self.send_reviewed(requests.collect(), reviewer)
    }

    pub(super) fn transact(&mut self, operations: &[TransactionOperation]) -> BatchResponse {
        match self.commit(&User::controllers(), operations.to_vec(), &mut |_| {
            LaunchVerdict::Unavailable
        }) {
            Ok(results) => BatchResponse::applied(&results),
            Err(status) => BatchResponse::Rejected(status.into()),
        }
    }

    /// A scenario declares a namespace only to give it settings. Events of objects without one go
    /// to `default`.
    fn ensure_namespace(&mut self, name: &str) -> VerbResult {
        let key = ObjectKey::new("", if name.is_empty() { "default" } else { name });
        if self.objects.get("namespaces", &key).is_some() {
            return Ok(());
        }
        let namespace = json!({ "metadata": { "name": &*key.name } });
        self.send(vec![request(Create, "namespaces", &key, namespace)])
    }

    fn send(&mut self, operations: Vec<TransactionOperation>) -> VerbResult {
        Ok(self.send_reviewed(operations, &mut |_| LaunchVerdict::Unavailable)?)
    }

    pub(super) fn send_reviewed(
        &mut self,
        operations: Vec<TransactionOperation>,
        reviewer: LaunchReviewFn<'_>,
    ) -> Result<(), FailureStatus> {
        // Virtual time stands still between writes, but their times order the queue.
        self.now += SignedDuration::from_micros(1);
        self.commit(&User::new("admin", MASTERS), operations, reviewer)
            .map(drop)
    }

    fn commit(
        &mut self,
        user: &User,
        operations: Vec<TransactionOperation>,
        reviewer: LaunchReviewFn<'_>,
    ) -> Result<Vec<Value>, FailureStatus> {
        let transaction = Transaction::new(Vec::new(), operations);
        let seed = self.api.revision().into();
        let committed = self
            .api
            .commit_reviewed(user, transaction, self.now, seed, reviewer);
        let (results, changes) = committed.map_err(|error| failure_status(&error))?;
        self.record(changes);

        let quotas = self.objects.all("resourcequotas");
        let namespaces = BTreeSet::from_iter(quotas.map(|quota| key_of(quota).namespace));
        for namespace in namespaces {
            let seed = self.api.revision().into();
            let recounted = self.api.recount_quotas(&namespace, self.now, seed);
            self.record(recounted.map_err(|error| failure_status(&error))?);
        }
        Ok(results)
    }

    fn record(&mut self, changes: Vec<KeyChange>) {
        for change in changes.into_iter().filter_map(StoredChange::new) {
            let (resource, object) = (&change.object.plural, change.object.decode());
            let recorded =
                self.objects
                    .record(resource, &key_of(&object), object, change.is_removal);
            recorded.expect("the controllers can decode what the server stores");
        }
        self.objects.revision = self.api.revision();
    }
}

/// `path` is a resource, or `RESOURCE/SUBRESOURCE`.
pub(super) fn request(
    verb: TransactionVerb,
    path: &str,
    key: &ObjectKey,
    body: Value,
) -> TransactionOperation {
    let (resource, subresource) = path.split_once('/').unzip();
    let resource = resource.unwrap_or(path);
    let watched = RESOURCE_TYPES.iter().find(|it| it.plural == resource);
    let stated = body["apiVersion"].as_str().unwrap_or("v1");
    TransactionOperation {
        target: TransactionTarget {
            api_version: watched.map_or(stated, |it| &it.api_version).to_owned(),
            resource: resource.to_owned(),
            namespace: Some(key.namespace.to_string()),
            name: key.name.to_string(),
        },
        subresource: subresource.map(str::to_owned),
        verb,
        body,
    }
}

/// Removes the status, and returns it as a patch.
fn take_status(object: &mut Value) -> Option<Value> {
    let status = object.as_object_mut()?.remove("status")?;
    Some(json!({ "status": status }))
}

/// The scenario language writes an absent field as null.
fn without_nulls(value: Value) -> Value {
    match value {
        Value::Object(fields) => {
            let present = fields.into_iter().filter(|(_, value)| !value.is_null());
            present
                .map(|(name, value)| (name, without_nulls(value)))
                .collect()
        }
        Value::Array(items) => items.into_iter().map(without_nulls).collect(),
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => value,
    }
}

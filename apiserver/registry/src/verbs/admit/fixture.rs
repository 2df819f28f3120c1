//! Test fixture: the verbs and the whole admission chain over a store in memory.

use jiff::Timestamp;
use serde_json::{Value, json};
use stoa_objects::body::{BodyMediaType, ParsedBody};
use stoa_objects::derived::Derived;
use stoa_objects::status::StatusError;
use stoa_objects::user::{MASTERS, User};
use stoa_objects::{keys, metadata};
use stoa_store::MemoryStore;

use crate::admission::snapshot::AdmissionSnapshot;
use crate::admission::webhook_calls::WebhookCalls;
use crate::authorize::Authorizer;
use crate::staged_txn::StagedTxn;
use crate::testing::{self, REGISTRY};
use crate::verbs::transaction::{self, ResolvedTransaction};
use crate::verbs::{self, paired};
use crate::write::{ObjectWrite, WriteAction, WriteContext};

const NAMESPACE: &str = "n";

/// Returns an object with the name `x`.
pub(crate) fn object(kind: &str, spec: Value) -> Value {
    let mut object = json!({"kind": kind, "metadata": {"name": "x"}});
    object["spec"] = spec;
    object
}

pub(crate) fn object_write(action: WriteAction, subresource: &str, body: &Value) -> ObjectWrite {
    let resource = testing::resource(body["kind"].as_str().unwrap());
    let own = body["metadata"]["namespace"].as_str();
    let namespace = resource.namespaced.then(|| own.unwrap_or(NAMESPACE));
    let mut body = body.clone();
    body["apiVersion"] = resource.api_version().into();
    ObjectWrite {
        action,
        subresource: subresource.to_owned(),
        input: ParsedBody::from_value(body.clone()),
        ..ObjectWrite::deletion(resource, namespace, metadata::text(&body, "name"))
    }
}

/// A cluster with one namespace. A write returns its warnings, or the message of its rejection.
#[derive(Clone)]
pub(crate) struct AdmissionFixture {
    pub(crate) user: User,
    pub(crate) now: Timestamp,
    pub(crate) authorizer: Authorizer,
    store: MemoryStore,
}

impl AdmissionFixture {
    /// The result of a write that waits for a webhook.
    pub(crate) const WEBHOOK_CALLED: &str = "a webhook is called";

    pub(crate) fn new() -> Self {
        let user = User::new("ann", MASTERS);
        let store = MemoryStore::default();
        let mut fixture = Self {
            user,
            now: Timestamp::UNIX_EPOCH,
            authorizer: Authorizer::open(),
            store,
        };
        let class =
            json!({"kind": "RuntimeClass", "metadata": {"name": "process"}, "handler": "process"});
        for one in [
            class,
            json!({"kind": "Namespace", "metadata": {"name": NAMESPACE}}),
        ] {
            fixture.create(&one).unwrap();
        }
        fixture
    }

    /// Gives the cluster this program's data version.
    pub(crate) fn finish_upgrade(&mut self) {
        let raised = self.plan(|staged, _| {
            crate::data_version::raise(staged, &[]);
            Ok(Vec::new())
        });
        raised.unwrap();
    }

    pub(crate) fn enforce_baseline(&mut self, uri_hosts: &str) {
        let metadata = json!({
            "name": NAMESPACE, "annotations": {"stoa.dev/uri-hosts": uri_hosts},
            "labels": {"pod-security.kubernetes.io/enforce": "baseline"},
        });
        self.patch("", &json!({"kind": "Namespace", "metadata": metadata}))
            .unwrap();
    }

    pub(crate) fn set_pods_only(
        &mut self,
        subresource: &str,
        value: Option<&str>,
    ) -> Result<Vec<String>, String> {
        let metadata = json!({"name": NAMESPACE, "labels": {"stoa.dev/pods-only": value}});
        self.patch(
            subresource,
            &json!({"kind": "Namespace", "metadata": metadata}),
        )
    }

    pub(crate) fn create(&mut self, object: &Value) -> Result<Vec<String>, String> {
        self.write(WriteAction::Create, "", object)
    }

    /// Sends a merge patch, which has the object's kind and name.
    pub(crate) fn patch(
        &mut self,
        subresource: &str,
        patch: &Value,
    ) -> Result<Vec<String>, String> {
        self.write(
            WriteAction::Patch(BodyMediaType::MergePatch),
            subresource,
            patch,
        )
    }

    /// Creates an object, and then the tasks of a group as the controllers do.
    pub(crate) fn create_with_members(&mut self, created: &Value) -> Result<(), String> {
        self.create(created)?;
        for group in self.list("TaskGroup") {
            self.user = User::controllers();
            for entry in group["spec"]["tasks"].as_array().unwrap() {
                let mut task = object("Task", entry["spec"].clone());
                task["spec"]["framework"] = group["spec"]["framework"].clone();
                task["spec"]["group"] = group["metadata"]["name"].clone();
                self.create(&task)?;
            }
        }
        Ok(())
    }

    pub(crate) fn list(&self, kind: &str) -> Vec<Value> {
        let resource = testing::resource(kind);
        let prefix = keys::resource_prefix(&resource.group, &resource.plural);
        let items = self.store.view().prefix(&prefix);
        items
            .map(|item| stoa_objects::object::decode(&item))
            .collect()
    }

    fn write(
        &mut self,
        action: WriteAction,
        subresource: &str,
        body: &Value,
    ) -> Result<Vec<String>, String> {
        let write = object_write(action, subresource, body);
        self.plan(|staged, context| Ok(verbs::run(staged, &write, context)?.warnings))
    }

    /// Creates the objects in one transaction.
    pub(crate) fn create_all(&mut self, objects: &[Value]) -> Result<Vec<String>, String> {
        let writes = objects
            .iter()
            .map(|object| object_write(WriteAction::Create, "", object));
        let all = ResolvedTransaction {
            guards: Vec::new(),
            writes: writes.collect(),
        };
        self.plan(|staged, context| transaction::run(staged, &all, context).map(|_| Vec::new()))
    }

    /// Plans with a function that returns warnings, and commits.
    pub(crate) fn plan(
        &mut self,
        run: impl FnOnce(&mut StagedTxn, &mut WriteContext<'_>) -> Result<Vec<String>, StatusError>,
    ) -> Result<Vec<String>, String> {
        let view = self.store.view().clone();
        let snapshot = Derived::<AdmissionSnapshot>::default().at(&view);
        let calls = WebhookCalls::default();
        let now = self.now;
        let seed = view.revision().into();
        let mut context =
            WriteContext::new(&self.user, self.authorizer.clone(), &REGISTRY, now, seed);
        context.admission.snapshot = Some(&snapshot);
        context.admission.webhook_calls = Some(&calls);
        let mut staged = StagedTxn::new(view);
        let planned = run(&mut staged, &mut context);
        if !calls.take_pending().is_empty() {
            return Err(Self::WEBHOOK_CALLED.to_owned());
        }
        let warnings = planned.map_err(|error| error.message().to_owned())?;
        paired::complete(&mut staged, &mut context, Vec::new()).unwrap();
        let _outcome = self.store.apply(0, &staged.commit(0, 0).unwrap().txn);
        Ok(warnings)
    }
}

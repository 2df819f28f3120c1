//! The objects that every cluster starts with: Stoa's CustomResourceDefinitions, the standard
//! namespaces and classes, the network objects, and the default roles.

pub(crate) mod network;

pub(crate) mod roles;

mod storage;

use jiff::Timestamp;
use serde_json::value::{RawValue, to_raw_value};
use serde_json::{Value, json};
use stoa_manifests::bundle::Transaction;
use stoa_manifests::codec;
use stoa_manifests::kinds::agent::LEASE_NAMESPACE;
use stoa_objects::body::{BodyMediaType, RawBody};
use stoa_objects::params::Params;
use stoa_objects::registry::builtin::CRD_PLURAL;
use stoa_objects::status::StatusError;
use stoa_objects::user::User;
use stoa_objects::{keys, metadata, object};
use stoa_registry::kinds::namespace::PROTECTED;
use stoa_registry::kinds::pod::{PROCESS_RUNTIME, SYSTEM_PRIORITIES};
use stoa_registry::rbac::GROUP;
use stoa_registry::staged_txn::StagedTxn;
use stoa_registry::{data_version, migrations};

use crate::call::{Annotations, TransactionCall};
use crate::leader_api::LeaderApi;

/// Creates missing objects and updates our definitions, without webhooks and policies. A new leader
/// calls this; repeating it changes nothing.
///
/// # Errors
/// The store cannot commit.
pub(crate) async fn ensure_system_objects(
    engine: &dyn LeaderApi,
    now: Timestamp,
    seed: u128,
) -> Result<(), StatusError> {
    let namespaces = PROTECTED
        .iter()
        .chain(&[LEASE_NAMESPACE])
        .map(|name| operation("v1", "namespaces", name, &namespace(name)));
    let definitions = stoa_manifests::kinds::definition_texts().map(|text| {
        let body: Value = codec::from_str(text).expect("a definition is JSON");
        let name = metadata::text(&body, "name").to_owned();
        operation("apiextensions.k8s.io/v1", CRD_PLURAL, &name, &body)
    });
    // A stale view could undo additions to a role.
    let view = engine.latest_view().await?;
    // These come first, because a server is ready once the namespace `default` exists.
    let stamp = (now, !seed);
    let flags = engine.service_flags();
    let plan = |staged: &mut StagedTxn| {
        data_version::initialize(staged, migrations::current_record());
        // Each source of uids needs a seed of its own.
        storage::ensure_default_class(staged, now, seed.rotate_left(64));
        network::NetworkObjects::new(staged, stamp).ensure(flags)
    };
    network::write_if_changed(engine, stamp, &plan).await?;
    network::warn_if_range_differs(engine);
    let roles = roles::objects()
        .into_iter()
        .filter_map(|(plural, name, ours)| {
            let present = view.get(&keys::object(
                GROUP,
                plural,
                ours["metadata"]["namespace"].as_str(),
                &name,
            ));
            let body = roles::reconcile(ours, present.as_ref().map(object::decode).as_ref())?;
            Some(operation(&format!("{GROUP}/v1"), plural, &name, &body))
        });
    let operations = namespaces.chain(pod_classes()).chain(definitions);
    let operations: Vec<_> = operations.chain(roles).collect();
    match apply(engine, &operations, now, seed).await {
        Err(failure) if is_rejection(&failure) => apply_each(engine, &operations, now, seed).await,
        outcome => outcome,
    }
}

/// Applies all that the verbs accept. A user may have replaced an object with one whose immutable
/// fields differ from ours, and that must not keep the leader from starting.
async fn apply_each(
    engine: &dyn LeaderApi,
    operations: &[Box<RawValue>],
    now: Timestamp,
    seed: u128,
) -> Result<(), StatusError> {
    for (index, operation) in (1_u128..).zip(operations.chunks(1)) {
        match apply(engine, operation, now, seed ^ (index << 64)).await {
            Err(failure) if is_rejection(&failure) => tracing::warn!(
                %failure,
                "a system object cannot be restored: delete it, and the next leader creates it again"
            ),
            outcome => outcome?,
        }
    }
    Ok(())
}

/// Whether a retry would fail too.
fn is_rejection(failure: &StatusError) -> bool {
    matches!(failure.code(), 400 | 403 | 404 | 422)
}

async fn apply(
    engine: &dyn LeaderApi,
    operations: &[Box<RawValue>],
    now: Timestamp,
    seed: u128,
) -> Result<(), StatusError> {
    let bundle = Transaction::new(Vec::new(), Vec::new()).borrowing(operations);
    let call = TransactionCall {
        is_in_process: true,
        user: User::controllers(),
        body: RawBody {
            bytes: serde_json::to_vec(&bundle)
                .expect("JSON texts encode")
                .into(),
            media: BodyMediaType::Json,
        },
        params: Params::default(),
        now,
        seed,
        runs_admission: false,
        annotations: Annotations::default(),
    };
    engine.transaction(call).await
}

/// Returns an operation as text, because the trees of all definitions together take megabytes.
fn operation(api_version: &str, resource: &str, name: &str, body: &Value) -> Box<RawValue> {
    let mut operation = json!({"apiVersion": api_version, "resource": resource, "name": name, "verb": "apply", "body": body});
    if let Some(namespace) = body["metadata"].get("namespace") {
        operation["namespace"] = namespace.clone();
    }
    to_raw_value(&operation).expect("a JSON value encodes")
}

fn namespace(name: &str) -> Value {
    json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": name}})
}

/// The PriorityClasses that charts expect, and the RuntimeClass of host processes.
fn pod_classes() -> impl Iterator<Item = Box<RawValue>> {
    let priorities = SYSTEM_PRIORITIES.map(|(name, value)| {
        let body = json!({"metadata": {"name": name}, "value": value});
        operation("scheduling.k8s.io/v1", "priorityclasses", name, &body)
    });
    let process = json!({"metadata": {"name": PROCESS_RUNTIME}, "handler": PROCESS_RUNTIME});
    let process = operation(
        "node.k8s.io/v1",
        "runtimeclasses",
        PROCESS_RUNTIME,
        &process,
    );
    priorities.into_iter().chain([process])
}

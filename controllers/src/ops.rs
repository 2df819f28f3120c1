//! Builds the operations of transactions.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use manifests::bundle::{Operation, Target, Verb};
use manifests::kinds::API_VERSION;
use manifests::resources::Ranges;
use serde_json::{Value, json};

use crate::model::{Key, Meta, Name, Task, Thing};

/// An object of `stoa.dev/v1`.
fn target(resource: &str, namespace: Option<&str>, name: &str) -> Target {
    Target {
        api_version: API_VERSION.to_owned(),
        resource: resource.to_owned(),
        namespace: namespace.map(ToOwned::to_owned),
        name: name.to_owned(),
    }
}

/// An object of core/v1 in a namespace.
pub(crate) fn core(resource: &str, key: &Key) -> Target {
    Target {
        api_version: "v1".to_owned(),
        ..target(resource, Some(&key.namespace), &key.name)
    }
}

/// Any object.
pub(crate) fn thing(thing: &Thing) -> Target {
    let namespace = thing.sort.namespaced.then_some(&*thing.key.namespace);
    Target {
        api_version: thing.sort.api_version.clone(),
        ..target(&thing.sort.plural, namespace, &thing.key.name)
    }
}

/// POST of a whole object.
pub(crate) fn create(resource: &str, key: &Key, body: Value) -> Operation {
    let target = target(resource, Some(&key.namespace), &key.name);
    Operation {
        target,
        subresource: None,
        verb: Verb::Create,
        body,
    }
}

/// Merge patch of an object in a namespace.
pub(crate) fn patch(resource: &str, key: &Key, body: Value) -> Operation {
    let target = target(resource, Some(&key.namespace), &key.name);
    Operation {
        target,
        subresource: None,
        verb: Verb::Patch,
        body,
    }
}

/// Merge patch of the status of an object in a namespace.
pub(crate) fn patch_status(resource: &str, key: &Key, body: Value) -> Operation {
    Operation {
        subresource: Some("status".to_owned()),
        ..patch(resource, key, body)
    }
}

/// Merge patch of any object.
pub(crate) fn patch_thing(of: &Thing, body: Value) -> Operation {
    Operation {
        target: thing(of),
        subresource: None,
        verb: Verb::Patch,
        body,
    }
}

/// Merge patch of the status of any object.
pub(crate) fn status(of: &Thing, body: Value) -> Operation {
    Operation {
        subresource: Some("status".to_owned()),
        ..patch_thing(of, body)
    }
}

/// DELETE, refused unless the object still is who and (with `version`) what we think it is.
pub(crate) fn delete(resource: &str, key: &Key, uid: &str, version: Option<u64>) -> Operation {
    delete_of(
        target(resource, Some(&key.namespace), &key.name),
        uid,
        version,
    )
}

/// DELETE of a target under preconditions.
pub(crate) fn delete_of(target: Target, uid: &str, version: Option<u64>) -> Operation {
    let mut preconditions = json!({});
    if !uid.is_empty() {
        preconditions["uid"] = uid.into();
    }
    if let Some(version) = version {
        preconditions["resourceVersion"] = version.to_string().into();
    }
    let body = json!({
        "kind": "DeleteOptions",
        "apiVersion": "v1",
        "preconditions": preconditions,
        "propagationPolicy": "Background",
    });
    Operation {
        target,
        subresource: None,
        verb: Verb::Delete,
        body,
    }
}

/// Where a task is bound.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Seat<'a> {
    /// The agent.
    pub(crate) agent: &'a Name,
    /// The pool that is charged.
    pub(crate) pool: Option<&'a Name>,
    /// The reservation whose resources it uses.
    pub(crate) reservation: Option<&'a Key>,
    /// The agent's ports that it gets.
    pub(crate) ports: &'a Ranges,
}

/// Binds a task to an agent, unless it has changed since it was judged.
pub(crate) fn bind(task: &Task, seat: Seat<'_>) -> Operation {
    let mut body = json!({
        "agent": &**seat.agent,
        "resourceVersion": task.meta.version.to_string(),
    });
    if let Some(pool) = seat.pool {
        body["pool"] = (**pool).into();
    }
    if let Some(reservation) = seat.reservation {
        body["reservation"] = reservation.to_string().into();
    }
    if !seat.ports.is_empty() {
        body["ports"] = seat.ports.to_string().into();
    }
    let target = target("tasks", Some(&task.key.namespace), &task.key.name);
    Operation {
        target,
        subresource: Some("binding".to_owned()),
        verb: Verb::Create,
        body,
    }
}

/// The metadata part of a patch that is refused unless the task is still as judged.
pub(crate) fn guarded(task: &Task) -> Value {
    unchanged(&task.meta)
}

/// The metadata part of a patch that is refused if the object has changed since.
pub(crate) fn unchanged(meta: &Meta) -> Value {
    json!({ "uid": meta.uid, "resourceVersion": meta.version.to_string() })
}

/// An RFC 3339 time with microseconds, as `MicroTime` is written.
pub(crate) fn micro_time(ms: u64) -> String {
    stamp(ms).strftime("%Y-%m-%dT%H:%M:%S%.6fZ").to_string()
}

/// An RFC 3339 time in whole seconds, as `Time` is written.
pub(crate) fn time(ms: u64) -> String {
    stamp(ms).strftime("%Y-%m-%dT%H:%M:%SZ").to_string()
}

/// The same as conditions have it.
pub(crate) fn moment(ms: u64) -> Time {
    Time(stamp(ms / 1_000 * 1_000))
}

fn stamp(ms: u64) -> jiff::Timestamp {
    i64::try_from(ms)
        .ok()
        .and_then(|ms| jiff::Timestamp::from_millisecond(ms).ok())
        .unwrap_or(jiff::Timestamp::MAX)
}

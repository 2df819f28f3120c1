//! `POST .../tasks/NAME/binding`: the scheduler of built-in frameworks binds a task to an agent. It
//! needs no offer, because it does the agents' resource accounting itself, and its epoch fences the
//! write.

use std::collections::BTreeMap;

use bytes::Bytes;
use serde::Deserialize;
use serde_json::Value;
use stoa_manifests::kinds::{RunTerms, Task, TaskSpec};
use stoa_manifests::ports::{self, TaskAllocation};
use stoa_manifests::resources::Ranges;
use stoa_manifests::schema::FieldErrorReason;
use stoa_objects::body::deserialize;
use stoa_objects::object::{FieldNames, ObjectText};
use stoa_objects::status::{StatusCause, StatusError};

use super::bind::check_pending;
use super::placement::{TaskPlacement, status_before};
use super::{conflict, waiting};
use crate::field::field;
use crate::staged_txn::StagedTxn;
use crate::task_fields::decode_status;
use crate::verbs::PlannedResult;
use crate::verbs::paired::claim_binding::bind_claims;
use crate::write::{ObjectWrite, WriteContext};

/// The fields that a binding reads or changes, besides the status.
const FIELDS: FieldNames<'_> = FieldNames {
    metadata: &["deletionTimestamp", "finalizers", "generation", "name"],
    spec: &[
        field!(TaskSpec, agent).path(),
        field!(TaskSpec, pod).path(),
        field!(TaskSpec, pool).path(),
        field!(TaskSpec, reservation).path(),
    ],
};

/// The request body.
#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct TaskBindingBody {
    /// `stoa.dev/v1`; may be left out.
    #[serde(default, rename = "apiVersion")]
    _api_version: Option<String>,
    /// `TaskBinding`; may be left out.
    #[serde(default, rename = "kind")]
    _kind: Option<String>,
    /// The agent to run the task on.
    agent: String,
    /// The pool that is charged; without it, the framework's first.
    #[serde(default)]
    pool: Option<String>,
    /// The reservation whose resources it uses.
    #[serde(default)]
    reservation: Option<String>,
    /// Whether its CPUs are revocable ones.
    #[serde(default)]
    revocable: bool,
    /// The ports of the agent that it gets.
    #[serde(default)]
    ports: Option<String>,
    /// The terms of the run.
    #[serde(default)]
    terms: RunTerms,
    /// If set, the request is rejected unless the task is at this version.
    #[serde(default)]
    resource_version: Option<String>,
}

/// Binds the task.
///
/// # Errors
/// 403 for anyone but the controllers or at a quota, 404, 409 if the task has changed or is not pending, 422 if
/// its ports are not among those given.
pub(crate) fn bind(
    staged: &mut StagedTxn,
    write: &ObjectWrite,
    context: &mut WriteContext<'_>,
) -> Result<PlannedResult, StatusError> {
    let resource = &write.resource;
    if !context.user.is_system() {
        let text = "tasks are bound by accepting an offer; only the scheduler binds without one";
        return Err(StatusError::forbidden(
            &resource.group_resource(),
            &write.name,
            text,
        ));
    }
    let key = write.key();
    let missing = || StatusError::not_found(&resource.group_resource(), &write.name);
    let stored = staged.read_encoded(&key).ok_or_else(missing)?;
    let undecodable = || StatusError::internal("the stored task cannot be decoded");
    let text = ObjectText::split(&stored).ok_or_else(undecodable)?;
    let task = text.parse(FIELDS, stored.mod_revision);
    let binding: TaskBindingBody = deserialize(&write.input.value, "the body")?;
    let expected = binding.resource_version.as_deref();
    if expected.is_some_and(|expected| stored.mod_revision.to_string() != expected) {
        return Err(StatusError::modified(
            &resource.group_resource(),
            &write.name,
        ));
    }
    let invalid = |field: &str, text: String| {
        let causes = vec![StatusCause::new(field, FieldErrorReason::Invalid, text)];
        StatusError::invalid(&resource.group, &resource.kind, &write.name, causes)
    };
    let spec = text
        .spec::<TaskSpec>(&[])
        .map_err(|error| invalid("spec", format!("Invalid value: {error}")))?;
    let before = status_before(&task, &spec)
        .map_err(|error| invalid("status", format!("Invalid value: {error}")))?;
    check_pending(&task, &spec, &before, context.now)
        .map_err(|refusal| conflict(write, refusal))?;
    let is_waiting_launch = spec.mesos.is_some() && field!(Task, status?.choice).is_set(&task);
    let (taken, reserved) = if is_waiting_launch {
        waiting::start(staged, write, context, (&task, &spec))?
    } else {
        let taken = allocate(&spec, binding.ports.as_deref());
        (
            taken.map_err(|(field, text)| invalid(field, text))?,
            BTreeMap::new(),
        )
    };
    let only = reserved.keys().next().filter(|_| reserved.len() == 1);
    let placement = TaskPlacement {
        agent: &binding.agent,
        reservation: only.or(binding.reservation.as_ref()).map(String::as_str),
        reserved: &reserved,
        pool: binding.pool.as_deref(),
        is_revocable: binding.revocable,
        terms: &binding.terms,
        reason: "Scheduled",
        allocation: &taken,
    };
    let bound = placement.bind(task, &spec, &before, context.now);
    staged.put_encoded(&key, text.encode(&bound, FIELDS));
    complete(staged, context, &key, (spec, &bound))?;
    Ok(PlannedResult::stored(write, 200, key, Vec::new()))
}

/// Returns what the task takes, with ports from `offered`, or else the field that is wrong and why.
fn allocate(
    spec: &TaskSpec,
    offered: Option<&str>,
) -> Result<TaskAllocation, (&'static str, String)> {
    let requested = spec.resources.exact().map_err(|problems| {
        let first = problems.first().map(ToString::to_string);
        ("spec.resources", first.unwrap_or_default())
    })?;
    let mut available = requested.clone();
    if let Some(text) = offered {
        let ports = text.parse::<Ranges>();
        let ports = ports.map_err(|e| ("ports", format!("Invalid value: {text:?}: {e}")))?;
        available.set_ports(ports);
    }
    let kept = ports::fixed_ports([spec]);
    ports::allocate(spec, requested, &available, &kept).map_err(|shortfalls| {
        let shortfalls: Vec<String> = shortfalls.iter().map(ToString::to_string).collect();
        ("ports", format!("Invalid value: {}", shortfalls.join("; ")))
    })
}

/// Binds the claims of a bound task, or else keeps what has been decoded for its Pod.
fn complete(
    staged: &mut StagedTxn,
    context: &mut WriteContext<'_>,
    key: &Bytes,
    (mut spec, bound): (TaskSpec, &Value),
) -> Result<(), StatusError> {
    if spec
        .volumes
        .iter()
        .any(|volume| volume.persistent_volume_claim.is_some())
    {
        // They need the whole task.
        let mut whole = Value::clone(&staged.read(key).expect("the binding has staged it"));
        bind_claims(staged, context, &mut whole)?;
        staged.put(key, whole);
    } else if spec.pod.is_some() {
        spec.agent = field!(Task, spec.agent?).get(bound);
        staged.decoded_mut(key).run = decode_status(bound).map(|status| Box::new((spec, status)));
    }
    Ok(())
}

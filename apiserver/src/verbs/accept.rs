//! `accept` and `decline` of an Offer. Accepting binds tasks to the offer's agent, all or none.

pub(crate) mod bind;

pub(crate) mod binding;

pub(crate) mod placement;

mod conversion;

mod fit;
mod mesos_origin;

use std::collections::BTreeSet;
use std::sync::Arc;

use bind::AcceptedOffers;
use manifests::kinds::{API_VERSION, Acceptance, AcceptedTask, GROUP, Refusal};
use objects::body::{ParsedBody, deserialize};
use objects::registry::ResourceDescriptor;
use objects::status::{StatusCause, StatusError};
use objects::{keys, metadata, object};
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use self::mesos_origin::MesosOrigin;
use super::paired::claim_binding::bind_claims;
use super::{PlannedResult, create, versions};
use crate::special::task::parent;
use crate::staged_txn::StagedTxn;
use crate::write::{ObjectWrite, WriteAction, WriteContext};

/// Binds the tasks in the body to the offer's agent.
///
/// # Errors
/// 404 or 409 if offers or tasks have changed; 422 if tasks do not fit, with one cause for each.
pub(crate) fn accept(
    staged: &mut StagedTxn,
    write: &ObjectWrite,
    context: &mut WriteContext<'_>,
) -> Result<PlannedResult, StatusError> {
    let offer = versions::existing(staged, write, context)?;
    let acceptance: Acceptance = body(&write.input.value)?;
    let additional = additional_offers(staged, write, &acceptance, context)?;
    let tasks = context
        .registry
        .by_plural(GROUP, "tasks")
        .ok_or_else(StatusError::no_such_resource)?;
    let acceptor = bind::acceptor(&offer, &acceptance);
    let framework = framework(staged, write, acceptor);
    let launch = AcceptContext {
        mesos: MesosOrigin::read(staged, &framework, &offer),
        write,
        tasks: &tasks,
        offer: &offer,
        acceptor,
        framework,
    };
    let mut found = Vec::with_capacity(acceptance.tasks.len());
    for (n, wanted) in acceptance.tasks.iter().enumerate() {
        let named = launch.candidate(staged, wanted, context);
        found.push(named.map_err(|failure| failure.with_path_prefix(&format!("tasks[{n}]")))?);
    }
    let offers = std::iter::once(&offer).chain(&additional);
    let converted = conversion::apply(staged, write, offers, &acceptance)
        .map_err(|cause| bind_failure(write, bind::BindError::Invalid(vec![cause])))?;
    conversion::record_operations(staged, write, acceptor, &acceptance.operations);
    let accepted = AcceptedOffers {
        converted,
        executors: launch.executors(staged, &found),
        offer: &offer,
        additional: &additional,
    };
    let bound = bind::bind(&accepted, found, &acceptance, context.now)
        .map_err(|refusal| bind_failure(write, refusal))?;
    let namespace = write.namespace.as_deref();
    for mut task in bound.tasks {
        bind_claims(staged, context, &mut task)?;
        let key = keys::for_object(&tasks, namespace, metadata::text(&task, "name"));
        staged.put(&key, task);
    }
    for offer in bound.offers {
        let key = keys::for_object(&write.resource, namespace, metadata::text(&offer, "name"));
        staged.put(&key, offer);
    }
    Ok(PlannedResult::stored(write, 200, write.key(), Vec::new()))
}

/// Reads the additional offers that are accepted together with the one in the URL.
fn additional_offers(
    staged: &mut StagedTxn,
    write: &ObjectWrite,
    acceptance: &Acceptance,
    context: &WriteContext<'_>,
) -> Result<Vec<Arc<Value>>, StatusError> {
    let (resource, namespace) = (&write.resource, write.namespace.as_deref());
    let mut found = Vec::with_capacity(acceptance.offers.len());
    for (n, name) in acceptance.offers.iter().enumerate() {
        let offer = staged.read(&keys::for_object(resource, namespace, name));
        let offer = offer.ok_or_else(|| StatusError::not_found(&resource.group_resource(), name));
        let offer = offer.and_then(|offer| {
            context.check_owner(staged, resource, &offer)?;
            Ok(offer)
        });
        found.push(offer.map_err(|failure| failure.with_path_prefix(&format!("offers[{n}]")))?);
    }
    Ok(found)
}

/// Returns the named framework, or null if there is none. It does not guard the write, because the
/// fields that are read are immutable.
fn framework(staged: &StagedTxn, write: &ObjectWrite, name: &str) -> Value {
    let key = keys::object(GROUP, "frameworks", write.namespace.as_deref(), name);
    let item = staged.view().get(&key);
    item.map_or(Value::Null, |item| object::decode(&item))
}

/// Declines the offer.
///
/// # Errors
/// 404, and 409 if the offer is no longer open.
pub(crate) fn decline(
    staged: &mut StagedTxn,
    write: &ObjectWrite,
    context: &WriteContext<'_>,
) -> Result<PlannedResult, StatusError> {
    let offer = versions::existing(staged, write, context)?;
    let refusal: Refusal = body(&write.input.value)?;
    bind::check_open(&offer, context.now).map_err(|refusal| bind_failure(write, refusal))?;
    let mut declined = (*offer).clone();
    let seconds = bind::refuse_seconds(refusal.refuse_seconds);
    declined["status"] = json!({"phase": "Declined", "refuseSeconds": seconds});
    let key = write.key();
    staged.put(&key, declined);
    Ok(PlannedResult::stored(write, 200, key, Vec::new()))
}

fn body<T: DeserializeOwned + Default>(value: &Value) -> Result<T, StatusError> {
    if value.is_null() {
        Ok(T::default())
    } else {
        deserialize(value.clone(), "the body")
    }
}

/// The context for resolving the tasks of an accept call.
struct AcceptContext<'a> {
    write: &'a ObjectWrite,
    tasks: &'a Arc<ResourceDescriptor>,
    offer: &'a Value,
    /// Name of the framework that accepts.
    acceptor: &'a str,
    /// That framework; null if it does not exist.
    framework: Value,
    mesos: MesosOrigin,
}

impl AcceptContext<'_> {
    /// Returns the executors that the tasks name and that are already running on the offer's agent.
    /// They do not guard the write: an executor may exit at any moment, and its agent then reports
    /// that on the task.
    fn executors(&self, staged: &StagedTxn, tasks: &[Value]) -> BTreeSet<String> {
        let runs = |name: &&str| {
            let key = keys::for_object(self.tasks, self.write.namespace.as_deref(), name);
            let item = staged.view().get(&key);
            item.is_some_and(|item| {
                fit::is_executor(&object::decode(&item), self.offer, self.acceptor)
            })
        };
        let named = tasks
            .iter()
            .filter_map(|task| task["spec"]["executor"].as_str());
        let named: BTreeSet<&str> = named.collect();
        named.into_iter().filter(runs).map(str::to_owned).collect()
    }

    /// Returns the task to bind: a pending one or a new one. New tasks are staged immediately, so
    /// that a taken or duplicate name is detected.
    fn candidate(
        &self,
        staged: &mut StagedTxn,
        wanted: &AcceptedTask,
        context: &mut WriteContext<'_>,
    ) -> Result<Value, StatusError> {
        let Some(name) = &wanted.name else {
            return self.new_task(staged, wanted, context);
        };
        let key = keys::for_object(self.tasks, self.write.namespace.as_deref(), name);
        let task = staged
            .read(&key)
            .ok_or_else(|| StatusError::not_found(&self.tasks.group_resource(), name))?;
        // Another task may have taken the parent's name since this one was created.
        let namespace = self.write.namespace.as_deref().unwrap_or_default();
        parent::check(staged, namespace, context, &task)?;
        match &wanted.resource_version {
            Some(version) if version != metadata::text(&task, "resourceVersion") => {
                Err(StatusError::modified(&self.tasks.group_resource(), name))
            }
            Some(_) | None => Ok((*task).clone()),
        }
    }

    fn new_task(
        &self,
        staged: &mut StagedTxn,
        wanted: &AcceptedTask,
        context: &mut WriteContext<'_>,
    ) -> Result<Value, StatusError> {
        // Launching a new task needs the permission to create tasks.
        let namespace = self.write.namespace.as_deref();
        context.may_create(self.tasks, namespace, "")?;
        let mut body = self.task_body(wanted)?;
        self.mesos.add_to(&mut body["spec"]);
        let creation = ObjectWrite {
            action: WriteAction::Create,
            resource: Arc::clone(self.tasks),
            namespace: self.write.namespace.clone(),
            name: String::new(),
            subresource: String::new(),
            input: ParsedBody::from_value(body),
            validation: self.write.validation,
        };
        // A TaskInfo has no field manager (docs/decisions/015-field-managers.md).
        let manager = context.field_manager;
        context.field_manager.tracked &= self.framework["spec"]["mesos"].is_null();
        let prepared = create::prepare(staged, &creation, context);
        context.field_manager = manager;
        let (task, _) = prepared?;
        let key = create::store(staged, &creation, task, context)?;
        let planned = staged
            .read(&key)
            .ok_or_else(|| StatusError::internal("a planned task is missing"))?;
        Ok((*planned).clone())
    }

    /// Builds the body for creating the new task.
    fn task_body(&self, wanted: &AcceptedTask) -> Result<Value, StatusError> {
        let failure = |error| StatusError::internal(format!("a task does not encode: {error}"));
        let mut spec = serde_json::to_value(&wanted.spec).map_err(failure)?;
        if !spec.is_object() {
            let cause = StatusCause::required("spec", "a task is named, or has metadata and spec");
            return Err(StatusError::invalid(GROUP, "Task", "", vec![cause]));
        }
        if spec["framework"].as_str().unwrap_or_default().is_empty() {
            spec["framework"] = self.acceptor.into();
        }
        let mut metadata = serde_json::to_value(&wanted.metadata).map_err(failure)?;
        // Deleting a Mesos framework must delete its tasks, because nothing else tracks them.
        if !self.framework["spec"]["mesos"].is_null() && metadata["ownerReferences"].is_null() {
            let of = &self.framework["metadata"];
            metadata["ownerReferences"] = json!([{
                "apiVersion": API_VERSION, "kind": "Framework", "name": of["name"], "uid": of["uid"],
            }]);
        }
        Ok(Value::from_iter([("metadata", metadata), ("spec", spec)]))
    }
}

fn bind_failure(write: &ObjectWrite, refusal: bind::BindError) -> StatusError {
    let (resource, name) = (&write.resource, write.name.as_str());
    match refusal {
        bind::BindError::Stale(text) => {
            StatusError::conflict(&resource.group_resource(), name, &text)
        }
        bind::BindError::Invalid(causes) => {
            StatusError::invalid(&resource.group, &resource.kind, name, causes)
        }
    }
}

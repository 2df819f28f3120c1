//! `accept` and `decline` of an Offer. Accepting binds tasks to the offer's agent, all or none.

pub mod bind;

pub mod binding;

pub mod seat;

mod room;

use std::collections::BTreeSet;
use std::sync::Arc;

use bind::Accepted;
use manifests::kinds::{API_VERSION, Acceptance, AcceptedTask, GROUP, Refusal};
use objects::body::{Input, shaped};
use objects::registry::Descriptor;
use objects::status::{Cause, Failure};
use objects::{keys, metadata, object};
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use super::{Answer, create, versions};
use crate::world::World;
use crate::write::{Action, Context, Write};

/// Binds the tasks of the body to the offer's agent.
///
/// # Errors
/// 404 and 409 if offers or tasks have changed, 422 if the tasks do not fit, each with a cause of its own.
pub fn accept(
    world: &mut World,
    write: &Write,
    context: &mut Context<'_>,
) -> Result<Answer, Failure> {
    let offer = versions::existing(world, write, context)?;
    let acceptance: Acceptance = body(&write.input.value)?;
    let further = further(world, write, &acceptance, context)?;
    let tasks = context
        .registry
        .by_plural(GROUP, "tasks")
        .ok_or_else(Failure::no_such_resource)?;
    let taker = bind::taker(&offer, &acceptance);
    let launch = Launch {
        write,
        tasks: &tasks,
        offer: &offer,
        taker,
        framework: framework(world, write, taker),
    };
    let mut found = Vec::with_capacity(acceptance.tasks.len());
    for (n, wanted) in acceptance.tasks.iter().enumerate() {
        let named = launch.candidate(world, wanted, context);
        found.push(named.map_err(|failure| failure.within(&format!("tasks[{n}]")))?);
    }
    let accepted = Accepted {
        executors: launch.executors(world, &found),
        offer: &offer,
        further: &further,
    };
    let bound = bind::bind(&accepted, found, &acceptance, context.now)
        .map_err(|refusal| refuse(write, refusal))?;
    let namespace = write.namespace.as_deref();
    for task in bound.tasks {
        let key = keys::of(&tasks, namespace, metadata::text(&task, "name"));
        world.put(&key, task);
    }
    for offer in bound.offers {
        let key = keys::of(&write.resource, namespace, metadata::text(&offer, "name"));
        world.put(&key, offer);
    }
    Ok(Answer::stored(write, 200, write.key(), Vec::new()))
}

/// The offers that are accepted with the one of the request.
fn further(
    world: &mut World,
    write: &Write,
    acceptance: &Acceptance,
    context: &Context<'_>,
) -> Result<Vec<Arc<Value>>, Failure> {
    let (resource, namespace) = (&write.resource, write.namespace.as_deref());
    let mut found = Vec::with_capacity(acceptance.offers.len());
    for (n, name) in acceptance.offers.iter().enumerate() {
        let offer = world.read(&keys::of(resource, namespace, name));
        let offer = offer.ok_or_else(|| Failure::not_found(&resource.gr(), name));
        let offer = offer.and_then(|offer| {
            context.check_owner(world, resource, &offer)?;
            Ok(offer)
        });
        found.push(offer.map_err(|failure| failure.within(&format!("offers[{n}]")))?);
    }
    Ok(found)
}

/// The framework of this name; null if there is none. It does not guard the write: what is read of it never
/// changes.
fn framework(world: &World, write: &Write, name: &str) -> Value {
    let key = keys::object(GROUP, "frameworks", write.namespace.as_deref(), name);
    let item = world.view().get(&key);
    item.map_or(Value::Null, |item| object::decode(&item))
}

/// Declines the offer.
///
/// # Errors
/// 404, and 409 if the offer is no longer open.
pub fn decline(world: &mut World, write: &Write, context: &Context<'_>) -> Result<Answer, Failure> {
    let offer = versions::existing(world, write, context)?;
    let refusal: Refusal = body(&write.input.value)?;
    bind::check_open(&offer, context.now).map_err(|refusal| refuse(write, refusal))?;
    let mut declined = (*offer).clone();
    let seconds = bind::refuse_seconds(refusal.refuse_seconds);
    declined["status"] = json!({"phase": "Declined", "refuseSeconds": seconds});
    let key = write.key();
    world.put(&key, declined);
    Ok(Answer::stored(write, 200, key, Vec::new()))
}

fn body<T: DeserializeOwned + Default>(value: &Value) -> Result<T, Failure> {
    if value.is_null() {
        Ok(T::default())
    } else {
        shaped(value.clone(), "the body")
    }
}

/// Where the tasks of an acceptance come from.
struct Launch<'a> {
    write: &'a Write,
    tasks: &'a Arc<Descriptor>,
    offer: &'a Value,
    /// Name of the framework that accepts.
    taker: &'a str,
    /// That framework; null if it does not exist.
    framework: Value,
}

impl Launch<'_> {
    /// The executors that the tasks name and that run on the offer's agent already. They do not guard the write:
    /// an executor may end at any moment, and its agent then says so of the task.
    fn executors(&self, world: &World, tasks: &[Value]) -> BTreeSet<String> {
        let runs = |name: &&str| {
            let key = keys::of(self.tasks, self.write.namespace.as_deref(), name);
            let item = world.view().get(&key);
            item.is_some_and(|item| {
                room::is_executor(&object::decode(&item), self.offer, self.taker)
            })
        };
        let named = tasks
            .iter()
            .filter_map(|task| task["spec"]["executor"].as_str());
        let named: BTreeSet<&str> = named.collect();
        named.into_iter().filter(runs).map(str::to_owned).collect()
    }

    /// The task to bind: a waiting one, or a new one. New tasks are planned at once, so that a name
    /// that is taken or occurs twice is noticed.
    fn candidate(
        &self,
        world: &mut World,
        wanted: &AcceptedTask,
        context: &mut Context<'_>,
    ) -> Result<Value, Failure> {
        let Some(name) = &wanted.name else {
            return self.new_task(world, wanted, context);
        };
        let key = keys::of(self.tasks, self.write.namespace.as_deref(), name);
        let task = world
            .read(&key)
            .ok_or_else(|| Failure::not_found(&self.tasks.gr(), name))?;
        match &wanted.resource_version {
            Some(version) if version != metadata::text(&task, "resourceVersion") => {
                Err(Failure::modified(&self.tasks.gr(), name))
            }
            Some(_) | None => Ok((*task).clone()),
        }
    }

    fn new_task(
        &self,
        world: &mut World,
        wanted: &AcceptedTask,
        context: &mut Context<'_>,
    ) -> Result<Value, Failure> {
        // Launching a new task needs the permission to create tasks.
        let namespace = self.write.namespace.as_deref();
        context.may_create(self.tasks, namespace, "")?;
        let creation = Write {
            action: Action::Create,
            resource: Arc::clone(self.tasks),
            namespace: self.write.namespace.clone(),
            name: String::new(),
            subresource: String::new(),
            input: Input::of(self.described(wanted)?),
            validation: self.write.validation,
        };
        let (task, _) = create::prepare(world, &creation, context)?;
        let key = create::store(world, &creation, task, context)?;
        let planned = world
            .read(&key)
            .ok_or_else(|| Failure::internal("a planned task is missing"))?;
        Ok((*planned).clone())
    }

    /// The new task as its creation has to name it.
    fn described(&self, wanted: &AcceptedTask) -> Result<Value, Failure> {
        let failure = |error| Failure::internal(format!("a task does not encode: {error}"));
        let mut spec = serde_json::to_value(&wanted.spec).map_err(failure)?;
        if !spec.is_object() {
            let cause = Cause::required("spec", "a task is named, or has metadata and spec");
            return Err(Failure::invalid(GROUP, "Task", "", vec![cause]));
        }
        if spec["framework"].as_str().unwrap_or_default().is_empty() {
            spec["framework"] = self.taker.into();
        }
        let mut metadata = serde_json::to_value(&wanted.metadata).map_err(failure)?;
        // Whoever deletes a Mesos framework deletes its tasks: nobody else knows of them.
        if !self.framework["spec"]["mesos"].is_null() && metadata["ownerReferences"].is_null() {
            let of = &self.framework["metadata"];
            metadata["ownerReferences"] = json!([{
                "apiVersion": API_VERSION, "kind": "Framework", "name": of["name"], "uid": of["uid"],
            }]);
        }
        Ok(json!({"metadata": metadata, "spec": spec}))
    }
}

fn refuse(write: &Write, refusal: bind::Refusal) -> Failure {
    let (resource, name) = (&write.resource, write.name.as_str());
    match refusal {
        bind::Refusal::Stale(text) => Failure::conflict(&resource.gr(), name, &text),
        bind::Refusal::Invalid(causes) => {
            Failure::invalid(&resource.group, &resource.kind, name, causes)
        }
    }
}

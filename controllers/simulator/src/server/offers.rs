//! `accept` and `decline` on the server model. The real allocator reviews the tasks.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Value, json};
use stoa_client::FailureStatus;
use stoa_controllers::effect::WriteRejection;
use stoa_controllers::model::{AGENT_FINALIZER, ObjectKey};
use stoa_controllers::txn;
use stoa_manifests::accept::{
    LaunchRefusal, LaunchReview, LaunchVerdict, OfferLaunch, ReviewedTask, check_reservation,
};
use stoa_manifests::bundle::TransactionOperation;
use stoa_manifests::kinds::{OfferSpec, Process, RunTerms, Task, TaskStatus};
use stoa_manifests::lifecycle::{self, TaskState};
use stoa_manifests::resources::{Ranges, ResourceList, Resources};
use stoa_manifests::{codec, ports};

use super::{ServerModel, check_preconditions, invalid, key_of, rejection, waiting};

/// For each reservation of an accept: one of its offers, and what all of them have left.
type OfferedSources = BTreeMap<Option<String>, (OfferSpec, Resources)>;

/// A task that is stored as bound once the allocator has allowed it.
struct ModelLaunch {
    object: Value,
    reviewed: ReviewedTask,
    process: Process,
    /// The terms of its offer. The allocator's replace them.
    terms: RunTerms,
}

/// Declines an offer. Call it within [`ServerModel::write`].
///
/// # Errors
/// The offer is not open.
pub fn decline(
    server: &mut ServerModel,
    key: &ObjectKey,
    body: &Value,
) -> Result<(), WriteRejection> {
    let mut offer = open_offer(server, key)?;
    offer["status"] = json!({ "phase": "Declined", "refuseSeconds": body["refuseSeconds"] });
    server.store("offers", key, offer)
}

/// Applies a scheduler's transaction, in which the accepts come last.
///
/// # Errors
/// The status of the refusal.
pub fn transact(
    server: &mut ServerModel,
    mut operations: Vec<TransactionOperation>,
    reviewer: &mut dyn FnMut(LaunchReview) -> LaunchVerdict,
) -> Result<(), FailureStatus> {
    let accepts: Vec<_> = operations
        .extract_if(.., |operation| {
            operation.subresource.as_deref() == Some("accept")
        })
        .map(|TransactionOperation { target, body, .. }| {
            let namespace = target.namespace.unwrap_or_default();
            (ObjectKey::new(&namespace, &target.name), body)
        })
        .collect();
    accept_all(server, &operations, &accepts, reviewer)
}

/// Accepts offers, all or none: binds the existing tasks that a body names, and creates the inline ones.
/// The `earlier` operations are a part of the same transaction.
///
/// # Errors
/// The status of the refusal.
pub fn accept_all(
    server: &mut ServerModel,
    earlier: &[TransactionOperation],
    accepts: &[(ObjectKey, Value)],
    reviewer: &mut dyn FnMut(LaunchReview) -> LaunchVerdict,
) -> Result<(), FailureStatus> {
    let mut refusals = Vec::new();
    let mut capped = BTreeSet::new();
    let written = loop {
        let known = capped.len();
        let written = server.write(|server| {
            for operation in earlier {
                server.apply_operation(operation)?;
            }
            let mut review = LaunchReview::default();
            let mut tasks = Vec::new();
            for (key, body) in accepts {
                tasks.extend(accept(server, key, body, &capped, &mut review)?);
            }
            let may_wait = waiting::may_wait(server, &review);
            match (!tasks.is_empty()).then(|| reviewer(review)) {
                None => Ok(()),
                Some(LaunchVerdict::Allowed { terms, .. }) => tasks
                    .into_iter()
                    .try_for_each(|task| task.store(server, &terms)),
                Some(LaunchVerdict::Refused(all)) => {
                    capped.extend(waiting::capped(&may_wait, &all));
                    refusals = all;
                    Err(invalid(&refusals[0].refusal))
                }
                Some(LaunchVerdict::Unavailable) => {
                    Err(rejection(503, "the allocator is not ready"))
                }
            }
        });
        if capped.len() == known {
            break written;
        }
        refusals.clear();
    };
    written.map_err(|WriteRejection { code, message, .. }| {
        let causes = refusals.iter().map(|LaunchRefusal { launch, refusal }| {
            let field = match earlier.len() + accepts.len() {
                1 => refusal.field.clone(),
                _ => format!("operations[{}].{}", earlier.len() + launch, refusal.field),
            };
            json!({ "reason": refusal.cause.reason(), "message": refusal.message, "field": field })
        });
        let status =
            json!({ "message": message, "details": { "causes": Value::from_iter(causes) } });
        FailureStatus::from_response(code, status.to_string().as_bytes())
    })
}

/// Stores the offers as accepted, and adds their tasks to the review. The `capped` ones wait.
fn accept(
    server: &mut ServerModel,
    key: &ObjectKey,
    body: &Value,
    capped: &BTreeSet<ObjectKey>,
    review: &mut LaunchReview,
) -> Result<Vec<ModelLaunch>, WriteRejection> {
    if body.get("conversions").is_some() {
        return Err(invalid(
            "a simulation cannot create Reservations or Volumes with a launch",
        ));
    }
    let mut stored = open_offer(server, key)?;
    let offer = offer_for(&stored, &body["framework"])?;
    let additional: Vec<String> = codec::from_value(&body["offers"]).unwrap_or_default();
    let mut sources = accept_additional_offers(server, key, &offer, &additional)?;
    let resources = sum(&sources).to_list();
    let mut found = Vec::new();
    for wanted in body["tasks"].as_array().into_iter().flatten() {
        let object = task_to_launch(server, key, &offer, wanted)?;
        let task: Task = codec::from_value(&object).map_err(invalid)?;
        found.push((object, task));
    }
    let fixed = ports::fixed_ports(found.iter().map(|(_, task)| &task.spec));
    let mut tasks = Vec::new();
    let mut launched = Vec::new();
    for (object, task) in found {
        let attempt = task.status.as_ref().map_or(0, |status| status.attempt);
        let entry =
            json!({ "name": task.metadata.name, "uid": task.metadata.uid, "attempt": attempt });
        let mut launch = ModelLaunch::plan(object, task, &offer, &mut sources, &fixed)?;
        if capped.contains(&key_of(&launch.object)) {
            waiting::keep_pending(&mut launch.object, &mut launch.reviewed);
        } else {
            launched.push(entry);
        }
        tasks.push(launch);
    }
    stored["status"] = json!({
        "phase": "Accepted", "launched": launched, "refuseSeconds": body["refuseSeconds"],
        "accepted": resources, "acceptedBy": body["framework"],
    });
    server.store("offers", key, stored)?;
    review
        .launches
        .extend((!tasks.is_empty()).then(|| OfferLaunch {
            namespace: key.namespace.to_string(),
            offers: [vec![key.name.to_string()], additional].concat(),
            agent_version: agent_version(server, &offer).unwrap_or(0),
            resources,
            tasks: tasks.iter().map(|task| task.reviewed.clone()).collect(),
            ..OfferLaunch::default()
        }));
    Ok(tasks)
}

impl ModelLaunch {
    /// Takes the task's resources from the offers, first the reserved ones that it may use. Whether they suffice is
    /// the allocator's decision. The `fixed` ports of the accept's tasks need not be offered.
    fn plan(
        mut object: Value,
        mut task: Task,
        offer: &Value,
        sources: &mut OfferedSources,
        fixed: &Ranges,
    ) -> Result<Self, WriteRejection> {
        let requested = parse_resources(&object["spec"]["resources"])?;
        let mut available = requested.clone();
        available.set_ports(sum(sources).ports().union(fixed));
        let taken = ports::allocate(&task.spec, requested, &available, fixed);
        let taken = taken.map_err(|shortfalls| invalid(&shortfalls[0]))?;
        let before = task.status.take().unwrap_or_default();
        let mut process = lifecycle::process_at_bind(&task.spec, &before);
        taken.record_ports(&mut process);
        process.revocable = offer["spec"]["revocable"] == true;
        let is_mixed = sources.len() > 1;
        let key = key_of(&object);
        let id = (&*key.namespace, &*key.name);
        let mut needed = taken.resources.clone();
        for (source, (spec, left)) in sources.iter_mut().rev() {
            if check_reservation(spec, id, &task.spec).is_err() && source.is_some() {
                continue;
            }
            let part = Resources::min(&needed, left);
            needed = needed.saturating_sub(&part);
            *left = left.saturating_sub(&part);
            if is_mixed
                && !part.is_zero()
                && let Some(reservation) = source
            {
                process.reserved.insert(reservation.clone(), part.to_list());
            }
        }
        for field in ["agent", "pool", "reservation"] {
            object["spec"][field] = offer["spec"][field].clone();
        }
        if is_mixed {
            let only = if process.reserved.len() == 1 {
                process.reserved.keys().next()
            } else {
                None
            };
            object["spec"]["reservation"] = json!(only);
        }
        object["status"] = json!({ "state": TaskState::Staging, "attempt": before.attempt });
        task.status = Some(TaskStatus {
            attempt: before.attempt,
            ..TaskStatus::default()
        });
        let ports = taken.resources.ports();
        let ports = (!ports.is_empty()).then(|| ports.to_string());
        let reserved = process.reserved.clone();
        let run_time = codec::from_value(&offer["spec"]["runTime"]).map_err(invalid)?;
        Ok(Self {
            object,
            reviewed: ReviewedTask {
                task,
                ports,
                reserved,
            },
            process,
            terms: RunTerms {
                run_time,
                ..RunTerms::default()
            },
        })
    }

    fn store(
        mut self,
        server: &mut ServerModel,
        terms: &BTreeMap<String, RunTerms>,
    ) -> Result<(), WriteRejection> {
        let Task { metadata, spec, .. } = self.reviewed.task;
        let terms = metadata.uid.and_then(|uid| terms.get(&uid));
        terms
            .unwrap_or(&self.terms)
            .record(&spec, &mut self.process);
        let others = metadata.finalizers.iter().flatten().map(String::as_str);
        let others = others.filter(|it| *it != AGENT_FINALIZER);
        let own = self.object["spec"].get("agent").map(|_| AGENT_FINALIZER);
        self.object["metadata"]["finalizers"] = others.chain(own).collect();
        self.object["status"]["process"] = json!(self.process);
        server.store("tasks", &key_of(&self.object), self.object)
    }
}

/// Accepts the additional offers with these names. Returns the resources of all offers.
fn accept_additional_offers(
    server: &mut ServerModel,
    key: &ObjectKey,
    offer: &Value,
    names: &[String],
) -> Result<OfferedSources, WriteRejection> {
    let mut all = OfferedSources::new();
    let mut add = |offer: &Value| {
        let spec: OfferSpec = codec::from_value(&offer["spec"]).map_err(invalid)?;
        let resources = parse_resources(&offer["spec"]["resources"])?;
        let source = all.entry(spec.reservation.clone());
        let (_, total) = source.or_insert((spec, Resources::default()));
        *total = total.checked_add(&resources).map_err(invalid)?;
        Ok::<(), WriteRejection>(())
    };
    add(offer)?;
    for name in names {
        let other = key.sibling(name);
        let mut part = open_offer(server, &other)?;
        let mut fields = ["framework", "pool", "agent"].into_iter();
        if let Some(field) = fields.find(|field| part["spec"][*field] != offer["spec"][*field]) {
            return Err(invalid(format!("offer {name} is of another {field}")));
        }
        add(&part)?;
        part["status"] = json!({ "phase": "Accepted", "acceptedWith": &*key.name });
        server.store("offers", &other, part)?;
    }
    Ok(all)
}

fn sum(sources: &OfferedSources) -> Resources {
    sources
        .values()
        .fold(Resources::default(), |sum, (_, part)| {
            sum.saturating_add(part)
        })
}

fn agent_version(server: &ServerModel, offer: &Value) -> Option<u64> {
    let key = ObjectKey::new("", offer["spec"]["agent"].as_str()?);
    let agent = server.objects.get("agents", &key)?;
    agent["metadata"]["resourceVersion"].as_str()?.parse().ok()
}

fn framework<'a>(server: &'a ServerModel, key: &ObjectKey, offer: &Value) -> Option<&'a Value> {
    let name = offer["spec"]["framework"].as_str()?;
    server.objects.get("frameworks", &key.sibling(name))
}

fn open_offer(server: &ServerModel, key: &ObjectKey) -> Result<Value, WriteRejection> {
    let offer = server.require("offers", key)?;
    match offer["status"]["phase"].as_str().unwrap_or("Open") {
        "Open" => Ok(offer),
        other => Err(rejection(409, &format!("offer {key} is {other}"))),
    }
}

/// Returns the task to launch. It is either an existing task with a matching resourceVersion,
/// or a new task, which clients never see as Pending.
fn task_to_launch(
    server: &ServerModel,
    offer_key: &ObjectKey,
    offer: &Value,
    wanted: &Value,
) -> Result<Value, WriteRejection> {
    if let Some(name) = wanted["name"].as_str() {
        let key = offer_key.sibling(name);
        let task = server.require("tasks", &key)?;
        check_preconditions(
            &task,
            &json!({ "resourceVersion": wanted["resourceVersion"] }),
        )?;
        if state(&task) != TaskState::Pending
            || task["spec"]["framework"] != offer["spec"]["framework"]
        {
            return Err(rejection(
                409,
                &format!("task {key} is no pending task of this framework"),
            ));
        }
        return Ok(task);
    }
    let name = wanted["metadata"]["name"].as_str();
    let key = offer_key.sibling(name.ok_or_else(|| rejection(422, "a task has no name"))?);
    if server.objects.get("tasks", &key).is_some() {
        return Err(rejection(409, &format!("task {key} exists")));
    }
    let mut task = json!({
        "apiVersion": "stoa.dev/v1",
        "kind": "Task",
        "metadata": {
            "namespace": &*key.namespace, "name": &*key.name, "labels": wanted["metadata"]["labels"],
            "uid": format!("uid-{}-{}", server.objects.revision, key.name),
            "creationTimestamp": txn::format_time(server.now_ms),
        },
        "spec": wanted["spec"],
    });
    task["spec"]["framework"] = offer["spec"]["framework"].clone();
    let framework = framework(server, offer_key, offer);
    if let Some(of) = framework.filter(|of| !of["spec"]["mesos"].is_null()) {
        let metadata = &of["metadata"];
        task["spec"]["mesos"] = json!({});
        task["metadata"]["ownerReferences"] = json!([{
            "apiVersion": "stoa.dev/v1", "kind": "Framework",
            "name": metadata["name"], "uid": metadata["uid"],
        }]);
    }
    Ok(task)
}

/// Returns a copy of the offer that names `acceptor` as its framework. `acceptor` is null if the
/// offer's own framework accepts it.
fn offer_for(offer: &Value, acceptor: &Value) -> Result<Value, WriteRejection> {
    let mut offer = offer.clone();
    let mut others = offer["spec"]["sharedWith"].as_array().into_iter().flatten();
    if others.any(|other| other == acceptor) {
        offer["spec"]["framework"] = acceptor.clone();
    } else if !acceptor.is_null() && offer["spec"]["framework"] != *acceptor {
        return Err(rejection(422, &format!("the offer is not for {acceptor}")));
    }
    Ok(offer)
}

/// Returns a task's state, or Pending if it has no status.
pub fn state(task: &Value) -> TaskState {
    let state = &task["status"]["state"];
    codec::from_value(state).unwrap_or_default()
}

/// Parses an object's resource list.
///
/// # Errors
/// 422 if it is invalid.
pub fn parse_resources(list: &Value) -> Result<Resources, WriteRejection> {
    let list: ResourceList = codec::from_value(list).unwrap_or_default();
    list.exact()
        .map_err(|problems| rejection(422, &problems[0].to_string()))
}

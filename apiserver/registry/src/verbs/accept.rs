//! `accept` and `decline` of an Offer. Accepting binds tasks to the offer's agent, all or none. Only the new
//! tasks of a Mesos framework may wait for a limit instead (`waiting.rs`).

pub(crate) mod bind;

pub(crate) mod binding;

pub(crate) mod choice;

pub(crate) mod placement;

pub(crate) mod gang;

mod body;

mod conversion;

mod fit;
mod mesos_origin;
mod review;
mod waiting;

use std::sync::Arc;

use bind::{AcceptedOffers, StoredOffer};
use serde_json::{Value, json};
use stoa_manifests::accept::{AcceptRefusal, RefusalCause};
use stoa_manifests::codec;
use stoa_manifests::kinds::{
    Acceptance, AcceptedTask, GROUP, OfferPhase, OfferSpec, OfferStatus, Task,
};
use stoa_manifests::lifecycle::TaskState;
use stoa_objects::body::ParsedBody;
use stoa_objects::registry::ResourceDescriptor;
use stoa_objects::status::{StatusCause, StatusError};
use stoa_objects::{keys, metadata, object};

use self::mesos_origin::MesosOrigin;
use self::waiting::MesosLaunches;
use super::paired::claim_binding::bind_claims;
use super::{PlannedResult, create, versions};
use crate::plugins::parent;
use crate::staged_txn::StagedTxn;
use crate::task_fields::is_waiting_launch;
use crate::write::{ObjectWrite, WriteAction, WriteContext};

/// Binds the tasks in the body to the offer's agent. The allocator checks their placement before the commit.
///
/// # Errors
/// 400 for an invalid body; 404 or 409 if offers or tasks have changed; 422 if they do not belong together.
pub(crate) fn accept(
    staged: &mut StagedTxn,
    write: &ObjectWrite,
    context: &mut WriteContext<'_>,
) -> Result<PlannedResult, StatusError> {
    let offer = read_offer(staged, write, context)?;
    let tasks = context
        .registry
        .by_plural(GROUP, "tasks")
        .ok_or_else(StatusError::no_such_resource)?;
    let (mut acceptance, mut warnings) = body::acceptance(write, &tasks)?;
    let additional = additional_offers(staged, write, &acceptance, context)?;
    let acceptor = acceptance
        .framework
        .as_ref()
        .unwrap_or(&offer.spec.framework);
    let launch = AcceptContext {
        mesos: MesosOrigin::read(staged, write, acceptor, &offer.spec.agent),
        write,
        tasks: &tasks,
        offer: &offer.spec,
        acceptor,
    };
    let mut found = Vec::with_capacity(acceptance.tasks.len());
    for (n, wanted) in acceptance.tasks.iter_mut().enumerate() {
        warnings.extend(body::ignored_fields(wanted).map(|text| format!("tasks[{n}]: {text}")));
        let named = launch.candidate(staged, wanted, context);
        let (task, own) = named.map_err(|error| error.with_path_prefix(&format!("tasks[{n}]")))?;
        warnings.extend(own.iter().map(|text| format!("tasks[{n}]: {text}")));
        found.push(task);
    }
    let mesos = MesosLaunches::select(staged, context, &launch, &acceptance, &found);
    let converted = conversion::apply(staged, write, &offer, &additional, &acceptance, &found)
        .map_err(|cause| bind_failure(write, bind::BindError::Invalid(vec![cause])))?;
    conversion::record_operations(staged, write, acceptor, &acceptance.operations);
    let accepted = AcceptedOffers {
        converted,
        terms: &context.launch_terms,
        offer: &offer,
        additional: &additional,
        acceptor,
    };
    let is_running =
        |executor: &str| launch.is_running(staged, executor) || launch.is_waiting(staged, executor);
    let mut bound = bind::bind(&accepted, found, &is_running, &acceptance, context.now)
        .map_err(|refusal| bind_failure(write, refusal))?;
    let may_wait = mesos.keep_pending(&mut bound, &offer.spec);
    let reviewed = std::mem::take(&mut bound.reviewed);
    review::record(
        staged,
        &accepted,
        context.operation,
        &bound.available,
        reviewed,
        may_wait,
    );
    store(staged, write, context, bound)?;
    Ok(PlannedResult::stored(write, 200, write.key(), warnings))
}

fn read_offer(
    staged: &mut StagedTxn,
    write: &ObjectWrite,
    context: &WriteContext<'_>,
) -> Result<StoredOffer, StatusError> {
    match versions::existing(staged, write, context) {
        Err(failure) if failure.code() == 404 => Err(with_cause(failure, RefusalCause::OfferEnded)),
        found => StoredOffer::decode(found?),
    }
}

/// Stages the bound tasks, their claims and the accepted offers.
fn store(
    staged: &mut StagedTxn,
    write: &ObjectWrite,
    context: &mut WriteContext<'_>,
    bound: bind::BindResult,
) -> Result<(), StatusError> {
    let namespace = write.namespace.as_deref();
    for (n, mut task) in bound.tasks.into_iter().enumerate() {
        if !is_waiting_launch(&task) {
            bind_claims(staged, context, &mut task).map_err(|failure| {
                with_cause(failure, RefusalCause::ClaimUnavailable)
                    .with_path_prefix(&format!("tasks[{n}]"))
            })?;
        }
        let key = keys::object(GROUP, "tasks", namespace, metadata::text(&task, "name"));
        staged.put(&key, task);
    }
    for offer in bound.offers {
        let key = keys::for_object(&write.resource, namespace, metadata::text(&offer, "name"));
        staged.put(&key, offer);
    }
    let gangs = bound
        .gangs
        .into_iter()
        .map(|gang| (gang, write.name.clone()));
    context.launched_gangs.extend(gangs);
    Ok(())
}

/// Reads the additional offers that are accepted together with the one in the URL.
fn additional_offers(
    staged: &mut StagedTxn,
    write: &ObjectWrite,
    acceptance: &Acceptance,
    context: &WriteContext<'_>,
) -> Result<Vec<StoredOffer>, StatusError> {
    let resource = &write.resource;
    let namespace = write.namespace.as_deref();
    let mut found = Vec::with_capacity(acceptance.offers.len());
    for (n, name) in acceptance.offers.iter().enumerate() {
        let offer = staged.read(&keys::for_object(resource, namespace, name));
        let offer = offer.ok_or_else(|| StatusError::not_found(&resource.group_resource(), name));
        let offer = offer.map_err(|failure| with_cause(failure, RefusalCause::OfferEnded));
        let offer = offer.and_then(|offer| {
            context.check_owner(staged, resource, &offer)?;
            StoredOffer::decode(offer)
        });
        found.push(offer.map_err(|failure| failure.with_path_prefix(&format!("offers[{n}]")))?);
    }
    Ok(found)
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
    let offer = read_offer(staged, write, context)?;
    let (refusal, warnings) = body::refusal(write)?;
    bind::check_open(&offer, context.now).map_err(|refusal| conflict(write, refusal))?;
    let seconds = bind::refuse_seconds(refusal.refuse_seconds);
    let declined = offer.with_status(OfferStatus {
        phase: OfferPhase::Declined,
        refuse_seconds: Some(seconds),
        ..OfferStatus::default()
    });
    let key = write.key();
    staged.put(&key, declined);
    Ok(PlannedResult::stored(write, 200, key, warnings))
}

/// The context for resolving the tasks of an accept call.
struct AcceptContext<'a> {
    write: &'a ObjectWrite,
    tasks: &'a Arc<ResourceDescriptor>,
    offer: &'a OfferSpec,
    /// Name of the framework that accepts.
    acceptor: &'a str,
    mesos: MesosOrigin,
}

impl AcceptContext<'_> {
    /// Returns true if the executor is already running on the offer's agent. It does not guard the
    /// write: an executor may exit at any moment, and its agent then reports that on the task.
    fn is_running(&self, staged: &StagedTxn, executor: &str) -> bool {
        let task = self.stored_task(staged, executor);
        task.is_some_and(|task| fit::is_executor(&task, self.offer, self.acceptor))
    }

    /// Returns true if an earlier accept has launched the executor on the offer's agent, and it waits.
    fn is_waiting(&self, staged: &StagedTxn, executor: &str) -> bool {
        self.stored_task(staged, executor).is_some_and(|task| {
            let status = task
                .status
                .filter(|status| status.state == TaskState::Pending);
            let choice = task
                .spec
                .mesos
                .as_ref()
                .and(status.and_then(|status| status.choice));
            let agent = choice.as_ref().map(|choice| &choice.agent);
            agent == Some(&self.offer.agent) && task.spec.framework == self.acceptor
        })
    }

    fn stored_task(&self, staged: &StagedTxn, name: &str) -> Option<Task> {
        let key = keys::for_object(self.tasks, self.write.namespace.as_deref(), name);
        codec::from_slice(object::stored_json(&staged.view().get(&key)?)).ok()
    }

    /// Returns the task to bind, a pending one or a new one, and warnings. New tasks are staged
    /// immediately, so that a taken or duplicate name is detected.
    fn candidate(
        &self,
        staged: &mut StagedTxn,
        wanted: &mut AcceptedTask,
        context: &mut WriteContext<'_>,
    ) -> Result<(Value, Vec<String>), StatusError> {
        let Some(name) = &wanted.name else {
            return self.new_task(staged, wanted, context);
        };
        let key = keys::for_object(self.tasks, self.write.namespace.as_deref(), name);
        let changed = |failure| with_cause(failure, RefusalCause::TaskNotPending);
        let task = staged
            .read(&key)
            .ok_or_else(|| changed(StatusError::not_found(&self.tasks.group_resource(), name)))?;
        if is_waiting_launch(&task) {
            let text = format!("task {name} was launched already, and waits for a limit");
            return Err(changed(StatusError::conflict_text(text)));
        }
        // Another task may have taken the parent's name since this one was created.
        let namespace = self.write.namespace.as_deref().unwrap_or_default();
        parent::check(staged, namespace, context, &task)?;
        match &wanted.resource_version {
            Some(version) if version != metadata::text(&task, "resourceVersion") => Err(changed(
                StatusError::modified(&self.tasks.group_resource(), name),
            )),
            Some(_) | None => Ok(((*task).clone(), Vec::new())),
        }
    }

    fn new_task(
        &self,
        staged: &mut StagedTxn,
        wanted: &mut AcceptedTask,
        context: &mut WriteContext<'_>,
    ) -> Result<(Value, Vec<String>), StatusError> {
        // Launching a new task needs the permission to create tasks.
        let namespace = self.write.namespace.as_deref();
        context.may_create(self.tasks, namespace, "")?;
        let creation = ObjectWrite {
            action: WriteAction::Create,
            resource: Arc::clone(self.tasks),
            namespace: self.write.namespace.clone(),
            name: String::new(),
            subresource: String::new(),
            input: ParsedBody::from_value(self.task_body(wanted)?),
            validation: self.write.validation,
        };
        // A TaskInfo has no field manager (docs/decisions/015-field-managers.md).
        let manager = context.field_manager;
        context.field_manager.tracked &= self.mesos.owner.is_none();
        context.defers_quota = self.mesos.owner.is_some();
        let prepared = create::prepare(staged, &creation, context);
        context.defers_quota = false;
        context.field_manager = manager;
        let (task, warnings) = prepared?;
        let key = create::store(staged, &creation, task, context)?;
        let planned = staged
            .read(&key)
            .ok_or_else(|| StatusError::internal("a planned task is missing"))?;
        Ok(((*planned).clone(), warnings))
    }

    /// Moves the new task's metadata and spec into the body that creates it.
    fn task_body(&self, wanted: &mut AcceptedTask) -> Result<Value, StatusError> {
        let Some(mut spec) = wanted.spec.take() else {
            let cause = StatusCause::required("spec", "a task is named, or has metadata and spec");
            return Err(StatusError::invalid(GROUP, "Task", "", vec![cause]));
        };
        if spec.framework.is_empty() {
            self.acceptor.clone_into(&mut spec.framework);
        }
        self.mesos.add_to(&mut spec);
        let mut metadata = wanted.metadata.take();
        // Deleting a Mesos framework must delete its tasks, because nothing else tracks them.
        if let Some(owner) = &self.mesos.owner {
            let owners = &mut metadata.get_or_insert_default().owner_references;
            owners.get_or_insert_with(|| vec![owner.clone()]);
        }
        Ok(json!({"metadata": metadata, "spec": spec}))
    }
}

fn bind_failure(write: &ObjectWrite, refusal: bind::BindError) -> StatusError {
    let resource = &write.resource;
    let name = write.name.as_str();
    match refusal {
        bind::BindError::Stale(refusal) => conflict(write, refusal),
        bind::BindError::Invalid(causes) => {
            StatusError::invalid(&resource.group, &resource.kind, name, causes)
        }
    }
}

fn conflict(write: &ObjectWrite, refusal: AcceptRefusal) -> StatusError {
    let failure = StatusError::conflict(
        &write.resource.group_resource(),
        &write.name,
        &refusal.message,
    );
    failure.with_causes(vec![StatusCause {
        reason: refusal.cause.reason(),
        message: refusal.message,
        field: refusal.field,
    }])
}

fn with_cause(failure: StatusError, cause: RefusalCause) -> StatusError {
    let cause = StatusCause {
        reason: cause.reason(),
        message: failure.message().to_owned(),
        field: String::new(),
    };
    failure.with_causes(vec![cause])
}

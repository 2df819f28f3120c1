//! `POST .../tasks/NAME/choice`: an external scheduler names the agent of a pending task. As with the
//! Binding of a Pod, the task then waits in the queue for that agent, and the allocator binds it.

use std::sync::Arc;

use serde_json::{Value, json};
use stoa_manifests::accept::{self, POOL_ANNOTATION, RefusalCause};
use stoa_manifests::kinds::{AgentChoice, Framework, GROUP, Scheduler, Task, TaskSpec};
use stoa_manifests::names;
use stoa_objects::status::{StatusCause, StatusError};
use stoa_objects::{keys, metadata};

use super::bind::check_pending;
use super::placement::status_before;
use super::{body, conflict, with_cause};
use crate::field::field;
use crate::staged_txn::StagedTxn;
use crate::verbs::{PlannedResult, versions};
use crate::write::{ObjectWrite, WriteContext};

/// Stores, replaces or withdraws the task's choice.
///
/// # Errors
/// 400 for an invalid body; 404 or 409 if the task cannot start now, or is not the one that the body names;
/// 422 if the choice does not suit the task's framework.
pub(crate) fn choose(
    staged: &mut StagedTxn,
    write: &ObjectWrite,
    context: &WriteContext<'_>,
) -> Result<PlannedResult, StatusError> {
    let mut task = match versions::existing(staged, write, context) {
        Err(failure) if failure.code() == 404 => {
            return Err(with_cause(failure, RefusalCause::TaskNotPending));
        }
        found => Arc::unwrap_or_clone(found?),
    };
    let (request, warnings) = body::choice_request(write)?;
    let spec = field!(Task, spec)
        .decode(&task)
        .map_err(StatusError::internal)?;
    let status = status_before(&task, &spec).map_err(StatusError::internal)?;

    let is_other_task = request
        .uid
        .is_some_and(|uid| uid != metadata::text(&task, "uid"));
    let is_other_run = request
        .attempt
        .is_some_and(|attempt| attempt != status.attempt);
    if is_other_task || is_other_run {
        let text = format!("task {} has run or was replaced meanwhile", write.name);
        return Err(conflict(write, RefusalCause::TaskNotPending.because(text)));
    }
    // A choice can be withdrawn while the task is gated or in backoff.
    if let Err(refusal) = check_pending(&task, &spec, &status, context.now)
        && (request.choice.is_some() || refusal.cause == RefusalCause::TaskNotPending)
    {
        return Err(conflict(write, refusal));
    }

    let framework_key = keys::object(
        GROUP,
        "frameworks",
        write.namespace.as_deref(),
        &spec.framework,
    );
    let framework = staged.peek::<Framework>(&framework_key);
    let choice = complete(request.choice, (&task, &spec), framework.as_ref()).map_err(|cause| {
        let resource = &write.resource;
        StatusError::invalid(&resource.group, &resource.kind, &write.name, vec![cause])
    })?;

    let field = field!(Task, status?.choice?);
    if *field.json(&task) != json!(choice) {
        // The explanation was for the earlier choice. A new one shows the scheduler that this one waits.
        field!(Task, status?.waiting).remove(&mut task);
        field.set_or_remove(&mut task, choice);
    }
    staged.put(&write.key(), task);
    Ok(PlannedResult::stored(write, 200, write.key(), warnings))
}

/// Checks the choice against the task's framework, and adds the pool that the task's Pod names.
fn complete(
    choice: Option<AgentChoice>,
    (task, spec): (&Value, &TaskSpec),
    framework: Option<&Framework>,
) -> Result<Option<AgentChoice>, StatusCause> {
    // The choice of a Mesos task is the agent of its accept, which its framework relies on.
    if spec.mesos.is_some() {
        let text = "a Mesos task runs on the agent of the offer that launched it";
        return Err(StatusCause::forbidden("choice", text));
    }
    let Some(mut choice) = choice else {
        return Ok(None);
    };
    let external = framework.filter(|framework| framework.spec.scheduler == Scheduler::External);
    let Some(Framework {
        spec: framework, ..
    }) = external
    else {
        let text = format!(
            "the task's framework {} needs `scheduler: External`",
            spec.framework
        );
        return Err(StatusCause::forbidden("choice", &text));
    };
    if names::dns_subdomain(&choice.agent).is_some() {
        let text = "must be the name of an agent";
        return Err(StatusCause::invalid(
            "choice.agent",
            &json!(choice.agent),
            text,
        ));
    }

    let named = task["metadata"]["annotations"][POOL_ANNOTATION].as_str();
    if choice.pool.is_none() && spec.pod.is_some() {
        choice.pool = named.map(str::to_owned);
    }
    if let Some(pool) = &choice.pool {
        let invalid = |text: &str| StatusCause::invalid("choice.pool", &json!(pool), text);
        if *pool != framework.pool && !framework.pools.contains(pool) {
            return Err(invalid("is not a pool of the task's framework"));
        }
        if accept::check_pool(spec, named, pool).is_err() {
            return Err(invalid("the task's Pod names another pool"));
        }
    }
    Ok(Some(choice))
}

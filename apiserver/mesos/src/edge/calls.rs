//! Handles the scheduler API calls of a subscribed framework.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::{StreamExt, TryStreamExt, stream};
use http::StatusCode;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::MicroTime;
use kube::api::{Patch, PatchParams};
use serde_json::json;
use stoa_client::Api;
use stoa_manifests::kinds::{Agent, Framework, FrameworkSpec, Letter, Refusal, Task};
use stoa_mesos_listener::{MesosResponse, text};
use stoa_mesos_types::message::{
    AcknowledgeCall, ExecutorMessageCall, InverseOffersCall, MesosTaskStatus, ReconcileCall,
    RequestCall, RolesCall, SchedulerCall, TaskCall, without_nulls,
};
use stoa_mesos_types::{launch, names, status};
use uuid::Uuid;

use super::framework_stream::{self, FrameworkStream};
use super::scheduler::SchedulerApiState;
use super::subresources::{SubresourceClient, status_code};
use super::{now_ms, now_s, subscribe};
use crate::auth::MesosCaller;
use crate::scheduler::{demand, framework};

/// Maximum queued messages per executor. Further ones are dropped, which Mesos allows.
const MESSAGES_MAX: usize = 256;

/// Maximum concurrent API requests per call.
pub(super) const CONCURRENCY: usize = 32;

/// Maximum attempts to append a message to an executor's inbox. Conflicts occur because the agent
/// removes messages concurrently.
const ATTEMPTS_MAX: u32 = 64;

/// The context of one scheduler call.
pub(super) struct SchedulerCallContext<'a> {
    pub(super) state: &'a SchedulerApiState,
    pub(super) caller: &'a MesosCaller,
    pub(super) stream: &'a FrameworkStream,
}

/// Executes a call. As in Mesos, errors about individual tasks or offers are reported on the event
/// stream.
pub(super) async fn perform(
    state: &Arc<SchedulerApiState>,
    caller: &MesosCaller,
    framework_stream: &Arc<FrameworkStream>,
    mut call: SchedulerCall,
) -> MesosResponse {
    let context = SchedulerCallContext {
        state,
        caller,
        stream: framework_stream,
    };
    let body = call.take_body();
    // MESSAGE writes a status with the server's own client, so the caller's permission must be
    // checked here.
    if call.type_ == "MESSAGE"
        && let Err(reason) = caller.require("patch", "tasks", "")
    {
        return text(StatusCode::FORBIDDEN, reason);
    }
    let done = match call.type_.as_str() {
        // A DECLINE is an ACCEPT without operations.
        "ACCEPT" | "DECLINE" => context.accept(body.into()).await,
        "REVIVE" => return context.revive_or_suppress(body.into(), false).await,
        "SUPPRESS" => return context.revive_or_suppress(body.into(), true).await,
        "REQUEST" => return context.request(&body.into()).await,
        "KILL" => context.kill(body.into()).await,
        "SHUTDOWN" => context.shutdown(&body.into()).await,
        "ACKNOWLEDGE" => {
            context.acknowledge(&body.into());
            Ok(())
        }
        "RECONCILE" => context.reconcile(&ReconcileCall::from(body).tasks).await,
        "MESSAGE" => context.send_message(body.into()).await,
        "TEARDOWN" => {
            let name = &framework_stream.framework;
            return teardown(state, caller, name, Some(framework_stream)).await;
        }
        "UPDATE_FRAMEWORK" => return subscribe::update(caller, &state.context, body.into()).await,
        "ACCEPT_INVERSE_OFFERS" | "DECLINE_INVERSE_OFFERS" => {
            context.resolve_inverse_offers(body.into());
            Ok(())
        }
        "ACKNOWLEDGE_OPERATION_STATUS" => context.acknowledge_operation(&body.into()).await,
        "RECONCILE_OPERATIONS" => context.reconcile_operations(body.into()).await,
        // The caller has rejected all other types.
        _ => Ok(()),
    };
    response(done)
}

fn response(done: kube::Result<()>) -> MesosResponse {
    match done {
        Ok(()) => text(StatusCode::ACCEPTED, ""),
        Err(error) => {
            let status = StatusCode::from_u16(status_code(&error))
                .unwrap_or(StatusCode::SERVICE_UNAVAILABLE);
            text(
                status,
                stoa_client::ApiRequestError::from(error).to_string(),
            )
        }
    }
}

impl SchedulerCallContext<'_> {
    pub(super) fn subresources(&self) -> SubresourceClient {
        SubresourceClient::new(self.caller.client.clone(), &self.caller.namespace)
    }

    pub(super) fn tasks(&self) -> Api<Task> {
        Api::namespaced(self.caller.client.clone(), &self.caller.namespace)
    }

    pub(super) async fn decline(
        &self,
        offers: &[String],
        refuse_seconds: Option<f64>,
    ) -> kube::Result<()> {
        self.stream.update_session(|session| {
            session.resolve_offers(offers.iter().map(String::as_str));
            None
        });
        let named = offers.iter().filter(|offer| names::is_object_name(offer));
        let named: Vec<String> = named.cloned().collect();
        let declined = stream::iter(named).map(|offer| self.decline_offer(offer, refuse_seconds));
        declined.buffer_unordered(CONCURRENCY).try_collect().await
    }

    /// Records the response to inverse offers. Accepting and declining are treated alike, because
    /// both are advisory.
    fn resolve_inverse_offers(&self, body: InverseOffersCall) {
        let responded = body.inverse_offer_ids.into_iter().map(|id| id.0).collect();
        let seconds = body.filters.refuse_seconds;
        let refuse_for = seconds.and_then(|seconds| Duration::try_from_secs_f64(seconds).ok());
        let refuse_ms =
            refuse_for.map(|refuse_for| u64::try_from(refuse_for.as_millis()).unwrap_or(u64::MAX));
        self.stream.update_session(|session| {
            session.resolve_inverse_offers(&responded, refuse_ms, super::now_ms());
            None
        });
    }

    async fn decline_offer(&self, offer: String, refuse_seconds: Option<f64>) -> kube::Result<()> {
        let refusal = Refusal { refuse_seconds };
        match self.subresources().decline(&offer, &refusal).await {
            Ok(_) => Ok(()),
            // The offer is already gone.
            Err(error) if matches!(status_code(&error), 404 | 409) => Ok(()),
            Err(error) => Err(error),
        }
    }

    /// Handles REVIVE and SUPPRESS.
    async fn revive_or_suppress(&self, body: RolesCall, suppress: bool) -> MesosResponse {
        let revived = i64::try_from(now_ms()).unwrap_or(0);
        self.modify_spec(|spec| {
            framework::revive_or_suppress(spec, &body.roles, suppress, revived);
        })
        .await
    }

    /// Handles REQUEST, which replaces the previous one.
    async fn request(&self, body: &RequestCall) -> MesosResponse {
        let requested = match demand::requested(body) {
            Ok(requested) => requested,
            Err(reason) => return text(StatusCode::BAD_REQUEST, reason),
        };
        self.modify_spec(|spec| {
            spec.demand
                .get_or_insert_default()
                .requested
                .clone_from(&requested);
        })
        .await
    }

    async fn modify_spec(&self, modify: impl Fn(&mut FrameworkSpec)) -> MesosResponse {
        let changed = subscribe::modify_spec(self.caller, &self.stream.framework, |spec| {
            modify(spec);
            Ok(())
        });
        match changed.await {
            Ok(()) => text(StatusCode::ACCEPTED, ""),
            Err((status, reason)) => text(status, reason),
        }
    }

    /// Handles KILL. If the task is terminal or unknown, sends the status update that a RECONCILE
    /// call would produce.
    async fn kill(&self, body: TaskCall) -> kube::Result<()> {
        let id = &*body.task_id;
        let known = self
            .stream
            .with_session(|session| session.task_name(id).map(str::to_owned));
        // The session may not have seen a task that was just launched.
        let name = known.unwrap_or_else(|| names::task(&self.stream.framework, id));
        let grace_period = body.kill_policy.grace_period.as_ref();
        let spec = json!({"killed": true, "killPolicy": grace_period.map(launch::kill_policy)});
        let patch = json!({"spec": without_nulls(spec)});
        match framework_stream::kill(&self.tasks(), &name, &patch).await {
            Ok(())
                if !self
                    .stream
                    .with_session(|session| session.is_terminal(&name)) =>
            {
                return Ok(());
            }
            Ok(()) => {}
            Err(error) if status_code(&error) == 404 => {}
            Err(error) => return Err(error),
        }
        self.reconcile(&[body]).await
    }

    async fn shutdown(&self, body: &ExecutorMessageCall) -> kube::Result<()> {
        self.stream.wait_for_task_list().await;
        match self.executor_task_name(body) {
            Some(name) => {
                framework_stream::kill(&self.tasks(), &name, &json!({"spec": {"killed": true}}))
                    .await
            }
            None => Ok(()),
        }
    }

    /// Returns the Task name of the executor that a call refers to.
    fn executor_task_name(&self, body: &ExecutorMessageCall) -> Option<String> {
        let agent = &body.agent_id;
        let id = &body.executor_id;
        self.stream
            .with_session(|session| session.executor_task_name(agent, id).map(str::to_owned))
    }

    fn acknowledge(&self, body: &AcknowledgeCall) {
        self.stream
            .update_session(|session| session.on_acknowledge(&body.task_id, &body.uuid, now_ms()));
    }

    async fn reconcile(&self, requested: &[TaskCall]) -> kube::Result<()> {
        self.stream.wait_for_task_list().await;
        let unknown: Vec<(String, Option<String>)> = self.stream.with_session(|session| {
            let all = requested.iter().cloned();
            let ids = all.map(|one| (one.task_id.0, one.agent_id.map(|id| id.0)));
            ids.filter(|(id, _)| session.task_name(id).is_none())
                .collect()
        });
        let found = stream::iter(unknown).map(|(id, agent)| self.look_up_status(id, agent));
        let others: BTreeMap<String, MesosTaskStatus> =
            found.buffer_unordered(CONCURRENCY).try_collect().await?;
        self.stream
            .update_session(|session| session.reconcile(requested, &others, now_s()));
        Ok(())
    }

    /// Looks up the status of a task that the session does not know. Such a task may have just been
    /// launched.
    async fn look_up_status(
        &self,
        id: String,
        agent: Option<String>,
    ) -> kube::Result<(String, MesosTaskStatus)> {
        let name = names::task(&self.stream.framework, &id);
        if let Some(task) = self.tasks().get_opt(&name).await? {
            let status = status::reconciled(status::from_task(&task, &id), now_s());
            return Ok((id, status));
        }
        let agents: Api<Agent> = Api::all(self.state.context.client.clone());
        let known = match agent.as_deref().filter(|name| names::is_object_name(name)) {
            Some(agent) => agents.get_opt(agent).await?,
            None => None,
        };
        let known = known.map(|agent| agent.status.unwrap_or_default());
        let status = status::unknown(&id, agent.as_deref(), known.as_ref(), now_s());
        Ok((id, status))
    }

    /// Appends a framework message to the executor's inbox.
    async fn send_message(&self, body: ExecutorMessageCall) -> kube::Result<()> {
        self.stream.wait_for_task_list().await;
        let Some(name) = self.executor_task_name(&body) else {
            return Ok(());
        };
        let message = Letter {
            id: Uuid::new_v4().to_string(),
            data: body.data,
        };
        let tasks: Api<Task> =
            Api::namespaced(self.state.context.client.clone(), &self.caller.namespace);
        for _ in 0..ATTEMPTS_MAX {
            let Some(mut task) = tasks.get_opt(&name).await? else {
                return Ok(());
            };
            let status = task.status.get_or_insert_default();
            if status.state.is_terminal() || status.inbox.len() >= MESSAGES_MAX {
                tracing::info!(
                    executor = name,
                    "dropping a framework message: the executor has terminated or its inbox is full"
                );
                return Ok(());
            }
            status.inbox.push(message.clone());
            let version = task.metadata.resource_version.clone();
            let patch = json!({"metadata": {"resourceVersion": version}, "status": {"inbox": status.inbox}});
            match tasks
                .patch_status(&name, &PatchParams::default(), &Patch::Merge(&patch))
                .await
            {
                Err(error) if status_code(&error) == 409 => {}
                done => return done.map(drop),
            }
        }
        Ok(())
    }
}

/// Handles TEARDOWN: ends the framework permanently. The controllers stop its tasks. `stream` is
/// `None` if the framework has already closed it.
pub(super) async fn teardown(
    state: &SchedulerApiState,
    caller: &MesosCaller,
    name: &str,
    stream: Option<&Arc<FrameworkStream>>,
) -> MesosResponse {
    // The status is written with the server's own client.
    if let Err(reason) = caller.require("delete", "frameworks", name) {
        return text(StatusCode::FORBIDDEN, reason);
    }
    let frameworks: Api<Framework> =
        Api::namespaced(state.context.client.clone(), &caller.namespace);
    let write = async {
        // The patch has no resourceVersion, so that concurrent writes cannot make it fail.
        let patch = Patch::Merge(json!({"status": {"endedAt": MicroTime(jiff::Timestamp::now())}}));
        let params = PatchParams::default();
        match frameworks.patch_status(name, &params, &patch).await {
            Err(error) if status_code(&error) == 404 => Ok(()),
            done => done.map(drop),
        }
    };
    response(match stream {
        Some(stream) => stream.tear_down(write).await,
        None => write.await,
    })
}

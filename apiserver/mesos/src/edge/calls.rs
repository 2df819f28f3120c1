//! Handles the scheduler API calls of a subscribed framework.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::{StreamExt, TryStreamExt, stream};
use http::StatusCode;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::MicroTime;
use kube::Api;
use kube::api::{Patch, PatchParams};
use manifests::kinds::{Agent, Framework, Letter, Refusal, Task};
use mesos::{launch, names, status};
use mesos_listener::{MesosResponse, text};
use serde_json::{Value, json};
use uuid::Uuid;

use super::framework_stream::{self, FrameworkStream};
use super::scheduler::SchedulerApiState;
use super::subresources::{SubresourceClient, status_code};
use super::{now_ms, now_s, subscribe};
use crate::auth::MesosCaller;
use crate::scheduler::{check, framework};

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
    call: &Value,
) -> MesosResponse {
    let context = SchedulerCallContext {
        state,
        caller,
        stream: framework_stream,
    };
    let body = check::body(call);
    // MESSAGE and TEARDOWN write a status with the server's own client, so the caller's permission
    // must be checked here.
    let permitted = match check::kind(call) {
        "MESSAGE" => caller.require("patch", "tasks", ""),
        "TEARDOWN" => caller.require("delete", "frameworks", &framework_stream.framework),
        _ => Ok(()),
    };
    if let Err(reason) = permitted {
        return text(StatusCode::FORBIDDEN, reason);
    }
    let done = match check::kind(call) {
        "ACCEPT" => context.accept(body).await,
        "DECLINE" => {
            context
                .decline(&ids(&body["offer_ids"]), parse_refuse_seconds(body))
                .await
        }
        "REVIVE" => return context.revive_or_suppress(body, false).await,
        "SUPPRESS" => return context.revive_or_suppress(body, true).await,
        "KILL" => context.kill(body).await,
        "SHUTDOWN" => context.shutdown(body).await,
        "ACKNOWLEDGE" => {
            context.acknowledge(body);
            Ok(())
        }
        "RECONCILE" => context.reconcile(body).await,
        "MESSAGE" => context.send_message(body).await,
        "TEARDOWN" => teardown(&state.context.client, framework_stream).await,
        "UPDATE_FRAMEWORK" => return subscribe::update(caller, &state.context, call).await,
        "ACCEPT_INVERSE_OFFERS" | "DECLINE_INVERSE_OFFERS" => {
            context.resolve_inverse_offers(body);
            Ok(())
        }
        "ACKNOWLEDGE_OPERATION_STATUS" => context.acknowledge_operation(body).await,
        "RECONCILE_OPERATIONS" => context.reconcile_operations(body).await,
        // Mesos's own allocator ignores REQUEST too.
        _ => Ok(()),
    };
    match done {
        Ok(()) => text(StatusCode::ACCEPTED, ""),
        Err(error) => {
            let status = StatusCode::from_u16(status_code(&error))
                .unwrap_or(StatusCode::SERVICE_UNAVAILABLE);
            text(status, error.to_string())
        }
    }
}

pub(super) fn ids(list: &Value) -> Vec<String> {
    let list = list.as_array().into_iter().flatten();
    list.filter_map(check::id_value)
        .map(str::to_owned)
        .collect()
}

pub(super) fn parse_refuse_seconds(body: &Value) -> Option<f64> {
    body["filters"]["refuse_seconds"].as_f64()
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
    fn resolve_inverse_offers(&self, body: &Value) {
        let responded = ids(&body["inverse_offer_ids"]).into_iter().collect();
        let refuse_for = parse_refuse_seconds(body)
            .and_then(|seconds| Duration::try_from_secs_f64(seconds).ok());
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
    async fn revive_or_suppress(&self, body: &Value, suppress: bool) -> MesosResponse {
        let roles = body["roles"].as_array().into_iter().flatten();
        let roles: Vec<String> = roles.filter_map(Value::as_str).map(str::to_owned).collect();
        let revived = i64::try_from(now_ms()).unwrap_or(0);
        let changed = subscribe::modify_spec(self.caller, &self.stream.framework, |spec| {
            framework::revive_or_suppress(
                spec,
                &roles,
                suppress,
                revived,
                &self.state.context.legacy_pools,
            );
            Ok(())
        });
        match changed.await {
            Ok(()) => text(StatusCode::ACCEPTED, ""),
            Err((status, reason)) => text(status, reason),
        }
    }

    /// Handles KILL. If the task is terminal or unknown, sends the status update that a RECONCILE
    /// call would produce.
    async fn kill(&self, body: &Value) -> kube::Result<()> {
        let id = check::id_value(&body["task_id"]).unwrap_or_default();
        let known = self
            .stream
            .with_session(|session| session.task_name(id).map(str::to_owned));
        // The session may not have seen a task that was just launched.
        let name = known.unwrap_or_else(|| names::task(&self.stream.framework, id));
        let mut patch = json!({"spec": {"killed": true}});
        if let Some(policy) = launch::kill_policy(&body["kill_policy"]) {
            patch["spec"]["killPolicy"] = serde_json::to_value(policy).unwrap_or_default();
        }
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
        let request =
            json!({"tasks": [{"task_id": body["task_id"], "agent_id": body["agent_id"]}]});
        self.reconcile(&request).await
    }

    async fn shutdown(&self, body: &Value) -> kube::Result<()> {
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
    fn executor_task_name(&self, body: &Value) -> Option<String> {
        let (agent, id) = (
            check::id_value(&body["agent_id"])?,
            check::id_value(&body["executor_id"])?,
        );
        self.stream
            .with_session(|session| session.executor_task_name(agent, id).map(str::to_owned))
    }

    fn acknowledge(&self, body: &Value) {
        let id = check::id_value(&body["task_id"]).unwrap_or_default();
        let uuid = body["uuid"].as_str().unwrap_or_default();
        if let Some(name) = self
            .stream
            .with_session(|session| session.task_with_update(id, uuid).map(str::to_owned))
        {
            self.stream.acknowledge(name, uuid.to_owned());
        }
    }

    async fn reconcile(&self, body: &Value) -> kube::Result<()> {
        let requested = body["tasks"].as_array().cloned().unwrap_or_default();
        self.stream.wait_for_task_list().await;
        let unknown: Vec<(String, Option<String>)> = self.stream.with_session(|session| {
            let ids = requested.iter().filter_map(|one| {
                let id = check::id_value(&one["task_id"])?;
                Some((id, check::id_value(&one["agent_id"])))
            });
            let unknown = ids.filter(|(id, _)| session.task_name(id).is_none());
            let owned = unknown.map(|(id, agent)| (id.to_owned(), agent.map(str::to_owned)));
            owned.collect()
        });
        let found = stream::iter(unknown).map(|(id, agent)| self.look_up_status(id, agent));
        let others: BTreeMap<String, Value> =
            found.buffer_unordered(CONCURRENCY).try_collect().await?;
        self.stream
            .update_session(|session| session.reconcile(&requested, &others, now_s()));
        Ok(())
    }

    /// Looks up the status of a task that the session does not know. Such a task may have just been
    /// launched.
    async fn look_up_status(
        &self,
        id: String,
        agent: Option<String>,
    ) -> kube::Result<(String, Value)> {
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
    async fn send_message(&self, body: &Value) -> kube::Result<()> {
        self.stream.wait_for_task_list().await;
        let Some(name) = self.executor_task_name(body) else {
            return Ok(());
        };
        let message = Letter {
            id: Uuid::new_v4().to_string(),
            data: body["data"].as_str().unwrap_or_default().to_owned(),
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

/// Handles TEARDOWN: ends the framework permanently. The controllers stop its tasks.
async fn teardown(client: &kube::Client, stream: &Arc<FrameworkStream>) -> kube::Result<()> {
    let frameworks: Api<Framework> = Api::namespaced(client.clone(), &stream.namespace);
    let (stream, name) = (Arc::clone(stream), stream.framework.clone());
    let write = async move {
        // The patch has no resourceVersion, so that concurrent writes cannot make it fail.
        let patch = Patch::Merge(json!({"status": {"endedAt": MicroTime(jiff::Timestamp::now())}}));
        let params = PatchParams::default();
        match frameworks.patch_status(&name, &params, &patch).await {
            Err(error) if status_code(&error) == 404 => Ok(()),
            done => done.map(drop),
        }
    };
    // Many clients exit without waiting for the response, which must not cancel the write.
    let done = tokio::spawn(async move { stream.tear_down(write).await }).await;
    done.map_err(|error| kube::Error::Service(error.into()))?
}

//! The calls of a framework that is connected.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use door::{Answer, text};
use futures::{StreamExt, TryStreamExt, stream};
use http::StatusCode;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::MicroTime;
use kube::Api;
use kube::api::{Patch, PatchParams};
use manifests::kinds::{Agent, Framework, Letter, Refusal, Task};
use mesos::{launch, names, status};
use serde_json::{Value, json};
use uuid::Uuid;

use super::line::{self, Line};
use super::objects::{Shelf, code};
use super::scheduler::Desk;
use super::{now_ms, now_s, subscribe};
use crate::callers::Caller;
use crate::scheduler::{check, framework};

/// Messages that wait for one executor; more are dropped, as Mesos may.
const LETTERS_MAX: usize = 256;

/// Requests under way for one call.
pub(super) const AT_ONCE: usize = 32;

/// Tries to put a message into an inbox, from which its agent takes others at the same time.
const TRIES: u32 = 64;

/// What a call needs.
pub(super) struct Desktop<'a> {
    pub(super) desk: &'a Desk,
    pub(super) caller: &'a Caller,
    pub(super) line: &'a Line,
}

/// Performs a call. What goes wrong with single tasks or offers is told on the stream, as in Mesos.
pub(super) async fn perform(
    desk: &Arc<Desk>,
    caller: &Caller,
    line: &Line,
    call: &Value,
) -> Answer {
    let at = Desktop { desk, caller, line };
    let body = check::body(call);
    // These two write a status, with the server's own client.
    let permitted = match check::kind(call) {
        "MESSAGE" => caller.require("patch", "tasks", ""),
        "TEARDOWN" => caller.require("delete", "frameworks", &line.framework),
        _ => Ok(()),
    };
    if let Err(why) = permitted {
        return text(StatusCode::FORBIDDEN, why);
    }
    let done = match check::kind(call) {
        "ACCEPT" => at.accept(body).await,
        "DECLINE" => at.decline(&ids(&body["offer_ids"]), seconds(body)).await,
        "REVIVE" => return at.ask(body, false).await,
        "SUPPRESS" => return at.ask(body, true).await,
        "KILL" => at.kill(body).await,
        "SHUTDOWN" => at.shutdown(body).await,
        "ACKNOWLEDGE" => {
            at.acknowledge(body);
            Ok(())
        }
        "RECONCILE" => at.reconcile(body).await,
        "MESSAGE" => at.message(body).await,
        "TEARDOWN" => at.teardown().await,
        "UPDATE_FRAMEWORK" => return subscribe::update(caller, &desk.office, call).await,
        "ACCEPT_INVERSE_OFFERS" | "DECLINE_INVERSE_OFFERS" => {
            at.heed(body);
            Ok(())
        }
        // Accepted and without effect, as in Mesos' own allocator: REQUEST, operations.
        _ => Ok(()),
    };
    match done {
        Ok(()) => text(StatusCode::ACCEPTED, ""),
        Err(error) => {
            let status =
                StatusCode::from_u16(code(&error)).unwrap_or(StatusCode::SERVICE_UNAVAILABLE);
            text(status, error.to_string())
        }
    }
}

pub(super) fn ids(list: &Value) -> Vec<String> {
    let list = list.as_array().into_iter().flatten();
    list.filter_map(check::text).map(str::to_owned).collect()
}

pub(super) fn seconds(body: &Value) -> Option<f64> {
    body["filters"]["refuse_seconds"].as_f64()
}

impl Desktop<'_> {
    pub(super) fn shelf(&self) -> Shelf {
        Shelf::new(self.caller.client.clone(), &self.caller.namespace)
    }

    pub(super) fn tasks(&self) -> Api<Task> {
        Api::namespaced(self.caller.client.clone(), &self.caller.namespace)
    }

    pub(super) async fn decline(
        &self,
        offers: &[String],
        refuse_seconds: Option<f64>,
    ) -> kube::Result<()> {
        self.line.act(|session| {
            session.answer(offers.iter().map(String::as_str));
            None
        });
        let named = offers.iter().filter(|offer| names::is_object_name(offer));
        let named: Vec<String> = named.cloned().collect();
        let declined = stream::iter(named).map(|offer| self.give_back(offer, refuse_seconds));
        declined.buffer_unordered(AT_ONCE).try_collect().await
    }

    /// Notes the answer to inverse offers. Accepting and declining are the same: both are advice.
    fn heed(&self, body: &Value) {
        let answered = ids(&body["inverse_offer_ids"]).into_iter().collect();
        let pause = seconds(body).and_then(|seconds| Duration::try_from_secs_f64(seconds).ok());
        let refuse_ms = pause.map(|pause| u64::try_from(pause.as_millis()).unwrap_or(u64::MAX));
        self.line.act(|session| {
            session.heed(&answered, refuse_ms, super::now_ms());
            None
        });
    }

    async fn give_back(&self, offer: String, refuse_seconds: Option<f64>) -> kube::Result<()> {
        let refusal = Refusal { refuse_seconds };
        match self.shelf().decline(&offer, &refusal).await {
            Ok(_) => Ok(()),
            // Gone already: nothing is lost.
            Err(error) if matches!(code(&error), 404 | 409) => Ok(()),
            Err(error) => Err(error),
        }
    }

    /// REVIVE and SUPPRESS.
    async fn ask(&self, body: &Value, suppress: bool) -> Answer {
        let roles = body["roles"].as_array().into_iter().flatten();
        let roles: Vec<String> = roles.filter_map(Value::as_str).map(str::to_owned).collect();
        let revived = i64::try_from(now_ms()).unwrap_or(0);
        let changed = subscribe::change(self.caller, &self.line.framework, |spec| {
            framework::ask(spec, &roles, suppress, revived);
            Ok(())
        });
        match changed.await {
            Ok(()) => text(StatusCode::ACCEPTED, ""),
            Err((status, why)) => text(status, why),
        }
    }

    /// A kill of a task that has ended, or that nobody knows, is answered as a reconciliation.
    async fn kill(&self, body: &Value) -> kube::Result<()> {
        let id = check::text(&body["task_id"]).unwrap_or_default();
        let known = self
            .line
            .ask(|session| session.name_of(id).map(str::to_owned));
        // One that was launched just now may not have been seen yet.
        let name = known.unwrap_or_else(|| names::task(&self.line.framework, id));
        let mut patch = json!({"spec": {"killed": true}});
        if let Some(policy) = launch::kill_policy(&body["kill_policy"]) {
            patch["spec"]["killPolicy"] = serde_json::to_value(policy).unwrap_or_default();
        }
        match line::kill(&self.tasks(), &name, &patch).await {
            Ok(()) if !self.line.ask(|session| session.has_ended(&name)) => return Ok(()),
            Ok(()) => {}
            Err(error) if code(&error) == 404 => {}
            Err(error) => return Err(error),
        }
        let asked = json!({"tasks": [{"task_id": body["task_id"], "agent_id": body["agent_id"]}]});
        self.reconcile(&asked).await
    }

    async fn shutdown(&self, body: &Value) -> kube::Result<()> {
        self.line.listed().await;
        match self.executor(body) {
            Some(name) => {
                line::kill(&self.tasks(), &name, &json!({"spec": {"killed": true}})).await
            }
            None => Ok(()),
        }
    }

    /// The Task of the executor that a call names.
    fn executor(&self, body: &Value) -> Option<String> {
        let (agent, id) = (
            check::text(&body["agent_id"])?,
            check::text(&body["executor_id"])?,
        );
        self.line
            .ask(|session| session.executor(agent, id).map(str::to_owned))
    }

    fn acknowledge(&self, body: &Value) {
        let id = check::text(&body["task_id"]).unwrap_or_default();
        let uuid = body["uuid"].as_str().unwrap_or_default();
        if let Some(name) = self
            .line
            .ask(|session| session.name_of(id).map(str::to_owned))
        {
            self.line.acknowledge(name, uuid.to_owned());
        }
    }

    async fn reconcile(&self, body: &Value) -> kube::Result<()> {
        let asked = body["tasks"].as_array().cloned().unwrap_or_default();
        self.line.listed().await;
        let strangers: Vec<(String, Option<String>)> = self.line.ask(|session| {
            let ids = asked.iter().filter_map(|one| {
                let id = check::text(&one["task_id"])?;
                Some((id, check::text(&one["agent_id"])))
            });
            let strangers = ids.filter(|(id, _)| session.name_of(id).is_none());
            let owned = strangers.map(|(id, agent)| (id.to_owned(), agent.map(str::to_owned)));
            owned.collect()
        });
        let found = stream::iter(strangers).map(|(id, agent)| self.look_up(id, agent));
        let others: BTreeMap<String, Value> = found.buffer_unordered(AT_ONCE).try_collect().await?;
        self.line.act(|session| session.reconcile(&asked, &others));
        Ok(())
    }

    /// What there is to say of a task that the session does not know. It may have been launched just now.
    async fn look_up(&self, id: String, agent: Option<String>) -> kube::Result<(String, Value)> {
        let name = names::task(&self.line.framework, &id);
        if let Some(task) = self.tasks().get_opt(&name).await? {
            let status = status::reconciled(status::of(&task, &id));
            return Ok((id, status));
        }
        let agents: Api<Agent> = Api::all(self.desk.office.client.clone());
        let there = match agent.as_deref().filter(|name| names::is_object_name(name)) {
            Some(agent) => agents.get_metadata_opt(agent).await?.is_some(),
            None => false,
        };
        let status = status::unknown(&id, agent.as_deref(), there, now_s());
        Ok((id, status))
    }

    /// Puts a message into the executor's inbox.
    async fn message(&self, body: &Value) -> kube::Result<()> {
        self.line.listed().await;
        let Some(name) = self.executor(body) else {
            return Ok(());
        };
        let letter = Letter {
            id: Uuid::new_v4().to_string(),
            data: body["data"].as_str().unwrap_or_default().to_owned(),
        };
        let tasks: Api<Task> =
            Api::namespaced(self.desk.office.client.clone(), &self.caller.namespace);
        for _ in 0..TRIES {
            let Some(mut task) = tasks.get_opt(&name).await? else {
                return Ok(());
            };
            let status = task.status.get_or_insert_default();
            if status.state.is_terminal() || status.inbox.len() >= LETTERS_MAX {
                tracing::info!(
                    executor = name,
                    "a message to an executor is dropped: it has ended, or reads none"
                );
                return Ok(());
            }
            status.inbox.push(letter.clone());
            let version = task.metadata.resource_version.clone();
            let patch = json!({"metadata": {"resourceVersion": version}, "status": {"inbox": status.inbox}});
            match tasks
                .patch_status(&name, &PatchParams::default(), &Patch::Merge(&patch))
                .await
            {
                Err(error) if code(&error) == 409 => {}
                done => return done.map(drop),
            }
        }
        Ok(())
    }

    /// The framework ends for good. The controllers stop its tasks.
    async fn teardown(&self) -> kube::Result<()> {
        let frameworks: Api<Framework> =
            Api::namespaced(self.desk.office.client.clone(), &self.caller.namespace);
        let now = MicroTime(jiff::Timestamp::now());
        // Whatever others write of the framework at the same time, it ends.
        let patch = json!({"status": {"endedAt": now}});
        let params = PatchParams::default();
        match frameworks
            .patch_status(&self.line.framework, &params, &Patch::Merge(&patch))
            .await
        {
            Ok(_) => {}
            Err(error) if code(&error) == 404 => {}
            Err(error) => return Err(error),
        }
        self.line.close();
        Ok(())
    }
}

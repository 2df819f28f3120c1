//! The ACCEPT call: launches tasks on offers, and sends a status update for each task that cannot
//! be launched.

mod executors;

use std::collections::BTreeMap;
use std::time::Duration;

use client::transaction::{self, UnresolvedTransaction};
use client::{Backoff, FailureStatus, TransactionOutcome};
use kube::Api;
use kube::api::DeleteParams;
use manifests::bundle::{Transaction, TransactionOperation, TransactionTarget, TransactionVerb};
use manifests::kinds::{API_VERSION, Acceptance, AcceptedTask, Offer, OfferSpec};
use mesos::{launch, names};
use serde_json::{Value, json};

use super::calls::{SchedulerCallContext, ids, parse_refuse_seconds};
use super::now_s;
use super::subresources::status_code;
use crate::operator;
use crate::scheduler::accept::{self, AcceptPlan};
use crate::scheduler::session::{GROUP_LABEL, SchedulerSession};
use crate::scheduler::{check, events};

/// Maximum attempts to accept an offer. Each attempt leaves out the tasks that earlier attempts
/// rejected.
const ATTEMPTS_MAX: usize = 16;

/// How long to retry a launch whose outcome is unknown. Some clients time out if the response takes
/// longer.
const LAUNCH_TIMEOUT: Duration = Duration::from_secs(8);

impl SchedulerCallContext<'_> {
    pub(super) async fn accept(&self, body: &Value) -> kube::Result<()> {
        let mut offers = ids(&body["offer_ids"]);
        let operations = body["operations"].as_array().cloned().unwrap_or_default();
        if operations.is_empty() {
            return self.decline(&offers, parse_refuse_seconds(body)).await;
        }
        self.stream.update_session(|session| {
            session.resolve_offers(offers.iter().map(String::as_str));
            None
        });
        let mut specs = match self.outstanding_offers(&offers).await? {
            Ok(specs) => specs,
            Err(reason) => {
                self.report_invalid_offers(&accept::task_infos(&operations), &reason);
                return self.decline(&offers, Some(0.0)).await;
            }
        };
        // Some schedulers (Fenzo, and so Flink) merge the offers of all agents on one host. Use the
        // agent that the tasks name.
        let infos = accept::task_infos(&operations);
        let named = infos
            .first()
            .and_then(|info| check::id_value(&info["agent_id"]));
        if let Some(named) = named.filter(|named| specs.iter().any(|spec| spec.agent == *named)) {
            let all = std::mem::take(&mut offers).into_iter().zip(specs);
            let (own, others): (Vec<_>, Vec<_>) = all.partition(|(_, spec)| spec.agent == named);
            let others: Vec<String> = others.into_iter().map(|(offer, _)| offer).collect();
            (offers, specs) = own.into_iter().unzip();
            self.decline(&others, Some(0.0)).await?;
        }
        let id = &self.stream.framework;
        let agent = specs.first().map_or("", |spec| spec.agent.as_str());
        let executors = self.resolve_executors(agent, &operations).await?;
        let info = self.stream.with_session(|session| session.info().clone());
        let framework = accept::LaunchingFramework { id, info: &info };
        let plan = accept::plan(framework, &specs, &operations, &executors, now_s());
        for event in &plan.rejections {
            self.stream.send_event(event);
        }
        let reserves = operations.iter().any(accept::is_reservation);
        // After a reservation, set no refusal filter: the framework expects newly reserved
        // resources to be offered immediately.
        let refuse_seconds = if reserves {
            Some(0.0)
        } else {
            parse_refuse_seconds(body)
        };
        if plan.tasks.is_empty() {
            self.decline(&offers, refuse_seconds).await?;
        } else {
            self.launch(&offers, plan, refuse_seconds).await?;
        }
        if reserves {
            self.reserve(agent, &operations).await;
        }
        Ok(())
    }

    /// Returns the offers if all are outstanding and for the same role.
    async fn outstanding_offers(
        &self,
        offers: &[String],
    ) -> kube::Result<Result<Vec<OfferSpec>, String>> {
        let api: Api<Offer> = Api::namespaced(self.caller.client.clone(), &self.caller.namespace);
        let mut specs: Vec<OfferSpec> = Vec::new();
        for (n, name) in offers.iter().enumerate() {
            if offers[..n].contains(name) {
                return Ok(Err(format!("Duplicate offer {name} in offer list")));
            }
            let found = if names::is_object_name(name) {
                api.get_opt(name).await?
            } else {
                None
            };
            let Some(offer) = found.filter(|offer| offer.spec.framework == self.stream.framework)
            else {
                return Ok(Err(format!("Offer {name} is no longer valid")));
            };
            if let Some(first) = specs.first()
                && first.pool != offer.spec.pool
            {
                let reason = "Offers must be allocated to one role";
                return Ok(Err(reason.to_owned()));
            }
            specs.push(offer.spec);
        }
        if specs.is_empty() {
            return Ok(Err("No offers specified".to_owned()));
        }
        Ok(Ok(specs))
    }

    /// Sends TASK_DROPPED for tasks whose offers are invalid.
    fn report_invalid_offers(&self, infos: &[Value], reason: &str) {
        for info in infos {
            let message = format!("Task launched with invalid offers: {reason}");
            let status = accept::master_status(
                info,
                "TASK_DROPPED",
                "REASON_INVALID_OFFERS",
                &message,
                now_s(),
            );
            self.send_status(&status);
        }
    }

    /// Sends a status update generated by the master, adapted to the framework's capabilities.
    fn send_status(&self, status: &Value) {
        let capabilities = self.stream.with_session(SchedulerSession::capabilities);
        if let Some(status) = mesos::status::for_framework(status, capabilities) {
            self.stream.send_event(&events::update(&status));
        }
    }

    /// Launches the planned tasks. A new task replaces a terminal task with the same id. Tasks that
    /// the server rejects get TASK_ERROR, and the launch is retried with the other tasks.
    async fn launch(
        &self,
        offers: &[String],
        plan: AcceptPlan,
        refuse_seconds: Option<f64>,
    ) -> kube::Result<()> {
        let Some((first, others)) = offers.split_first() else {
            return Ok(());
        };
        let mut acceptance = Acceptance {
            tasks: plan.tasks,
            offers: others.to_vec(),
            refuse_seconds,
            ..Acceptance::default()
        };
        let mut infos = plan.infos;
        // Each name conflict uses up one attempt.
        for _ in 0..ATTEMPTS_MAX + acceptance.tasks.len() {
            let failure = match self.submit(first, &acceptance).await {
                TransactionOutcome::Applied(_) => return Ok(()),
                TransactionOutcome::Rejected(failure) => failure,
                // Any task that was launched will get status updates. The framework finds out about
                // the others by reconciliation, as it does when a call is lost.
                TransactionOutcome::Unknown(unresolved) => {
                    let error = client::error_chain(&unresolved.last_error);
                    tracing::warn!(
                        framework = self.stream.framework,
                        error,
                        "the outcome of a launch is unknown"
                    );
                    return Ok(());
                }
            };
            let mut refused = match failure.code {
                409 if conflicting_name(&failure).is_some() => {
                    let name = conflicting_name(&failure).unwrap_or_default();
                    if self.delete_if_terminal(&name).await? {
                        continue;
                    }
                    BTreeMap::from([(name, "Task has duplicate ID".to_owned())])
                }
                404 | 409 | 422 => rejected_tasks(&failure, &acceptance.tasks),
                // The request is forbidden or too large. As in Mesos, each task gets its own error.
                _ => {
                    let names = acceptance.tasks.iter().map(task_name);
                    let each = names.map(|name| (name.to_owned(), failure.message.clone()));
                    each.collect()
                }
            };
            if refused.is_empty() {
                self.report_invalid_offers(&infos, &failure.message);
                return self.decline(offers, refuse_seconds).await;
            }
            reject_whole_groups(&mut refused, &acceptance.tasks);
            self.report_rejected(&refused, &infos);
            infos.retain(|info| {
                let name = names::task(&self.stream.framework, launch::task_id(info));
                !refused.contains_key(&name)
            });
            acceptance
                .tasks
                .retain(|task| !refused.contains_key(task_name(task)));
            if acceptance.tasks.is_empty() {
                return self.decline(offers, refuse_seconds).await;
            }
        }
        self.report_invalid_offers(
            &infos,
            "too many conflicts with concurrent changes to the same tasks",
        );
        self.decline(offers, refuse_seconds).await
    }

    /// Submits the acceptance of an offer. Retries use the same request id, so the offer is
    /// accepted at most once. A launch whose response was lost must not be reported as failed.
    async fn submit(&self, offer: &str, acceptance: &Acceptance) -> TransactionOutcome {
        let target = TransactionTarget {
            api_version: API_VERSION.to_owned(),
            resource: "offers".to_owned(),
            namespace: Some(self.caller.namespace.clone()),
            name: offer.to_owned(),
        };
        let operation = TransactionOperation {
            target,
            subresource: Some("accept".to_owned()),
            verb: TransactionVerb::Create,
            body: serde_json::to_value(acceptance).unwrap_or_default(),
        };
        let transaction = Transaction::new(Vec::new(), vec![operation]);
        let backoff = Backoff::exponential(50, 1_000);
        let should_retry = |unresolved: &UnresolvedTransaction| unresolved.elapsed < LAUNCH_TIMEOUT;
        client::submit(
            &self.caller.client,
            transaction::PATH,
            transaction,
            backoff,
            should_retry,
        )
        .await
    }

    /// Executes RESERVE and UNRESERVE operations in the same way as the operator API calls. The
    /// reservation takes effect once no offer holds the resources.
    async fn reserve(&self, agent: &str, operations: &[Value]) {
        for operation in operations.iter().filter(|one| accept::is_reservation(one)) {
            let kind = operation["type"].as_str().unwrap_or_default();
            let resources = &operation[kind.to_ascii_lowercase()]["resources"];
            let body = json!({"agent_id": {"value": agent}, "resources": resources});
            let call = format!("{kind}_RESOURCES");
            let done = operator::perform(&self.state.operator, self.caller, &call, &body).await;
            let event = match done {
                Ok(_) => events::operation_finished(&operation["id"]),
                Err(refusal) => events::operation_failed(&operation["id"], &refusal.message),
            };
            if operation.get("id").is_some() {
                self.stream.send_event(&event);
            }
        }
    }

    /// Sends TASK_ERROR for the rejected tasks. `refused` maps Task names to reasons.
    fn report_rejected(&self, refused: &BTreeMap<String, String>, infos: &[Value]) {
        for info in infos {
            let name = names::task(&self.stream.framework, launch::task_id(info));
            if let Some(reason) = refused.get(&name) {
                let message = format!("{reason}: {}", launch::task_id(info));
                self.send_status(&accept::master_status(
                    info,
                    "TASK_ERROR",
                    "REASON_TASK_INVALID",
                    &message,
                    now_s(),
                ));
            }
        }
    }

    /// Deletes a terminal task so that its id can be reused.
    async fn delete_if_terminal(&self, name: &str) -> kube::Result<bool> {
        let tasks = self.tasks();
        let Some(task) = tasks.get_opt(name).await? else {
            return Ok(true);
        };
        if !task.status.unwrap_or_default().state.is_terminal() {
            return Ok(false);
        }
        match tasks.delete(name, &DeleteParams::default()).await {
            Ok(_) => Ok(tasks.get_metadata_opt(name).await?.is_none()),
            Err(error) if status_code(&error) == 404 => Ok(true),
            Err(error) => Err(error),
        }
    }
}

/// Returns the object name of a task to launch.
fn task_name(task: &AcceptedTask) -> &str {
    let metadata = task.metadata.as_ref();
    metadata
        .and_then(|own| own.name.as_deref())
        .unwrap_or_default()
}

/// Adds to `refused` every task that shares a task group with a refused task, because a group is
/// launched atomically.
fn reject_whole_groups(refused: &mut BTreeMap<String, String>, tasks: &[AcceptedTask]) {
    let broken = tasks.iter().filter_map(|task| {
        let reason = refused.get(task_name(task))?;
        Some((task_group(task)?.to_owned(), reason.clone()))
    });
    let broken: BTreeMap<String, String> = broken.collect();
    for task in tasks {
        if let Some(reason) = task_group(task).and_then(|group| broken.get(group)) {
            let own = refused.entry(task_name(task).to_owned());
            own.or_insert_with(|| reason.clone());
        }
    }
}

fn task_group(task: &AcceptedTask) -> Option<&str> {
    let labels = task.metadata.as_ref()?.labels.as_ref()?;
    labels.get(GROUP_LABEL).map(String::as_str)
}

/// Returns the conflicting name if the server rejected the request with "already exists".
fn conflicting_name(failure: &FailureStatus) -> Option<String> {
    let (before, _) = failure.message.split_once("\" already exists")?;
    let (_, name) = before.rsplit_once('"')?;
    Some(name.to_owned())
}

/// Returns the tasks that the server's error names, each with the reason.
fn rejected_tasks(failure: &FailureStatus, tasks: &[AcceptedTask]) -> BTreeMap<String, String> {
    let numbers = failure.fields.iter().filter_map(|field| {
        let (_, rest) = field.split_once("tasks[")?;
        let (number, _) = rest.split_once(']')?;
        number.parse::<usize>().ok()
    });
    let found = numbers.filter_map(|number| tasks.get(number));
    found
        .map(|task| (task_name(task).to_owned(), failure.message.clone()))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rejecting_a_task_rejects_its_group() {
        let task = |name: &str, labels: Value| -> AcceptedTask {
            serde_json::from_value(json!({"metadata": {"name": name, "labels": labels}})).unwrap()
        };
        let tasks = [
            task("a", json!({GROUP_LABEL: "1"})),
            task("b", json!({GROUP_LABEL: "1"})),
            task("c", json!({GROUP_LABEL: "2"})),
            task("d", Value::Null),
            task("e", Value::Null),
        ];
        let refuse = |name: &str| (name.to_owned(), "no".to_owned());
        let mut refused = BTreeMap::from(["b", "d"].map(refuse));
        reject_whole_groups(&mut refused, &tasks);
        assert!(refused.keys().eq(["a", "b", "d"]), "{refused:?}");
    }
}

//! The ACCEPT call: applies its operations in one transaction, and reports each task or operation
//! that has no effect.

mod executors;
mod operation_results;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use futures::{StreamExt, TryStreamExt, stream};
use kube::api::DeleteParams;
use serde_json::Value;
use stoa_client::Api;
use stoa_client::transaction::{self, UnresolvedTransaction};
use stoa_client::{Backoff, TransactionOutcome};
use stoa_manifests::bundle::Transaction;
use stoa_manifests::kinds::{Acceptance, Offer, OfferSpec, Reservation};
use stoa_mesos_types::message::{MesosTaskStatus, OfferOperation, OffersCall};
use stoa_mesos_types::names;
use tokio::time::{Instant, sleep};
use uuid::Uuid;

use super::calls::{CONCURRENCY, SchedulerCallContext};
use super::now_s;
use super::subresources::status_code;
use crate::scheduler::accept::{self, AcceptPlan};
use crate::scheduler::events;
use crate::scheduler::session::SchedulerSession;
use crate::scheduler::submission::{AcceptFailure, AcceptSubmission};

/// Maximum attempts to accept an offer, besides one for each task and operation.
const ATTEMPTS_MAX: usize = 16;

/// How long to retry a launch whose outcome is unknown. Some clients time out if the response takes
/// longer.
const LAUNCH_TIMEOUT: Duration = Duration::from_secs(8);

/// How often to check whether a deleted task is gone.
const DELETION_POLL_INTERVAL: Duration = Duration::from_millis(10);

impl SchedulerCallContext<'_> {
    pub(super) async fn accept(&self, body: OffersCall) -> kube::Result<()> {
        let mut offers = Vec::from_iter(body.offer_ids.into_iter().map(|id| id.0));
        let operations = body.operations;
        let refuse_seconds = body.filters.refuse_seconds;
        if operations.is_empty() {
            return self.decline(&offers, refuse_seconds).await;
        }
        let mut known = Vec::new();
        self.stream.update_session(|session| {
            known.extend(
                offers
                    .iter()
                    .map(|name| session.outstanding_offer(name).cloned()),
            );
            session.resolve_offers(offers.iter().map(String::as_str));
            None
        });
        let mut specs = match self.outstanding_offers(&offers, known).await? {
            Ok(specs) => specs,
            Err(reason) => {
                self.report_invalid_offers(&operations, &reason);
                return self.decline(&offers, Some(0.0)).await;
            }
        };
        // Some schedulers (Fenzo, and so Flink) merge the offers of all agents on one host. Use the
        // agent that the tasks name.
        let infos = accept::task_infos(&operations);
        let named = infos.first().map(|info| &*info.agent_id);
        if let Some(named) = named.filter(|named| specs.iter().any(|spec| spec.agent == *named)) {
            let all = std::mem::take(&mut offers).into_iter().zip(specs);
            let (own, others): (Vec<_>, Vec<_>) = all.partition(|(_, spec)| spec.agent == named);
            let others: Vec<String> = others.into_iter().map(|(offer, _)| offer).collect();
            (offers, specs) = own.into_iter().unzip();
            self.decline(&others, Some(0.0)).await?;
        }
        match self
            .apply(&offers, &specs, &operations, refuse_seconds)
            .await?
        {
            Ok(rejections) => rejections
                .iter()
                .for_each(|event| self.stream.send_event(event)),
            Err(reason) => {
                self.report_invalid_offers(&operations, &reason);
                self.decline(&offers, Some(0.0)).await?;
            }
        }
        Ok(())
    }

    /// Plans and submits the operations. What the server rejects is left out of the next plan.
    /// Returns the events for rejected tasks and operations, or why the offers cannot be accepted.
    async fn apply(
        &self,
        offers: &[String],
        specs: &[OfferSpec],
        operations: &[OfferOperation],
        refuse_seconds: Option<f64>,
    ) -> kube::Result<Result<Vec<Value>, String>> {
        let agent = specs.first().map_or("", |spec| spec.agent.as_str());
        let first = offers.first().map_or("", String::as_str);
        let executors = self.resolve_executors(agent, operations).await?;
        let info = self.stream.with_session(|session| session.info().clone());
        let id = &self.stream.framework;
        let namespace = &self.caller.namespace;
        let mut refused = BTreeMap::new();
        let mut dropped = BTreeSet::new();
        let mut attempts = ATTEMPTS_MAX;
        for _ in 0..ATTEMPTS_MAX + operations.len() + accept::task_infos(operations).len() * 2 {
            let framework = accept::LaunchingFramework {
                id,
                info: &info,
                namespace,
                refused: &refused,
                dropped: &dropped,
            };
            let mut plan = accept::plan(framework, specs, operations, &executors, now_s());
            let rejections = std::mem::take(&mut plan.rejections);
            let Some(mut submission) = self.submission(offers, agent, plan, refuse_seconds).await?
            else {
                self.decline(offers, refuse_seconds).await?;
                return Ok(Ok(rejections));
            };
            let failure = match self.submit(submission.transaction(namespace, first)).await {
                TransactionOutcome::Applied(_) => return Ok(Ok(rejections)),
                TransactionOutcome::Rejected(failure) => failure,
                // What was applied will be reported. The framework finds out about the rest by
                // reconciliation, as it does when a call is lost.
                TransactionOutcome::Unknown(unresolved) => {
                    let error = stoa_client::error_chain(&unresolved.last_error);
                    tracing::warn!(framework = id, error, "the outcome of a launch is unknown");
                    return Ok(Ok(rejections));
                }
            };
            match submission.classify(&failure) {
                AcceptFailure::Outdated if attempts > 0 => attempts -= 1,
                AcceptFailure::NameTaken(name) => {
                    if !self.delete_if_terminal(&name).await? {
                        refused.insert(name, "Task has duplicate ID".to_owned());
                    }
                }
                AcceptFailure::Dropped(more) => {
                    dropped.extend(more.keys().cloned());
                    refused.extend(more);
                }
                AcceptFailure::Refused(more) if !more.is_empty() => refused.extend(more),
                AcceptFailure::Outdated
                | AcceptFailure::Refused(_)
                | AcceptFailure::InvalidOffers => {
                    return Ok(Err(failure.message));
                }
            }
        }
        Ok(Err(
            "too many conflicts with concurrent changes to the same tasks".to_owned(),
        ))
    }

    /// Completes a plan with the current Reservations. Returns `None` if it has no effect.
    async fn submission(
        &self,
        offers: &[String],
        agent: &str,
        mut plan: AcceptPlan,
        refuse_seconds: Option<f64>,
    ) -> kube::Result<Option<AcceptSubmission>> {
        // The transaction checks the caller's permissions.
        let api: Api<Reservation> =
            Api::namespaced(self.state.context.client.clone(), &self.caller.namespace);
        let mut stored = BTreeMap::new();
        for name in plan.changes.reservation_names() {
            stored.insert(name.as_str(), api.get_opt(name).await?);
        }
        let writes = plan
            .changes
            .writes(agent, |name| stored.get(name)?.as_ref());
        if writes.is_empty() && plan.tasks.is_empty() && plan.finished.is_empty() {
            return Ok(None);
        }
        for result in &mut plan.finished {
            result["uuid"] = serde_json::json!({"value": STANDARD.encode(Uuid::new_v4())});
        }
        let acceptance = Acceptance {
            tasks: plan.tasks,
            offers: offers.iter().skip(1).cloned().collect(),
            operations: plan.finished,
            // Converted resources differ from those that were offered, so no filter applies.
            refuse_seconds: if writes.is_empty() {
                refuse_seconds
            } else {
                Some(0.0)
            },
            ..Acceptance::default()
        };
        Ok(Some(AcceptSubmission { writes, acceptance }))
    }

    /// Returns the offers if all are outstanding and for the same role. `known` has the session's copy of
    /// each. It saves a round trip to the leader, and the transaction fails if its offer has ended.
    async fn outstanding_offers(
        &self,
        offers: &[String],
        known: Vec<Option<OfferSpec>>,
    ) -> kube::Result<Result<Vec<OfferSpec>, String>> {
        let api: Api<Offer> = Api::namespaced(self.caller.client.clone(), &self.caller.namespace);
        let mut specs: Vec<OfferSpec> = Vec::new();
        // Concurrent reads share one round trip to the leader.
        let read = |(name, known): (String, Option<OfferSpec>)| {
            let api = &api;
            async move {
                if known.is_some() || !names::is_object_name(&name) {
                    return Ok(known);
                }
                let offer = api.get_opt(&name).await;
                offer.map(|offer| Some(offer?.spec))
            }
        };
        let mut reads = stream::iter(offers.to_vec())
            .zip(stream::iter(known))
            .map(read)
            .buffered(CONCURRENCY);
        for (n, name) in offers.iter().enumerate() {
            if offers[..n].contains(name) {
                return Ok(Err(format!("Duplicate offer {name} in offer list")));
            }
            let found = reads.try_next().await?.flatten();
            let Some(spec) = found.filter(|spec| spec.framework == self.stream.framework) else {
                return Ok(Err(format!("Offer {name} is no longer valid")));
            };
            if let Some(first) = specs.first()
                && first.pool != spec.pool
            {
                let reason = "Offers must be allocated to one role";
                return Ok(Err(reason.to_owned()));
            }
            specs.push(spec);
        }
        if specs.is_empty() {
            return Ok(Err("No offers specified".to_owned()));
        }
        Ok(Ok(specs))
    }

    /// Sends TASK_DROPPED for tasks and OPERATION_ERROR for operations whose offers are invalid.
    fn report_invalid_offers(&self, operations: &[OfferOperation], reason: &str) {
        for id in operations.iter().filter_map(|one| one.id.as_ref()) {
            let message = format!("Operation attempted with invalid offers: {reason}");
            self.stream
                .send_event(&events::operation_failed(id, &message));
        }
        for info in accept::task_infos(operations) {
            let message = format!("Task launched with invalid offers: {reason}");
            let status = stoa_mesos_types::status::from_master(
                (&info.task_id, Some(&info.agent_id)),
                "TASK_DROPPED",
                "REASON_INVALID_OFFERS",
                &message,
                now_s(),
            );
            self.send_status(status);
        }
    }

    /// Sends a status update generated by the master, adapted to the framework's capabilities.
    fn send_status(&self, status: MesosTaskStatus) {
        let capabilities = self.stream.with_session(SchedulerSession::capabilities);
        if let Some(status) = stoa_mesos_types::status::for_framework(status, capabilities) {
            self.stream.send_event(&events::update(status));
        }
    }

    /// Submits the acceptance of an offer. Retries use the same request id, so the offer is
    /// accepted at most once. A launch whose response was lost must not be reported as failed.
    async fn submit(&self, transaction: Transaction) -> TransactionOutcome {
        let backoff = Backoff::exponential(50, 1_000);
        let should_retry = |unresolved: &UnresolvedTransaction| unresolved.elapsed < LAUNCH_TIMEOUT;
        stoa_client::submit(
            &self.caller.client,
            transaction::PATH,
            transaction,
            backoff,
            should_retry,
        )
        .await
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
            Err(error) if status_code(&error) != 404 => return Err(error),
            Ok(_) | Err(_) => {}
        }
        // The object stays until the controllers have removed its finalizer.
        let deadline = Instant::now() + LAUNCH_TIMEOUT;
        while tasks.get_metadata_opt(name).await?.is_some() {
            if Instant::now() > deadline {
                return Ok(false);
            }
            sleep(DELETION_POLL_INTERVAL).await;
        }
        Ok(true)
    }
}

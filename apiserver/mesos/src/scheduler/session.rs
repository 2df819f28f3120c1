//! `SchedulerSession`: the state machine behind one framework's event stream. It takes changes to
//! the framework's objects and returns Mesos events.
//!
//! All durable state is in those objects. A session only remembers what it has sent on its own
//! stream. When the framework resubscribes, a new session rebuilds its state from the objects.

mod acknowledgements;
mod executors;
mod inverse;
mod operations;
mod reconcile;
mod task_changes;

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Value, json};
use stoa_manifests::kinds::{Framework, Offer, OfferPhase, OfferSpec};
use stoa_manifests::lifecycle::TaskState;
use stoa_mesos_types::message::{FrameworkInfo, MesosTaskStatus};
use stoa_mesos_types::status::FrameworkCapabilities;

use self::acknowledgements::AcknowledgementState;
pub(crate) use self::inverse::MaintenanceWindowsByAgent;
use super::events;

/// Label of tasks launched as one group. If one of them fails, the others are killed.
pub(crate) const GROUP_LABEL: &str = "mesos.stoa.dev/group";

/// Initial delay before an unacknowledged update is resent. It doubles each time, as in Mesos.
const RESEND_INITIAL_MS: u64 = 10_000;

/// Maximum resend delay.
const RESEND_MAX_MS: u64 = 600_000;

/// An effect that a session returns for the I/O layer to execute.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum SessionEffect {
    /// Send this event on the stream.
    Send(Value),
    /// Remove the oldest status update from a task, because it is acknowledged.
    RemoveUpdate {
        /// Name of the Task.
        task: String,
        /// The uuid of the update.
        uuid: String,
    },
    /// Remove an executor message from the outbox, because it has been sent.
    Delivered {
        /// Name of the executor's Task.
        task: String,
        /// Id of the message.
        message_id: String,
    },
    /// Kill the task, because another task in its group failed.
    Kill(String),
    /// Mark the framework as connected again. At this resourceVersion it is wrongly marked as
    /// disconnected, because the server's Lease expired. A disconnected framework gets no offers,
    /// and its tasks are eventually killed.
    MarkConnected(String),
    /// End the stream with this event.
    End(Value),
    /// End the stream without an event.
    Close,
}

impl SessionEffect {
    /// Joins adjacent `OFFERS` events.
    pub(crate) fn merge_offers(effects: &mut Vec<Self>) {
        effects.dedup_by(
            |later, earlier| match (earlier.offers_mut(), later.offers_mut()) {
                (Some(all), Some(more)) => {
                    all.append(more);
                    true
                }
                _ => false,
            },
        );
    }

    fn offers_mut(&mut self) -> Option<&mut Vec<Value>> {
        let Self::Send(event) = self else { return None };
        event.pointer_mut("/offers/offers")?.as_array_mut()
    }
}

/// The state of one framework's event stream.
#[derive(Debug)]
pub(crate) struct SchedulerSession {
    stream: String,
    /// The framework's `FrameworkInfo`.
    info: FrameworkInfo,
    capabilities: FrameworkCapabilities,
    tasks: BTreeMap<String, SessionTask>,
    /// Task names by Mesos task id.
    names_by_id: BTreeMap<String, String>,
    /// Executor Task names by agent.
    executors_by_agent: BTreeMap<String, BTreeSet<String>>,
    /// Executors that are being launched, by Task name.
    planned_executors: BTreeMap<String, executors::PlannedExecutor>,
    /// The names of the failed tasks, by task group. Groups without a failed task have no entry.
    failed_by_group: BTreeMap<String, BTreeSet<String>>,
    /// Offers that were sent and not yet accepted or declined.
    offers: BTreeMap<String, OfferSpec>,
    /// Offers that the framework has accepted or declined. No RESCIND event is sent when these
    /// offers are removed.
    resolved_offers: BTreeSet<String>,
    inverse_offers: inverse::InverseOffers,
    /// The unacknowledged results of offer operations, oldest first.
    operations: Vec<(Value, SentUpdate)>,
    /// The Framework's resourceVersion. Set only while the Framework is wrongly marked as
    /// disconnected.
    disconnected_version: Option<String>,
    /// True while status updates are delayed so that an offer can be sent first. See
    /// [`SchedulerSession::release_updates`].
    holds_updates: bool,
    /// When the update that was acknowledged last was sent, and when it was acknowledged.
    last_acknowledged: Option<(u64, u64)>,
    acknowledgements: AcknowledgementState,
    /// True once the framework has sent TEARDOWN.
    expects_removal: bool,
}

/// A task of the framework.
#[derive(Debug, Default)]
struct SessionTask {
    /// The Mesos task id. Empty for an executor.
    id: String,
    agent: Option<String>,
    state: TaskState,
    /// The task's current Mesos `TaskStatus`.
    status: MesosTaskStatus,
    /// The task's resourceVersion.
    revision: u64,
    /// Whether an executor of the framework runs the task.
    has_executor: bool,
    /// The task's unacknowledged status updates.
    updates: Vec<MesosTaskStatus>,
    last_sent: Option<SentUpdate>,
    group: Option<String>,
    /// True if a kill was requested.
    killed: bool,
    /// The executor id, if this task is an executor.
    executor: Option<String>,
    /// Ids of this executor's outbox messages that were already sent to the framework.
    sent_messages: BTreeSet<String>,
    /// True while a relist of tasks is in progress and has not returned this task yet.
    stale: bool,
}

/// The status update that was sent last, and the time at which to resend it.
#[derive(Debug)]
struct SentUpdate {
    uuid: String,
    resend_at_ms: u64,
    backoff_ms: u64,
}

impl SentUpdate {
    const fn sent_ms(&self) -> u64 {
        self.resend_at_ms.saturating_sub(self.backoff_ms)
    }
}

impl SchedulerSession {
    /// Creates the session for a stream id and a `FrameworkInfo`.
    #[must_use]
    pub(crate) fn new(stream: &str, info: &FrameworkInfo) -> Self {
        Self {
            stream: stream.to_owned(),
            info: info.clone(),
            capabilities: FrameworkCapabilities::from_info(info),
            tasks: BTreeMap::new(),
            names_by_id: BTreeMap::new(),
            executors_by_agent: BTreeMap::new(),
            planned_executors: BTreeMap::new(),
            failed_by_group: BTreeMap::new(),
            offers: BTreeMap::new(),
            resolved_offers: BTreeSet::new(),
            inverse_offers: inverse::InverseOffers::default(),
            operations: Vec::new(),
            disconnected_version: None,
            holds_updates: true,
            last_acknowledged: None,
            acknowledgements: AcknowledgementState::default(),
            expects_removal: false,
        }
    }

    /// Sets the revision that earlier streams have recorded in the Framework.
    #[must_use]
    pub(crate) fn with_acknowledged(mut self, stored: u64) -> Self {
        self.acknowledgements.stored = stored;
        self
    }

    /// Records that the framework has sent TEARDOWN. Even a failed write may still commit.
    pub(crate) const fn on_teardown_call(&mut self) {
        self.expects_removal = true;
    }

    /// Handles the end of the framework. That is an error only if somebody else caused it.
    pub(crate) fn on_removed(&self) -> SessionEffect {
        if self.expects_removal {
            SessionEffect::Close
        } else {
            SessionEffect::End(events::error("Framework has been removed"))
        }
    }

    /// Handles a change of the Framework.
    pub(crate) fn on_framework(&mut self, framework: &Framework) -> Option<SessionEffect> {
        if let Some(info) = FrameworkInfo::from_spec(&framework.spec) {
            self.capabilities = FrameworkCapabilities::from_info(&info);
            self.info = info;
        }
        let status = framework.status.clone().unwrap_or_default();
        if status.ended_at.is_some() || framework.metadata.deletion_timestamp.is_some() {
            return Some(self.on_removed());
        }
        let connection = status.connection?;
        if connection.stream != self.stream {
            return Some(SessionEffect::End(events::error("Framework failed over")));
        }
        if connection.connected {
            self.disconnected_version = None;
            return None;
        }

        self.disconnected_version
            .clone_from(&framework.metadata.resource_version);
        self.disconnected_version
            .clone()
            .map(SessionEffect::MarkConnected)
    }

    /// Handles a new or changed offer. `address` is the address of the offer's agent.
    pub(crate) fn on_offer(&mut self, offer: &Offer, address: &str) -> Option<SessionEffect> {
        let name = offer.metadata.name.clone().unwrap_or_default();
        let phase = offer
            .status
            .as_ref()
            .map(|status| status.phase)
            .unwrap_or_default();
        let open = phase == OfferPhase::Open && offer.metadata.deletion_timestamp.is_none();
        if !open {
            self.note_launched_executors(offer);
            return self.on_offer_removed(&name);
        }
        if self.resolved_offers.contains(&name)
            || self
                .offers
                .insert(name.clone(), offer.spec.clone())
                .is_some()
        {
            return None;
        }
        let role = stoa_mesos_types::names::role(&offer.spec.pool);
        let mut shown = stoa_mesos_types::offer::to_mesos(
            &name,
            &offer.spec,
            &role,
            address,
            self.capabilities,
        );
        let executors = self.executor_ids(&offer.spec.agent).into_iter();
        let executors: Vec<Value> = executors.map(|id| json!({"value": id})).collect();
        if !executors.is_empty() {
            shown["executor_ids"] = executors.into();
        }
        if let Some(id) = &self.info.id {
            // It may differ from the name of the Framework.
            shown["framework_id"] = id.clone().into();
        }
        Some(SessionEffect::Send(events::offer(&shown)))
    }

    /// Handles the removal of an offer.
    pub(crate) fn on_offer_removed(&mut self, name: &str) -> Option<SessionEffect> {
        self.resolved_offers.remove(name);
        self.offers
            .remove(name)
            .map(|_| SessionEffect::Send(events::rescind(name)))
    }

    /// Returns an offer that the framework was sent and may still accept, as far as this server knows.
    pub(crate) fn outstanding_offer(&self, name: &str) -> Option<&OfferSpec> {
        self.offers.get(name)
    }

    /// Records that the framework has accepted or declined these offers.
    pub(crate) fn resolve_offers<'a>(&mut self, offers: impl IntoIterator<Item = &'a str>) {
        for offer in offers {
            if self.offers.remove(offer).is_some() {
                self.resolved_offers.insert(offer.to_owned());
            }
        }
    }

    /// Handles a complete list of offers. Offers that were sent to the framework but are missing
    /// from the list are rescinded.
    pub(crate) fn on_offers_listed(&mut self, names: &BTreeSet<String>) -> Vec<SessionEffect> {
        self.resolved_offers.retain(|name| names.contains(name));
        let gone = self.offers.keys().filter(|name| !names.contains(*name));
        let gone: Vec<String> = gone.cloned().collect();
        gone.iter()
            .filter_map(|name| self.on_offer_removed(name))
            .collect()
    }

    /// Does the periodic work: resends unacknowledged status updates, removes acknowledged ones, and
    /// kills the remaining tasks of failed groups. Such a task may not have been known when its group
    /// failed, or the first kill may have failed.
    pub(crate) fn tick(&mut self, now_ms: u64) -> Vec<SessionEffect> {
        self.planned_executors
            .retain(|_, planned| now_ms < planned.until_ms);
        // A framework that is still working through earlier updates has not lost the later ones.
        // Resending them would only lengthen its backlog.
        let progress = self
            .last_acknowledged
            .filter(|(_, at_ms)| now_ms < at_ms + RESEND_INITIAL_MS);
        let is_passed =
            |sent: &&SentUpdate| progress.is_none_or(|(read_ms, _)| sent.sent_ms() < read_ms);
        let due = self.tasks.iter().filter(|(_, task)| {
            let sent = task.last_sent.as_ref().filter(is_passed);
            !task.updates.is_empty() && sent.is_some_and(|sent| sent.resend_at_ms <= now_ms)
        });
        let due: Vec<String> = due.map(|(name, _)| name.clone()).collect();
        let mut effects = self.kill_failed_groups();
        effects.extend(
            self.disconnected_version
                .clone()
                .map(SessionEffect::MarkConnected),
        );
        effects.extend(self.send_operation_results(now_ms));
        effects.extend(due.iter().filter_map(|name| self.next_update(name, now_ms)));
        effects.extend(self.due_removals(now_ms));
        effects
    }

    /// Returns the `FrameworkInfo`.
    #[must_use]
    pub(crate) const fn info(&self) -> &FrameworkInfo {
        &self.info
    }

    /// Returns the framework's capabilities.
    #[must_use]
    pub(crate) const fn capabilities(&self) -> FrameworkCapabilities {
        self.capabilities
    }

    /// Returns the Task name for a Mesos task id.
    #[must_use]
    pub(crate) fn task_name(&self, id: &str) -> Option<&str> {
        self.names_by_id.get(id).map(String::as_str)
    }

    /// Returns true if the Task with this name is terminal.
    #[must_use]
    pub(crate) fn is_terminal(&self, name: &str) -> bool {
        let task = self.tasks.get(name);
        task.is_some_and(|task| task.state.is_terminal())
    }
}

#[cfg(test)]
mod tests;

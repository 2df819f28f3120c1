//! `MessageCounters`: the scheduler calls and agent changes that this server has seen, under the
//! names of Mesos's metrics.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use stoa_mesos_types::message::SchedulerCall;

use super::snapshot::OperatorSnapshot;
use crate::scheduler::agent_changes::AgentChange;
use crate::scheduler::check;

/// Stands for a SUBSCRIBE with an id, which Mesos counts separately.
const RESUBSCRIBE: &str = "RESUBSCRIBE";

/// Call types, and their metrics without the prefix `master/messages_`.
const CALL_METRICS: [(&str, &str); 14] = [
    ("SUBSCRIBE", "register_framework"),
    (RESUBSCRIBE, "reregister_framework"),
    ("TEARDOWN", "unregister_framework"),
    ("ACCEPT", "launch_tasks"),
    ("DECLINE", "decline_offers"),
    ("REVIVE", "revive_offers"),
    ("SUPPRESS", "suppress_offers"),
    ("KILL", "kill_task"),
    ("ACKNOWLEDGE", "status_update_acknowledgement"),
    (
        "ACKNOWLEDGE_OPERATION_STATUS",
        "operation_status_update_acknowledgement",
    ),
    ("RECONCILE", "reconcile_tasks"),
    ("RECONCILE_OPERATIONS", "reconcile_operations"),
    ("MESSAGE", "framework_to_executor"),
    ("REQUEST", "resource_request"),
];

/// Agent changes, and their metrics without the prefix `master/slave_`.
const AGENT_METRICS: [(AgentChange, &str); 8] = [
    (AgentChange::Registered, "registrations"),
    (AgentChange::Reregistered, "reregistrations"),
    (AgentChange::Unreachable, "unreachable_scheduled"),
    (AgentChange::Unreachable, "unreachable_completed"),
    (AgentChange::Unreachable, "removals"),
    (AgentChange::Unreachable, "removals/reason_unhealthy"),
    (AgentChange::Removed, "removals"),
    (AgentChange::Removed, "removals/reason_unregistered"),
];

/// A shared handle to the counters.
#[derive(Clone, Debug, Default)]
pub(crate) struct MessageCounters(Arc<Mutex<CountedMessages>>);

#[derive(Debug, Default)]
struct CountedMessages {
    /// Calls by namespace and metric. A tenant's metrics must not include the calls of others.
    calls: BTreeMap<String, BTreeMap<String, u64>>,
    agents: BTreeMap<AgentChange, u64>,
}

impl MessageCounters {
    /// Counts a valid scheduler call. `principal` is the authenticated sender.
    pub(crate) fn count_call(
        &self,
        namespace: &str,
        principal: Option<&str>,
        call: &SchedulerCall,
    ) {
        let kind = match call.type_.as_str() {
            "SUBSCRIBE" if check::known_id(call).is_some() => RESUBSCRIBE,
            kind => kind,
        };
        let of_kind = CALL_METRICS.iter().filter(|(own, _)| *own == kind);
        let of_kind = of_kind.map(|(_, name)| format!("master/messages_{name}"));
        let of_principal = principal.into_iter().flat_map(|principal| {
            let principal = principal.replace('/', "%2F");
            ["received", "processed"]
                .map(|stage| format!("frameworks/{principal}/messages_{stage}"))
        });
        let mut counted = self.lock();
        let own = counted.calls.entry(namespace.to_owned()).or_default();
        for name in of_kind.chain(of_principal) {
            *own.entry(name).or_default() += 1;
        }
    }

    /// Counts a change of an agent.
    pub(crate) fn count_agent(&self, change: AgentChange) {
        *self.lock().agents.entry(change).or_default() += 1;
    }

    /// Returns the metrics for a caller who sees this snapshot.
    pub(super) fn values(&self, snapshot: &OperatorSnapshot) -> BTreeMap<String, u64> {
        let zeros = CALL_METRICS.map(|(_, name)| (format!("master/messages_{name}"), 0));
        let mut values = BTreeMap::from(zeros);
        let visible: BTreeSet<&String> = snapshot.frameworks.keys().map(|key| &key.0).collect();
        let counted = self.lock();
        for (name, count) in visible
            .into_iter()
            .filter_map(|own| counted.calls.get(own))
            .flatten()
        {
            *values.entry(name.clone()).or_default() += count;
        }
        for (change, name) in AGENT_METRICS {
            let total = values.entry(format!("master/slave_{name}")).or_default();
            if !snapshot.agents.is_empty()
                && let Some(count) = counted.agents.get(&change)
            {
                *total += count;
            }
        }
        values
    }

    fn lock(&self) -> MutexGuard<'_, CountedMessages> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

//! Failover timeout: decides what happens to a framework whose scheduler is disconnected or has let
//! its Lease expire, and builds the write.

use std::ops::ControlFlow::{self, Break, Continue};
use std::ops::Range;

use k8s_openapi::apimachinery::pkg::apis::meta::v1::MicroTime;
use manifests::codec;
use manifests::condition::{self, Condition};
use manifests::kinds::recovery::{HoldScope, RecoveryStatus};
use serde_json::{Value, json};

use super::schedulers::{HeldSchedulerLease, delete_lease};
use super::servers::ServerLeases;
use crate::model::CachedFramework;
use crate::object_cache::{AgentContact, ObjectCache, object_ref};
use crate::reconcile::ReconcileWrite;
use crate::txn;

/// The condition type that says why a framework terminated.
pub(super) const ENDED: &str = "Ended";

/// Minimum time allowed for a scheduler to reconnect after its server died or restarted. Mesos's
/// driver waits up to 2 s between attempts; pymesos waits 2 s and then 4 s.
const RECONNECT_GRACE_MS: u64 = 10_000;

/// The longest backoff of a known client, pymesos. That of Mesos's driver is a minute.
const RECONNECT_BACKOFF_MAX_MS: u64 = 300_000;

/// The action to take for a framework.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum FailoverAction {
    /// Do nothing now. If a time is given, check the framework again then.
    Wait(Option<u64>),
    /// Mark the framework as disconnected from now on, because its server is gone or its disconnect
    /// time is missing.
    Disconnect,
    /// Record that the scheduler's Lease has expired, and undo its suppression and its declines.
    MarkLost,
    /// The Lease was renewed, released or deleted, so the scheduler no longer counts as lost.
    ClearLost,
    /// Delete the expired Lease, because a scheduler without one has taken over.
    DeleteLease,
    /// Terminate the framework, because its failover timeout has expired.
    Terminate,
    /// A client tore the framework down. Add the missing `Ended` condition.
    RecordTeardown,
}

/// When this leader first observed a framework's current connection state, by its own clock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct ConnectionObservation {
    /// Time of the first observation.
    pub(super) at_ms: u64,
    /// True if the connection state changed at `at_ms`. If false, the change happened earlier, and
    /// only the framework's status records when.
    pub(super) changed: bool,
}

/// Decides the failover action for a framework.
///
/// The leader sets the disconnect time. A server of release 0.2.0 sets it too, and its clock may be wrong.
/// Trusting it could terminate a framework that has only just disconnected. It is therefore used
/// only if the disconnect happened before this leader took over.
pub(super) fn decide(
    framework: &CachedFramework,
    servers: &ServerLeases,
    lease: Option<HeldSchedulerLease>,
    recovery: &RecoveryStatus,
    contact: AgentContact,
    seen: ConnectionObservation,
    now_ms: u64,
) -> FailoverAction {
    if framework.has_ended() {
        let has_condition = framework.status.conditions.iter().any(|c| c.kind == ENDED);
        return if has_condition {
            FailoverAction::Wait(None)
        } else {
            FailoverAction::RecordTeardown
        };
    }
    let absence = if framework.is_mesos {
        stream_absence(framework, servers, seen, now_ms)
    } else {
        lease_absence(framework, lease, seen, now_ms)
    };
    let since_ms = match absence {
        Continue(since_ms) => since_ms,
        Break(action) => return action,
    };
    let timeout_ms = framework.failover_ms;
    let Some(deadline_ms) = recovery.deadline_ms(HoldScope::Cluster, since_ms, timeout_ms) else {
        return FailoverAction::Wait(None);
    };
    let at_ms = deadline_ms.max(latest_reconnect_ms(recovery, since_ms).unwrap_or(0));
    let at_ms = contact
        .confirmed_ms(at_ms, now_ms)
        .max(seen.at_ms.saturating_add(RECONNECT_GRACE_MS));
    wait_until(at_ms, now_ms, FailoverAction::Terminate)
}

/// Returns since when a Mesos scheduler is away, or the action to take if its timeout does not run.
fn stream_absence(
    framework: &CachedFramework,
    servers: &ServerLeases,
    seen: ConnectionObservation,
    now_ms: u64,
) -> ControlFlow<FailoverAction, u64> {
    match &framework.status.connection {
        // The framework had another kind of scheduler before.
        _ if framework.has_dead_scheduler() => Break(FailoverAction::ClearLost),
        Some(connection) if connection.connected => {
            let until_ms = servers.stream_expiry_ms(&connection.server, seen.at_ms);
            Break(wait_until(until_ms, now_ms, FailoverAction::Disconnect))
        }
        Some(connection) => disconnected_since(connection.since.as_ref(), seen, now_ms)
            .map_or(Break(FailoverAction::Disconnect), Continue),
        // The server that created the framework has not recorded the stream yet, or died before it
        // could.
        None => Continue(framework.meta.created_ms),
    }
}

/// Like [`stream_absence`], for a scheduler that may hold a Lease.
fn lease_absence(
    framework: &CachedFramework,
    lease: Option<HeldSchedulerLease>,
    seen: ConnectionObservation,
    now_ms: u64,
) -> ControlFlow<FailoverAction, u64> {
    use FailoverAction::{ClearLost, DeleteLease, MarkLost, Wait};
    let lost_at = framework.status.scheduler_lost_at.as_ref();
    let Some(lease) = lease else {
        return Break(lost_at.map_or(Wait(None), |_| ClearLost));
    };
    let expiry_ms = lease.expiry_ms();
    if lost_at.is_none() {
        Break(wait_until(expiry_ms, now_ms, MarkLost))
    } else if now_ms < expiry_ms && lease.is_renewed {
        Break(ClearLost)
    } else if lease.has_successor {
        Break(DeleteLease)
    } else if now_ms < expiry_ms {
        // The scheduler may have returned just before this leader took over.
        Break(Wait(Some(expiry_ms)))
    } else if framework.failover_teardown {
        disconnected_since(lost_at, seen, now_ms).map_or(Break(MarkLost), Continue)
    } else {
        Break(Wait(None))
    }
}

/// Returns by when a scheduler reconnects if an outage has disconnected it. Its backoff doubles, so it
/// waits about as long as the outage has lasted. That attempt may fall into an election, or into a
/// partition that is too short to be noticed, so it gets a second one. An outage that starts during
/// that wait continues the first one.
fn latest_reconnect_ms(recovery: &RecoveryStatus, disconnected_ms: u64) -> Option<u64> {
    // A new leader notices the disconnect only when the Lease of the stream's server expires.
    let margin_ms = 2 * RECONNECT_GRACE_MS;
    let reconnect_ms = |outage: &Range<u64>| {
        let backoff_ms = outage.end.saturating_sub(outage.start);
        let waits_ms = [backoff_ms, 2 * backoff_ms].map(|ms| ms.min(RECONNECT_BACKOFF_MAX_MS));
        outage.end + waits_ms.iter().sum::<u64>() + margin_ms
    };
    let mut joined: Vec<Range<u64>> = Vec::new();
    let outages = recovery.outages.iter();
    for outage in outages.filter(|outage| outage.cause.affects(HoldScope::Cluster)) {
        let range = outage.range_ms();
        match joined.last_mut() {
            Some(last) if range.start <= reconnect_ms(last) => last.end = last.end.max(range.end),
            Some(_) | None => joined.push(range),
        }
    }
    let is_cause = |outage: &&Range<u64>| {
        // Each further election restarts the wait for that Lease.
        let delay_ms = outage
            .end
            .saturating_sub(outage.start)
            .min(RECONNECT_BACKOFF_MAX_MS);
        outage.start <= disconnected_ms + margin_ms
            && disconnected_ms <= outage.end + delay_ms + margin_ms
    };
    let causes = joined.iter().filter(is_cause);
    causes.map(reconnect_ms).max()
}

fn wait_until(at_ms: u64, now_ms: u64, then: FailoverAction) -> FailoverAction {
    if now_ms < at_ms {
        FailoverAction::Wait(Some(at_ms))
    } else {
        then
    }
}

/// Returns the disconnect time, or `None` if it is missing or of a wrong clock. The leader then stores
/// its own, because the next leader can only trust the status.
fn disconnected_since(
    since: Option<&MicroTime>,
    seen: ConnectionObservation,
    now_ms: u64,
) -> Option<u64> {
    let since_ms = u64::try_from(since?.0.as_millisecond()).ok()?;
    let was_before = since_ms <= now_ms.saturating_add(RECONNECT_GRACE_MS);
    let is_too_old = seen.changed && since_ms.saturating_add(RECONNECT_GRACE_MS) < seen.at_ms;
    (was_before && !is_too_old).then_some(if seen.changed { seen.at_ms } else { since_ms })
}

/// Returns the write for the action. The write has a resourceVersion precondition, so it
/// fails if the scheduler reconnects in the meantime.
pub(super) fn action_write(
    cache: &ObjectCache,
    framework: &CachedFramework,
    action: FailoverAction,
    now_ms: u64,
) -> Option<ReconcileWrite> {
    let now = txn::format_micro_time(now_ms);
    let status = match action {
        FailoverAction::Wait(_) => return None,
        FailoverAction::Disconnect => json!({ "connection": { "connected": false, "since": now } }),
        FailoverAction::MarkLost => return Some(loss_write(framework, &now)),
        FailoverAction::ClearLost => json!({ "schedulerLostAt": null }),
        FailoverAction::DeleteLease => {
            let object = object_ref(framework);
            let operations = vec![delete_lease(cache, &framework.key)?];
            return Some(ReconcileWrite { object, operations });
        }
        FailoverAction::Terminate => {
            let message = format!(
                "its scheduler disconnected and did not reconnect in time: failoverTimeout is {} s",
                framework.failover_ms / 1_000
            );
            let conditions = with_ended_condition(framework, "SchedulerAway", message, now_ms);
            json!({ "endedAt": now, "conditions": conditions })
        }
        FailoverAction::RecordTeardown => {
            let message = "it was torn down".to_owned();
            json!({ "conditions": with_ended_condition(framework, "TornDown", message, now_ms) })
        }
    };
    Some(ReconcileWrite::status_if_unchanged(framework, &status))
}

/// The revive comes first, because one that follows the loss is taken for a successor's.
fn loss_write(framework: &CachedFramework, now: &str) -> ReconcileWrite {
    let mut write = ReconcileWrite::status(framework, &json!({ "schedulerLostAt": now }));
    if !framework.has_dead_scheduler() {
        let revived = framework.demand.revived.saturating_add(1);
        let body = json!({
            "metadata": txn::preconditions(&framework.meta),
            "spec": { "demand": { "suppressed": false, "revived": revived } },
        });
        write
            .operations
            .insert(0, txn::patch_object(&write.object, body));
    }
    write
}

fn with_ended_condition(
    framework: &CachedFramework,
    reason: &str,
    message: String,
    now_ms: u64,
) -> Vec<Condition> {
    let mut conditions = framework.status.conditions.clone();
    let ended = Condition {
        kind: ENDED.to_owned(),
        status: "True".to_owned(),
        reason: Some(reason.to_owned()),
        message: Some(message),
        last_transition_time: codec::from_value(&Value::String(txn::format_time(now_ms))).ok(),
    };
    condition::set(&mut conditions, ended);
    conditions
}

#[cfg(test)]
mod tests;

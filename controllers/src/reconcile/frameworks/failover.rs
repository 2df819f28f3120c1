//! Failover timeout: decides what happens to a framework whose scheduler is disconnected, has let
//! its Lease expire or has released it, and builds the write.

use std::ops::ControlFlow::{self, Break, Continue};
use std::ops::Range;

use k8s_openapi::apimachinery::pkg::apis::meta::v1::MicroTime;
use serde_json::{Value, json};
use stoa_manifests::codec;
use stoa_manifests::condition::{self, Condition};
use stoa_manifests::duration::Span;
use stoa_manifests::kinds::framework::ReleaseReason;
use stoa_manifests::kinds::recovery::{HoldScope, RecoveryStatus};

use super::schedulers::{HeldSchedulerLease, delete_lease};
use super::servers::ServerLeases;
use crate::model::{CachedFramework, SCHEDULER_RELEASED};
use crate::object_cache::{AgentContact, ObjectCache, object_ref};
use crate::reconcile::ReconcileWrite;
use crate::time::{PausedDeadlines, UnixMillis};
use crate::txn;

/// The condition type that says why a framework terminated.
pub(super) const ENDED: &str = "Ended";

/// Minimum time allowed for a scheduler to reconnect after its server died or restarted. Mesos's
/// driver waits up to 2 s between attempts; pymesos waits 2 s and then 4 s.
const RECONNECT_GRACE: Span = Span::from_secs(10);

/// The longest backoff of a known client, pymesos. That of Mesos's driver is a minute.
const RECONNECT_BACKOFF_MAX: Span = Span::from_mins(5);

/// The action to take for a framework.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum FailoverAction {
    /// Do nothing now. If a time is given, check the framework again then.
    Wait(Option<UnixMillis>),
    /// Mark the framework as disconnected from now on, because its server is gone or its disconnect
    /// time is missing.
    Disconnect,
    /// Record why the scheduler has released its Lease, or with `None` that a successor has ended the release.
    RecordRelease(Option<ReleaseReason>),
    /// Record that the scheduler's Lease has expired, or that it has failed.
    MarkLost,
    /// The Lease was renewed, deleted, or released without a failure or a stop, so the scheduler no longer counts as lost.
    ClearLost,
    /// Delete the expired or released Lease, because a scheduler without one has taken over.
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
    pub(super) at: UnixMillis,
}

/// Whether the servers refuse the credentials from before a restore, as far as this leader has seen.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum CredentialHold {
    #[default]
    None,
    Active,
    EndedAt(UnixMillis),
}

/// Decides the failover action for a framework.
pub(super) fn decide(
    framework: &CachedFramework,
    servers: &ServerLeases,
    lease: Option<HeldSchedulerLease>,
    recovery: &RecoveryStatus,
    contact: AgentContact,
    seen: ConnectionObservation,
    now: UnixMillis,
) -> FailoverAction {
    if framework.has_ended() {
        let has_condition = framework.status.conditions.iter().any(|c| c.kind == ENDED);
        return if has_condition {
            FailoverAction::Wait(None)
        } else {
            FailoverAction::RecordTeardown
        };
    }
    let release = lease.and_then(|lease| lease.release);
    if release != framework.release {
        return FailoverAction::RecordRelease(release);
    }

    let absence = if framework.is_mesos {
        stream_absence(framework, servers, seen, now)
    } else {
        lease_absence(framework, lease, now)
    };
    let since = match absence {
        Continue(since) => since,
        Break(action) => return action,
    };
    let timeout = framework.failover_timeout;
    let Some(deadline) = recovery.deadline(HoldScope::Cluster, since, timeout) else {
        return FailoverAction::Wait(None);
    };
    let at = deadline.max(latest_reconnect(recovery, since).unwrap_or(UnixMillis::EPOCH));
    let at = contact
        .confirmed_at(at, now)
        .max(seen.at.saturating_add(RECONNECT_GRACE));
    wait_until(at, now, FailoverAction::Terminate)
}

/// Returns since when a Mesos scheduler is away, or the action to take if its timeout does not run.
fn stream_absence(
    framework: &CachedFramework,
    servers: &ServerLeases,
    seen: ConnectionObservation,
    now: UnixMillis,
) -> ControlFlow<FailoverAction, UnixMillis> {
    match &framework.status.connection {
        // The framework had another kind of scheduler before.
        _ if framework.has_dead_scheduler() => Break(FailoverAction::ClearLost),
        Some(connection) if connection.connected => {
            let until = servers.stream_expiry(&connection.server, seen.at);
            Break(wait_until(until, now, FailoverAction::Disconnect))
        }
        Some(connection) => disconnected_since(connection.since.as_ref(), now)
            .map_or(Break(FailoverAction::Disconnect), Continue),
        // The server that created the framework has not recorded the stream yet, or died before it
        // could.
        None => Continue(framework.meta.created_at),
    }
}

/// Like [`stream_absence`], for a scheduler that may hold a Lease.
fn lease_absence(
    framework: &CachedFramework,
    lease: Option<HeldSchedulerLease>,
    now: UnixMillis,
) -> ControlFlow<FailoverAction, UnixMillis> {
    use FailoverAction::{ClearLost, DeleteLease, MarkLost, Wait};
    let lost_at = framework.status.scheduler_lost_at.as_ref();
    let Some(lease) = lease else {
        return Break(lost_at.map_or(Wait(None), |_| ClearLost));
    };
    let expiry = lease.expiry();
    let is_lost = lost_at.is_some();
    let is_renewed = now < expiry && lease.is_renewed;
    Break(match lease.release {
        Some(_) if lease.has_successor => DeleteLease,
        Some(ReleaseReason::Finished) => lost_at.map_or(Wait(None), |_| ClearLost),
        Some(ReleaseReason::Failed) if !is_lost => MarkLost,
        Some(ReleaseReason::Stopped) | None if !is_lost => wait_until(expiry, now, MarkLost),
        // An upgrade may take longer than the failover timeout, and must not cost the tasks.
        Some(ReleaseReason::Stopped) => Wait(None),
        None if is_renewed => ClearLost,
        None if lease.has_successor => DeleteLease,
        // The scheduler may have returned just before this leader took over. After a failure, a standby
        // gets as long to take the Lease.
        Some(ReleaseReason::Failed) | None if now < expiry => Wait(Some(expiry)),
        Some(ReleaseReason::Failed) | None if framework.failover_teardown => {
            let Some(since) = disconnected_since(lost_at, now) else {
                return Break(MarkLost);
            };
            // A successor may have failed so quickly that an earlier loss was never cleared.
            return Continue(lease.failed_at().map_or(since, |at| at.max(since)));
        }
        Some(ReleaseReason::Failed) | None => Wait(None),
    })
}

/// Returns by when a scheduler reconnects if an outage has disconnected it. Its backoff doubles, so it
/// waits about as long as the outage has lasted. That attempt may fall into an election, or into a
/// partition that is too short to be noticed, so it gets a second one. An outage that starts during
/// that wait continues the first one.
fn latest_reconnect(recovery: &RecoveryStatus, disconnected_at: UnixMillis) -> Option<UnixMillis> {
    // A new leader notices the disconnect only when the Lease of the stream's server expires.
    let margin = RECONNECT_GRACE * 2;
    let reconnect_at = |outage: &Range<UnixMillis>| {
        let backoff = outage.end.saturating_since(outage.start);
        let [first_wait, second_wait] =
            [backoff, backoff * 2].map(|wait| wait.min(RECONNECT_BACKOFF_MAX));
        outage.end + first_wait + second_wait + margin
    };
    let mut joined: Vec<Range<UnixMillis>> = Vec::new();
    let outages = recovery.outages.iter();
    for outage in outages.filter(|outage| outage.cause.affects(HoldScope::Cluster)) {
        let Range { start, end } = outage.range_ms();
        let range = UnixMillis::from_ms(start)..UnixMillis::from_ms(end);
        match joined.last_mut() {
            Some(last) if range.start <= reconnect_at(last) => last.end = last.end.max(range.end),
            Some(_) | None => joined.push(range),
        }
    }
    let is_cause = |outage: &&Range<UnixMillis>| {
        // Each further election restarts the wait for that Lease.
        let delay = outage
            .end
            .saturating_since(outage.start)
            .min(RECONNECT_BACKOFF_MAX);
        outage.start <= disconnected_at + margin && disconnected_at <= outage.end + delay + margin
    };
    let causes = joined.iter().filter(is_cause);
    causes.map(reconnect_at).max()
}

/// Postpones a teardown while a restore holds the scheduler's credentials, and for its backoff after that.
pub(super) fn await_credentials(
    action: FailoverAction,
    hold: CredentialHold,
    now: UnixMillis,
) -> FailoverAction {
    if action != FailoverAction::Terminate {
        return action;
    }
    match hold {
        CredentialHold::None => action,
        CredentialHold::Active => FailoverAction::Wait(None),
        CredentialHold::EndedAt(at) => {
            wait_until(at + RECONNECT_BACKOFF_MAX + RECONNECT_GRACE, now, action)
        }
    }
}

fn wait_until(at: UnixMillis, now: UnixMillis, then: FailoverAction) -> FailoverAction {
    if now < at {
        FailoverAction::Wait(Some(at))
    } else {
        then
    }
}

/// Returns the disconnect time, or `None` if it is missing, or from a leader whose clock was ahead. The
/// leader then stores its own, because the next leader can only trust the status.
fn disconnected_since(since: Option<&MicroTime>, now: UnixMillis) -> Option<UnixMillis> {
    let since = UnixMillis::checked_from_timestamp(since?.0)?;
    (since <= now.saturating_add(RECONNECT_GRACE)).then_some(since)
}

/// Returns the write for the action. The write has a resourceVersion precondition, so it
/// fails if the scheduler reconnects in the meantime.
pub(super) fn action_write(
    cache: &ObjectCache,
    framework: &CachedFramework,
    action: FailoverAction,
    now: UnixMillis,
) -> Option<ReconcileWrite> {
    let timestamp = txn::format_micro_time(now);
    let status = match action {
        FailoverAction::Wait(_) => return None,
        FailoverAction::Disconnect => {
            json!({ "connection": { "connected": false, "since": timestamp } })
        }
        FailoverAction::RecordRelease(None) => {
            let mut conditions = framework.status.conditions.clone();
            conditions.retain(|condition| condition.kind != SCHEDULER_RELEASED);
            json!({ "conditions": conditions, "schedulerLostAt": null })
        }
        FailoverAction::RecordRelease(Some(reason)) => {
            let mut conditions = framework.status.conditions.clone();
            condition::set(&mut conditions, released_condition(reason, now));
            let status = json!({ "conditions": conditions });
            return Some(absence_write(framework, &status));
        }
        FailoverAction::MarkLost => {
            let status = json!({ "schedulerLostAt": timestamp });
            return Some(absence_write(framework, &status));
        }
        FailoverAction::ClearLost => json!({ "schedulerLostAt": null }),
        FailoverAction::DeleteLease => {
            let object = object_ref(framework);
            let operations = vec![delete_lease(cache, &framework.key)?];
            return Some(ReconcileWrite { object, operations });
        }
        FailoverAction::Terminate => {
            let message = format!(
                "its scheduler disconnected and did not reconnect in time: failoverTimeout is {} s",
                framework.failover_timeout.as_secs()
            );
            let conditions = with_ended_condition(framework, "SchedulerAway", message, now);
            json!({ "endedAt": timestamp, "conditions": conditions })
        }
        FailoverAction::RecordTeardown => {
            let message = "it was torn down".to_owned();
            json!({ "conditions": with_ended_condition(framework, "TornDown", message, now) })
        }
    };
    Some(ReconcileWrite::status_if_unchanged(framework, &status))
}

/// Writes a status that shows the scheduler as gone. The first such write undoes its suppression and its
/// declines. The revive comes first, because one that follows is taken for a successor's.
fn absence_write(framework: &CachedFramework, status: &Value) -> ReconcileWrite {
    if framework.has_no_scheduler() {
        return ReconcileWrite::status_if_unchanged(framework, status);
    }

    let revived = framework.demand.revived.saturating_add(1);
    let body = json!({
        "metadata": txn::preconditions(&framework.meta),
        "spec": { "demand": { "suppressed": false, "choosesAgents": null, "revived": revived } },
    });
    let mut write = ReconcileWrite::status(framework, status);
    write
        .operations
        .insert(0, txn::patch_object(&write.object, body));
    write
}

fn released_condition(reason: ReleaseReason, now: UnixMillis) -> Condition {
    let message = match reason {
        ReleaseReason::Finished => "its scheduler has finished",
        ReleaseReason::Stopped => "its scheduler was stopped",
        ReleaseReason::Failed => "its scheduler has failed or hangs",
    };
    Condition {
        kind: SCHEDULER_RELEASED.to_owned(),
        status: "True".to_owned(),
        reason: Some(format!("{reason:?}")),
        message: Some(message.to_owned()),
        last_transition_time: Some(txn::condition_time(now)),
    }
}

fn with_ended_condition(
    framework: &CachedFramework,
    reason: &str,
    message: String,
    now: UnixMillis,
) -> Vec<Condition> {
    let mut conditions = framework.status.conditions.clone();
    let ended = Condition {
        kind: ENDED.to_owned(),
        status: "True".to_owned(),
        reason: Some(reason.to_owned()),
        message: Some(message),
        last_transition_time: codec::from_value(&Value::String(txn::format_time(now))).ok(),
    };
    condition::set(&mut conditions, ended);
    conditions
}

#[cfg(test)]
mod tests;

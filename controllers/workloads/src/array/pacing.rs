//! `ArrayPacing`: when an array is planned again. Each plan writes the Job and the head of its history,
//! so reports are collected for a moment unless a pilot would run out of work.

use std::collections::BTreeMap;

use jiff::{SignedDuration, Timestamp};
use stoa_client::kind_cache::ObjectDelta;
use stoa_manifests::workload::IndexSet;

use crate::controller::SyncContext;
use crate::endpoint_task::{CachedPilot, EndpointTask};
use crate::object::ApiObject;
use crate::plan::WritePlan;

const BATCH_INTERVAL: SignedDuration = SignedDuration::from_millis(250);

/// A large Job is written less often, but a pilot has only about a second of work in hand.
const BATCH_INTERVAL_MAX: SignedDuration = SignedDuration::from_millis(900);

/// So many bytes that each plan writes add a millisecond to the interval.
const BYTES_PER_MS: usize = 500;

#[derive(Debug, Default)]
pub(super) struct ArrayPacing {
    planned_at: Option<Timestamp>,
    is_urgent: bool,
    /// Whether the cache has shown no write of the last plan. If the array is reconciled then, that
    /// plan was rejected.
    is_unconfirmed: bool,
    /// Whether the last plan was made during the backoff after a rejection.
    had_failure: bool,
    /// The size of what the last plan has written, or would have.
    pub written_bytes: usize,
    /// The mean duration of an index, if pilots get their next range before they are idle.
    pub prefetch_mean: Option<SignedDuration>,
    /// When this leader first saw each index and run that has not ended. An agent's clock may be wrong.
    pub running_since: BTreeMap<(i32, u32), Timestamp>,
    /// The position among the pilots at which the next plan begins, if one cannot serve them all.
    pub first_pilot: usize,
}

impl ArrayPacing {
    pub(super) const fn hurry(&mut self) {
        self.is_urgent = true;
    }

    pub(super) const fn on_write_seen(&mut self) {
        self.is_unconfirmed = false;
    }

    pub(super) fn on_pilot(&mut self, change: &ObjectDelta<EndpointTask>) {
        if change.differs(|task| task.pilot.as_ref().map(|pilot| &pilot.spec)) {
            self.on_write_seen();
        }
        if change.differs(|task| (task.status.state, task.is_terminating())) {
            return self.hurry();
        }
        if change.differs(|task| task.pilot.as_ref().map(|pilot| &pilot.status.pilot))
            && let Some(pilot) = &change.latest().pilot
            && self.is_short_of_work(pilot)
        {
            self.hurry();
        }
    }

    /// Whether the pilot might be idle before the end of a batch, or has given indexes back.
    fn is_short_of_work(&self, pilot: &CachedPilot) -> bool {
        let Some(status) = &pilot.status.pilot else {
            return false;
        };
        let spec = &pilot.spec;
        let has_closed_all = status.closed_serial >= spec.last_serial;
        if has_closed_all && (status.running.is_none() || spec.withdrawn_serial == spec.last_serial)
        {
            return true;
        }
        let Some(mean) = self.prefetch_mean.filter(|_| !spec.is_ending) else {
            return false;
        };
        let open = spec
            .ranges
            .iter()
            .filter(|range| range.serial > status.closed_serial);
        let counts = open.map(|range| IndexSet::parse(Some(&range.indexes), i32::MAX).count());
        mean.saturating_mul(counts.sum()) < self.interval()
    }

    fn interval(&self) -> SignedDuration {
        let added_ms = i64::try_from(self.written_bytes / BYTES_PER_MS).unwrap_or(0);
        BATCH_INTERVAL_MAX.min(BATCH_INTERVAL + SignedDuration::from_millis(added_ms))
    }

    /// Returns until when the next plan can wait.
    pub(super) fn batch_end(&self, context: &SyncContext<'_>) -> Option<Timestamp> {
        // The queue forgets a rejection after an empty plan, and with it the length of its backoff.
        let is_retry = self.had_failure && context.failure.is_none();
        if self.is_urgent || self.is_unconfirmed || is_retry {
            return None;
        }
        let since = self.planned_at?;
        let end = since + self.interval();
        (since..end).contains(&context.now).then_some(end)
    }

    pub(super) fn on_plan(&mut self, plan: &WritePlan, context: &SyncContext<'_>) {
        self.planned_at = Some(context.now);
        self.is_urgent = plan.requeue_at.is_some_and(|at| at <= context.now);
        self.is_unconfirmed = !plan.is_empty();
        self.had_failure = context.failure.is_some();
    }
}

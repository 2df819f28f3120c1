//! Creates the pilots that an array lacks, and deletes the pending ones that it does not need.

use jiff::SignedDuration;
use stoa_manifests::bundle::TransactionVerb;

use super::{ArraySync, PILOTS_PER_PLAN_MAX};
use crate::array::new_pilots::{
    ARRAY_PENDING_MIN, PilotCounts, create_pilot, node_affinity, task_quota,
};
use crate::array::ranges::FreeCounts;
use crate::array::start_failures;
use crate::controller::BATCH_MAX;
use crate::job::completion::START_FAILED;
use crate::object::ApiObject;

/// The end of another array's pilot does not queue an array that waits for its namespace's quota.
const QUOTA_POLL: SignedDuration = SignedDuration::from_secs(1);

impl ArraySync<'_> {
    /// Writes all pilots. Returns the number of new ones.
    pub(super) fn scale(&mut self, free: FreeCounts, is_stopping: bool) -> usize {
        let bound = self.pilots.iter().filter(|pilot| pilot.is_bound()).count();
        let mut wanted = (free.plain + free.retries).min(self.parallelism().saturating_sub(bound));
        // The tenant's other work may be behind the pending pilots in one queue. In a small cluster it
        // would wait for several generations of them, so only one generation stays.
        let namespace = self.job.namespace();
        if self.census.do_others_wait_in(namespace, self.job.uid()) {
            wanted = wanted.min(bound.max(1));
        }
        let pending = self.release_surplus(wanted, free.plain);
        self.write_pilots();
        if is_stopping {
            return 0;
        }

        let missing = wanted
            .min(ARRAY_PENDING_MIN.max(bound))
            .saturating_sub(pending);
        let missing = missing.min(self.backoff_allowance());
        let is_rejected = self
            .context
            .failure
            .is_some_and(|failure| failure.verb == TransactionVerb::Create);
        if missing == 0 || is_rejected || self.awaits_predecessor() {
            return 0;
        }
        let count = missing
            .min(self.shared_allowance(pending, bound))
            .min(self.context.creates_max);
        let failures = self.progress.start_failures.as_ref();
        let affinity = failures.and_then(|failures| node_affinity(failures, self.context.cache));
        let pilots = self.pilots.iter();
        let for_retries = pilots.filter(|pilot| pilot.is_pending() && pilot.is_for_retry());
        let unserved_retries = free.retries.saturating_sub(for_retries.count());
        for position in 0..count {
            let creation = create_pilot(
                self.job,
                self.spec,
                &self.template.hash,
                affinity.as_ref(),
                position < unserved_retries,
                self.context,
            );
            self.plan.operations.push(creation);
        }
        count
    }

    /// An index must not run beside the same index of a deleted array, whose files it may share.
    fn awaits_predecessor(&mut self) -> bool {
        let Some(pilot) = self.census.predecessor(&self.job.key(), self.job.uid()) else {
            return false;
        };
        let message = format!(
            "pilot {name} of an earlier array of this name may still be running; the array starts \
             once that has ended: see `stoa why task/{name}`",
            name = pilot.name()
        );
        self.obstacle = Some(("PredecessorRuns", message));
        true
    }

    fn write_pilots(&mut self) {
        for pilot in self.pilots.iter().filter(|pilot| pilot.is_selected) {
            let has_space = self.plan.operations.len() < PILOTS_PER_PLAN_MAX;
            if pilot.must_be_written() || (has_space && pilot.has_new_order()) {
                pilot.write(&mut self.plan);
            } else if pilot.has_new_order() {
                self.plan.requeue(self.context.now);
            }
        }
    }

    /// Releases the pending pilots that are stale, or more than `wanted`, of which `plain_left` need not
    /// be for retries. Returns how many remain.
    fn release_surplus(&mut self, wanted: usize, mut plain_left: usize) -> usize {
        let mut pending = Vec::from_iter(self.pilots.iter_mut().filter(|pilot| pilot.is_pending()));
        // The oldest are the first in the allocator's queue.
        pending.sort_by_key(|pilot| pilot.task.created());
        let mut kept = 0;
        let mut remaining = pending.len();
        let mut releases_left = BATCH_MAX;
        for pilot in pending {
            let is_current = pilot.cached.spec.template_hash == self.template.hash;
            if kept < wanted && is_current && (pilot.is_for_retry() || plain_left > 0) {
                kept += 1;
                plain_left -= usize::from(!pilot.is_for_retry());
            } else if pilot.is_selected && releases_left > 0 {
                pilot.release();
                releases_left -= 1;
                remaining -= 1;
            }
        }
        remaining
    }

    /// Returns how many pilots may be created although others have failed to start. Those that have
    /// worked are always replaced, so that a broken host does not slow the healthy ones.
    fn backoff_allowance(&mut self) -> usize {
        let Some(failures) = &self.progress.start_failures else {
            return usize::MAX;
        };
        let end = start_failures::backoff_end(failures, self.context.now);
        if end.is_some() || failures.backoffs > 0 {
            self.obstacle
                .get_or_insert_with(|| (START_FAILED, failures.message.clone()));
        }
        // The array fails unless one of the pilots that it still has starts an index.
        if start_failures::is_persistent(failures)
            && !start_failures::blames_agents(failures, self.context.cache)
        {
            return 0;
        }
        let Some(end) = end else {
            return usize::MAX;
        };
        self.plan.requeue(end);
        self.retired
    }

    /// Returns how many pilots the limits that the namespace's arrays share allow.
    fn shared_allowance(&mut self, pending: usize, bound: usize) -> usize {
        let namespace = self.job.namespace();
        let counts = PilotCounts {
            pending,
            bound,
            namespace_pending: self.census.pending_pilots(namespace),
            namespace_live: self.census.live_pilots(namespace),
            has_waiting_peer: self.census.is_awaited(&self.template.demand),
        };
        let Some((quota, limit)) = task_quota(namespace, self.context.cache) else {
            return counts.allowance(None);
        };

        let allowance = counts.allowance(Some(limit));
        if allowance == 0 && pending == 0 {
            self.plan.requeue(self.context.now + QUOTA_POLL);
        }
        if allowance == 0 && pending + bound == 0 {
            let message = format!(
                "other arrays have all the pilots that quota {} allows, and the rest is kept for other \
                 work; the array starts as their pilots end",
                quota.name()
            );
            self.obstacle = Some(("TooManyPilots", message));
        }
        allowance
    }
}

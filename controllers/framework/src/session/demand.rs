//! `DemandState`: when a session turns its framework's offers on and off.

use std::collections::BTreeSet;

use jiff::{SignedDuration, Timestamp};
use serde_json::{Value, json};
use stoa_manifests::accept::PlacementScores;
use stoa_manifests::kinds::Framework;

use super::{HOLD, has_passed};

/// A unit that the allocator has not scored for this long is beyond the bounds of its response.
const UNSCORED_MAX: SignedDuration = SignedDuration::from_secs(2);

/// What the session has written to its Framework's `demand`, and why.
#[derive(Debug)]
pub(super) struct DemandState {
    /// Whether the allocator has shown free capacity yet. Until then, only offers can launch.
    can_choose: bool,
    /// Whether offers are off, because the scheduler's launches are choices.
    is_choosing: bool,
    /// When a round last needed offers for more than a choice can do.
    needed_at: Option<Timestamp>,
    /// A unit that has had no scores, and since when.
    unscored: Option<(String, Timestamp)>,
    /// The units that could start in the last round. `None` stands for a need of offers.
    wanted: BTreeSet<Option<String>>,
    /// Whether offers may be suppressed, or withheld after a decline.
    pub(super) needs_revive: bool,
    revived: i64,
}

/// What one round means for the demand.
pub(super) struct RoundDemand {
    /// The units that could start.
    pub(super) ready: BTreeSet<String>,
    /// Those of them that have no scores.
    pub(super) unscored: BTreeSet<String>,
    pub(super) needs_offers: bool,
    pub(super) has_accepted: bool,
    pub(super) has_declined: bool,
    pub(super) is_finished: bool,
}

impl DemandState {
    pub(super) fn new(framework: &Framework) -> Self {
        let demand = framework.spec.demand.as_ref();
        Self {
            can_choose: false,
            is_choosing: false,
            needed_at: None,
            unscored: None,
            wanted: BTreeSet::new(),
            needs_revive: true,
            revived: demand.map_or(0, |demand| demand.revived),
        }
    }

    /// Takes the scores of a round. They have no capacity if their request has failed.
    pub(super) const fn observe(&mut self, scores: &PlacementScores) {
        self.can_choose |= scores.capacity.is_some();
    }

    /// Whether the scheduler has needed no offers lately.
    pub(super) fn wants_only_choices(&self, now: Timestamp) -> bool {
        self.can_choose && self.needed_at.is_none_or(|at| has_passed(HOLD, at, now))
    }

    /// Makes the next round write the demand again.
    pub(super) fn on_write_rejected(&mut self) {
        self.is_choosing = false;
        self.needs_revive = true;
        self.wanted.clear();
    }

    /// Returns the change of `spec.demand` after a round.
    pub(super) fn update(&mut self, round: RoundDemand, now: Timestamp) -> Option<Value> {
        let needs_offers = self.track_unscored(&round.unscored, now) || round.needs_offers;
        if needs_offers {
            self.needed_at = Some(now);
        }
        let mut wanted = BTreeSet::from_iter(round.ready.into_iter().map(Some));
        wanted.extend(needs_offers.then_some(None));
        let has_new_work = !wanted.is_subset(&self.wanted);
        let is_idle = wanted.is_empty() && !round.has_accepted && round.has_declined;
        self.wanted = wanted;

        // The next scheduler may not use this library, so the last round leaves offers on.
        let chooses = self.wants_only_choices(now) && !round.is_finished;
        let was_choosing = std::mem::replace(&mut self.is_choosing, chooses);
        let revives = self.needs_revive && (has_new_work || round.is_finished);
        let patch = if chooses {
            // An idle scheduler gets an offer only if somebody has turned them on again.
            let is_due = !was_choosing || revives || is_idle;
            is_due.then(|| {
                let revived = self.revive();
                json!({"suppressed": true, "choosesAgents": true, "revived": revived})
            })
        } else if was_choosing && round.is_finished {
            // A revive would have tasks preempted for it until it has released its Lease.
            Some(json!({"suppressed": false, "choosesAgents": null}))
        } else if was_choosing {
            let revived = self.revive();
            Some(json!({"suppressed": false, "choosesAgents": null, "revived": revived}))
        } else if revives {
            Some(json!({"suppressed": false, "revived": self.revive()}))
        } else {
            (is_idle && !round.is_finished).then(|| json!({"suppressed": true}))
        };
        self.needs_revive |= round.has_declined;
        patch
    }

    /// Returns true if a unit has had no scores for so long that it needs offers.
    fn track_unscored(&mut self, unscored: &BTreeSet<String>, now: Timestamp) -> bool {
        self.unscored.take_if(|(unit, _)| !unscored.contains(unit));
        if self.unscored.is_none() {
            self.unscored = unscored.last().map(|unit| (unit.clone(), now));
        }
        let since = self.unscored.as_ref().map(|(_, since)| *since);
        self.can_choose && since.is_some_and(|since| has_passed(UNSCORED_MAX, since, now))
    }

    const fn revive(&mut self) -> i64 {
        self.needs_revive = false;
        self.revived += 1;
        self.revived
    }
}

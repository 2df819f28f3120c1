//! `HoldPlanner`: which of the starved units get holds, and on which agents.

use stoa_manifests::duration::Span;
use stoa_manifests::resources::Resources;

use super::{StarvedUnit, UNITS_MAX};
use crate::fairness::Shares;
use crate::ledger::{Ledger, SoftHold, SoftHoldOwner, StarvedId};
use crate::model::{ObjectName, sum_scalars};
use crate::placement::HoldBypass;
use crate::soft_holds::earliest_fit::{EarliestFit, EarliestFitInput};
use crate::soft_holds::runs::{ExpectedRuns, StartEstimate};

/// How long a unit that should fit at once may take to start. An offer in its way can stay for 30 s.
const START_DELAY_MAX: Span = Span::from_secs(40);

/// The state of one plan.
pub(super) struct HoldPlanner<'a> {
    pub(super) runs: &'a ExpectedRuns<'a>,
    pub(super) shares: &'a Shares,
    pub(super) ledger: &'a mut Ledger,
    /// The units of the last plan.
    pub(super) before: &'a [StarvedUnit],
    pub(super) work: &'a mut usize,
}

impl HoldPlanner<'_> {
    /// Sets the holds of one unit of each framework, and then of those that follow one. Returns these units.
    pub(super) fn hold_for(&mut self, mut candidates: Vec<StarvedUnit>) -> Vec<StarvedUnit> {
        let mut units = Vec::new();
        let mut behind = Vec::new();
        let early = Vec::from_iter(candidates.extract_if(.., |unit| unit.early_until.is_some()));
        while units.len() < UNITS_MAX
            && let Some(starved) = take_first(&mut candidates, self.shares)
        {
            if let Some(fit) = self.choose_agents(&starved, Vec::new()) {
                let framework = &starved.contender.framework;
                behind.extend(
                    candidates.extract_if(.., |other| other.contender.framework == *framework),
                );
                units.push(self.hold(starved, fit));
            }
        }
        for starved in behind {
            if starved.may_follow && units.len() < UNITS_MAX {
                let held = self.hold_behind(starved, &units);
                units.extend(held);
            }
        }
        for starved in early {
            let mut frameworks = units.iter().map(|other| &other.contender.framework);
            if units.len() < UNITS_MAX && !frameworks.any(|key| *key == starved.contender.framework)
            {
                units.extend(self.hold_early(starved));
            }
        }
        units
    }

    /// Holds the agents on which only pilots are in the unit's way. The end of the hold stands for the
    /// unit's start, so no pilot can backfill it.
    fn hold_early(&mut self, mut starved: StarvedUnit) -> Option<StarvedUnit> {
        let end = starved.early_until?;
        let mut fit = self.choose_agents(&starved, Vec::new())?;
        let fits_without_pilots = fit.agents.iter().all(|(agent, needed)| {
            let others = self.runs.on(agent).into_iter().filter(|run| !run.is_pilot);
            let taken = sum_scalars(others.map(|run| run.resources));
            self.ledger
                .account(agent)
                .total()
                .saturating_sub(&taken)
                .contains(needed)
        });
        if fit.is_limited || !fits_without_pilots {
            return None;
        }

        fit.start = StartEstimate::At(end);
        fit.is_immediate = false;
        starved.stuck_at = Some(end);
        Some(self.hold(starved, fit))
    }

    /// Holds capacity for the time after the last of the framework's `units`. A unit that is no larger
    /// needs no hold: it fits in what that one frees.
    fn hold_behind(
        &mut self,
        mut starved: StarvedUnit,
        units: &[StarvedUnit],
    ) -> Option<StarvedUnit> {
        let framework = &starved.contender.framework;
        let own = units
            .iter()
            .filter(|other| other.contender.framework == *framework);
        let ahead = own.clone().next_back()?;
        if ahead.total.contains(&starved.total) {
            return None;
        }
        let run_time = self.runs.cache.run_time_of(&ahead.contender.pool);
        let free_at = ahead.unit.ends_at(run_time, ahead.start?)?;
        let mut fit = self.choose_agents(&starved, own.map(StarvedUnit::id).collect())?;
        fit.start = StartEstimate::At(fit.start.known_at()?.max(free_at));
        starved.rank = ahead.rank + 1;
        Some(self.hold(starved, fit))
    }

    /// Chooses the agents to hold. They may overlap with the holds of the units `ahead`.
    fn choose_agents(
        &mut self,
        starved: &StarvedUnit,
        ahead: Vec<StarvedId>,
    ) -> Option<EarliestFit> {
        let ExpectedRuns { cache, now, .. } = *self.runs;
        let unit = &starved.unit;
        let pool = &starved.contender.pool;
        let members = unit.members(self.ledger.total())?;
        let bypass = HoldBypass {
            starved: ahead,
            leaves_at: unit.leaves_at(cache.run_time_of(pool), true, now),
            ..HoldBypass::default()
        };
        let input = EarliestFitInput {
            cache,
            runs: self.runs,
            ledger: self.ledger,
            shares: self.shares,
            pool: cache.pools.get(pool)?,
            members: &members,
            bypass: &bypass,
            awaits_bookings: false,
            trusts_guesses: true,
            now,
        };
        let known = self
            .before
            .iter()
            .find(|previous| previous.task() == starved.task());
        let kept = known.and_then(|known| input.earliest_on(known.agents.iter(), self.work));
        let mut best = match (kept, input.earliest(self.work)) {
            (Some(kept), Some(new)) if self.should_move(starved, &kept, &new) => new,
            (kept, new) => kept.or(new)?,
        };
        // A later start that is certain is better than what backfill could make of an unknown one.
        if best.start.known_at().is_none() {
            let wary = EarliestFitInput {
                trusts_guesses: false,
                ..input
            };
            let latest = StartEstimate::At(now + starved.backfill_duration);
            let certain = wary.earliest_on(best.agents.keys(), self.work);
            best = certain.filter(|fit| fit.start <= latest).unwrap_or(best);
        }
        best.is_limited |= self
            .shares
            .exceeded_cap(pool, unit.running_count())
            .is_some();
        (!matches!(best.start, StartEstimate::AfterService(_))).then_some(best)
    }

    /// Moving a hold gives up the capacity that it has collected, so by a guess the new agents must be
    /// twice as quick.
    fn should_move(&self, starved: &StarvedUnit, kept: &EarliestFit, new: &EarliestFit) -> bool {
        // Known starts count that capacity. The choice then does not depend on when plans were made,
        // which a forecast cannot know.
        if kept.start.known_at().is_some() && new.start.known_at().is_some() {
            return new.start <= kept.start;
        }
        let wait = |fit: &EarliestFit| fit.start.at().saturating_since(self.runs.now);
        let since = starved.unit.wait_start();
        let mut runs = kept.agents.keys().flat_map(|agent| self.runs.on(agent));
        // The hold would leave its own backfill behind, admit more on the new agents, and so on for ever.
        let would_cycle = new.start.known_at().is_none()
            && runs
                .any(|run| run.started_at > since && run.end.known_at() == Some(kept.start.at()));
        wait(new) < wait(kept) / 2 && !would_cycle
    }

    fn hold(&mut self, mut starved: StarvedUnit, fit: EarliestFit) -> StarvedUnit {
        starved.start = fit.start.known_at();
        // Other pools may use the agents for as long as the unit waits for its own pool's limit.
        if fit.is_limited {
            return starved;
        }
        // The estimate adds up what placement may not combine, such as two reservations. A start that is
        // always now would admit no backfill, and keep the agents idle.
        if fit.is_immediate && starved.rank == 0 {
            let now = self.runs.now;
            let known = self
                .before
                .iter()
                .find(|previous| previous.task() == starved.task());
            let stuck_at = known
                .and_then(|previous| previous.stuck_at)
                .unwrap_or(now + START_DELAY_MAX);
            starved.stuck_at = Some(stuck_at);
            starved.start.take_if(|_| stuck_at <= now);
        }
        let owner = SoftHoldOwner::Starved(starved.id());
        for (agent, resources) in fit.agents {
            let hold = SoftHold {
                backfill_until: starved.start,
                backfill_duration: starved.backfill_duration,
                ending: self.ending_on(&agent, &starved),
                ..SoftHold::new(owner.clone(), starved.contender.pool.clone(), resources)
            };
            self.ledger.set_soft_hold(&agent, &owner, Some(hold));
            starved.agents.push(agent);
        }
        starved
    }

    /// Returns what time limits free on the agent before the unit starts. Any task may take what the unit
    /// does not need besides: the "extra nodes" of EASY backfilling.
    fn ending_on(&self, agent: &ObjectName, starved: &StarvedUnit) -> Resources {
        let account = self.ledger.account(agent);
        let is_own = |hold: &SoftHold| matches!(&hold.owner, SoftHoldOwner::Starved(id) if id.framework == starved.contender.framework);
        // What is freed could go to the others.
        if !account.holds().is_empty() || !account.soft_holds().iter().all(is_own) {
            return Resources::default();
        }
        let runs = self.runs.on(agent).into_iter();
        let ending = runs.filter(|run| run.deadline.is_some() && run.deadline <= starved.start);
        sum_scalars(ending.map(|run| run.resources))
    }
}

/// Removes the candidate that is served first.
fn take_first(candidates: &mut Vec<StarvedUnit>, shares: &Shares) -> Option<StarvedUnit> {
    let all = candidates.iter().enumerate();
    let (first, _) = all.reduce(|best, other| {
        let ours = &other.1.contender;
        let theirs = &best.1.contender;
        let is_first = ours.framework != theirs.framework
            && if other.1.is_overdue == best.1.is_overdue {
                shares.precedence(ours, theirs).is_some()
            } else {
                other.1.is_overdue
            };
        if is_first { other } else { best }
    })?;
    Some(candidates.remove(first))
}

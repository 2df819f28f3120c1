//! `OfferSearch`: finds the best offer for each task of a unit.

use std::cmp::{Ordering, Reverse};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use kube::ResourceExt;
use stoa_manifests::kinds::{AgentChoice, Task};
use stoa_manifests::resources::Resources;

use crate::scores::unsuitable;
use crate::{AcceptRefusal, AgentOffer, RefusalCause, TaskUnit};

pub(crate) struct OfferSearch<'a> {
    unit: &'a TaskUnit,
    offers: &'a mut [AgentOffer],
    score: &'a mut dyn FnMut(&Task, &AgentOffer) -> Option<f64>,
    /// How many offers it has ranked.
    comparisons: usize,
}

/// Compared field by field. The highest is the best.
#[derive(Clone, Copy, Default, PartialEq, PartialOrd)]
struct OfferRank {
    score: f64,
    /// The task's own reservation comes first, then other reserved resources, and revocable ones last.
    source: i32,
    builtin: f64,
    /// The number of tasks that would not have to wait for an offer.
    launchable: i32,
}

/// An offer that fits a task.
struct OfferChoice {
    index: usize,
    /// The offer whose resources it also needs.
    partner: Option<usize>,
    left: Resources,
    rank: OfferRank,
    /// The dominant share of the free resources that the task takes.
    share: f64,
}

#[derive(Clone, Copy)]
enum ChoiceOrder {
    Ranked,
    /// The tightest offer first, which leaves the large ones to the other tasks of a gang.
    Packed,
}

/// The indexes of the offers that fit a task of a gang, by domain.
type MemberOffers<'a> = (&'a Arc<Task>, BTreeMap<Option<String>, Vec<usize>>);

impl<'a> OfferSearch<'a> {
    pub(crate) fn new(
        unit: &'a TaskUnit,
        offers: &'a mut [AgentOffer],
        score: &'a mut dyn FnMut(&Task, &AgentOffer) -> Option<f64>,
    ) -> Self {
        Self {
            unit,
            offers,
            score,
            comparisons: 0,
        }
    }

    /// Launches all tasks of the unit, or changes nothing.
    pub(crate) fn launch(mut self) -> Result<(), AcceptRefusal> {
        self.unit.check()?;
        let Some(round) = &self.unit.round else {
            return self.search();
        };
        let name = self.unit.name();
        round.lock().effort.check(&name)?;
        let result = self.search();
        let effort = &mut round.lock().effort;
        effort.record(name, self.comparisons, result.is_ok());
        result
    }

    fn search(&mut self) -> Result<(), AcceptRefusal> {
        let unit = self.unit;
        let chosen = match &unit.tasks[..] {
            [task] => vec![(
                task,
                self.best(task, 0..self.offers.len(), ChoiceOrder::Ranked)?,
            )],
            _ => self.place_gang()?,
        };
        if let Err(refusal) = self.request_missing_offers(&chosen) {
            self.set_aside(chosen);
            return Err(refusal);
        }
        let is_joint = chosen
            .windows(2)
            .any(|pair| pair[0].1.index != pair[1].1.index);
        for (task, choice) in chosen {
            if let Some(partner) = choice.partner
                && let Ok([own, other]) = self.offers.get_disjoint_mut([choice.index, partner])
            {
                own.absorb(other);
            }
            let offer = &mut self.offers[choice.index];
            offer.free = choice.left;
            offer.is_joint |= is_joint;
            offer.push(task, unit);
        }
        unit.is_launched.set(true);
        Ok(())
    }

    /// Fails if the launch needs an offer that the framework does not have, and asks the allocator for it.
    fn request_missing_offers(
        &self,
        chosen: &[(&Arc<Task>, OfferChoice)],
    ) -> Result<(), AcceptRefusal> {
        let mut offers = chosen.iter().map(|(_, choice)| &self.offers[choice.index]);
        let missing = offers.find_map(|offer| Some((offer, offer.check_offered(self.unit).err()?)));
        let Some((missing, refusal)) = missing else {
            return Ok(());
        };

        // The offer will have all that is free on the agent, so one unit asks for all that want it.
        let requests = &mut missing.round.lock().offer_requests;
        let agent = &missing.spec().agent;
        if !requests.values().any(|request| request.agent == *agent) {
            requests.extend(chosen.iter().map(|(task, choice)| {
                let spec = self.offers[choice.index].spec();
                let request = AgentChoice {
                    agent: spec.agent.clone(),
                    pool: Some(spec.pool.clone()),
                    may_preempt: false,
                    as_offer: true,
                };
                (task.name_any(), request)
            }));
        }
        Err(refusal)
    }

    /// Counts a launch that waits for its offers, so that later units of this round rank the agents as
    /// if it had happened. Otherwise they would all wait for one agent, and be launched one a round.
    fn set_aside(&mut self, chosen: Vec<(&Arc<Task>, OfferChoice)>) {
        // A search in one offer is the scheduler's own choice, and it may try the next offer.
        if self.offers.len() == 1 {
            return;
        }
        for (task, choice) in chosen {
            let offer = &mut self.offers[choice.index];
            if choice.partner.is_none() {
                offer.free = choice.left;
            }
            offer.scores.add(offer.counted(task));
        }
    }

    fn place_gang(&mut self) -> Result<Vec<(&'a Arc<Task>, OfferChoice)>, AcceptRefusal> {
        let mut members = Vec::new();
        for task in &self.unit.tasks {
            members.push(self.member_offers(task)?);
        }
        // Tasks with the fewest choices go first, and then the largest, so that others do not take their place.
        let total = self.unit.resources();
        members.sort_by_cached_key(|(task, offers)| {
            let own = task.spec.resources.exact().unwrap_or_default();
            (
                offers.values().flatten().count(),
                Reverse(own.dominant_share(&total).map(|(_, it)| it)),
            )
        });
        let domains = BTreeSet::from_iter(members.iter().flat_map(|(_, offers)| offers.keys()));
        let attempts = domains.into_iter().map(|domain| {
            let ranked = self.try_domain(&members, domain, ChoiceOrder::Ranked);
            ranked.or_else(|_| self.try_domain(&members, domain, ChoiceOrder::Packed))
        });
        let best = highest(attempts, |choices| {
            choices
                .iter()
                .fold(OfferRank::default(), |sum, it| sum.plus(it.rank))
        })?;
        Ok(members.iter().map(|(task, _)| *task).zip(best).collect())
    }

    fn member_offers(&mut self, task: &'a Arc<Task>) -> Result<MemberOffers<'a>, AcceptRefusal> {
        let all = 0..self.offers.len();
        // Fail with the task's refusal if it fits nowhere even by itself.
        self.best(task, all.clone(), ChoiceOrder::Ranked)?;
        let indexes = match self.rank_scored(task, all.clone()) {
            Some(ranked) => Vec::from_iter(ranked.into_iter().map(|(_, index)| index)),
            None => Vec::from_iter(all.filter(|index| self.choice(task, *index).is_ok())),
        };

        let mut by_domain = BTreeMap::<_, Vec<usize>>::new();
        for index in indexes {
            let offer = &self.offers[index];
            let agent = &offer.spec().agent;
            let domain = match self.unit.colocation {
                Some(_) => Some(agent.clone()),
                None => offer
                    .scores
                    .get(task, agent)
                    .and_then(|score| score.domain.clone()),
            };
            by_domain.entry(domain).or_default().push(index);
        }
        Ok((task, by_domain))
    }

    /// Chooses an offer for each member, as the earlier ones leave it. The offers are then restored.
    fn try_domain(
        &mut self,
        members: &[MemberOffers<'a>],
        domain: &Option<String>,
        order: ChoiceOrder,
    ) -> Result<Vec<OfferChoice>, AcceptRefusal> {
        let mut undo = Vec::new();
        let choices = members.iter().map(|(task, offers)| {
            let usable = offers.get(domain).or_else(|| offers.get(&None));
            let choice = self.best(task, usable.into_iter().flatten().copied(), order)?;
            let offer = &mut self.offers[choice.index];
            offer.scores.add(offer.counted(task));
            undo.push((
                task,
                choice.index,
                std::mem::replace(&mut offer.free, choice.left.clone()),
            ));
            Ok(choice)
        });
        let choices = choices.collect();
        for (task, index, free) in undo.into_iter().rev() {
            let offer = &mut self.offers[index];
            offer.scores.remove(offer.counted(task));
            offer.free = free;
        }
        choices
    }

    fn best(
        &mut self,
        task: &Task,
        among: impl Iterator<Item = usize> + Clone,
        order: ChoiceOrder,
    ) -> Result<OfferChoice, AcceptRefusal> {
        if let ChoiceOrder::Ranked = order
            && let Some(ranked) = self.rank_scored(task, among.clone())
        {
            return self.first_that_fits(task, ranked, among.last());
        }
        let choices = among.map(|index| self.choice(task, index));
        match order {
            ChoiceOrder::Ranked => highest(choices, |choice| choice.rank),
            ChoiceOrder::Packed => highest(choices, |choice| choice.share),
        }
    }

    /// Ranks the offers on which the allocator allows the task, and that still have its resources. That is much
    /// cheaper than [`Self::choice`]. Returns `None` if the task is not scored, or its launch changes objects.
    fn rank_scored(
        &mut self,
        task: &Task,
        among: impl Iterator<Item = usize>,
    ) -> Option<Vec<(OfferRank, usize)>> {
        let scores = Arc::clone(&self.offers.first()?.scores);
        let by_agent = scores.by_agent(task)?;
        if self.unit.needs_offer() {
            return None;
        }
        let needed = task.spec.resources.exact().ok()?.without_ports();

        let mut ranked = Vec::new();
        for index in among {
            let offer = &self.offers[index];
            let spec = offer.spec();
            // A reservation may be completed with unreserved resources.
            let may_suffice = spec.reservation.is_some() || offer.free.contains(&needed);
            if !may_suffice || offer.declined_for.is_some() {
                continue;
            }
            let allowed = by_agent.get(&spec.agent);
            let Some(allowed) = allowed.filter(|score| score.refusal.is_none()) else {
                continue;
            };
            if scores.check_headroom(task, spec).is_err() {
                continue;
            }
            self.comparisons += 1;
            if let Ok(cost) = scores.cost(allowed)
                && let Some(score) = (self.score)(task, offer).filter(|score| !score.is_nan())
            {
                ranked.push((OfferRank::new(offer, score, cost), index));
            }
        }
        Some(ranked)
    }

    /// Tries the offers from the highest rank down. Without any, it returns the refusal of the `last` offer.
    fn first_that_fits(
        &mut self,
        task: &Task,
        mut ranked: Vec<(OfferRank, usize)>,
        last: Option<usize>,
    ) -> Result<OfferChoice, AcceptRefusal> {
        // The best one nearly always fits, so try it before sorting.
        let best = highest(ranked.iter().map(Ok), |(rank, _)| *rank);
        let first = best.ok().map(|(_, index)| *index).or(last);
        let refusal = match self.choice(task, first.ok_or_else(no_offer)?) {
            Ok(choice) => return Ok(choice),
            Err(refusal) => refusal,
        };
        ranked.sort_by(|(own, _), (other, _)| other.partial_cmp(own).unwrap_or(Ordering::Equal));
        let mut others = ranked.into_iter().skip(1);
        let found = others.find_map(|(_, index)| self.choice(task, index).ok());
        found.ok_or(refusal)
    }

    fn choice(&mut self, task: &Task, index: usize) -> Result<OfferChoice, AcceptRefusal> {
        let offer = &self.offers[index];
        let spec = offer.spec();
        self.unit.check_agent(&spec.agent)?;
        let cost = self.builtin_cost(task, offer)?;
        let offered = offer.check_offered(self.unit);
        let is_launchable = offered.is_ok();
        let may_request = || cost.is_some() && offer.round.lock().has_offers_on;
        if !is_launchable && !may_request() {
            offered?;
        }
        let (left, partner) = match offer.take(&offer.free, task, self.unit) {
            Ok(left) => (left, None),
            Err(refusal) => self.take_with_partner(task, offer).ok_or(refusal)?,
        };
        let score = (self.score)(task, offer).filter(|it| !it.is_nan());
        let score = score.ok_or_else(|| {
            RefusalCause::AgentUnsuitable.because("the scheduler's score excludes the offer")
        })?;
        let taken = offer.free.saturating_sub(&left);
        let share = taken
            .dominant_share(&offer.free)
            .map_or(0.0, |(_, it)| it.to_f64());
        let rank = OfferRank {
            launchable: is_launchable.into(),
            ..OfferRank::new(offer, score, cost.unwrap_or(share))
        };
        Ok(OfferChoice {
            index,
            partner,
            left,
            rank,
            share,
        })
    }

    /// Lets a single task have what is left of a reservation, and the rest from its agent's unreserved offer.
    fn take_with_partner(
        &self,
        task: &Task,
        offer: &AgentOffer,
    ) -> Option<(Resources, Option<usize>)> {
        if self.unit.tasks.len() != 1 || offer.spec().reservation.is_none() {
            return None;
        }
        if Resources::min(&offer.free, &self.unit.resources()).is_zero() {
            return None;
        }

        let is_partner = |other: &AgentOffer| {
            other.spec().reservation.is_none()
                && other.launches.is_empty()
                && offer.may_absorb(other)
        };
        let partner = self.offers.iter().position(is_partner)?;
        let both = offer.free.saturating_add(&self.offers[partner].free);
        Some((offer.take(&both, task, self.unit).ok()?, Some(partner)))
    }

    /// Returns `None` if the allocator has not scored the task.
    fn builtin_cost(&self, task: &Task, offer: &AgentOffer) -> Result<Option<f64>, AcceptRefusal> {
        let Some(by_agent) = offer.scores.by_agent(task) else {
            return Ok(None);
        };
        let score = by_agent.get(&offer.spec().agent);
        let score = score.ok_or_else(|| {
            if offer.names.is_empty() {
                unsuitable(by_agent)
            } else {
                RefusalCause::OfferEnded.because("the offer is being withdrawn")
            }
        })?;
        // The launch itself may create the Volume, or the Reservation that the task names.
        let may_pass = |it: &AcceptRefusal| {
            (it.cause == RefusalCause::VolumeUnavailable || it.field == "spec.reservationAffinity")
                && !self.unit.changes.0.is_empty()
        };
        match score.refusal.as_ref().filter(|it| !may_pass(it)) {
            Some(refusal) => Err(refusal.clone()),
            None => offer.scores.cost(score).map(Some),
        }
    }
}

impl OfferRank {
    fn new(offer: &AgentOffer, score: f64, cost: f64) -> Self {
        let spec = offer.spec();
        Self {
            score,
            source: i32::from(spec.reservation.is_some()) + i32::from(spec.reserved_for.is_some())
                - i32::from(spec.revocable),
            builtin: -cost,
            launchable: 1,
        }
    }

    fn plus(self, other: Self) -> Self {
        Self {
            score: self.score + other.score,
            source: self.source + other.source,
            builtin: self.builtin + other.builtin,
            launchable: self.launchable + other.launchable,
        }
    }
}

/// Returns the first success with the highest key, or else the last refusal.
fn highest<T, K: PartialOrd>(
    attempts: impl Iterator<Item = Result<T, AcceptRefusal>>,
    key: impl Fn(&T) -> K,
) -> Result<T, AcceptRefusal> {
    let best = attempts.reduce(|best, next| match (&best, &next) {
        (Ok(own), Ok(other)) if key(other) > key(own) => next,
        (Ok(_), _) => best,
        (Err(_), _) => next,
    });
    best.unwrap_or_else(|| Err(no_offer()))
}

pub(crate) fn no_offer() -> AcceptRefusal {
    RefusalCause::InsufficientResources.because("there is no offer")
}

#[cfg(test)]
mod tests {
    use kube::ResourceExt;
    use stoa_manifests::kinds::Task;

    use crate::testing::{RoundBuilder, RoundOutcome};

    /// Prefers the agents with the attribute `fast`.
    fn agents(builder: &RoundBuilder) -> String {
        let mut round = builder.build();
        for unit in &round.pending {
            unit.best_fit_by(&mut round.offers, |_, offer| {
                Some(offer.attribute("fast").is_some().into())
            })
            .ok();
        }
        Vec::from_iter(RoundOutcome::of(round).launched.into_values()).join(" ")
    }

    fn gang(placement: &str, cpus: &[u32]) -> RoundBuilder {
        let tasks = cpus
            .iter()
            .enumerate()
            .map(|(n, cpus)| format!("{{name: t{n}, spec: {{resources: {{cpus: {cpus}}}}}}}"));
        let tasks = Vec::from_iter(tasks).join(",");
        RoundBuilder::new()
            .offer("a1", "{resources: {cpus: 3}}")
            .offer("a2", "{resources: {cpus: 4}, attributes: {fast: ssd}}")
            .group(
                "g",
                &format!("{{spec: {{placement: {placement}, tasks: [{tasks}]}}}}"),
            )
    }

    #[test]
    fn a_gang_follows_the_score_as_far_as_it_then_fits() {
        assert_eq!(agents(&gang("Spread", &[2, 2, 2])), "a2 a2 a1");
        assert_eq!(agents(&gang("Spread", &[2, 2, 3])), "a2 a2 a1");
        assert_eq!(agents(&gang("SameAgent", &[1, 1])), "a2 a2");
        assert_eq!(agents(&gang("SameAgent", &[3, 2])), "");
    }

    #[test]
    fn each_task_of_a_gang_can_wait_for_its_own_agent() {
        let builder = gang("Spread", &[9, 9]);
        let round = builder.build();
        let agent_of = |task: &Task| format!("of-{}", task.name_any());
        round.choose_each(&round.pending[0], agent_of).unwrap();
        let agents = RoundOutcome::of(round).choices.into_values().flatten();
        assert_eq!(Vec::from_iter(agents), ["of-g-t0", "of-g-t1"]);
    }

    #[test]
    fn a_gang_that_does_not_fit_takes_nothing() {
        let builder = gang("Spread", &[3, 3, 2]);
        let mut round = builder.build();
        round.pending[0].best_fit(&mut round.offers).unwrap_err();
        let free = round.offers.iter().map(|it| it.free().to_string());
        assert_eq!(Vec::from_iter(free), ["cpus 3", "cpus 4"]);
    }

    #[test]
    fn a_reservation_is_used_even_if_it_has_only_a_part() {
        let builder = RoundBuilder::new()
            .offer("a1", "{resources: {cpus: 64, mem: 64Gi}}")
            .offer("a2", "{resources: {cpus: 1}, reservation: default/r}")
            .offer("a2", "{resources: {mem: 1Gi}}")
            .task("t", "{spec: {resources: {cpus: 1, mem: 1Gi}}}");
        assert_eq!(agents(&builder), "a2");
    }
}

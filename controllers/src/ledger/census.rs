//! `Census`: for tasks of one shape, how many of those that matter to them are in each rack, zone or agent.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;

use k8s_openapi::api::core::v1::{Affinity, PodAffinityTerm};

use crate::model::{Agent, Name, Shape, Wishes};
use crate::select::{Labels, Whom, domain};

/// What one task of a spread that need not be even weighs against a place, beside the weights of affinity (1 to 100).
const UNEVEN_WEIGHT: i64 = 10;

/// Tasks alike, as far as others can tell.
#[derive(Debug)]
pub(super) struct Company {
    pub(super) namespace: Name,
    pub(super) labels: Arc<Labels>,
    /// Whom they want in another rack, zone or whatever the key names.
    pub(super) shuns: Vec<(String, Whom)>,
}

/// Why a task cannot be among those that are there.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Bar {
    /// The agent has no such attribute.
    Nowhere(String),
    /// None of those that it wants to be near is in this place.
    Alone(String, String),
    /// Somebody is in this place whom it wants to avoid.
    Avoids(String, String),
    /// Somebody is in this place who avoids it.
    Avoided(String, String),
    /// Too many like it are in this place.
    Uneven {
        /// E.g. `rack`.
        key: String,
        /// Which rack.
        value: String,
        /// How many are there.
        count: u32,
        /// How many are in the place that has fewest.
        fewest: u32,
        /// How many more than there are allowed.
        skew: u32,
    },
}

/// What a tally is for.
#[derive(Clone, Copy, Debug)]
enum Aim {
    /// Somebody has to be there.
    Near,
    /// Nobody may be there.
    Apart,
    /// It is so much better if somebody is there; or, below zero, so much worse for each who is.
    Likes(i64),
    /// No more than so many above the place that has fewest.
    Even { skew: u32, domains: usize },
    /// The fewer the better.
    Level,
}

/// How many are where.
#[derive(Debug)]
struct Tally {
    aim: Aim,
    key: String,
    whom: Whom,
    /// By place. For a spread, these are all places that count.
    counts: BTreeMap<String, u32>,
    /// How many places have how many, for a spread.
    depths: BTreeMap<u32, usize>,
    all: u32,
    /// The task itself is one of them.
    own: bool,
}

/// How many of those that matter to a shape are where.
#[derive(Debug)]
pub(crate) struct Census {
    tallies: Vec<Tally>,
    /// Where tasks are that avoid this shape, by key and place.
    avoided: BTreeMap<String, BTreeMap<String, u32>>,
    namespace: Name,
    labels: Labels,
}

/// The tasks that the wishes want elsewhere, by the key of the place.
pub(super) fn shuns(
    affinity: Option<&Affinity>,
    namespace: &Name,
    labels: &Labels,
) -> Vec<(String, Whom)> {
    let anti = affinity.and_then(|affinity| affinity.pod_anti_affinity.as_ref());
    let terms = anti.and_then(|anti| {
        let terms = &anti.required_during_scheduling_ignored_during_execution;
        terms.as_deref()
    });
    let one = |term: &PodAffinityTerm| {
        let whom = Whom::of_term(term, namespace, labels);
        (term.topology_key.clone(), whom)
    };
    terms.into_iter().flatten().map(one).collect()
}

/// What these wishes have to count.
fn aims(wishes: &Wishes) -> Vec<(Aim, String, Whom)> {
    let (namespace, labels) = (&wishes.namespace, &wishes.labels);
    let of_term = |aim: Aim, term: &PodAffinityTerm| {
        let whom = Whom::of_term(term, namespace, labels);
        (aim, term.topology_key.clone(), whom)
    };
    let mut aims = Vec::new();
    let affinity = wishes.affinity.as_ref();
    if let Some(near) = affinity.and_then(|affinity| affinity.pod_affinity.as_ref()) {
        let required = &near.required_during_scheduling_ignored_during_execution;
        let preferred = &near.preferred_during_scheduling_ignored_during_execution;
        let required = required.iter().flatten();
        aims.extend(required.map(|term| of_term(Aim::Near, term)));
        let preferred = preferred.iter().flatten();
        aims.extend(preferred.map(|one| {
            let aim = Aim::Likes(i64::from(one.weight.max(0)));
            of_term(aim, &one.pod_affinity_term)
        }));
    }
    let apart = shuns(affinity, namespace, labels).into_iter();
    aims.extend(apart.map(|(key, whom)| (Aim::Apart, key, whom)));
    if let Some(apart) = affinity.and_then(|affinity| affinity.pod_anti_affinity.as_ref()) {
        let preferred = &apart.preferred_during_scheduling_ignored_during_execution;
        let preferred = preferred.iter().flatten();
        aims.extend(preferred.map(|one| {
            let aim = Aim::Likes(-i64::from(one.weight.max(0)));
            of_term(aim, &one.pod_affinity_term)
        }));
    }
    aims.extend(wishes.spread.iter().map(|spread| {
        let aim = if spread.when_unsatisfiable == "ScheduleAnyway" {
            Aim::Level
        } else {
            Aim::Even {
                skew: u32::try_from(spread.max_skew).unwrap_or(1).max(1),
                domains: spread
                    .min_domains
                    .and_then(|least| usize::try_from(least).ok())
                    .unwrap_or(1),
            }
        };
        let whom = Whom::of_spread(spread, namespace, labels);
        (aim, spread.topology_key.clone(), whom)
    }));
    aims
}

impl Census {
    /// An empty one. `places`: every place of a key that counts for the shape's spread.
    pub(super) fn new(wishes: &Wishes, mut places: impl FnMut(&str) -> BTreeSet<String>) -> Self {
        let tallies = aims(wishes).into_iter().map(|(aim, key, whom)| {
            let counts: BTreeMap<String, u32> = match aim {
                Aim::Near | Aim::Apart | Aim::Likes(_) => BTreeMap::new(),
                Aim::Even { .. } | Aim::Level => {
                    places(&key).into_iter().map(|place| (place, 0)).collect()
                }
            };
            let depths = match counts.len() {
                0 => BTreeMap::new(),
                many => BTreeMap::from([(0, many)]),
            };
            Tally {
                aim,
                own: whom.includes(&wishes.namespace, &wishes.labels),
                key,
                whom,
                counts,
                depths,
                all: 0,
            }
        });
        Self {
            tallies: tallies.collect(),
            avoided: BTreeMap::new(),
            namespace: wishes.namespace.clone(),
            labels: wishes.labels.clone(),
        }
    }

    /// Whether a shape has to know who else is where.
    pub(super) fn is_wanted(shape: &Shape) -> Option<&Wishes> {
        let wishes = shape.wishes.as_deref()?;
        let affinity = wishes.affinity.as_ref();
        let among = affinity.is_some_and(|affinity| {
            affinity.pod_affinity.is_some() || affinity.pod_anti_affinity.is_some()
        });
        (among || !wishes.spread.is_empty() || !wishes.labels.is_empty()).then_some(wishes)
    }

    /// How many places it keeps: what it costs in memory.
    pub(super) fn size(&self) -> usize {
        let tallies = self.tallies.iter().map(|tally| tally.counts.len());
        tallies.sum::<usize>() + self.avoided.values().map(BTreeMap::len).sum::<usize>()
    }

    /// Whether it counts such tasks.
    pub(super) fn minds(&self, of: &Company) -> bool {
        let mut tallies = self.tallies.iter();
        let mut shuns = of.shuns.iter();
        tallies.any(|tally| tally.whom.includes(&of.namespace, &of.labels))
            || of.namespace == self.namespace
                && shuns.any(|(_, whom)| whom.includes(&self.namespace, &self.labels))
    }

    /// So many such tasks are on the agent more than before, or fewer.
    pub(super) fn shift(&mut self, of: &Company, agent: &Agent, by: i32) {
        for tally in &mut self.tallies {
            if tally.whom.includes(&of.namespace, &of.labels)
                && let Some(place) = domain(agent, &tally.key)
            {
                tally.shift(place, by);
            }
        }
        // Otherwise one tenant could keep all others off every agent on which it has a task.
        if of.namespace != self.namespace {
            return;
        }
        for (key, whom) in &of.shuns {
            if whom.includes(&self.namespace, &self.labels)
                && let Some(place) = domain(agent, key)
            {
                let counts = self.avoided.entry(key.clone()).or_default();
                let count = counts.entry(place.to_owned()).or_default();
                *count = count.saturating_add_signed(by);
            }
        }
    }

    /// Whether a task of the shape may be on the agent.
    ///
    /// # Errors
    /// What those who are there have against it.
    pub(crate) fn admits(&self, agent: &Agent) -> Result<(), Bar> {
        for tally in &self.tallies {
            tally.admits(agent)?;
        }
        for (key, counts) in &self.avoided {
            let place = domain(agent, key);
            let place = place.filter(|place| counts.get(*place).is_some_and(|count| *count > 0));
            if let Some(place) = place {
                return Err(Bar::Avoided(key.clone(), place.to_owned()));
            }
        }
        Ok(())
    }

    /// How much those who are there speak against the agent; below zero: for it.
    pub(crate) fn dislike(&self, agent: &Agent) -> i64 {
        self.tallies.iter().map(|tally| tally.dislike(agent)).sum()
    }

    /// No agent has less against it.
    pub(crate) fn least_dislike(&self) -> i64 {
        let least = |tally: &Tally| match tally.aim {
            Aim::Likes(weight) => -weight.max(0),
            Aim::Near | Aim::Apart | Aim::Even { .. } | Aim::Level => 0,
        };
        self.tallies.iter().map(least).sum()
    }
}

impl Tally {
    fn shift(&mut self, place: &str, by: i32) {
        match self.aim {
            Aim::Near | Aim::Apart | Aim::Likes(_) => {
                let count = self.counts.entry(place.to_owned()).or_default();
                *count = count.saturating_add_signed(by);
                if *count == 0 {
                    self.counts.remove(place);
                }
            }
            Aim::Even { .. } | Aim::Level => {
                // Places where the task may not be do not count.
                let Some(count) = self.counts.get_mut(place) else {
                    return;
                };
                let before = *count;
                *count = before.saturating_add_signed(by);
                let after = *count;
                if let Some(places) = self.depths.get_mut(&before) {
                    *places -= 1;
                    if *places == 0 {
                        self.depths.remove(&before);
                    }
                }
                *self.depths.entry(after).or_default() += 1;
            }
        }
        self.all = self.all.saturating_add_signed(by);
    }

    fn count(&self, place: &str) -> u32 {
        self.counts.get(place).copied().unwrap_or_default()
    }

    /// How many are in the place that has fewest.
    fn fewest(&self) -> u32 {
        let fewest = self.depths.first_key_value();
        fewest.map(|(count, _)| *count).unwrap_or_default()
    }

    fn admits(&self, agent: &Agent) -> Result<(), Bar> {
        let place = domain(agent, &self.key);
        let nowhere = || Bar::Nowhere(self.key.clone());
        match self.aim {
            Aim::Near => {
                let place = place.ok_or_else(nowhere)?;
                // The first of those who want to be near each other may be anywhere.
                if self.count(place) > 0 || self.all == 0 && self.own {
                    return Ok(());
                }
                Err(Bar::Alone(self.key.clone(), place.to_owned()))
            }
            Aim::Apart => match place.filter(|place| self.count(place) > 0) {
                Some(place) => Err(Bar::Avoids(self.key.clone(), place.to_owned())),
                None => Ok(()),
            },
            Aim::Even { skew, domains } => {
                let place = place.ok_or_else(nowhere)?;
                let few = self.counts.len() < domains;
                let (count, fewest) = (self.count(place), if few { 0 } else { self.fewest() });
                if count + u32::from(self.own) <= fewest.saturating_add(skew) {
                    return Ok(());
                }
                Err(Bar::Uneven {
                    key: self.key.clone(),
                    value: place.to_owned(),
                    count,
                    fewest,
                    skew,
                })
            }
            Aim::Likes(_) | Aim::Level => Ok(()),
        }
    }

    fn dislike(&self, agent: &Agent) -> i64 {
        let count = domain(agent, &self.key).map_or(0, |place| self.count(place));
        match self.aim {
            Aim::Likes(weight) if weight > 0 => -weight * i64::from(count > 0),
            Aim::Likes(weight) => -weight * i64::from(count),
            Aim::Level => UNEVEN_WEIGHT * i64::from(count.saturating_sub(self.fewest())),
            Aim::Near | Aim::Apart | Aim::Even { .. } => 0,
        }
    }
}

/// `rack r1 has 3 of them, at most 1 more than the fewest (1) is allowed`.
impl fmt::Display for Bar {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Nowhere(key) => write!(f, "has no attribute {key}, by which tasks are placed"),
            Self::Alone(key, value) => {
                write!(f, "{key} {value} has none of the tasks that it wants near")
            }
            Self::Avoids(key, value) => {
                write!(f, "{key} {value} has a task that it keeps away from")
            }
            Self::Avoided(key, value) => {
                write!(f, "{key} {value} has a task that keeps away from it")
            }
            Self::Uneven {
                key,
                value,
                count,
                fewest,
                skew,
            } => write!(
                f,
                "{key} {value} has {count} of them, at most {skew} more than the fewest ({fewest}) is allowed"
            ),
        }
    }
}

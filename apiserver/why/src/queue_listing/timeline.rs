//! `AgentTimelines`: what occupies each agent, from when until when.
//!
//! The *caller* is the user who asks. Work that was listed with their permissions appears as named
//! *spans*. Other work is read with the server's permissions, and appears only as sums without
//! names. Without it, a full agent would look empty.

mod span;
mod sums;

use std::collections::{BTreeMap, BTreeSet};

use jiff::Timestamp;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use kube::ResourceExt;
use serde::{Deserialize, Serialize};
use stoa_manifests::kinds::{Agent, AgentAvailability, Offer, OfferPhase, Reservation, Task};
use stoa_manifests::resources::{ResourceList, Resources};

use self::span::{TimelineSpan, TimelineSpanType};
use self::sums::{TimelineSum, TimelineSums};
use super::QueueItem;
use super::items::scalars;

/// More lanes would not fit on a few screens.
const AGENTS_MAX: usize = 500;

/// The spans of one agent. More would be thinner than a pixel.
const AGENT_SPANS_MAX: usize = 128;

/// The spans of a response, about 1 MB. The agents get equal parts.
const SPANS_MAX: usize = 4_000;

/// The timelines of some agents.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct AgentTimelines {
    /// Those with planned runs, holds, reservations or maintenance first, and idle ones last.
    agents: Vec<AgentTimeline>,
    /// The number of further agents.
    omitted: usize,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct AgentTimeline {
    name: String,
    capacity: ResourceList,
    /// True if the agent is not ready, or is cordoned or draining.
    unschedulable: bool,
    state: AgentAvailability,
    /// What open offers hold. It is not a span, since nothing says for how long.
    offered: ResourceList,
    /// By type, and then by end.
    spans: Vec<TimelineSpan>,
    /// The number of further spans, and what they request.
    omitted: usize,
    omitted_sums: Vec<TimelineSum>,
    /// The work of the namespaces that were not listed.
    others: Vec<TimelineSum>,
}

/// What a timeline shows of the Agent itself.
#[derive(Debug, Default)]
struct TimelineAgent {
    capacity: Resources,
    state: AgentAvailability,
    offered: Resources,
}

/// The work on one agent, while it is collected.
#[derive(Debug, Default)]
struct TimelineWork {
    spans: Vec<TimelineSpan>,
    omitted: usize,
    omitted_sums: TimelineSums,
    others: TimelineSums,
}

impl TimelineWork {
    fn truncate(&mut self, count: usize, now: Timestamp) {
        for span in self.spans.split_off(count.min(self.spans.len())) {
            self.omitted += 1;
            self.omitted_sums.add(span, now);
        }
    }
}

/// Which agents are shown first if there are too many.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum TimelineRank {
    /// It has a planned run, a hold, a reservation or maintenance.
    Booked,
    /// It has only running tasks.
    Busy,
    Idle,
}

/// Collects spans, and keeps only those that are shown.
///
/// An agent's first span fixes its rank, so add in this order:
///
/// 1. Agents, pending tasks, reservations and holds.
/// 2. Running tasks.
/// 3. Idle agents, with [`Self::close_agents`].
/// 4. The work of other namespaces, which counts only on agents that are already shown.
#[derive(Debug)]
pub(crate) struct TimelineBuilder<'a> {
    now: Timestamp,
    /// What an agent's name must contain.
    search: &'a str,
    ranks: BTreeMap<String, TimelineRank>,
    shown: BTreeMap<(TimelineRank, String), TimelineWork>,
    agents: BTreeMap<String, TimelineAgent>,
    /// The namespaces in which the caller has listed these kinds.
    task_namespaces: BTreeSet<String>,
    reservation_namespaces: BTreeSet<String>,
}

impl<'a> TimelineBuilder<'a> {
    pub(crate) fn new(search: &'a str, now: Timestamp) -> Self {
        Self {
            now,
            search,
            ranks: BTreeMap::new(),
            shown: BTreeMap::new(),
            agents: BTreeMap::new(),
            task_namespaces: BTreeSet::new(),
            reservation_namespaces: BTreeSet::new(),
        }
    }

    pub(crate) fn add_agent(&mut self, agent: &Agent) {
        let name = agent.name_any();
        for window in &agent.spec.maintenance {
            if window.until.as_ref().is_none_or(|at| at.0 > self.now) {
                let span = TimelineSpan {
                    r#type: TimelineSpanType::Maintenance,
                    start: window.from.clone(),
                    end: window.until.clone(),
                    ..TimelineSpan::default()
                };
                self.add(&name, span);
            }
        }

        for reserved in &agent.spec.reserved {
            let span = TimelineSpan {
                r#type: TimelineSpanType::Reserved,
                request: scalars(&reserved.resources).to_list(),
                ..TimelineSpan::default()
            };
            self.add(&name, span);
        }

        let status = agent.status.as_ref();
        let known = TimelineAgent {
            capacity: status
                .map(|status| scalars(&status.allocatable))
                .unwrap_or_default(),
            state: AgentAvailability::of(agent),
            offered: Resources::default(),
        };
        self.agents.insert(name, known);
    }

    /// Counts an offer of any namespace. Call it after adding the agents.
    pub(crate) fn add_offer(&mut self, offer: &Offer) {
        let status = offer.status.as_ref();
        let is_open = status.is_none_or(|status| status.phase == OfferPhase::Open);
        // Revocable CPUs are those that tasks have requested already.
        if is_open
            && !offer.spec.revocable
            && let Some(agent) = self.agents.get_mut(&offer.spec.agent)
        {
            agent.offered = agent
                .offered
                .saturating_add(&scalars(&offer.spec.resources));
        }
    }

    pub(crate) fn add_reservation(&mut self, reservation: &Reservation) {
        self.reservation_namespaces.extend(reservation.namespace());
        for (agent, span) in TimelineSpan::of_reservation(reservation) {
            self.add(agent, span);
        }
    }

    /// Adds the capacity that is held for an item until it starts.
    pub(crate) fn add_hold(&mut self, item: &QueueItem) {
        // The status does not say which part of a gang's request is held on which agent.
        let request = (item.count == 1).then_some(&item.request);
        for agent in &item.held_agents {
            let span = TimelineSpan {
                r#type: TimelineSpanType::Held,
                namespace: item.namespace.clone(),
                kind: item.kind.clone(),
                name: item.name.clone(),
                request: request.cloned().unwrap_or_default(),
                start: Some(Time(self.now)),
                end: item.expected_start.clone(),
                ..TimelineSpan::default()
            };
            self.add(agent, span);
        }
    }

    pub(crate) fn add_task(&mut self, task: &Task) {
        self.task_namespaces.extend(task.namespace());
        if let Some((agent, span)) = TimelineSpan::of_task(task, self.now) {
            self.add(agent, span);
        }
    }

    /// Adds the idle agents, and returns the names of all that are shown.
    pub(crate) fn close_agents(&mut self) -> Vec<String> {
        for agent in Vec::from_iter(self.agents.keys().cloned()) {
            self.timeline(&agent, TimelineRank::Idle);
        }
        self.shown.keys().map(|(_, name)| name.clone()).collect()
    }

    pub(crate) fn has_agent(&self, name: &str) -> bool {
        self.agents.contains_key(name)
    }

    /// Counts a task that the caller has not listed.
    pub(crate) fn add_other_task(&mut self, task: &Task) {
        if let Some((agent, span)) = TimelineSpan::of_task(task, self.now)
            && !self.task_namespaces.contains(&span.namespace)
        {
            self.add_other(agent, span);
        }
    }

    /// Counts a reservation that the caller has not listed.
    pub(crate) fn add_other_reservation(&mut self, reservation: &Reservation) {
        for (agent, span) in TimelineSpan::of_reservation(reservation) {
            if !self.reservation_namespaces.contains(&span.namespace) {
                self.add_other(agent, span);
            }
        }
    }

    /// Adds no timeline, because the caller may not know the agent's name.
    fn add_other(&mut self, agent: &str, span: TimelineSpan) {
        if let Some(rank) = self.ranks.get(agent)
            && let Some(work) = self.shown.get_mut(&(*rank, agent.to_owned()))
        {
            work.others.add(span, self.now);
        }
    }

    fn add(&mut self, agent: &str, span: TimelineSpan) {
        let rank = if span.r#type == TimelineSpanType::Running {
            TimelineRank::Busy
        } else {
            TimelineRank::Booked
        };
        let now = self.now;
        let Some(timeline) = self.timeline(agent, rank) else {
            return;
        };

        let key = |span: &TimelineSpan| {
            (
                span.r#type,
                span.end.as_ref().map_or(Timestamp::MAX, |at| at.0),
            )
        };
        let index = timeline
            .spans
            .partition_point(|other| key(other) <= key(&span));
        timeline.spans.insert(index, span);
        timeline.truncate(AGENT_SPANS_MAX, now);
    }

    /// Returns the agent's timeline if it is shown. An agent keeps the rank with which it came first,
    /// so one that was dropped never returns with a part of its spans.
    fn timeline(&mut self, agent: &str, rank: TimelineRank) -> Option<&mut TimelineWork> {
        if !agent.contains(self.search) {
            return None;
        }
        let rank = *self.ranks.entry(agent.to_owned()).or_insert(rank);
        let key = (rank, agent.to_owned());
        self.shown.entry(key.clone()).or_default();
        if self.shown.len() > AGENTS_MAX {
            self.shown.pop_last();
        }
        self.shown.get_mut(&key)
    }

    pub(crate) fn finish(mut self) -> AgentTimelines {
        let omitted = self.ranks.len() - self.shown.len();
        let spans_max = SPANS_MAX / self.shown.len().max(1);
        let agents = self.shown.into_iter().map(|((_, name), mut work)| {
            let agent = self.agents.remove(&name).unwrap_or_default();
            work.truncate(spans_max, self.now);
            AgentTimeline {
                name,
                capacity: agent.capacity.to_list(),
                unschedulable: agent.state != AgentAvailability::Ready,
                state: agent.state,
                offered: agent.offered.to_list(),
                spans: work.spans,
                omitted: work.omitted,
                omitted_sums: work.omitted_sums.finish(&agent.capacity),
                others: work.others.finish(&agent.capacity),
            }
        });
        AgentTimelines {
            agents: agents.collect(),
            omitted,
        }
    }
}

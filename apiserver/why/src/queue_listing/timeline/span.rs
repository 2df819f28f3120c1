//! `TimelineSpan`: what one object occupies on an agent, from when until when.

use std::collections::BTreeSet;

use jiff::Timestamp;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use kube::ResourceExt;
use serde::{Deserialize, Serialize};
use stoa_manifests::duration::Span;
use stoa_manifests::kinds::{Reservation, Task, TaskStatus};
use stoa_manifests::resources::ResourceList;

use crate::queue_listing::items::{scalars, still_expected};

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) enum TimelineSpanType {
    #[default]
    Maintenance,
    Reserved,
    /// A reservation that has not started.
    Planned,
    Held,
    /// A run that the forecast has planned.
    Expected,
    Running,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(super) struct TimelineSpan {
    pub(super) r#type: TimelineSpanType,
    /// As in a `QueueItem`. All three are empty for what the agent's own spec sets.
    pub(super) namespace: String,
    pub(super) kind: String,
    pub(super) name: String,
    pub(super) request: ResourceList,
    /// True for a task whose request is a part of a reservation's.
    pub(super) in_reservation: bool,
    /// Unset if it has started at an unknown time.
    pub(super) start: Option<Time>,
    /// Unset if nothing declares it.
    pub(super) end: Option<Time>,
    /// When a task is stopped at the latest.
    pub(super) limit: Option<Time>,
    /// For a task in held capacity: when other work is expected to need that.
    pub(super) backfill_until: Option<Time>,
}

impl TimelineSpan {
    /// Returns a span for each agent of a reservation.
    pub(super) fn of_reservation(reservation: &Reservation) -> Vec<(&str, Self)> {
        let Some(status) = &reservation.status else {
            return Vec::new();
        };
        let span = |r#type| Self {
            r#type,
            namespace: reservation.namespace().unwrap_or_default(),
            kind: "reservation".to_owned(),
            name: reservation.name_any(),
            request: scalars(&reservation.spec.resources).to_list(),
            start: reservation.spec.starts_at.clone(),
            end: reservation.ends_at().cloned(),
            ..Self::default()
        };
        let bound: BTreeSet<&str> = status.agents.iter().map(String::as_str).collect();
        let reserved = bound
            .iter()
            .map(|agent| (*agent, span(TimelineSpanType::Reserved)));
        let planned = status
            .planned
            .iter()
            .map(|agent| agent.name.as_str())
            .filter(|name| !bound.contains(name))
            .map(|name| (name, span(TimelineSpanType::Planned)));
        reserved.chain(planned).collect()
    }

    /// Returns the agent and the span of a task's current or planned run.
    pub(super) fn of_task(task: &Task, now: Timestamp) -> Option<(&str, Self)> {
        let status = task.status.as_ref()?;
        let (agent, times) = if status.state.is_active() {
            (
                task.spec.agent.as_deref()?,
                Self::running(task, status, now),
            )
        } else {
            Self::expected(status, now)?
        };
        let kind = if task.spec.pod.is_some() {
            "pod"
        } else {
            "task"
        };
        let span = Self {
            namespace: task.namespace().unwrap_or_default(),
            kind: kind.to_owned(),
            name: task.name_any(),
            request: scalars(&task.spec.resources).to_list(),
            ..times
        };
        Some((agent, span))
    }

    fn running(task: &Task, status: &TaskStatus, now: Timestamp) -> Self {
        let spec = &task.spec;
        let started = status.started_at.as_ref().or(status.bound_at.as_ref());
        let start = started.map(|at| at.0);
        let after = |length: Span| start?.checked_add(length.as_duration()).ok();
        let limits = spec.own_time_limit().into_iter();
        let limit = limits.chain(task.run_time_limit()).min().and_then(after);
        let expected = if spec.is_service() {
            None
        } else {
            spec.expected_duration
        };

        let expected = expected
            .and_then(after)
            .and_then(|at| still_expected(at, now));
        let run = status.process.as_ref();
        Self {
            r#type: TimelineSpanType::Running,
            start: start.map(Time),
            end: expected.into_iter().chain(limit).min().map(Time),
            limit: limit.map(Time),
            in_reservation: spec.reservation.is_some()
                || run.is_some_and(|run| !run.reserved.is_empty()),
            backfill_until: run.and_then(|run| Some(Time(run.backfill_until.as_ref()?.0))),
            ..Self::default()
        }
    }

    fn expected(status: &TaskStatus, now: Timestamp) -> Option<(&str, Self)> {
        let waiting = status.waiting.as_ref()?;
        let planned = waiting.planned.as_ref()?;
        let start: Timestamp = waiting.earliest_start.as_ref()?.parse().ok()?;
        let start = still_expected(start, now)?;
        let end = planned.end.as_ref().and_then(|text| text.parse().ok());
        let span = Self {
            r#type: TimelineSpanType::Expected,
            start: Some(Time(start)),
            end: end.map(Time),
            ..Self::default()
        };
        (!status.state.is_terminal()).then_some((planned.agent.as_str(), span))
    }
}

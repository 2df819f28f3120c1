//! `TimelineSum`: the requests of spans that are not listed by name. It has no field for a name, so
//! it can describe the work of other tenants.

use std::collections::BTreeMap;

use jiff::Timestamp;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use serde::{Deserialize, Serialize};
use stoa_manifests::resources::{ResourceList, Resources};

use super::span::{TimelineSpan, TimelineSpanType};
use crate::queue_listing::items::scalars;

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct TimelineSum {
    #[serde(flatten)]
    period: TimelinePeriod,
    request: ResourceList,
}

/// What the spans of one sum have in common.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct TimelinePeriod {
    r#type: TimelineSpanType,
    in_reservation: bool,
    /// Unset once they have started.
    start: Option<Time>,
    end: Option<Time>,
}

/// Adds up the spans of one agent.
#[derive(Debug, Default)]
pub(super) struct TimelineSums(BTreeMap<TimelinePeriod, Resources>);

impl TimelineSums {
    pub(super) fn add(&mut self, span: TimelineSpan, now: Timestamp) {
        let whole_seconds = |at: Time| Timestamp::from_second(at.0.as_second()).map_or(at, Time);
        let period = TimelinePeriod {
            r#type: span.r#type,
            in_reservation: span.in_reservation,
            start: span.start.filter(|at| at.0 > now),
            end: span.end.map(whole_seconds),
        };
        let sum = self.0.entry(period).or_default();
        *sum = sum.saturating_add(&scalars(&span.request));
    }

    /// Keeps only the agent's resources, since a tenant chooses the names in a request.
    pub(super) fn finish(self, capacity: &Resources) -> Vec<TimelineSum> {
        let sums = self.0.into_iter().map(|(period, sum)| {
            let known = capacity.scalars().map(|(name, _)| (name, sum.get(name)));
            let request = Resources::new(known).to_list();
            TimelineSum { period, request }
        });
        sums.collect()
    }
}

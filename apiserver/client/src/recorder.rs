//! `EventRecorder`: turns what a component reports into core/v1 Events. It names them, counts their
//! repetitions and limits their rate. Components differ only in their [`EventPolicy`].

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Event, EventSource, ObjectReference};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{ObjectMeta, Time};
use sha2::{Digest, Sha256};
use stoa_manifests::bundle::{TransactionOperation, TransactionTarget, TransactionVerb};

use crate::rate_limit::{TokenBucket, TokenRate};

/// Most Events, and most rate limits, that a recorder remembers.
const REMEMBERED_MAX: usize = 8_192;

/// The longest part of an object's name that leaves space for the suffix in an Event's name.
const NAME_BYTES_MAX: usize = 200;

/// Something that happened to an object.
#[derive(Clone, Debug, PartialEq)]
pub struct EventReport {
    /// The object.
    pub about: ObjectReference,
    /// Whether the type is `Warning` instead of `Normal`.
    pub is_warning: bool,
    /// One CamelCase word.
    pub reason: &'static str,
    /// The text for people.
    pub message: String,
}

/// What reports about one object must have in common to be counted or limited together.
#[derive(Clone, Copy, Debug)]
pub enum EventGrouping {
    /// Their type.
    Type,
    /// Their reason.
    Reason,
    /// Their reason, their message and the container that they concern.
    Message,
}

/// How a component records Events.
#[derive(Clone, Copy, Debug, Default)]
pub struct EventPolicy {
    /// Makes names unique to this recorder, and ascending. Without it, a name depends only on the
    /// report, so all recorders share one Event.
    pub instance: Option<u64>,
    /// The reports that are counted in one Event. Without it, every count is 1.
    pub merged_by: Option<EventGrouping>,
    /// The limit of each group of reports about one object.
    pub object_limit: Option<(EventGrouping, TokenRate)>,
    /// The limit of all Normal Events together, and that of all Warnings.
    pub total_limit: Option<TokenRate>,
}

/// The recent Events and the rate limits of one component. Both are keyed by the hash of a group.
#[derive(Debug, Default)]
pub struct EventRecorder {
    policy: EventPolicy,
    series: BTreeMap<u64, EventSeries>,
    /// The keys of `series`, oldest first.
    order: VecDeque<u64>,
    sequence: u64,
    object_tokens: BTreeMap<u64, TokenBucket>,
    total_tokens: [TokenBucket; 2],
}

#[derive(Clone, Copy, Debug)]
struct EventSeries {
    sequence: u64,
    first: Timestamp,
    count: i32,
}

impl EventRecorder {
    /// Creates a recorder.
    #[must_use]
    pub fn new(policy: EventPolicy) -> Self {
        Self {
            policy,
            ..Self::default()
        }
    }

    /// Returns the Event to store, or `None` beyond a rate limit. A repetition has the name of the
    /// first Event and a higher count, which includes the repetitions beyond the limit.
    pub fn record(
        &mut self,
        report: EventReport,
        source: EventSource,
        now: Timestamp,
    ) -> Option<Event> {
        let key = self.policy.merged_by.map(|grouping| report.group(grouping));
        let known = key.and_then(|key| self.series.get_mut(&key)).map(|series| {
            series.count = series.count.saturating_add(1);
            *series
        });
        if !self.take_tokens(&report, now.as_millisecond().unsigned_abs()) {
            return None;
        }
        let series = known.unwrap_or_else(|| self.start_series(key, now));
        let object = report.about.name.as_deref().unwrap_or_default();
        let prefix =
            object[..object.floor_char_boundary(NAME_BYTES_MAX)].trim_end_matches(['.', '-']);
        let name = match self.policy.instance {
            Some(instance) => format!("{prefix}.{instance:x}{:05x}", series.sequence),
            None => format!("{prefix}.{:016x}", report.group(EventGrouping::Message)),
        };
        Some(Event {
            count: Some(series.count),
            first_timestamp: Some(Time(series.first)),
            ..report.into_event(name, source, now)
        })
    }

    /// Makes the next report with this object and reason a new Event, if Events are merged by reason.
    pub fn forget(&mut self, uid: &str, reason: &str) {
        self.series.remove(&hash(&[uid, reason]));
    }

    /// Lifts the limit of a group, if it has one.
    pub(crate) fn reset_limit(&mut self, group: u64) {
        self.object_tokens.remove(&group);
    }

    fn take_tokens(&mut self, report: &EventReport, now_ms: u64) -> bool {
        let now = Duration::from_millis(now_ms);
        if self.object_tokens.len() > REMEMBERED_MAX {
            self.object_tokens.clear();
        }
        let object_has_token = self.policy.object_limit.is_none_or(|(grouping, rate)| {
            let tokens = self.object_tokens.entry(report.group(grouping));
            tokens.or_default().take(rate, now).is_ok()
        });
        let total = &mut self.total_tokens[usize::from(report.is_warning)];
        object_has_token
            && (self.policy.total_limit).is_none_or(|rate| total.take(rate, now).is_ok())
    }

    fn start_series(&mut self, key: Option<u64>, now: Timestamp) -> EventSeries {
        self.sequence += 1;
        let series = EventSeries {
            sequence: self.sequence,
            first: now,
            count: 1,
        };
        if self.order.len() >= REMEMBERED_MAX
            && let Some(oldest) = self.order.pop_front()
        {
            self.series.remove(&oldest);
        }
        if let Some(key) = key {
            self.order.push_back(key);
            self.series.insert(key, series);
        }
        series
    }
}

impl EventReport {
    /// Returns an Event with this name and a count of 1. As in Kubernetes, an Event about a
    /// cluster-scoped object is in the namespace `default`.
    #[must_use]
    pub fn into_event(self, name: String, source: EventSource, now: Timestamp) -> Event {
        let namespace = self.about.namespace.as_deref().unwrap_or("default");
        Event {
            metadata: ObjectMeta {
                name: Some(name),
                namespace: Some(namespace.to_owned()),
                ..ObjectMeta::default()
            },
            type_: Some(self.event_type().to_owned()),
            involved_object: self.about,
            reason: Some(self.reason.to_owned()),
            message: Some(self.message),
            count: Some(1),
            first_timestamp: Some(Time(now)),
            last_timestamp: Some(Time(now)),
            reporting_component: source.component.clone(),
            reporting_instance: source.host.clone(),
            source: Some(source),
            ..Event::default()
        }
    }

    pub(crate) fn group(&self, grouping: EventGrouping) -> u64 {
        let uid = self.about.uid.as_deref().unwrap_or_default();
        let part = self.about.field_path.as_deref().unwrap_or_default();
        match grouping {
            EventGrouping::Type => hash(&[uid, self.event_type()]),
            EventGrouping::Reason => hash(&[uid, self.reason]),
            EventGrouping::Message => hash(&[uid, self.reason, part, &self.message]),
        }
    }

    const fn event_type(&self) -> &'static str {
        if self.is_warning { "Warning" } else { "Normal" }
    }
}

/// Returns the reference to an object. The namespace of a cluster-scoped object is empty.
#[must_use]
pub fn object_reference(
    (api_version, kind): (&str, &str),
    (namespace, name): (&str, &str),
    uid: &str,
) -> ObjectReference {
    ObjectReference {
        api_version: Some(api_version.to_owned()),
        kind: Some(kind.to_owned()),
        namespace: (!namespace.is_empty()).then(|| namespace.to_owned()),
        name: Some(name.to_owned()),
        uid: Some(uid.to_owned()),
        ..ObjectReference::default()
    }
}

/// Returns the source of a component's Events. Only an agent names its host.
#[must_use]
pub fn event_source(component: &str, host: Option<&str>) -> EventSource {
    EventSource {
        component: Some(component.to_owned()),
        host: host.map(str::to_owned),
    }
}

/// Returns the operation that writes an Event in a transaction.
#[must_use]
pub fn event_operation(verb: TransactionVerb, event: &Event) -> TransactionOperation {
    TransactionOperation {
        target: TransactionTarget {
            api_version: "v1".to_owned(),
            resource: "events".to_owned(),
            namespace: event.metadata.namespace.clone(),
            name: event.metadata.name.clone().unwrap_or_default(),
        },
        subresource: None,
        verb,
        body: serde_json::json!(event),
    }
}

/// The hash is the same in every build, because agents must agree on the names of shared Events.
fn hash(parts: &[&str]) -> u64 {
    let digest = Sha256::digest(parts.join("\0"));
    u64::from_be_bytes(std::array::from_fn(|index| digest[index]))
}

#[cfg(test)]
mod tests {
    use super::*;

    const RATE: TokenRate = TokenRate {
        burst: 2,
        interval: Duration::from_secs(1),
    };

    /// Returns the name and the count of the Event.
    fn record(
        recorder: &mut EventRecorder,
        object: &str,
        reason: &'static str,
        ms: i64,
    ) -> Option<(String, i32)> {
        let report = EventReport {
            about: object_reference(("v1", "Pod"), ("n", object), object),
            is_warning: reason != "Started",
            reason,
            message: String::new(),
        };
        let now = Timestamp::from_millisecond(ms).unwrap();
        let event = recorder.record(report, EventSource::default(), now)?;
        event.metadata.name.zip(event.count)
    }

    #[test]
    fn repetitions_are_counted_and_limited_apart_from_other_types_and_objects() {
        let mut recorder = EventRecorder::new(EventPolicy {
            instance: Some(7),
            merged_by: Some(EventGrouping::Message),
            object_limit: Some((EventGrouping::Type, RATE)),
            total_limit: None,
        });
        for (object, reason, ms, wanted) in [
            ("a", "Unhealthy", 0, Some(("a.700001", 1))),
            ("a", "Unhealthy", 0, Some(("a.700001", 2))),
            ("a", "Unhealthy", 999, None),
            ("a", "BackOff", 999, None),
            ("a", "Started", 999, Some(("a.700002", 1))),
            ("b", "Unhealthy", 999, Some(("b.700003", 1))),
            ("a", "Unhealthy", 1_000, Some(("a.700001", 4))),
        ] {
            let wanted = wanted.map(|(name, count)| (name.to_owned(), count));
            assert_eq!(record(&mut recorder, object, reason, ms), wanted);
        }
    }

    #[test]
    fn normal_events_do_not_use_up_the_total_limit_of_warnings() {
        let mut recorder = EventRecorder::new(EventPolicy {
            total_limit: Some(RATE),
            ..EventPolicy::default()
        });
        let started =
            ["a", "b", "c"].map(|name| record(&mut recorder, name, "Started", 0).is_some());
        assert_eq!(started, [true, true, false]);
        assert!(record(&mut recorder, "c", "Failed", 0).is_some());
    }

    #[test]
    fn recorders_without_an_instance_agree_on_a_valid_name() {
        let object = "x-".repeat(126) + "x";
        let name = |reason, ms| {
            record(&mut EventRecorder::default(), &object, reason, ms)
                .unwrap()
                .0
        };
        let first = name("Failed", 0);
        assert!(first.len() <= 253 && !first.contains("-."), "{first}");
        assert_eq!(first, name("Failed", 5));
        assert_ne!(first, name("BackOff", 0));
    }
}

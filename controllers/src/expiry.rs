//! Event retention: deletes core/v1 Events that were last seen over an hour ago, as Kubernetes
//! does. If there are too many Events, it also deletes the oldest ones, because the store keeps all
//! Events in memory.

use k8s_openapi::api::core::v1::Event;
use stoa_manifests::bundle::TransactionOperation;

use crate::model::ObjectKey;
use crate::txn;

/// How long an event is kept.
pub(crate) const EVENT_TTL_MS: i64 = 3_600_000;

/// How far in the future an Event may be dated: a day, for local time that was mistaken for UTC.
const FUTURE_MAX_MS: i64 = 24 * 3_600_000;

/// Maximum number of Events to keep, about 20 MB.
const COUNT_MAX: usize = 20_000;

/// The fields that determine when an Event expires. Sorts oldest first.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct EventAge {
    /// When the Event was last seen, in Unix milliseconds.
    pub seen_ms: i64,
    /// Namespace and name of the Event.
    pub key: ObjectKey,
    /// The Event's uid.
    pub uid: String,
    /// The resourceVersion, used as a delete precondition: an Event that recurred in the meantime
    /// is kept.
    pub version: u64,
}

impl EventAge {
    /// Extracts the fields from an Event written by any client.
    #[must_use]
    pub fn from_event(event: &Event) -> Self {
        let meta = &event.metadata;
        let series = event
            .series
            .as_ref()
            .and_then(|s| s.last_observed_time.as_ref());
        let times = [
            event.last_timestamp.as_ref().map(|t| t.0),
            event.event_time.as_ref().map(|t| t.0),
            meta.creation_timestamp.as_ref().map(|t| t.0),
            series.map(|t| t.0),
        ];
        let last = times.into_iter().flatten().max();
        let text = |text: &Option<String>| text.clone().unwrap_or_default();
        Self {
            seen_ms: last.map_or(0, jiff::Timestamp::as_millisecond),
            key: ObjectKey::new(&text(&meta.namespace), &text(&meta.name)),
            uid: text(&meta.uid),
            version: text(&meta.resource_version).parse().unwrap_or(0),
        }
    }
}

/// Returns delete operations for the expired Events, oldest first.
#[must_use]
pub fn delete_expired(mut events: Vec<EventAge>, now_ms: u64) -> Vec<TransactionOperation> {
    let now_ms = i64::try_from(now_ms).unwrap_or(i64::MAX);
    // An Event from a clock that was far ahead would stay for years.
    for event in &mut events {
        if event.seen_ms.saturating_sub(now_ms) > FUTURE_MAX_MS {
            event.seen_ms = 0;
        }
    }
    events.sort();
    let old = events.partition_point(|event| event.seen_ms < now_ms - EVENT_TTL_MS);
    let count = old.max(events.len().saturating_sub(COUNT_MAX));
    let due = events.iter().take(count);
    due.map(|event| {
        let target = txn::core_target("events", &event.key);
        txn::delete_target(target, &event.uid, Some(event.version))
    })
    .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn event_age(name: usize, seen_ms: i64) -> EventAge {
        EventAge {
            seen_ms,
            key: ObjectKey::new("default", &name.to_string()),
            uid: "u".to_owned(),
            version: 1,
        }
    }

    #[test]
    fn deletes_expired_events_and_the_oldest_over_the_limit() {
        let now_ms = 10_000_000;
        let some = vec![
            event_age(1, 9_000_000),
            event_age(2, 6_399_999),
            event_age(3, 6_400_000),
            event_age(4, 999_000_000),
        ];
        let gone = delete_expired(some, now_ms);
        let names: Vec<&str> = gone.iter().map(|o| o.target.name.as_str()).collect();
        assert_eq!(names, ["4", "2"]);
        let many = (0..COUNT_MAX + 2)
            .map(|n| event_age(n, 9_000_000 - n as i64))
            .collect();
        let gone = delete_expired(many, now_ms);
        assert_eq!(gone[0].target.name, (COUNT_MAX + 1).to_string());
        assert_eq!(gone.len(), 2);
    }
}

//! `EventRecorder`: writes core/v1 Events in rate-limited batches, off the hot path. When thousands
//! of tasks run per second, most of their Events are only counted. The counts are reported in one
//! summary Event on the tasks' framework.

use std::collections::{BTreeMap, VecDeque};

use manifests::bundle::{TransactionOperation, TransactionVerb};
use serde_json::{Value, json};

use crate::effect::{EventRecord, QueuedWrite, WriteLane, WriteTag};
use crate::model::ObjectKey;
use crate::object_cache::ObjectCache;
use crate::operation::WriteOperation;
use crate::ops;

/// Token bucket size: enough for the full lifecycle of a few dozen tasks.
const BURST: u64 = 300;

/// Sustained rate of Events per second. The store keeps each Event for an hour.
const PER_SECOND: u64 = 20;

/// Number of tokens in the bucket that only warnings may use, so that normal Events cannot crowd
/// out warnings.
const WARNING_RESERVE: u64 = 60;

/// Minimum interval between batches.
const BATCH_INTERVAL_MS: u64 = 250;

/// The reason of a summary Event.
const SUMMARY_REASON: &str = "ManyTasks";

/// Minimum interval between summary Events.
const SUMMARY_INTERVAL_MS: u64 = 10_000;

/// Number of recent Events remembered. A new Event with the same object and reason as a remembered
/// Event increments that Event's count.
const RECENT_MAX: usize = 2_048;

/// Maximum number of characters of the object's name in an Event name. The rest of the
/// 253-character name limit is left for a unique suffix.
const NAME_MAX: usize = 200;

/// The uid of the involved object, and the Event's reason. Events with the same key are merged into
/// one Event with a count.
type EventDedupKey = (String, &'static str);

/// Queues, rate-limits and deduplicates Events.
#[derive(Debug)]
pub(crate) struct EventRecorder {
    run: u64,
    sequence: u64,
    /// Available tokens, in thousandths of an Event.
    tokens: u64,
    refilled_ms: u64,
    waiting: Vec<EventRecord>,
    /// Counts of rate-limited Events, by framework and reason.
    suppressed: BTreeMap<ObjectKey, BTreeMap<&'static str, u64>>,
    recent: BTreeMap<EventDedupKey, (String, u64)>,
    order: VecDeque<EventDedupKey>,
    in_flight: usize,
    next_ms: u64,
    next_summary_ms: u64,
}

impl EventRecorder {
    /// Creates a recorder. The controller run's id becomes part of Event names.
    #[must_use]
    pub(crate) fn new(run: u64) -> Self {
        Self {
            run,
            sequence: 0,
            tokens: BURST * 1_000,
            refilled_ms: 0,
            waiting: Vec::new(),
            suppressed: BTreeMap::new(),
            recent: BTreeMap::new(),
            order: VecDeque::new(),
            in_flight: 0,
            next_ms: 0,
            next_summary_ms: 0,
        }
    }

    /// Queues an Event, or only counts it if the rate limit is exceeded.
    pub(crate) fn record(&mut self, record: EventRecord, now_ms: u64) {
        let gained = now_ms
            .saturating_sub(self.refilled_ms)
            .saturating_mul(PER_SECOND);
        self.tokens = self.tokens.saturating_add(gained).min(BURST * 1_000);
        self.refilled_ms = now_ms;
        let min = if record.warning {
            1
        } else {
            WARNING_RESERVE + 1
        } * 1_000;
        if self.tokens >= min && self.waiting.len() < BURST as usize {
            self.tokens -= 1_000;
            self.waiting.push(record);
        } else if let Some(framework) = record.framework {
            let sums = self.suppressed.entry(framework).or_default();
            *sums.entry(record.reason).or_default() += 1;
        } else if record.warning {
            let (kind, name) = (record.kind, record.name);
            tracing::warn!(
                kind,
                name,
                record.message,
                "too many events; this one is only logged"
            );
        }
    }

    /// Returns the time of the next batch. Returns `None` while a batch is in flight, because its
    /// response wakes the controller core.
    #[must_use]
    pub(crate) fn next_ms(&self) -> Option<u64> {
        let batch = (!self.waiting.is_empty()).then_some(self.next_ms);
        let sums = (!self.suppressed.is_empty()).then_some(self.next_ms.max(self.next_summary_ms));
        [batch, sums]
            .into_iter()
            .flatten()
            .min()
            .filter(|_| self.in_flight == 0)
    }

    /// Returns the Event writes that are due.
    pub(crate) fn flush(&mut self, cache: &ObjectCache, now_ms: u64) -> Vec<QueuedWrite> {
        if self.in_flight > 0 || now_ms < self.next_ms {
            return Vec::new();
        }
        let mut records = std::mem::take(&mut self.waiting);
        if now_ms >= self.next_summary_ms && !self.suppressed.is_empty() {
            self.next_summary_ms = now_ms + SUMMARY_INTERVAL_MS;
            let sums = std::mem::take(&mut self.suppressed);
            records.extend(
                sums.iter()
                    .filter_map(|(key, sums)| summary_event(cache, key, sums)),
            );
        }
        if !records.is_empty() {
            self.next_ms = now_ms + BATCH_INTERVAL_MS;
        }
        self.in_flight = records.len();
        records
            .into_iter()
            .map(|record| self.write(&record, now_ms))
            .collect()
    }

    /// Handles the result of an Event write. A failure may mean that the stored Event has expired,
    /// so the next occurrence creates a new Event instead of patching the old one.
    pub(crate) fn on_write_result(&mut self, uid: &str, reason: &'static str, succeeded: bool) {
        self.in_flight = self.in_flight.saturating_sub(1);
        if !succeeded {
            self.recent.remove(&(uid.to_owned(), reason));
        }
    }

    fn write(&mut self, record: &EventRecord, now_ms: u64) -> QueuedWrite {
        let key = (record.uid.clone(), record.reason);
        let now = ops::format_time(now_ms);
        let (verb, name, body) = if let Some((name, count)) = self.recent.get_mut(&key) {
            *count += 1;
            let body = json!({ "count": count, "lastTimestamp": now, "message": record.message });
            (TransactionVerb::Patch, name.clone(), body)
        } else {
            let name = self.event_name(&record.name);
            // Summary Events are never merged, because each summary counts different tasks.
            if record.reason != SUMMARY_REASON {
                self.remember(key.clone(), name.clone());
            }
            let body = event(record, &name, &now);
            (TransactionVerb::Create, name, body)
        };
        let target = ops::core_target("events", &ObjectKey::new(namespace(record), &name));
        let operation = TransactionOperation {
            target,
            subresource: None,
            verb,
            body,
        };
        QueuedWrite {
            tag: WriteTag::Event(key.0, key.1),
            lane: WriteLane::Events,
            operations: vec![WriteOperation::Json(operation)],
        }
    }

    fn remember(&mut self, key: EventDedupKey, name: String) {
        if self.order.len() >= RECENT_MAX
            && let Some(oldest) = self.order.pop_front()
        {
            self.recent.remove(&oldest);
        }
        self.order.push_back(key.clone());
        self.recent.insert(key, (name, 1));
    }

    fn event_name(&mut self, object_name: &str) -> String {
        self.sequence += 1;
        let short = object_name
            .char_indices()
            .nth(NAME_MAX)
            .map_or(object_name, |(at, _)| &object_name[..at]);
        let short = short.trim_end_matches(['.', '-']);
        format!("{short}.{:x}{:05x}", self.run, self.sequence)
    }
}

/// Events about cluster-scoped objects live in `default`, as in Kubernetes.
fn namespace(record: &EventRecord) -> &str {
    if record.namespace.is_empty() {
        "default"
    } else {
        &record.namespace
    }
}

/// Builds the summary Event for a framework's rate-limited Events, or `None` if the framework is
/// gone.
fn summary_event(
    cache: &ObjectCache,
    key: &ObjectKey,
    sums: &BTreeMap<&'static str, u64>,
) -> Option<EventRecord> {
    let framework = cache.frameworks.get(key)?;
    let each: Vec<String> = sums
        .iter()
        .map(|(reason, n)| format!("{n} {reason}"))
        .collect();
    Some(EventRecord {
        kind: "Framework",
        namespace: key.namespace.to_string(),
        name: key.name.to_string(),
        uid: framework.meta.uid.clone(),
        framework: None,
        warning: false,
        reason: SUMMARY_REASON,
        message: format!(
            "further task events, aggregated by reason: {}",
            each.join(", ")
        ),
    })
}

fn event(record: &EventRecord, name: &str, now: &str) -> Value {
    let mut involved = json!({
        "apiVersion": if matches!(record.kind, "Pod" | "PersistentVolumeClaim") { "v1" } else { manifests::kinds::API_VERSION },
        "kind": record.kind,
        "name": record.name,
        "uid": record.uid,
    });
    if !record.namespace.is_empty() {
        involved["namespace"] = record.namespace.as_str().into();
    }
    json!({
        "apiVersion": "v1",
        "kind": "Event",
        "metadata": { "name": name, "namespace": namespace(record) },
        "involvedObject": involved,
        "reason": record.reason,
        "message": record.message,
        "type": if record.warning { "Warning" } else { "Normal" },
        "source": { "component": "stoa-controllers" },
        "count": 1,
        "firstTimestamp": now,
        "lastTimestamp": now,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn record(task: &str, reason: &'static str, warning: bool) -> EventRecord {
        EventRecord {
            kind: "Task",
            namespace: "default".to_owned(),
            name: task.to_owned(),
            uid: format!("uid-{task}"),
            framework: Some(ObjectKey::new("default", "f")),
            warning,
            reason,
            message: String::new(),
        }
    }

    #[test]
    fn a_repeat_increments_the_count_and_is_recreated_after_a_failure() {
        let mut recorder = EventRecorder::new(1);
        let cache = ObjectCache::default();
        let mut report = |now_ms, well| {
            recorder.record(record("t", "Started", false), now_ms);
            let writes = recorder.flush(&cache, now_ms);
            assert_eq!(
                recorder.flush(&cache, now_ms + BATCH_INTERVAL_MS),
                [],
                "one batch at a time"
            );
            recorder.on_write_result("uid-t", "Started", well);
            let operation = writes[0].operations[0].to_json();
            (operation.verb, operation.body["count"].as_u64().unwrap())
        };
        assert_eq!(report(1_000, true), (TransactionVerb::Create, 1));
        assert_eq!(report(2_000, false), (TransactionVerb::Patch, 2));
        assert_eq!(report(3_000, true), (TransactionVerb::Create, 1));
    }

    #[test]
    fn beyond_the_rate_limit_only_warnings_are_written_and_the_rest_is_counted() {
        let mut recorder = EventRecorder::new(1);
        for n in 0..1_000 {
            recorder.record(record(&format!("t{n}"), "Started", false), 1_000);
        }
        recorder.record(record("bad", "Failed", true), 1_000);
        let reported = recorder.flush(&ObjectCache::default(), 1_000);
        let usual = (BURST - WARNING_RESERVE) as usize;
        assert_eq!(reported.len(), usual + 1);
        // The framework is not in the cache, so its summary is dropped.
        assert_eq!(recorder.suppressed.len(), 0);
        assert_eq!(recorder.next_ms(), None);
    }
}

//! `EventBatcher`: writes core/v1 Events in rate-limited batches, off the hot path. When thousands
//! of tasks run per second, most of their Events are only counted. The counts are reported in one
//! summary Event on the tasks' framework.

use std::collections::BTreeMap;
use std::time::Duration;

use stoa_client::rate_limit::{TokenBucket, TokenRate};
use stoa_client::recorder::{
    EventGrouping, EventPolicy, EventRecorder, EventReport, event_operation, event_source,
    object_reference,
};
use stoa_manifests::bundle::TransactionVerb;
use stoa_manifests::duration::Span;

use crate::effect::{EventRecord, QueuedWrite, WriteLane, WriteTag};
use crate::model::ObjectKey;
use crate::object_cache::ObjectCache;
use crate::time::UnixMillis;
use crate::txn;
use crate::write_operation::WriteOperation;

/// The source of the controllers' Events.
pub(crate) const COMPONENT: &str = "stoa-controllers";

/// The source of the scheduler's Events about Pods. Exporters select them by Kubernetes' name for it.
pub(crate) const SCHEDULER_COMPONENT: &str = "default-scheduler";

/// Token bucket size: enough for the full lifecycle of a few dozen tasks.
const BURST: u32 = 300;

/// Sustained rate of Events per second. The store keeps each Event for an hour.
const PER_SECOND: u32 = 20;

/// Number of tokens in the bucket that only warnings may use, so that normal Events cannot crowd
/// out warnings.
const WARNING_RESERVE: u32 = 60;

/// Minimum interval between batches.
const BATCH_INTERVAL: Span = Span::from_ms(250);

/// The reason of a summary Event.
pub(crate) const SUMMARY_REASON: &str = "ManyTasks";

/// An Event, and when it happened.
#[derive(Debug)]
pub(crate) struct PastEvent {
    pub(crate) record: EventRecord,
    pub(crate) at: UnixMillis,
}

/// Minimum interval between summary Events.
const SUMMARY_INTERVAL: Span = Span::from_secs(10);

/// Queues, rate-limits and deduplicates Events.
#[derive(Debug)]
pub(crate) struct EventBatcher {
    recorder: EventRecorder,
    tokens: TokenBucket,
    /// Each with the time when it happened, if that was under an earlier leader.
    waiting: Vec<(EventRecord, Option<UnixMillis>)>,
    /// Counts of rate-limited Events, by framework and reason.
    suppressed: BTreeMap<ObjectKey, BTreeMap<&'static str, u64>>,
    in_flight: usize,
    next_at: UnixMillis,
    next_summary: UnixMillis,
}

impl EventBatcher {
    /// Creates a recorder. The controller run's id becomes part of Event names.
    #[must_use]
    pub(crate) fn new(run: u64) -> Self {
        Self {
            recorder: EventRecorder::new(EventPolicy {
                instance: Some(run),
                merged_by: Some(EventGrouping::Reason),
                ..EventPolicy::default()
            }),
            tokens: TokenBucket::default(),
            waiting: Vec::new(),
            suppressed: BTreeMap::new(),
            in_flight: 0,
            next_at: UnixMillis::EPOCH,
            next_summary: UnixMillis::EPOCH,
        }
    }

    /// Queues an Event, or only counts it if the rate limit is exceeded.
    pub(crate) fn record(&mut self, record: EventRecord, now: UnixMillis) {
        self.enqueue(record, None, now);
    }

    /// Like [`Self::record`], for an Event that an earlier leader has not stored.
    pub(crate) fn record_past(&mut self, event: PastEvent, now: UnixMillis) {
        self.enqueue(event.record, Some(event.at), now);
    }

    fn enqueue(&mut self, record: EventRecord, past: Option<UnixMillis>, now: UnixMillis) {
        let burst = BURST - if record.warning { 0 } else { WARNING_RESERVE };
        let rate = TokenRate::per_second(PER_SECOND, burst);
        let since_epoch = Duration::from_millis(now.ms());
        if self.waiting.len() < BURST as usize && self.tokens.take(rate, since_epoch).is_ok() {
            self.waiting.push((record, past));
        } else if let Some(framework) = record.framework {
            let sums = self.suppressed.entry(framework).or_default();
            *sums.entry(record.reason).or_default() += 1;
        } else if record.warning {
            let kind = record.kind;
            let name = record.name;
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
    pub(crate) fn next_wake(&self) -> Option<UnixMillis> {
        if self.in_flight > 0 {
            return None;
        }

        let batch = (!self.waiting.is_empty()).then_some(self.next_at);
        let sums = (!self.suppressed.is_empty()).then_some(self.next_at.max(self.next_summary));
        [batch, sums].into_iter().flatten().min()
    }

    /// Returns the Event writes that are due.
    pub(crate) fn flush(&mut self, cache: &ObjectCache, now: UnixMillis) -> Vec<QueuedWrite> {
        if self.in_flight > 0 || now < self.next_at {
            return Vec::new();
        }
        let mut records = std::mem::take(&mut self.waiting);
        if now >= self.next_summary && !self.suppressed.is_empty() {
            self.next_summary = now + SUMMARY_INTERVAL;
            let sums = std::mem::take(&mut self.suppressed);
            records.extend(
                sums.iter()
                    .filter_map(|(key, sums)| Some((summary_event(cache, key, sums)?, None))),
            );
        }
        if !records.is_empty() {
            self.next_at = now + BATCH_INTERVAL;
        }
        let write = |(record, past)| self.write(record, past, now);
        let writes: Vec<_> = records.into_iter().filter_map(write).collect();
        self.in_flight = writes.len();
        writes
    }

    /// Handles the result of an Event write. A failure may mean that the stored Event has expired,
    /// so the next occurrence creates a new Event instead of patching the old one.
    pub(crate) fn on_write_result(&mut self, uid: &str, reason: &'static str, succeeded: bool) {
        self.in_flight = self.in_flight.saturating_sub(1);
        if !succeeded {
            self.recorder.forget(uid, reason);
        }
    }

    fn write(
        &mut self,
        record: EventRecord,
        past: Option<UnixMillis>,
        now: UnixMillis,
    ) -> Option<QueuedWrite> {
        // Summary Events are never merged, because each summary counts different tasks.
        if record.reason == SUMMARY_REASON {
            self.recorder.forget(&record.uid, record.reason);
        }
        let api_version = match record.kind {
            "Pod" | "PersistentVolumeClaim" => "v1",
            _ => stoa_manifests::kinds::API_VERSION,
        };
        let name = (&*record.namespace, &*record.name);
        let report = EventReport {
            about: object_reference((api_version, record.kind), name, &record.uid),
            is_warning: record.warning,
            reason: record.reason,
            message: record.message,
        };
        let component = match (record.kind, record.reason) {
            ("Pod", "Scheduled" | "FailedScheduling" | "Preempted") => SCHEDULER_COMPONENT,
            _ => COMPONENT,
        };
        let source = event_source(component, None);
        let event = match past {
            // It must not replace the message of a later run's Event. Every leader gives it the same name.
            Some(at) => EventRecorder::default().record(report, source, txn::timestamp(at))?,
            None => self.recorder.record(report, source, txn::timestamp(now))?,
        };
        let verb = if event.count > Some(1) {
            TransactionVerb::Patch
        } else {
            TransactionVerb::Create
        };
        Some(QueuedWrite {
            tag: WriteTag::Event(record.uid, record.reason),
            lane: WriteLane::Events,
            operations: vec![WriteOperation::Json(event_operation(verb, &event))],
        })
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
        let mut recorder = EventBatcher::new(1);
        let cache = ObjectCache::default();
        let mut report = |now, well| {
            recorder.record(record("t", "Started", false), now);
            let writes = recorder.flush(&cache, now);
            assert_eq!(
                recorder.flush(&cache, now + BATCH_INTERVAL),
                [],
                "one batch at a time"
            );
            recorder.on_write_result("uid-t", "Started", well);
            let operation = writes[0].operations[0].to_json();
            (operation.verb, operation.body["count"].as_u64().unwrap())
        };
        assert_eq!(
            report(UnixMillis::from_ms(1_000), true),
            (TransactionVerb::Create, 1)
        );
        assert_eq!(
            report(UnixMillis::from_ms(2_000), false),
            (TransactionVerb::Patch, 2)
        );
        assert_eq!(
            report(UnixMillis::from_ms(3_000), true),
            (TransactionVerb::Create, 1)
        );
    }

    #[test]
    fn beyond_the_rate_limit_only_warnings_are_written_and_the_rest_is_counted() {
        let mut recorder = EventBatcher::new(1);
        for n in 0..1_000 {
            recorder.record(
                record(&format!("t{n}"), "Started", false),
                UnixMillis::from_ms(1_000),
            );
        }
        recorder.record(record("bad", "Failed", true), UnixMillis::from_ms(1_000));
        let reported = recorder.flush(&ObjectCache::default(), UnixMillis::from_ms(1_000));
        let usual = (BURST - WARNING_RESERVE) as usize;
        assert_eq!(reported.len(), usual + 1);
        // The framework is not in the cache, so its summary is dropped.
        assert_eq!(recorder.suppressed.len(), 0);
        assert_eq!(recorder.next_wake(), None);
    }
}

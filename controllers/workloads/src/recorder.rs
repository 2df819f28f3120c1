//! `WorkloadRecorder`: turns the controllers' Events into writes, at a limited rate.

use std::collections::BTreeMap;

use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::{Event, EventSource};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{ObjectMeta, Time};
use manifests::bundle::{TransactionOperation, TransactionVerb};
use serde_json::json;

use crate::controller::short_hash;
use crate::object::ApiObject;
use crate::plan::PlannedEvent;

/// One object gets 25 Events of one reason at once, as in Kubernetes, and then one a minute.
const OBJECT_LIMIT: (i32, SignedDuration) = (25, SignedDuration::from_secs(60));

/// All objects together get 1,000 Normal Events at once and then 50 a second, and as many Warnings.
const TOTAL_LIMIT: (i32, SignedDuration) = (1_000, SignedDuration::from_millis(20));

/// Most entries of each table. A full table is cleared, which restarts counts and limits.
const REMEMBERED_MAX: usize = 8_192;

/// Queues the writes of Events. An Event that repeats is counted in the stored one.
#[derive(Debug, Default)]
pub(crate) struct WorkloadRecorder {
    /// For each limit, when its token bucket is full again.
    by_object: BTreeMap<(String, &'static str), Timestamp>,
    total: [Timestamp; 2],
    /// The count and the first time of recent Events, by name.
    series: BTreeMap<String, (i32, Timestamp)>,
    batches: Vec<Vec<TransactionOperation>>,
}

impl WorkloadRecorder {
    /// Queues the Events of one plan as one transaction.
    pub(crate) fn record(&mut self, source: &str, events: Vec<PlannedEvent>, now: Timestamp) {
        if self.series.len().max(self.by_object.len()) > REMEMBERED_MAX {
            self.series.clear();
            self.by_object.clear();
        }
        let mut batch = Vec::new();
        for event in events {
            let key = (event.about.uid.clone().unwrap_or_default(), event.reason);
            let total = &mut self.total[usize::from(event.is_warning)];
            if take_token(self.by_object.entry(key).or_default(), OBJECT_LIMIT, now)
                && take_token(total, TOTAL_LIMIT, now)
            {
                batch.push(self.operation(source, event, now));
            }
        }
        self.batches.extend((!batch.is_empty()).then_some(batch));
    }

    /// Returns the operations of each transaction that is due.
    pub(crate) fn take(&mut self) -> Vec<Vec<TransactionOperation>> {
        std::mem::take(&mut self.batches)
    }

    fn operation(
        &mut self,
        source: &str,
        event: PlannedEvent,
        now: Timestamp,
    ) -> TransactionOperation {
        let about = event.about;
        let hash =
            short_hash(format!("{:?}{}{}", about.uid, event.reason, event.message).as_bytes());
        let object = about.name.as_deref().unwrap_or_default();
        let object = object.get(..200).unwrap_or(object);
        let name = format!("{}.{hash}", object.trim_end_matches(['.', '-']));
        let (count, first) = self.series.entry(name.clone()).or_insert((0, now));
        *count += 1;
        let event = Event {
            metadata: ObjectMeta {
                name: Some(name),
                namespace: about.namespace.clone().or(Some("default".to_owned())),
                ..ObjectMeta::default()
            },
            involved_object: about,
            type_: Some(
                if event.is_warning {
                    "Warning"
                } else {
                    "Normal"
                }
                .to_owned(),
            ),
            reason: Some(event.reason.to_owned()),
            message: Some(event.message),
            count: Some(*count),
            first_timestamp: Some(Time(*first)),
            last_timestamp: Some(Time(now)),
            source: Some(EventSource {
                component: Some(source.to_owned()),
                host: None,
            }),
            reporting_component: Some(source.to_owned()),
            ..Event::default()
        };
        TransactionOperation {
            target: event.target(),
            subresource: None,
            verb: TransactionVerb::Apply,
            body: json!(event),
        }
    }
}

/// Takes a token from a bucket of `burst` tokens that gains one per `interval`.
fn take_token(
    full_at: &mut Timestamp,
    (burst, interval): (i32, SignedDuration),
    now: Timestamp,
) -> bool {
    let next = now.max(*full_at) + interval;
    let has_token = next <= now + interval * burst;
    if has_token {
        *full_at = next;
    }
    has_token
}

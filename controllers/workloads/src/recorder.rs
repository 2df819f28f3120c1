//! `WorkloadRecorder`: turns the controllers' Events into writes, at a limited rate.

use std::time::Duration;

use jiff::Timestamp;
use stoa_client::rate_limit::TokenRate;
use stoa_client::recorder::{
    EventGrouping, EventPolicy, EventRecorder, EventReport, event_operation, event_source,
};
use stoa_manifests::bundle::{TransactionOperation, TransactionVerb};

/// One object gets 25 Events of one reason at once, as in Kubernetes, and then one a minute.
const OBJECT_LIMIT: TokenRate = TokenRate {
    burst: 25,
    interval: Duration::from_secs(60),
};

/// All objects together get 1,000 Normal Events at once and then 50 a second, and as many Warnings.
const TOTAL_LIMIT: TokenRate = TokenRate {
    burst: 1_000,
    interval: Duration::from_millis(20),
};

/// Queues the writes of Events.
#[derive(Debug)]
pub(crate) struct WorkloadRecorder {
    recorder: EventRecorder,
    batches: Vec<Vec<TransactionOperation>>,
}

impl Default for WorkloadRecorder {
    fn default() -> Self {
        Self {
            recorder: EventRecorder::new(EventPolicy {
                instance: None,
                merged_by: Some(EventGrouping::Message),
                object_limit: Some((EventGrouping::Reason, OBJECT_LIMIT)),
                total_limit: Some(TOTAL_LIMIT),
            }),
            batches: Vec::new(),
        }
    }
}

impl WorkloadRecorder {
    /// Queues the Events of one plan as one transaction.
    pub(crate) fn record(&mut self, source: &str, events: Vec<EventReport>, now: Timestamp) {
        let batch: Vec<_> = events
            .into_iter()
            .filter_map(|one| self.recorder.record(one, event_source(source, None), now))
            .map(|event| event_operation(TransactionVerb::Apply, &event))
            .collect();
        self.batches.extend((!batch.is_empty()).then_some(batch));
    }

    /// Returns the operations of each transaction that is due.
    pub(crate) fn take(&mut self) -> Vec<Vec<TransactionOperation>> {
        std::mem::take(&mut self.batches)
    }
}

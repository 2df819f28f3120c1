//! Writes the events of Pods and Tasks, with the kubelet's source and limits.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use stoa_client::edge::event_writer::{EventPacing, EventWriter};
use stoa_client::rate_limit::TokenRate;
use stoa_client::recorder::{EventGrouping, EventPolicy, event_source};
use stoa_runtime::RunSpec;
use stoa_runtime::edge::kernel::clock;

use crate::lifecycle::events::PodEvent;

/// The limit of each type of event of one Pod.
const POD_RATE: TokenRate = TokenRate {
    burst: 25,
    interval: Duration::from_secs(300),
};

/// At most 50 events per second, each after the status that it accompanies.
const PACING: EventPacing = EventPacing {
    delay: Duration::from_millis(500),
    interval: Duration::from_millis(20),
};

/// The queue of events to write.
#[derive(Debug)]
pub(crate) struct PodEventWriter(EventWriter);

impl PodEventWriter {
    /// Starts the writer. It stops when this value is dropped.
    pub(crate) fn spawn(client: Arc<OnceLock<kube::Client>>) -> Self {
        let policy = EventPolicy {
            instance: Some(clock::now_us().unsigned_abs()),
            merged_by: Some(EventGrouping::Message),
            object_limit: Some((EventGrouping::Type, POD_RATE)),
            total_limit: None,
        };
        Self(EventWriter::spawn(client, policy, PACING))
    }

    pub(crate) fn enqueue(&self, event: PodEvent, spec: &RunSpec) {
        let source = event_source("kubelet", spec.env.get("STOA_AGENT").map(String::as_str));
        self.0.report(event.into_report(spec), source);
    }
}

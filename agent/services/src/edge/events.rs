//! Writes warnings as events: slowly, and once for all agents that have the same problem.

use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::core::v1::ObjectReference;
use stoa_client::edge::event_writer::{EventPacing, EventWriter};
use stoa_client::rate_limit::TokenRate;
use stoa_client::recorder::{
    EventGrouping, EventPolicy, EventReport, event_source, object_reference,
};

use super::handle::ServicesHandle;
use super::limiter::{SHARE_EXCEEDED, ShareLimiter, SharePermit};
use crate::fair_share::ShareHolder;
use crate::route::ServiceId;

/// Events expire, so a problem that persists is written again after this time.
pub(super) const REPEAT_INTERVAL: Duration = Duration::from_secs(600);

/// Slower than the events of Pods, because all agents report the same problems at once.
const PACING: EventPacing = EventPacing {
    delay: Duration::ZERO,
    interval: Duration::from_millis(100),
};

/// Records warnings about Services and Ingresses, until it is dropped.
#[derive(Debug)]
pub struct ServiceEventRecorder {
    handle: ServicesHandle,
    node: String,
    writer: EventWriter,
    /// Has no limit, because the callers pace these events, and none may be dropped.
    outage_writer: EventWriter,
}

impl ServiceEventRecorder {
    /// Starts the task that writes the events.
    #[must_use]
    pub fn spawn(handle: ServicesHandle, client: kube::Client) -> Self {
        let rate = TokenRate {
            burst: 1,
            interval: REPEAT_INTERVAL,
        };
        let policy = EventPolicy {
            object_limit: Some((EventGrouping::Message, rate)),
            ..EventPolicy::default()
        };
        let counted = EventPolicy {
            merged_by: Some(EventGrouping::Message),
            ..EventPolicy::default()
        };
        let client = Arc::new(client.into());
        let node = handle.table().node().to_owned();
        Self {
            handle,
            node,
            writer: EventWriter::spawn(Arc::clone(&client), policy, PACING),
            outage_writer: EventWriter::spawn(client, counted, PACING),
        }
    }

    /// Queues a Warning event, if the Service still exists.
    pub fn warn(&self, service: &ServiceId, reason: &'static str, message: String) {
        if let Some(about) = self.service(service) {
            self.report(EventReport {
                about,
                is_warning: true,
                reason,
                message,
            });
        }
    }

    /// Returns the reference to a Service, if it exists. The routing table must not be locked.
    pub(super) fn service(&self, service: &ServiceId) -> Option<ObjectReference> {
        let table = self.handle.table();
        let name = (&*service.namespace, &*service.name);
        Some(object_reference(
            ("v1", "Service"),
            name,
            &table.service(service)?.record.uid,
        ))
    }

    /// Returns a permit of the Service's namespace, or warns the Service that there is none. The
    /// routing table must not be locked.
    pub(super) fn acquire_or_warn(
        &self,
        limiter: &ShareLimiter,
        service: &ServiceId,
    ) -> Option<SharePermit> {
        let permit = limiter.acquire(ShareHolder::Namespace(service.namespace.clone()));
        if permit.is_none() {
            self.warn(service, SHARE_EXCEEDED, limiter.message());
        }
        permit
    }

    /// The message must name no agent, so that all agents with the same problem share one event.
    pub(super) fn report(&self, warning: EventReport) {
        let source = event_source("stoa-agent", Some(&self.node));
        self.writer.report(warning, source);
    }

    /// Queues an event whose time must be updated, also if another agent has created it.
    pub(super) fn report_outage(&self, report: &EventReport) {
        // The writer only creates the event for a first report, and updates it for a repeated one.
        for _ in 0..2 {
            let source = event_source("stoa-agent", Some(&self.node));
            self.outage_writer.report(report.clone(), source);
        }
    }
}

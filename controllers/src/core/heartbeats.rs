//! Dispatches a report of heartbeats: first to the recovery state, then to what depends on it.

use stoa_manifests::duration::Span;
use stoa_manifests::kinds::recovery::OUTAGE_MIN_MS;
use stoa_manifests::wire::HeartbeatAges;

use super::ControllerCore;
use crate::event::Event;
use crate::object_cache::AgentContact;
use crate::time::UnixMillis;

/// Keeps the latest report until the next step, because the first one precedes the initial lists.
#[derive(Debug, Default)]
pub(super) struct HeartbeatInbox {
    report: Option<HeartbeatAges>,
    received_at: Option<UnixMillis>,
    is_required: bool,
}

impl HeartbeatInbox {
    pub(super) fn put(&mut self, report: HeartbeatAges, now: UnixMillis) {
        self.report = Some(report);
        self.received_at = Some(now);
    }

    /// Whether there may have been an outage that the next report will show.
    pub(super) fn is_overdue(&self, now: UnixMillis) -> bool {
        let is_old = |received_at: UnixMillis| {
            now.saturating_since(received_at) > Span::from_ms(OUTAGE_MIN_MS)
        };
        self.is_required && self.received_at.is_none_or(is_old)
    }
}

impl ControllerCore {
    /// Makes the core decide nothing without a recent report of heartbeats. A leader needs that, but
    /// a preview or a replay has no reports.
    pub const fn require_heartbeat_reports(&mut self) {
        self.heartbeats.is_required = true;
        self.cache.agent_contact = AgentContact::Until(UnixMillis::EPOCH);
    }

    pub(super) fn apply_heartbeats(&mut self, now: UnixMillis) {
        let report = self.heartbeats.report.take();
        if self.recovery.update(&mut self.cache, report.as_ref(), now) {
            self.allocator.request_round();
            self.agent_groups.invalidate();
            self.explainer.invalidate();
            for reconciler in &mut self.reconcilers {
                reconciler.observe_recovery(&self.cache);
            }
        }
        let write = self
            .recovery
            .write(&self.cache, &self.agent_groups.idle_since, now);
        self.push(write);
        let Some(report) = report else { return };
        self.restore_gate.observe_heartbeats(&report);
        let event = Event::Heartbeats(report);
        for reconciler in &mut self.reconcilers {
            reconciler.handle_event(&event, &self.cache, now);
        }
    }
}

//! Reports an Ingress whose requests all fail, and that one has succeeded again.

use std::sync::atomic::Ordering::Relaxed;

use http::StatusCode;
use stoa_client::recorder::EventReport;

use super::IngressContext;
use crate::edge::ambient::{lock, now};
use crate::ingress::rules::RuleOrigin;
use crate::outage::about_part;

/// Server errors in a row that are not reported. One broken page is not a broken Ingress.
const FAILURES_QUIET: u32 = 2;

impl IngressContext {
    /// Takes the status of a response. `refusal` is its text, if it does not come from a backend.
    pub(super) fn track_failures(
        &self,
        ingress: &RuleOrigin,
        status: StatusCode,
        refusal: Option<&str>,
    ) {
        let has_failed = status.is_server_error();
        if !has_failed && ingress.state.has_succeeded.load(Relaxed) {
            return;
        }
        let mut all = lock(&self.outages);
        ingress.state.has_succeeded.store(!has_failed, Relaxed);
        let key = (ingress.namespace.clone(), ingress.name.clone());
        let reports = all.entry(key).or_default();
        let report = if has_failed && reports.fail(FAILURES_QUIET, now()) {
            let cause = refusal.unwrap_or("that is its backend's own response");
            let message = format!("its latest requests have all failed with {status}: {cause}");
            ingress.warning("RequestsFailing", message)
        } else if !has_failed && reports.end() {
            EventReport {
                is_warning: false,
                ..ingress.warning("RequestsServed", "a request was served again".to_owned())
            }
        } else {
            return;
        };
        self.events
            .report_outage(&about_part(report, "spec".to_owned()));
    }
}

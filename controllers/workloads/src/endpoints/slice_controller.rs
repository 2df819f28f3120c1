//! `SliceController`: keeps the EndpointSlices of each Service with a selector.

use super::selected::{self, EndpointGroups};
use super::selector_index::ServiceSelectorIndex;
use super::slices;
use crate::cache::{ObjectChange, WorkloadCache};
use crate::controller::{SyncContext, SyncLane, WorkloadController};
use crate::object::{ApiObject, ObjectKey};
use crate::plan::WritePlan;

const MANAGER: &str = "endpointslice-controller.k8s.io";

/// The label of the endpoints of a headless Service.
pub(super) const HEADLESS_LABEL: &str = "service.kubernetes.io/headless";

/// Reconciles the slices of the Service with the key's name.
#[derive(Debug, Default)]
pub(crate) struct SliceController {
    index: ServiceSelectorIndex,
}

impl WorkloadController for SliceController {
    fn name(&self) -> &'static str {
        "endpoint-slice-controller"
    }

    fn lane(&self) -> SyncLane {
        SyncLane::Exempt
    }

    fn observe(
        &mut self,
        change: &ObjectChange,
        _cache: &WorkloadCache,
        queue: &mut Vec<ObjectKey>,
    ) {
        self.index.observe(change, queue);
        slices::observe(change, MANAGER, queue);
    }

    fn reconcile(&mut self, key: &ObjectKey, context: &SyncContext<'_>) -> WritePlan {
        let service = context.cache.services.object(key);
        // The garbage collector deletes or orphans the slices of a deleted Service.
        let Some(service) = service.filter(|service| !service.is_terminating()) else {
            return WritePlan::default();
        };
        if let Some(failure) = context.failure {
            let mut plan = WritePlan::default();
            let text = format!("Error updating Endpoint Slices: {}", failure.message);
            plan.warn(service, "FailedToUpdateEndpointSlices", text);
            return plan;
        }
        let mut metadata = slices::metadata(service, MANAGER);
        if selected::is_headless(service) {
            let labels = metadata.labels.get_or_insert_default();
            labels.insert(HEADLESS_LABEL.to_owned(), String::new());
        }
        let mut groups = selected::endpoints(service, context.cache);
        if groups.is_empty() && selected::selector(service).is_some() {
            groups = EndpointGroups::from([(Vec::new(), Vec::new())]);
        }
        slices::sync((key, MANAGER), &metadata, groups, context)
    }
}

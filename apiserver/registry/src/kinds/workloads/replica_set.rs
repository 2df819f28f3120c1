//! ReplicaSet, and ReplicationController, which differs in having a plain map as its selector.

use k8s_openapi::Resource;
use k8s_openapi::api::apps::v1::ReplicaSet;
use k8s_openapi::api::core::v1::ReplicationController;
use serde_json::Value;

use super::{
    Labels, STATUS, count_cell, default_labels, labels_of, selector_of, validate_counts,
    validate_replica_status, validate_replicated, with_wide_cells,
};
use crate::kinds::pod::template;
use crate::kinds::{AgeFormatter, FieldCauses, KindStrategy};

impl KindStrategy for ReplicaSet {
    const VERBATIM: Option<&str> = STATUS;

    fn set_defaults(&mut self) {
        let spec = self.spec.get_or_insert_default();
        spec.replicas.get_or_insert(1);
        template::set_defaults(spec.template.get_or_insert_default());
        self.status.get_or_insert_default();
    }

    fn prepare_update(&mut self, old: &Self, _subresource: &str, causes: &mut FieldCauses) {
        if let Some(spec) = &self.spec
            && let Some(before) = &old.spec
        {
            causes.immutable("spec.selector", &spec.selector, &before.selector);
        }
    }

    fn validate(&self, causes: &mut FieldCauses) {
        let Some(spec) = &self.spec else {
            return;
        };
        let Some(status) = &self.status else {
            return;
        };
        let counts = [
            ("replicas", spec.replicas),
            ("minReadySeconds", spec.min_ready_seconds),
        ];
        validate_counts(causes, "spec", &counts);
        if let Some(pods) = &spec.template {
            validate_replicated(causes, Self::KIND, &spec.selector, pods);
        }
        validate_replica_status(
            causes,
            [
                Some(status.replicas),
                status.ready_replicas,
                status.available_replicas,
            ],
            ("fullyLabeledReplicas", status.fully_labeled_replicas),
        );
    }

    fn cells(&self, _age: AgeFormatter<'_>) -> Vec<Value> {
        let Some(spec) = &self.spec else {
            return Vec::new();
        };
        let Some(status) = &self.status else {
            return Vec::new();
        };
        let counts = [spec.replicas, Some(status.replicas), status.ready_replicas];
        with_wide_cells(
            counts.map(count_cell),
            spec.template.as_ref(),
            Some(&spec.selector),
        )
    }
}

impl KindStrategy for ReplicationController {
    const VERBATIM: Option<&str> = STATUS;

    fn set_defaults(&mut self) {
        let spec = self.spec.get_or_insert_default();
        spec.replicas.get_or_insert(1);
        spec.selector.take_if(|all| Labels::is_empty(all));
        if let Some(pods) = &mut spec.template {
            template::set_defaults(pods);
            default_labels(&mut self.metadata, pods);
            spec.selector = spec.selector.take().or_else(|| labels_of(pods).cloned());
        }
        self.status.get_or_insert_default();
    }

    fn validate(&self, causes: &mut FieldCauses) {
        let Some(spec) = &self.spec else {
            return;
        };
        let Some(status) = &self.status else {
            return;
        };
        let counts = [
            ("replicas", spec.replicas),
            ("minReadySeconds", spec.min_ready_seconds),
        ];
        validate_counts(causes, "spec", &counts);
        let selector = selector_of(spec.selector.as_ref());
        match &spec.template {
            Some(pods) => validate_replicated(causes, Self::KIND, &selector, pods),
            None => causes.required("spec.template", ""),
        }
        validate_replica_status(
            causes,
            [
                Some(status.replicas),
                status.ready_replicas,
                status.available_replicas,
            ],
            ("fullyLabeledReplicas", status.fully_labeled_replicas),
        );
    }

    fn cells(&self, _age: AgeFormatter<'_>) -> Vec<Value> {
        let Some(spec) = &self.spec else {
            return Vec::new();
        };
        let Some(status) = &self.status else {
            return Vec::new();
        };
        let counts = [spec.replicas, Some(status.replicas), status.ready_replicas];
        let selector = selector_of(spec.selector.as_ref());
        with_wide_cells(
            counts.map(count_cell),
            spec.template.as_ref(),
            Some(&selector),
        )
    }
}

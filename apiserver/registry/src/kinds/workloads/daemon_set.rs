//! DaemonSet.

use k8s_openapi::Resource;
use k8s_openapi::api::apps::v1::{DaemonSet, DaemonSetUpdateStrategy};
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;
use serde_json::Value;

use super::{
    ROLLING_UPDATE, STATUS, count_cell, selector_cell, selector_of, validate_counts,
    validate_replicated, validate_rollout_limits, with_wide_cells,
};
use crate::kinds::defaulting::default_to;
use crate::kinds::pod::template;
use crate::kinds::{AgeFormatter, FieldCauses, KindStrategy};

/// Counts the changes of the template. Each Pod has its value in a label.
const TEMPLATE_GENERATION: &str = "deprecated.daemonset.template.generation";

impl KindStrategy for DaemonSet {
    const VERBATIM: Option<&str> = STATUS;

    fn set_defaults(&mut self) {
        let spec = self.spec.get_or_insert_default();
        spec.revision_history_limit.get_or_insert(10);
        let strategy = spec.update_strategy.get_or_insert_default();
        default_to(&mut strategy.type_, ROLLING_UPDATE);
        if strategy.type_.as_deref() == Some(ROLLING_UPDATE) {
            let limits = strategy.rolling_update.get_or_insert_default();
            limits.max_unavailable.get_or_insert(IntOrString::Int(1));
            limits.max_surge.get_or_insert(IntOrString::Int(0));
        }
        template::set_defaults(&mut spec.template);
        self.status.get_or_insert_default();
    }

    fn prepare_create(&mut self, _causes: &mut FieldCauses) {
        set_template_generation(self, template_generation(self));
    }

    fn prepare_update(&mut self, old: &Self, _subresource: &str, causes: &mut FieldCauses) {
        let Some(spec) = &self.spec else {
            return;
        };
        let Some(before) = &old.spec else {
            return;
        };
        causes.immutable("spec.selector", &spec.selector, &before.selector);
        let step = i64::from(spec.template != before.template);
        set_template_generation(self, template_generation(old).saturating_add(step));
    }

    fn validate(&self, causes: &mut FieldCauses) {
        let Some(spec) = &self.spec else {
            return;
        };
        let Some(status) = &self.status else {
            return;
        };
        let counts = [
            ("minReadySeconds", spec.min_ready_seconds),
            ("revisionHistoryLimit", spec.revision_history_limit),
        ];
        validate_counts(causes, "spec", &counts);
        validate_replicated(causes, Self::KIND, &spec.selector, &spec.template);
        if let Some(strategy) = &spec.update_strategy {
            validate_strategy(causes, strategy);
        }
        let counts = [
            (
                "currentNumberScheduled",
                Some(status.current_number_scheduled),
            ),
            (
                "desiredNumberScheduled",
                Some(status.desired_number_scheduled),
            ),
            ("numberMisscheduled", Some(status.number_misscheduled)),
            ("numberReady", Some(status.number_ready)),
            ("updatedNumberScheduled", status.updated_number_scheduled),
            ("numberAvailable", status.number_available),
            ("numberUnavailable", status.number_unavailable),
        ];
        validate_counts(causes, "status", &counts);
    }

    fn cells(&self, _age: AgeFormatter<'_>) -> Vec<Value> {
        let Some(spec) = &self.spec else {
            return Vec::new();
        };
        let Some(status) = &self.status else {
            return Vec::new();
        };
        let nodes = spec.template.spec.as_ref();
        let nodes = selector_of(nodes.and_then(|own| own.node_selector.as_ref()));
        let cells = [
            status.desired_number_scheduled.into(),
            status.current_number_scheduled.into(),
            status.number_ready.into(),
            count_cell(status.updated_number_scheduled),
            count_cell(status.number_available),
            selector_cell(Some(&nodes)),
        ];
        with_wide_cells(cells, Some(&spec.template), Some(&spec.selector))
    }
}

fn template_generation(set: &DaemonSet) -> i64 {
    let annotations = set.metadata.annotations.as_ref();
    let number = annotations.and_then(|all| all.get(TEMPLATE_GENERATION)?.parse().ok());
    number.unwrap_or(1).max(1)
}

fn set_template_generation(set: &mut DaemonSet, generation: i64) {
    let annotations = set.metadata.annotations.get_or_insert_default();
    annotations.insert(TEMPLATE_GENERATION.to_owned(), generation.to_string());
}

fn validate_strategy(causes: &mut FieldCauses, strategy: &DaemonSetUpdateStrategy) {
    const PATH: &str = "spec.updateStrategy.rollingUpdate";
    let type_ = strategy.type_.as_deref();
    causes.one_of(
        "spec.updateStrategy.type",
        type_,
        &[ROLLING_UPDATE, "OnDelete"],
    );
    let Some(limits) = &strategy.rolling_update else {
        return;
    };
    let Some(ROLLING_UPDATE) = type_ else {
        return;
    };
    let both = [limits.max_unavailable.as_ref(), limits.max_surge.as_ref()];
    match validate_rollout_limits(causes, PATH, both, true) {
        [Some(0), Some(0)] => {
            causes.required(
                format!("{PATH}.maxUnavailable"),
                "cannot be 0 when maxSurge is 0",
            );
        }
        [Some(1..), Some(1..)] => {
            let text = "may not be set when maxUnavailable is non-zero";
            causes.invalid(format!("{PATH}.maxSurge"), both[1], text);
        }
        _ => {}
    }
}

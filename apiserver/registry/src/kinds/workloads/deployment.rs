//! Deployment.

use k8s_openapi::api::apps::v1::{Deployment, DeploymentStrategy};
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;
use serde_json::Value;

use super::{
    ROLLING_UPDATE, STATUS, count_cell, ratio_cell, validate_counts, validate_replica_status,
    validate_replicated, validate_rollout_limits, with_wide_cells,
};
use crate::kinds::defaulting::default_to;
use crate::kinds::pod::template;
use crate::kinds::{AgeFormatter, FieldCauses, KindStrategy};

impl KindStrategy for Deployment {
    const VERBATIM: Option<&str> = STATUS;

    fn set_defaults(&mut self) {
        let spec = self.spec.get_or_insert_default();
        spec.replicas.get_or_insert(1);
        spec.revision_history_limit.get_or_insert(10);
        spec.progress_deadline_seconds.get_or_insert(600);
        let strategy = spec.strategy.get_or_insert_default();
        default_to(&mut strategy.type_, ROLLING_UPDATE);
        if strategy.type_.as_deref() == Some(ROLLING_UPDATE) {
            let limits = strategy.rolling_update.get_or_insert_default();
            for limit in [&mut limits.max_unavailable, &mut limits.max_surge] {
                limit.get_or_insert_with(|| IntOrString::String("25%".to_owned()));
            }
        }
        template::set_defaults(&mut spec.template);
        self.status.get_or_insert_default();
    }

    fn prepare_update(&mut self, old: &Self, subresource: &str, causes: &mut FieldCauses) {
        if subresource == "status" {
            self.metadata.labels.clone_from(&old.metadata.labels);
        }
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
            ("revisionHistoryLimit", spec.revision_history_limit),
        ];
        validate_counts(causes, "spec", &counts);
        validate_replicated(causes, "ReplicaSet", &spec.selector, &spec.template);
        if let Some(strategy) = &spec.strategy {
            validate_strategy(causes, strategy);
        }
        let deadline = spec.progress_deadline_seconds;
        if deadline <= spec.min_ready_seconds.or(Some(0)) {
            let text = "must be greater than minReadySeconds";
            causes.invalid("spec.progressDeadlineSeconds", deadline, text);
        }
        validate_replica_status(
            causes,
            [
                status.replicas,
                status.ready_replicas,
                status.available_replicas,
            ],
            ("updatedReplicas", status.updated_replicas),
        );
    }

    fn cells(&self, _age: AgeFormatter<'_>) -> Vec<Value> {
        let Some(spec) = &self.spec else {
            return Vec::new();
        };
        let Some(status) = &self.status else {
            return Vec::new();
        };
        let cells = [
            ratio_cell(status.ready_replicas, spec.replicas),
            count_cell(status.updated_replicas),
            count_cell(status.available_replicas),
        ];
        with_wide_cells(cells, Some(&spec.template), Some(&spec.selector))
    }
}

fn validate_strategy(causes: &mut FieldCauses, strategy: &DeploymentStrategy) {
    const PATH: &str = "spec.strategy.rollingUpdate";
    let type_ = strategy.type_.as_deref();
    causes.one_of("spec.strategy.type", type_, &["Recreate", ROLLING_UPDATE]);
    let Some(limits) = &strategy.rolling_update else {
        return;
    };
    if type_ == Some("Recreate") {
        return causes.forbidden(
            PATH,
            "may not be specified when strategy `type` is 'Recreate'",
        );
    }
    let both = [limits.max_unavailable.as_ref(), limits.max_surge.as_ref()];
    if validate_rollout_limits(causes, PATH, both, false) == [Some(0); 2] {
        let text = "may not be 0 when `maxSurge` is 0";
        causes.invalid(format!("{PATH}.maxUnavailable"), both[0], text);
    }
}

//! Validates the tolerations and the demand of frameworks and pools.

use std::collections::BTreeSet;

use k8s_openapi::api::core::v1::Toleration;

use super::causes::FieldCauses;
use super::{SemanticValidator, SpecKind, ValueAtPath, placement, task};
use crate::codec;
use crate::kinds::Demand;
use crate::schema::FieldError;

impl SemanticValidator {
    /// Validates the field `tolerations` of a spec like that of a Task.
    pub(super) fn tolerations(&mut self, spec: &ValueAtPath<'_>) {
        let written = task::without_empty(spec.field("tolerations").value);
        // The schema reports a value of the wrong type.
        let all = codec::from_value::<Vec<Toleration>>(&written).ok();
        let mut causes = FieldCauses::default();
        placement::tolerations(&mut causes, &spec.path, all.as_ref(), SpecKind::Task);
        self.errors.extend(Vec::<FieldError>::from(causes));
    }

    /// Validates the field `demand` of a framework's spec.
    pub(super) fn demand(&mut self, spec: &ValueAtPath<'_>) {
        let demand = spec.field("demand");
        let suppresses = codec::from_value(demand.value)
            .is_ok_and(|own: Demand| own.suppressed || !own.suppressed_pools.is_empty());
        if suppresses && spec.field("scheduler").text() != Some("External") {
            let reason = "a built-in framework gets no offers, and suppressing them keeps its \
                          tasks pending; remove it, or set scheduler: External";
            self.errors
                .push(FieldError::forbidden(demand.path.clone(), reason));
        }
        for name in ["minimum", "total"] {
            self.resources(&demand.field(name));
        }
        for name in ["tasks", "requested"] {
            self.task_demand(&demand.field(name));
        }
        let others = spec.field("pools");
        let pools = others.items().chain([spec.field("pool")]);
        let pools: BTreeSet<&str> = pools.filter_map(|pool| pool.text()).collect();
        let mut seen = BTreeSet::new();
        for minimum in demand.field("poolMinimums").items() {
            let pool = minimum.field("pool");
            if pool.text().is_some_and(|name| !pools.contains(name)) {
                self.invalid(
                    &pool,
                    "must be the framework's spec.pool or one of its spec.pools",
                );
            } else if !seen.insert(pool.text()) {
                self.errors
                    .push(FieldError::duplicate(pool.path, pool.value));
            }
            for list in minimum.field("anyOf").items() {
                self.resources(&list);
            }
        }
    }

    pub(super) fn task_demand(&mut self, demand: &ValueAtPath<'_>) {
        let size = demand.field("size");
        let amounts = self.resources(&size);
        self.forbid_ports(
            &size,
            "no ports are held for a task before its offer; leave them out",
        );
        if size.value.is_object() && amounts.is_some_and(|own| own.is_zero()) {
            let reason = "what one task needs, e.g. {cpus: \"2\", mem: 4Gi}";
            self.errors.push(FieldError::required(size.path, reason));
        }
    }
}

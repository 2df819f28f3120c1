//! PriorityClass and RuntimeClass, which admission resolves into the Pods that name them.

use k8s_openapi::api::node::v1::RuntimeClass;
use k8s_openapi::api::scheduling::v1::PriorityClass;
use serde_json::{Value, json};
use stoa_manifests::names;
use stoa_manifests::validate::{SpecKind, placement};

use super::defaulting;
use super::pod::{self, PREEMPTION_POLICIES, SYSTEM_PRIORITIES};
use super::{AgeFormatter, FieldCauses, KindStrategy, quantity};

/// The highest value of a class that is not one of [`SYSTEM_PRIORITIES`].
const USER_PRIORITY_MAX: i32 = 1_000_000_000;

impl KindStrategy for PriorityClass {
    fn set_defaults(&mut self) {
        self.value.get_or_insert(0);
        defaulting::default_to(&mut self.preemption_policy, PREEMPTION_POLICIES[0]);
    }

    fn prepare_update(&mut self, old: &Self, _subresource: &str, causes: &mut FieldCauses) {
        if self.value != old.value {
            causes.forbidden("value", "may not be changed in an update.");
        }
        if self.preemption_policy != old.preemption_policy {
            causes.invalid(
                "preemptionPolicy",
                &self.preemption_policy,
                "field is immutable",
            );
        }
    }

    fn validate(&self, causes: &mut FieldCauses) {
        let name = self.metadata.name.as_deref().unwrap_or_default();
        let value = self.value.unwrap_or(0);
        if name.starts_with("system-") {
            if !SYSTEM_PRIORITIES.contains(&(name, value)) || self.global_default.is_some() {
                causes.forbidden(
                    "metadata.name",
                    "names that begin with 'system-' are reserved",
                );
            }
        } else if value > USER_PRIORITY_MAX {
            let text =
                format!("maximum allowed value of a user defined priority is {USER_PRIORITY_MAX}");
            causes.forbidden("value", &text);
        }
        causes.one_of(
            "preemptionPolicy",
            self.preemption_policy.as_deref(),
            &PREEMPTION_POLICIES,
        );
    }

    fn cells(&self, _age: AgeFormatter<'_>) -> Vec<Value> {
        vec![
            json!(self.value),
            self.global_default.unwrap_or(false).into(),
        ]
    }
}

impl KindStrategy for RuntimeClass {
    fn set_defaults(&mut self) {
        quantity::canonicalize_all(
            self.overhead
                .as_mut()
                .and_then(|all| all.pod_fixed.as_mut()),
        );
    }

    fn prepare_update(&mut self, old: &Self, _subresource: &str, causes: &mut FieldCauses) {
        if self.handler != old.handler {
            causes.invalid("handler", &self.handler, "field is immutable");
        }
    }

    fn validate(&self, causes: &mut FieldCauses) {
        causes.name("handler", Some(&self.handler), names::dns_label);
        let overhead = self
            .overhead
            .as_ref()
            .and_then(|all| all.pod_fixed.as_ref());
        pod::resources::validate_amounts(causes, "overhead.podFixed", overhead);
        if let Some(scheduling) = &self.scheduling {
            causes.labels("scheduling.nodeSelector", scheduling.node_selector.as_ref());
            placement::tolerations(
                causes,
                "scheduling",
                scheduling.tolerations.as_ref(),
                SpecKind::Pod,
            );
        }
    }
}

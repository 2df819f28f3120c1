//! The rules of an AgentGroup, and those of taints, which it shares with an Agent.

use super::{SemanticValidator, ValueAtPath};
use crate::kinds::agent_group::{BORROWED, GROUP_LABEL};
use crate::resources::{CPUS, MEM};
use crate::schema::FieldError;

/// An agent's name is the group's and eight more characters, and must be a DNS label.
const NAME_MAX: usize = 55;

impl SemanticValidator {
    pub(super) fn agent_group(&mut self, root: &ValueAtPath<'_>, spec: &ValueAtPath<'_>) {
        let name = root.field("metadata").field("name");
        self.label(&name);
        if name.text().is_some_and(|text| text.len() > NAME_MAX) {
            self.invalid(
                &name,
                "must have at most 55 characters, because it starts the names of the agents",
            );
        }
        let min = spec.field("min");
        let max = spec.field("max");
        if min
            .value
            .as_u64()
            .zip(max.value.as_u64())
            .is_some_and(|(min, max)| min > max)
        {
            self.invalid(&min, "must not be greater than spec.max");
        }
        for span in ["idleAfter", "startTimeout", "consolidateAfter"].map(|field| spec.field(field))
        {
            if self.duration(&span).is_some_and(|span| span.ms() < 1_000) {
                self.invalid(&span, "must be at least 1s");
            }
        }
        for pool in spec.field("pools").items() {
            self.pool_name(&pool);
            if pool.text() == Some("") {
                self.invalid(&pool, "must name a pool");
            }
        }
        self.agent_template(&spec.field("template"));
    }

    fn agent_template(&mut self, template: &ValueAtPath<'_>) {
        let list = template.field("resources");
        let amounts = self.resources(&list);
        if list.value.is_object()
            && let Some(amounts) = amounts
            && (amounts.get(CPUS).is_zero() || amounts.get(MEM).is_zero())
        {
            let reason = "the CPUs and the memory of one agent, e.g. {cpus: \"8\", mem: 30Gi}";
            self.errors.push(FieldError::required(list.path, reason));
        }
        for (name, attribute) in template.field("attributes").fields() {
            if [GROUP_LABEL, BORROWED, ""].contains(&name) {
                self.invalid(&attribute, "choose another name for this attribute");
            }
        }
        for key in template
            .field("startupTaints")
            .items()
            .map(|taint| taint.field("key"))
        {
            self.label_key(&key);
            if template
                .field("taints")
                .items()
                .any(|taint| taint.field("key").text() == key.text())
            {
                self.invalid(
                    &key,
                    "is also in taints; a taint either stays or is removed at start-up",
                );
            }
        }
        for taints in ["taints", "startupTaints"].map(|field| template.field(field)) {
            self.taints(&taints);
            for key in taints.items().map(|taint| taint.field("key")) {
                if key.text() == Some(BORROWED) {
                    self.invalid(&key, "set spec.borrowed instead");
                }
            }
        }
    }

    pub(super) fn taints(&mut self, taints: &ValueAtPath<'_>) {
        for effect in taints.items().map(|taint| taint.field("effect")) {
            let known = ["NoSchedule", "PreferNoSchedule", "NoExecute"];
            if effect.text().is_some_and(|effect| !known.contains(&effect)) {
                self.invalid(&effect, "write NoSchedule, PreferNoSchedule or NoExecute");
            }
        }
    }
}

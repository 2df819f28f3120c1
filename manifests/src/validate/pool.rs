//! Validates a ResourcePool.

use super::{SemanticValidator, ValueAtPath};
use crate::duration::Span;

/// The shortest period of a budget. Spending is stored every few seconds.
const PERIOD_MIN: Span = Span::from_secs(60);

impl SemanticValidator {
    pub(super) fn pool(&mut self, root: &ValueAtPath<'_>, spec: &ValueAtPath<'_>) {
        self.pool_name(&root.field("metadata").field("name"));
        self.weight(spec);
        self.tolerations(spec);
        self.task_demand(&spec.field("frameworkDemand"));
        self.quota(&spec.field("quota"));
        self.run_time(&spec.field("runTime"));
        self.budget(spec);
    }

    fn weight(&mut self, spec: &ValueAtPath<'_>) {
        let weight = spec.field("weight");
        if weight.value.as_f64().is_some_and(|weight| weight <= 0.0) {
            self.invalid(&weight, "must be greater than 0");
        }
        let [min, max] = ["min", "max"].map(|name| spec.field("weightRange").field(name));
        if let Some((low, high)) = min.value.as_f64().zip(max.value.as_f64())
            && high < low
        {
            self.invalid(&max, &format!("is less than min, {low}"));
        }
    }

    fn quota(&mut self, quota: &ValueAtPath<'_>) {
        let guarantees = quota.field("guarantees");
        let limits = quota.field("limits");
        let guaranteed = self.resources(&guarantees);
        let limit_amounts = self.resources(&limits);
        for list in [&guarantees, &limits] {
            self.forbid_ports(list, "a quota cannot include ports");
        }
        if let Some(guaranteed) = guaranteed
            && let Some(limit_amounts) = limit_amounts
        {
            self.at_min(&limits, &limit_amounts, &guaranteed, "the guarantee");
        }
    }

    fn run_time(&mut self, run_time: &ValueAtPath<'_>) {
        self.duration(&run_time.field("maxGracePeriod"));
        let max = self.time_limit(&run_time.field("max"));
        let default = run_time.field("default");
        let min = run_time.field("min");
        let spans = [self.time_limit(&default), self.duration(&min)];
        for (at, span) in [default, min].iter().zip(spans) {
            if let Some(max) = max.filter(|max| span > Some(*max)) {
                self.invalid(at, &format!("is longer than max, {max}"));
            }
        }
    }

    fn budget(&mut self, spec: &ValueAtPath<'_>) {
        let budget = spec.field("budget");
        if budget.value.is_null() {
            return;
        }
        let policy = spec.field("policy");
        let period = budget.field("period");
        if policy.text() != Some("LimitedPrice") {
            self.invalid(&policy, "must be LimitedPrice in a pool with a budget");
        }
        if self.duration(&period).is_some_and(|it| it < PERIOD_MIN) {
            self.invalid(&period, &format!("must be at least {PERIOD_MIN}"));
        }
    }
}

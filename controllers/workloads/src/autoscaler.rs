//! The HorizontalPodAutoscaler: chooses a target's replicas from the CPU and memory that its Pods
//! use, and from other metrics. `edge/autoscaler.rs` reads the inputs and writes the decision.

mod behavior;
mod custom;
#[cfg(test)]
mod kubernetes_tests;
mod metric;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use jiff::Timestamp;
use k8s_openapi::api::autoscaling::v2::{
    HorizontalPodAutoscaler, HorizontalPodAutoscalerCondition, HorizontalPodAutoscalerStatus,
};
use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use stoa_manifests::bundle::TransactionOperation;

use crate::cached_pod::CachedPod;
use crate::object::ApiObject;
use crate::plan::WritePlan;
pub use behavior::ScaleHistory;
pub(crate) use custom::CustomMetricValue;
use metric::MetricInputs;
pub use metric::PodMetrics;

/// Why the autoscaler cannot go on: the reason and the message of a condition.
pub(crate) type ScalingProblem = (&'static str, String);

/// The target of an autoscaler, as the API shows it.
#[derive(Debug)]
pub struct ScaleTarget {
    /// `spec.replicas` of its scale.
    pub replicas: i32,
    /// `status.replicas` of its scale.
    pub existing_replicas: i32,
    /// The Pods that its selector matches.
    pub pods: Result<Vec<CachedPod>, ScalingProblem>,
    /// What the adapters report for the custom and external metrics, by their index in the spec.
    pub(crate) custom: BTreeMap<usize, Result<Vec<CustomMetricValue>, String>>,
}

impl ScaleTarget {
    /// Returns a target without custom or external metrics.
    #[must_use]
    pub fn new(replicas: i32, pods: Vec<Pod>) -> Self {
        Self {
            replicas,
            existing_replicas: replicas,
            pods: Ok(pods.into_iter().map(CachedPod::from).collect()),
            custom: BTreeMap::new(),
        }
    }
}

/// Stops the autoscalers whose targets share a Pod, because they would undo each other's changes.
/// `targets` are in the order of `autoscalers`.
pub(crate) fn reject_shared_pods(
    autoscalers: &[HorizontalPodAutoscaler],
    targets: &mut [Result<ScaleTarget, String>],
) {
    let mut first_user = BTreeMap::new();
    let mut rivals = BTreeMap::new();
    for (index, target) in targets.iter().enumerate() {
        for pod in target
            .iter()
            .flat_map(|target| target.pods.iter().flatten())
        {
            let first = *first_user.entry(pod.name()).or_insert(index);
            if first != index {
                rivals.extend([(first, index), (index, first)]);
            }
        }
    }
    for (index, rival) in rivals {
        if let Ok(target) = &mut targets[index] {
            let rival = autoscalers[rival].name();
            let message = format!("the autoscaler {rival} selects the same Pods");
            target.pods = Err(("AmbiguousSelector", message));
        }
    }
}

/// One evaluation of an autoscaler.
#[derive(Debug)]
pub struct ScaleDecision<'a> {
    autoscaler: &'a HorizontalPodAutoscaler,
    status: HorizontalPodAutoscalerStatus,
    /// Why the target needs `status.desiredReplicas`, if it has another number.
    cause: Option<String>,
    plan: WritePlan,
    now: Timestamp,
}

impl<'a> ScaleDecision<'a> {
    /// Evaluates an autoscaler. `metrics` are those of its namespace.
    pub fn new(
        autoscaler: &'a HorizontalPodAutoscaler,
        target: &Result<ScaleTarget, String>,
        metrics: &Result<Vec<PodMetrics>, String>,
        history: &mut ScaleHistory,
        now: Timestamp,
    ) -> Self {
        let mut decision = Self {
            autoscaler,
            status: autoscaler.status.clone().unwrap_or_default(),
            cause: None,
            plan: WritePlan::default(),
            now,
        };
        decision.status.observed_generation = autoscaler.metadata.generation;
        match target {
            Ok(target) => decision.evaluate(target, metrics, history),
            Err(error) => {
                let message = format!("cannot get the scale of the target: {error}");
                decision.fail("AbleToScale", ("FailedGetScale", message));
            }
        }
        decision
    }

    fn evaluate(
        &mut self,
        target: &ScaleTarget,
        metrics: &Result<Vec<PodMetrics>, String>,
        history: &mut ScaleHistory,
    ) {
        let spec = &self.autoscaler.spec;
        let current = target.replicas;
        let min = spec.min_replicas.unwrap_or(1);
        let message = "the scale of the target was read";
        self.set("AbleToScale", true, "SucceededGetScale", message);
        history.start(current, self.now);
        self.status.current_replicas = Some(current).filter(|count| *count != 0);
        self.status.current_metrics = None;
        self.status.desired_replicas = current;
        if current == 0 {
            let message = "scaling is disabled since the replica count of the target is zero";
            self.set("ScalingActive", false, "ScalingDisabled", message);
        } else if current > spec.max_replicas {
            let cause = "Current number of replicas above Spec.MaxReplicas";
            self.propose(spec.max_replicas, cause.to_owned());
        } else if current < min {
            let cause = "Current number of replicas below Spec.MinReplicas";
            self.propose(min, cause.to_owned());
        } else {
            match self.recommend(target, metrics) {
                Ok((replicas, metric)) => self.limit((current, replicas), &metric, history),
                Err(problem) => self.fail("ScalingActive", problem),
            }
        }
    }

    /// Returns the most replicas that any metric needs, and that metric's description.
    fn recommend(
        &mut self,
        target: &ScaleTarget,
        metrics: &Result<Vec<PodMetrics>, String>,
    ) -> Result<(i32, String), ScalingProblem> {
        let spec = &self.autoscaler.spec;
        let inputs = MetricInputs {
            replicas: target.replicas,
            existing_replicas: target.existing_replicas,
            pods: target.pods.as_ref().map_err(Clone::clone)?,
            metrics,
            behavior: spec.behavior.as_ref(),
            now: self.now,
        };
        let mut best = None;
        let mut problem = None;
        for (index, metric) in spec.metrics.iter().flatten().enumerate() {
            let (status, proposal) = match target.custom.get(&index) {
                Some(values) => inputs.evaluate_custom(metric, values),
                None => inputs.evaluate(metric),
            };
            let statuses = self.status.current_metrics.get_or_insert_default();
            statuses.push(status);
            match proposal {
                Ok(proposal) => best = best.max(Some(proposal)),
                Err(first) => problem = problem.or(Some(first)),
            }
        }
        match (best, problem) {
            (Some(best), None) => Ok(best),
            // The metric that cannot be read may need the current replicas.
            (Some(best), Some((reason, message))) if best.0 >= target.replicas => {
                self.plan.warn(self.autoscaler, reason, message);
                Ok(best)
            }
            (_, Some(problem)) => Err(problem),
            (None, None) => Err(("InvalidMetricSourceType", "no metric is set".to_owned())),
        }
    }

    /// Applies the stabilization windows, the rate limits and the bounds to a recommendation.
    fn limit(&mut self, (current, wanted): (i32, i32), metric: &str, history: &mut ScaleHistory) {
        let message = format!("the replica count was computed from {metric}");
        self.set("ScalingActive", true, "ValidMetricFound", &message);
        let spec = &self.autoscaler.spec;
        let stable = history.stabilize(spec, (current, wanted), self.now);
        let (reason, message) = match stable.cmp(&wanted) {
            std::cmp::Ordering::Less => ("ScaleUpStabilized", "recent recommendations were lower"),
            std::cmp::Ordering::Equal => ("ReadyForNewScale", "the recommendation is stable"),
            std::cmp::Ordering::Greater => {
                ("ScaleDownStabilized", "recent recommendations were higher")
            }
        };
        self.set("AbleToScale", true, reason, message);
        let (desired, (reason, message)) = history.limit(spec, (current, stable), self.now);
        self.set("ScalingLimited", desired != stable, reason, message);
        if desired > current {
            self.propose(desired, format!("{metric} above target"));
        } else if desired < current {
            self.propose(desired, "All metrics below target".to_owned());
        }
    }

    fn propose(&mut self, replicas: i32, cause: String) {
        (self.status.desired_replicas, self.cause) = (replicas, Some(cause));
    }

    /// Returns the replicas that the target must be given, if it needs a change.
    pub fn new_replicas(&self) -> Option<i32> {
        self.cause.as_ref().map(|_| self.status.desired_replicas)
    }

    /// Records the outcome of writing [`Self::new_replicas`].
    pub fn on_scaled(&mut self, outcome: Result<(), String>, history: &mut ScaleHistory) {
        let replicas = self.status.desired_replicas;
        let cause = self.cause.take();
        let change = format!(
            "New size: {replicas}; reason: {}",
            cause.unwrap_or_default()
        );
        if let Err(error) = outcome {
            let message = format!("{change}; error: {error}");
            return self.fail("AbleToScale", ("FailedUpdateScale", message));
        }
        history.record_change(
            replicas - self.status.current_replicas.unwrap_or(0),
            self.now,
        );
        let message = format!("the target was scaled to {replicas}");
        self.set("AbleToScale", true, "SucceededRescale", &message);
        self.status.last_scale_time = Some(Time(self.now));
        self.plan
            .event(self.autoscaler, "SuccessfulRescale", change);
    }

    /// Returns the write of the status, if that has changed, and the Events.
    pub(crate) fn into_plan(mut self) -> WritePlan {
        if self.autoscaler.status.as_ref() != Some(&self.status) {
            let mut updated = self.autoscaler.clone();
            updated.status = Some(self.status);
            self.plan.update_status(&updated);
        }
        self.plan
    }

    /// Returns the write of the status, if that has changed.
    #[must_use]
    pub fn into_operations(self) -> Vec<TransactionOperation> {
        self.into_plan().operations
    }

    fn fail(&mut self, type_: &str, (reason, message): ScalingProblem) {
        self.set(type_, false, reason, &message);
        self.plan.warn(self.autoscaler, reason, message);
    }

    fn set(&mut self, type_: &str, is_true: bool, reason: &str, message: &str) {
        let status = if is_true { "True" } else { "False" };
        let stored = self.autoscaler.status.iter();
        let mut stored = stored.flat_map(|status| status.conditions.iter().flatten());
        let same = stored.find(|old| old.type_ == type_ && old.status == status);
        let since = same.and_then(|old| old.last_transition_time.clone());
        let condition = HorizontalPodAutoscalerCondition {
            type_: type_.to_owned(),
            status: status.to_owned(),
            reason: Some(reason.to_owned()),
            message: Some(message.to_owned()),
            last_transition_time: since.or(Some(Time(self.now))),
        };
        let conditions = self.status.conditions.get_or_insert_default();
        match conditions.iter_mut().find(|other| other.type_ == type_) {
            Some(other) => *other = condition,
            None => conditions.push(condition),
        }
    }
}

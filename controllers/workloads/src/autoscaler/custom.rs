//! Computes the replicas for the metrics that adapters serve: those of the types Pods, Object and External.

use k8s_openapi::api::autoscaling::v2::{
    ExternalMetricStatus, MetricSpec, MetricStatus, MetricTarget, MetricValueStatus,
    ObjectMetricStatus, PodsMetricStatus,
};
use k8s_openapi::api::core::v1::ObjectReference;
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use serde::Deserialize;

use super::ScalingProblem;
use super::metric::{MetricInputs, quantity, thousandths};
use crate::pods;

/// One item of `custom.metrics.k8s.io` or `external.metrics.k8s.io`.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct CustomMetricValue {
    #[serde(default)]
    described_object: ObjectReference,
    value: Quantity,
}

impl MetricInputs<'_> {
    /// Returns the metric's status, and the replicas that it needs with its description.
    pub(super) fn evaluate_custom(
        &self,
        spec: &MetricSpec,
        values: &Result<Vec<CustomMetricValue>, String>,
    ) -> (MetricStatus, Result<(i32, String), ScalingProblem>) {
        let mut status = MetricStatus {
            type_: spec.type_.clone(),
            ..MetricStatus::default()
        };
        let values = values.as_ref().map_err(Clone::clone);
        let (reason, result) = if let Some(own) = spec.pods.clone() {
            let result = values.and_then(|all| {
                let named = all
                    .iter()
                    .filter_map(|it| Some((it.described_object.name.as_deref()?, &it.value)));
                self.replicas_for_pods(&own.target, named)
            });
            let result = result.map(|(replicas, current)| {
                let description = format!("pods metric {}", own.metric.name);
                status.pods = Some(PodsMetricStatus {
                    current,
                    metric: own.metric,
                });
                (replicas, description)
            });
            ("FailedGetPodsMetric", result)
        } else if let Some(own) = spec.object.clone() {
            let result = values
                .and_then(|all| self.replicas_for_sum(&own.target, all))
                .map(|(replicas, current)| {
                    let description =
                        format!("{} metric {}", own.described_object.kind, own.metric.name);
                    status.object = Some(ObjectMetricStatus {
                        current,
                        described_object: own.described_object,
                        metric: own.metric,
                    });
                    (replicas, description)
                });
            ("FailedGetObjectMetric", result)
        } else {
            let own = spec.external.clone().unwrap_or_default();
            let result = values
                .and_then(|all| self.replicas_for_sum(&own.target, all))
                .map(|(replicas, current)| {
                    let description = format!("external metric {}", own.metric.name);
                    status.external = Some(ExternalMetricStatus {
                        current,
                        metric: own.metric,
                    });
                    (replicas, description)
                });
            ("FailedGetExternalMetric", result)
        };
        match result {
            Ok(found) => (status, Ok(found)),
            Err(problem) => (MetricStatus::default(), Err((reason, problem))),
        }
    }

    /// An `averageValue` is for each replica. A `value` is taken to fall in proportion to the ready Pods.
    fn replicas_for_sum(
        &self,
        target: &MetricTarget,
        values: &[CustomMetricValue],
    ) -> Result<(i32, MetricValueStatus), String> {
        let amounts = values.iter().map(|it| {
            thousandths(&it.value).ok_or_else(|| format!("the adapter reports {:?}", it.value.0))
        });
        let sum = amounts
            .reduce(|sum, amount| Ok(sum? + amount?))
            .ok_or("the adapter reports no value")??;
        let replicas = i128::from(self.replicas.max(1));
        let mut current = MetricValueStatus::default();
        let positive =
            |amount: &Option<Quantity>| thousandths(amount.as_ref()?).filter(|it| *it > 0);
        let (total, pods) = if let Some(average) = positive(&target.average_value) {
            current.average_value = Some(quantity(sum / replicas));
            (average * replicas, replicas)
        } else {
            current.value = Some(quantity(sum));
            let is_ready =
                |pod: &&_| pods::condition(pod, "Ready").is_some_and(|it| it.status == "True");
            (
                positive(&target.value).ok_or("the metric has no target")?,
                self.pods.iter().filter(is_ready).count() as i128,
            )
        };
        let is_tolerated = (sum - total).abs() * 1_000 / total <= self.tolerance(sum > total);
        let wanted = i32::try_from((sum * pods + total - 1) / total).unwrap_or(i32::MAX);
        Ok((
            if is_tolerated || pods == 0 {
                self.replicas
            } else {
                wanted
            },
            current,
        ))
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::*;

    #[test]
    fn each_type_of_metric_gives_kubernetes_replicas() {
        let status =
            json!({"phase": "Running", "conditions": [{"type": "Ready", "status": "True"}]});
        let pods = ["a", "b"]
            .map(|name| json!({"metadata": {"name": name}, "status": status}).to_string())
            .map(|json| crate::CachedPod::decode(&json, &mut Default::default()).unwrap());
        let inputs = MetricInputs {
            replicas: 2,
            pods: &pods,
            metrics: &Ok(Vec::new()),
            behavior: None,
            now: jiff::Timestamp::UNIX_EPOCH,
        };
        for (field, target, values, expected) in [
            ("external", "averageValue", &["60", "30"][..], Some(5)),
            ("external", "averageValue", &["42"], Some(2)),
            ("external", "averageValue", &[], None),
            ("object", "value", &["50"], Some(5)),
            ("pods", "averageValue", &["30", "50"], Some(4)),
            ("pods", "averageValue", &["1"], Some(2)),
        ] {
            let source = json!({"metric": {"name": "m"}, "target": {target: "20"}, "describedObject": {"kind": "Service", "name": "s"}});
            let items = ["a", "b"].iter().zip(values).map(|(name, value)| {
                from_value(json!({"describedObject": {"name": name}, "value": value})).unwrap()
            });
            let (_, found) = inputs.evaluate_custom(
                &from_value(json!({field: source})).unwrap(),
                &Ok(items.collect()),
            );
            assert_eq!(
                found.ok().map(|(replicas, _)| replicas),
                expected,
                "{field} {values:?}"
            );
        }
    }
}

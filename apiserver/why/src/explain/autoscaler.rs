//! Explains a HorizontalPodAutoscaler by its metrics and conditions.

use k8s_openapi::api::autoscaling::v2::{
    HorizontalPodAutoscaler, MetricStatus, ResourceMetricSource,
};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;

use crate::finding::{Finding, ObjectName, finding};
use crate::workload::WorkloadView;

/// Explains an autoscaler, starting with a one-line summary. `target` is the workload that it scales.
pub(crate) fn describe(
    scaler: &HorizontalPodAutoscaler,
    target: Option<&WorkloadView>,
) -> Vec<Finding> {
    let name = scaler.metadata.name.as_deref().unwrap_or_default();
    let spec = &scaler.spec;
    let status = scaler.status.clone().unwrap_or_default();
    let to = &spec.scale_target_ref;
    let mut findings = vec![finding!(
        State,
        "{subject} keeps {target} between {min} and {max} replicas; it has {replicas}",
        subject = ObjectName::new("horizontalpodautoscaler", name),
        target = ObjectName::new(&to.kind.to_lowercase(), &to.name),
        min = spec.min_replicas.unwrap_or(1),
        max = spec.max_replicas,
        replicas = target.map_or(status.current_replicas.unwrap_or(0), WorkloadView::desired)
    )];
    let metrics = spec.metrics.iter().flatten();
    for source in metrics.filter_map(|metric| metric.resource.as_ref()) {
        let current = status.current_metrics.as_deref().unwrap_or_default();
        findings.push(metric_line(source, current));
        findings.extend(target.and_then(|target| missing_request(source, target)));
    }

    let conditions = status.conditions.unwrap_or_default();
    if conditions.is_empty() {
        findings.push(finding!(
            NoStatus,
            "its controller has not considered it yet"
        ));
    }

    // `ScalingLimited` reports a problem when it is true, and the others when they are not.
    let problems = conditions
        .into_iter()
        .filter(|condition| (condition.type_ == "ScalingLimited") == (condition.status == "True"));
    findings.extend(problems.map(|condition| {
        let reason = condition.reason.unwrap_or_default();
        let message = condition.message.unwrap_or_default();
        finding!(
            Condition,
            "{condition}={status}: {reason}, {message}",
            condition = condition.type_,
            status = condition.status,
            reason,
            message
        )
    }));
    findings
}

fn metric_line(source: &ResourceMetricSource, current: &[MetricStatus]) -> Finding {
    let format = |percent: Option<i32>, value: Option<&Quantity>| {
        let percent = percent.map(|percent| format!("{percent}% of the requests"));
        percent.or(value.map(|value| value.0.clone()))
    };
    let mut measured = current.iter().filter_map(|metric| metric.resource.as_ref());
    let now = measured.find(|metric| metric.name == source.name);
    let now = now.and_then(|now| {
        format(
            now.current.average_utilization,
            now.current.average_value.as_ref(),
        )
    });
    let target = &source.target;
    let target = format(target.average_utilization, target.average_value.as_ref());
    finding!(
        Metric,
        "{resource}: {current}; the target is {target}",
        resource = source.name,
        current = now.as_deref().unwrap_or("not measured"),
        target
    )
}

/// Names a container without the request that a utilisation is relative to.
fn missing_request(source: &ResourceMetricSource, target: &WorkloadView) -> Option<Finding> {
    source.target.average_utilization?;
    let resource = &source.name;
    let pod = target.spec.template.spec.as_ref()?;
    let container = pod.containers.iter().find(|container| {
        // A limit is the default of the request.
        let requirements = container.resources.iter().chain(&pod.resources);
        let mut amounts =
            requirements.flat_map(|resources| resources.requests.iter().chain(&resources.limits));
        !amounts.any(|amounts| amounts.contains_key(resource))
    })?;
    Some(finding!(
        RequestMissing,
        "container {container} of {workload} has no resources.requests.{resource}, so it has no \
         utilisation",
        container = container.name,
        workload = ObjectName::of_workload(target),
        resource
    ))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::workload::fixtures::view;

    #[test]
    fn a_missing_request_and_the_limiting_conditions_are_shown() {
        let condition =
            |kind, status| json!({"type": kind, "status": status, "reason": "R", "message": "m"});
        let scaler = json!({
            "metadata": {"name": "h"},
            "spec": {
                "scaleTargetRef": {"kind": "Deployment", "name": "w"}, "maxReplicas": 5,
                "metrics": [{"resource": {"name": "cpu", "target": {"averageUtilization": 80}}}],
            },
            "status": {"conditions": [
                condition("AbleToScale", "True"),
                condition("ScalingActive", "False"),
                condition("ScalingLimited", "False"),
            ]},
        });
        let target = view(
            "Deployment",
            "template: {spec: {containers: [{name: c}]}}",
            "",
        );
        assert_eq!(
            describe(&serde_json::from_value(scaler).unwrap(), Some(&target)),
            [
                "horizontalpodautoscaler/h keeps deployment/w between 1 and 5 replicas; it has 1",
                "cpu: not measured; the target is 80% of the requests",
                "container c of deployment/w has no resources.requests.cpu, so it has no utilisation",
                "ScalingActive=False: R, m",
            ]
        );
    }
}

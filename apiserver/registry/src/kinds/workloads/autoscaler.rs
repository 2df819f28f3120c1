//! HorizontalPodAutoscaler, in its stored version autoscaling/v2.

use k8s_openapi::api::autoscaling::v2::{
    HPAScalingPolicy, HPAScalingRules, HorizontalPodAutoscaler, MetricSpec, MetricStatus,
    MetricTarget, ResourceMetricSource,
};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use serde_json::Value;
use stoa_manifests::names;
use stoa_manifests::resources::Milli;

use super::{STATUS, count_cell};
use crate::kinds::causes::{FieldCauses, indexed};
use crate::kinds::defaulting::default_to;
use crate::kinds::{AgeFormatter, KindStrategy, quantity};

/// The number of metrics that the column Targets shows.
const SHOWN_METRICS: usize = 2;

impl KindStrategy for HorizontalPodAutoscaler {
    const VERBATIM: Option<&str> = STATUS;

    fn set_defaults(&mut self) {
        self.spec.min_replicas.get_or_insert(1);
        for metric in self
            .spec
            .metrics
            .get_or_insert_with(|| vec![default_metric()])
        {
            let of_pod = metric.resource.iter_mut().map(|own| &mut own.target);
            let of_container = metric
                .container_resource
                .iter_mut()
                .map(|own| &mut own.target);
            let amounts = of_pod
                .chain(of_container)
                .filter_map(|own| own.average_value.as_mut());
            amounts.for_each(quantity::canonicalize);
        }
        if let Some(behavior) = &mut self.spec.behavior {
            let up = behavior.scale_up.get_or_insert_default();
            up.stabilization_window_seconds.get_or_insert(0);
            default_rules(up, &[("Pods", 4), ("Percent", 100)]);
            default_rules(
                behavior.scale_down.get_or_insert_default(),
                &[("Percent", 100)],
            );
        }
        self.status.get_or_insert_default();
    }

    fn validate(&self, causes: &mut FieldCauses) {
        let spec = &self.spec;
        let target = &self.spec.scale_target_ref;
        causes.within("spec.minReplicas", spec.min_replicas, 1..=i64::MAX);
        if spec.max_replicas < spec.min_replicas.unwrap_or(1) {
            let text = "must be greater than or equal to `minReplicas`";
            causes.invalid("spec.maxReplicas", spec.max_replicas, text);
        }
        causes.required_name(
            "spec.scaleTargetRef.kind",
            &target.kind,
            names::path_segment,
        );
        causes.required_name(
            "spec.scaleTargetRef.name",
            &target.name,
            names::path_segment,
        );
        let has_group = target
            .api_version
            .iter()
            .any(|own| own.matches('/').count() == 1);
        if !has_group && target.kind != "ReplicationController" {
            let text = "must specify the API group and version, e.g. apps/v1";
            causes.invalid("spec.scaleTargetRef.apiVersion", &target.api_version, text);
        }
        for (path, metric) in indexed("spec.metrics", spec.metrics.as_ref()) {
            causes.below(&path, |causes| validate_metric(causes, metric));
        }
        let Some(behavior) = &spec.behavior else {
            return;
        };
        for (field, rules) in [
            ("scaleUp", &behavior.scale_up),
            ("scaleDown", &behavior.scale_down),
        ] {
            if let Some(rules) = rules {
                causes.below(&format!("spec.behavior.{field}"), |causes| {
                    validate_rules(causes, rules)
                });
            }
        }
    }

    fn cells(&self, _age: AgeFormatter<'_>) -> Vec<Value> {
        let spec = &self.spec;
        let status = self.status.clone().unwrap_or_default();
        let metrics = spec.metrics.as_deref().unwrap_or_default();
        let current = status.current_metrics.unwrap_or_default();
        let shown = metrics.iter().take(SHOWN_METRICS).enumerate();
        let shown = shown.filter_map(|(n, metric)| format_metric(metric, current.get(n)));
        let mut targets = shown.collect::<Vec<_>>().join(", ");
        if metrics.len() > SHOWN_METRICS {
            targets += &format!(" + {} more...", metrics.len() - SHOWN_METRICS);
        }
        vec![
            format!(
                "{}/{}",
                spec.scale_target_ref.kind, spec.scale_target_ref.name
            )
            .into(),
            targets.into(),
            spec.min_replicas.unwrap_or(1).to_string().into(),
            spec.max_replicas.into(),
            count_cell(status.current_replicas),
        ]
    }
}

fn default_metric() -> MetricSpec {
    let target = MetricTarget {
        type_: "Utilization".to_owned(),
        average_utilization: Some(80),
        ..MetricTarget::default()
    };
    let name = "cpu".to_owned();
    MetricSpec {
        type_: "Resource".to_owned(),
        resource: Some(ResourceMetricSource { name, target }),
        ..MetricSpec::default()
    }
}

fn default_rules(rules: &mut HPAScalingRules, policies: &[(&str, i32)]) {
    default_to(&mut rules.select_policy, "Max");
    let policies = policies.iter().map(|&(type_, value)| HPAScalingPolicy {
        type_: type_.to_owned(),
        value,
        period_seconds: 15,
    });
    rules.policies.get_or_insert_with(|| policies.collect());
}

/// Returns the field that the metric's type names, and the resource or metric and the target in it.
fn source(metric: &MetricSpec) -> (&'static str, Option<(&str, &MetricTarget)>) {
    match &*metric.type_ {
        "Resource" => (
            "resource",
            metric.resource.as_ref().map(|it| (&*it.name, &it.target)),
        ),
        "Pods" => (
            "pods",
            metric
                .pods
                .as_ref()
                .map(|it| (&*it.metric.name, &it.target)),
        ),
        "Object" => (
            "object",
            metric
                .object
                .as_ref()
                .map(|it| (&*it.metric.name, &it.target)),
        ),
        "External" => (
            "external",
            metric
                .external
                .as_ref()
                .map(|it| (&*it.metric.name, &it.target)),
        ),
        _ => (
            "containerResource",
            metric
                .container_resource
                .as_ref()
                .map(|it| (&*it.name, &it.target)),
        ),
    }
}

fn validate_metric(causes: &mut FieldCauses, metric: &MetricSpec) {
    let types = [
        "ContainerResource",
        "External",
        "Object",
        "Pods",
        "Resource",
    ];
    if !types.contains(&&*metric.type_) {
        return causes.one_of("type", Some(&metric.type_), &types);
    }
    let (field, found) = source(metric);
    let Some((name, target)) = found else {
        return causes.required(
            field,
            "must populate information for the given metric source",
        );
    };
    for (other, is_set) in [
        ("resource", metric.resource.is_some()),
        ("containerResource", metric.container_resource.is_some()),
        ("external", metric.external.is_some()),
        ("object", metric.object.is_some()),
        ("pods", metric.pods.is_some()),
    ] {
        if is_set && other != field {
            causes.forbidden(other, "must populate the given metric source only");
        }
    }
    if let Some(own) = &metric.container_resource {
        causes.required_name(
            "containerResource.container",
            &own.container,
            names::dns_label,
        );
    }
    if !metric.type_.ends_with("Resource") {
        return causes.below(field, |causes| {
            validate_custom(causes, metric, name, target)
        });
    }
    causes.one_of(format!("{field}.name"), Some(name), &["cpu", "memory"]);
    causes.below(&format!("{field}.target"), |causes| {
        validate_target(causes, target)
    });
}

fn validate_custom(
    causes: &mut FieldCauses,
    metric: &MetricSpec,
    name: &str,
    target: &MetricTarget,
) {
    let segment = |name: &str| {
        (matches!(name, "." | "..") || name.contains(['/', '%']))
            .then(|| "may not be '.' or '..', or contain '/' or '%'".to_owned())
    };
    causes.required_name("metric.name", name, segment);
    if let Some(object) = metric.object.as_ref().map(|it| &it.described_object) {
        causes.required_name("describedObject.kind", &object.kind, segment);
        causes.required_name("describedObject.name", &object.name, segment);
    }
    causes.one_of(
        "target.type",
        Some(&target.type_),
        &["Utilization", "Value", "AverageValue"],
    );
    let value = if metric.pods.is_none() {
        target.value.as_ref()
    } else {
        None
    };
    if value.is_none() && target.average_value.is_none() {
        causes.required(
            "target.averageValue",
            "must set either a target value or averageValue",
        );
    } else if metric.external.is_some() && value.is_some() && target.average_value.is_some() {
        causes.forbidden(
            "target.value",
            "may not set both a target value for metric and a per-pod target",
        );
    }
    for (path, amount) in [
        ("target.value", value),
        ("target.averageValue", target.average_value.as_ref()),
    ] {
        if amount.is_some_and(|it| quantity::amount(it).is_zero()) {
            causes.invalid(path, amount, "must be positive");
        }
    }
}

fn validate_target(causes: &mut FieldCauses, target: &MetricTarget) {
    causes.one_of(
        "type",
        Some(&target.type_),
        &["Utilization", "Value", "AverageValue"],
    );
    causes.unsupported("value", target.value.is_some(), "use averageValue");
    causes.within(
        "averageUtilization",
        target.average_utilization,
        1..=i64::MAX,
    );
    match (&target.average_utilization, &target.average_value) {
        (None, None) => {
            let text = "must set either a target raw value or a target utilization";
            causes.required("averageUtilization", text);
        }
        (Some(_), Some(_)) => {
            let text = "may not set both a target raw value and a target utilization";
            causes.forbidden("averageValue", text);
        }
        (None, Some(amount)) if quantity::amount(amount).is_zero() => {
            causes.invalid("averageValue", amount, "must be a positive quantity");
        }
        (Some(_), None) | (None, Some(_)) => {}
    }
}

fn validate_rules(causes: &mut FieldCauses, rules: &HPAScalingRules) {
    causes.within(
        "stabilizationWindowSeconds",
        rules.stabilization_window_seconds,
        0..=3_600,
    );
    causes.one_of(
        "selectPolicy",
        rules.select_policy.as_deref(),
        &["Disabled", "Max", "Min"],
    );
    causes.name(
        "tolerance",
        rules.tolerance.as_ref().map(|own| &*own.0),
        |text| text.parse::<Milli>().err().map(|error| error.to_string()),
    );
    for (path, policy) in indexed("policies", rules.policies.as_ref()) {
        causes.one_of(
            format!("{path}.type"),
            Some(&policy.type_),
            &["Percent", "Pods"],
        );
        causes.within(format!("{path}.value"), Some(policy.value), 1..=i64::MAX);
        causes.within(
            format!("{path}.periodSeconds"),
            Some(policy.period_seconds),
            1..=1_800,
        );
    }
}

/// `cpu: 45%/80%`.
fn format_metric(metric: &MetricSpec, status: Option<&MetricStatus>) -> Option<String> {
    let (name, target) = source(metric).1?;
    let current = status.and_then(|all| {
        let sources = [
            all.resource.as_ref().map(|own| &own.current),
            all.container_resource.as_ref().map(|own| &own.current),
            all.pods.as_ref().map(|own| &own.current),
            all.object.as_ref().map(|own| &own.current),
            all.external.as_ref().map(|own| &own.current),
        ];
        sources.into_iter().flatten().next()
    });
    let format = |percent: Option<i32>, [average, value]: [&Option<Quantity>; 2]| match (
        &target.average_value,
        &target.value,
    ) {
        (Some(_), _) => average.clone().map(|amount| amount.0),
        (None, Some(_)) => value.clone().map(|amount| amount.0),
        (None, None) => percent.map(|percent| format!("{percent}%")),
    };
    let current =
        current.and_then(|own| format(own.average_utilization, [&own.average_value, &own.value]));
    let wanted = format(
        target.average_utilization,
        [&target.average_value, &target.value],
    )?;
    Some(format!(
        "{name}: {}/{wanted}",
        current.as_deref().unwrap_or("<unknown>")
    ))
}

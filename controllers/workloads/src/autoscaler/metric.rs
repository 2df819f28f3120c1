//! Computes the replicas that one metric needs. All amounts are thousandths.

use std::collections::BTreeMap;

use jiff::Timestamp;
use k8s_openapi::api::autoscaling::v2::{
    ContainerResourceMetricStatus, HPAScalingRules, HorizontalPodAutoscalerBehavior, MetricSpec,
    MetricStatus, MetricTarget, MetricValueStatus, ResourceMetricStatus,
};
use k8s_openapi::api::core::v1::ResourceRequirements;
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use manifests::resources::Milli;
use serde::Deserialize;

use super::ScalingProblem;
use crate::cached_pod::CachedPod;
use crate::object::ApiObject;
use crate::pods;

/// How far the usage may differ from its target before the replicas change, by default.
const TOLERANCE: i128 = 100;

/// For this long after its start, the CPU usage of a Pod counts only while the Pod is ready.
const CPU_INITIALIZATION_S: i64 = 300;

/// A Pod that has been unready since this long after its start is taken never to have been ready.
const INITIAL_READINESS_S: i64 = 30;

/// One item of `metrics.k8s.io/v1beta1`.
#[derive(Debug, Deserialize)]
pub struct PodMetrics {
    metadata: ObjectMeta,
    containers: Vec<ContainerMetrics>,
}

#[derive(Debug, Deserialize)]
struct ContainerMetrics {
    name: String,
    usage: BTreeMap<String, Quantity>,
}

/// What all metrics of one autoscaler are computed from.
pub(super) struct MetricInputs<'a> {
    pub replicas: i32,
    pub pods: &'a [CachedPod],
    pub metrics: &'a Result<Vec<PodMetrics>, String>,
    pub behavior: Option<&'a HorizontalPodAutoscalerBehavior>,
    pub now: Timestamp,
}

/// A Resource metric, or with a container a ContainerResource metric.
struct ResourceMetric<'a> {
    resource: &'a str,
    container: Option<&'a str>,
    target: &'a MetricTarget,
}

/// The sums over some Pods.
#[derive(Clone, Copy, Default)]
struct UsageTotal {
    pods: i128,
    used: i128,
    requested: i128,
    /// A hundred times the usage at which the Pods would meet the target.
    target: i128,
}

/// Parses a quantity, rounding nanocores up.
pub(super) fn thousandths(quantity: &Quantity) -> Option<i128> {
    let amount = match quantity.0.strip_suffix('n') {
        Some(nano) => nano.parse::<u64>().ok()?.div_ceil(1_000_000).into(),
        None => quantity.0.parse::<Milli>().ok()?.get().into(),
    };
    Some(amount)
}

pub(super) fn quantity(thousandths: i128) -> Quantity {
    Quantity(match thousandths % 1_000 {
        0 => (thousandths / 1_000).to_string(),
        _ => format!("{thousandths}m"),
    })
}

impl MetricInputs<'_> {
    /// Like a resource, for a custom metric that each Pod has.
    pub(super) fn replicas_for_pods<'v>(
        &self,
        target: &MetricTarget,
        values: impl Iterator<Item = (&'v str, &'v Quantity)>,
    ) -> Result<(i32, MetricValueStatus), String> {
        const RESOURCE: &str = "this metric";
        let metrics = values.map(|(pod, value)| PodMetrics {
            metadata: ObjectMeta {
                name: Some(pod.to_owned()),
                ..ObjectMeta::default()
            },
            containers: vec![ContainerMetrics {
                name: String::new(),
                usage: [(RESOURCE.to_owned(), value.clone())].into(),
            }],
        });
        let inputs = MetricInputs {
            metrics: &Ok(metrics.collect()),
            ..*self
        };
        inputs.replicas_for(&ResourceMetric {
            resource: RESOURCE,
            container: None,
            target,
        })
    }

    /// Returns the metric's status, and the replicas that it needs with its description.
    pub(super) fn evaluate(
        &self,
        spec: &MetricSpec,
    ) -> (MetricStatus, Result<(i32, String), ScalingProblem>) {
        let of_pod = spec.resource.iter().map(|it| (&it.name, None, &it.target));
        let of_container = spec.container_resource.iter();
        let of_container = of_container.map(|it| (&it.name, Some(&*it.container), &it.target));
        let mut status = MetricStatus::default();
        let Some((resource, container, target)) = of_pod.chain(of_container).next() else {
            let message = format!("metrics of type {} are not supported", spec.type_);
            return (status, Err(("InvalidMetricSourceType", message)));
        };
        let metric = ResourceMetric {
            resource,
            container,
            target,
        };
        let (replicas, current) = match (self.replicas_for(&metric), container) {
            (Ok(found), _) => found,
            (Err(error), None) => return (status, Err(("FailedGetResourceMetric", error))),
            (Err(error), Some(_)) => {
                return (status, Err(("FailedGetContainerResourceMetric", error)));
            }
        };
        let name = resource.clone();
        let is_relative = current.average_utilization.is_some();
        status.type_.clone_from(&spec.type_);
        match container.map(str::to_owned) {
            Some(container) => {
                status.container_resource = Some(ContainerResourceMetricStatus {
                    container,
                    current,
                    name,
                });
            }
            None => status.resource = Some(ResourceMetricStatus { current, name }),
        }
        let scope = container.map_or("resource", |_| "container resource");
        let description = if is_relative {
            format!("{resource} {scope} utilization (percentage of request)")
        } else {
            format!("{resource} {scope}")
        };
        (status, Ok((replicas, description)))
    }

    fn replicas_for(
        &self,
        metric: &ResourceMetric<'_>,
    ) -> Result<(i32, MetricValueStatus), String> {
        let [measured, unready, missing] = self.totals(metric)?;
        if measured.pods == 0 || measured.target <= 0 {
            let resource = metric.resource;
            return Err(format!(
                "no ready Pod has metrics and a target for {resource}"
            ));
        }

        let percent = (measured.used * 100).checked_div(measured.requested);
        let current = MetricValueStatus {
            average_utilization: percent.map(|it| i32::try_from(it).unwrap_or(i32::MAX)),
            average_value: Some(quantity(measured.used / measured.pods)),
            value: None,
        };
        // Pods without a measurement are assumed to use what speaks against the change.
        let is_up = measured.used * 100 > measured.target;
        let total = if is_up {
            measured.plus(missing).plus(unready)
        } else {
            measured.plus(UsageTotal {
                used: missing.requested.max(missing.target / 100),
                ..missing
            })
        };
        let used = total.used * 100;
        let target = total.target;
        let excess = if is_up { used - target } else { target - used };
        if excess * 1_000 / target <= self.tolerance(is_up) {
            return Ok((self.replicas, current));
        }
        let wanted = (used * total.pods + target - 1) / target;
        let wanted = i32::try_from(wanted).unwrap_or(i32::MAX);
        if is_up {
            Ok((wanted.max(self.replicas), current))
        } else {
            Ok((wanted.min(self.replicas), current))
        }
    }

    pub(super) fn tolerance(&self, is_up: bool) -> i128 {
        let rules: Option<&HPAScalingRules> = self.behavior.and_then(|behavior| {
            if is_up {
                behavior.scale_up.as_ref()
            } else {
                behavior.scale_down.as_ref()
            }
        });
        let own = rules.and_then(|rules| thousandths(rules.tolerance.as_ref()?));
        own.unwrap_or(TOLERANCE)
    }

    /// Returns the totals of the Pods that are measured, that are starting, and that lack metrics.
    fn totals(&self, metric: &ResourceMetric<'_>) -> Result<[UsageTotal; 3], String> {
        let all = self.metrics.as_ref();
        let all = all.map_err(|error| format!("cannot get the metrics of Pods: {error}"))?;
        let named = all.iter().map(|one| (one.metadata.name.as_deref(), one));
        let by_name: BTreeMap<_, _> = named.collect();
        let mut totals = [UsageTotal::default(); 3];
        for pod in self.pods.iter().filter(|pod| pods::is_active(pod)) {
            // It has had no traffic because the servers lost its agent, not because the load fell.
            let reason = pods::condition(pod, "Ready").and_then(|it| it.reason.as_deref());
            let used = if reason == Some("NodeNotReady") {
                None
            } else {
                by_name.get(&Some(pod.name()))
            };
            let (group, used) = match used.and_then(|pod_metrics| metric.usage(pod_metrics)) {
                _ if pods::phase(pod) == "Pending" => (1, 0),
                None => (2, 0),
                Some(_) if metric.resource == "cpu" && self.is_starting(pod) => (1, 0),
                Some(used) => (0, used),
            };
            totals[group] = totals[group].plus(metric.total_of(pod, used)?);
        }
        Ok(totals)
    }

    /// Whether the Pod's CPU usage may be that of its start.
    fn is_starting(&self, pod: &CachedPod) -> bool {
        let started = pod.status.as_ref().and_then(|it| it.start_time.as_ref());
        let Some((started, ready)) = started.zip(pods::condition(pod, "Ready")) else {
            return true;
        };
        let since_start = |at: Timestamp| at.as_second() - started.0.as_second();
        let changed = ready.last_transition_time.as_ref();
        ready.status == "False"
            && (since_start(self.now) < CPU_INITIALIZATION_S
                || changed.is_none_or(|at| since_start(at.0) < INITIAL_READINESS_S))
    }
}

impl ResourceMetric<'_> {
    fn applies_to(&self, container: &str) -> bool {
        self.container.is_none_or(|name| name == container)
    }

    fn usage(&self, pod: &PodMetrics) -> Option<i128> {
        let containers = pod.containers.iter().filter(|it| self.applies_to(&it.name));
        let amounts = containers.map(|one| thousandths(one.usage.get(self.resource)?));
        amounts.reduce(|sum, amount| Some(sum? + amount?))?
    }

    fn total_of(&self, pod: &CachedPod, used: i128) -> Result<UsageTotal, String> {
        let value = self.target.average_value.as_ref().and_then(thousandths);
        let (requested, target) = match self.target.average_utilization {
            Some(percent) if value.is_none() => {
                let requested = self.request(pod)?;
                (requested, requested * i128::from(percent))
            }
            Some(_) | None => (0, value.unwrap_or(0) * 100),
        };
        Ok(UsageTotal {
            pods: 1,
            used,
            requested,
            target,
        })
    }

    /// Returns the request of the Pod as a whole, or else the sum over its containers and sidecars.
    fn request(&self, pod: &CachedPod) -> Result<i128, String> {
        let amount = |resources: &Option<ResourceRequirements>| {
            thousandths(resources.as_ref()?.requests.as_ref()?.get(self.resource)?)
        };
        if self.container.is_none()
            && let Some(spec) = &pod.spec
            && let Some(whole) = amount(&spec.resources)
        {
            return Ok(whole);
        }
        let containers = pod.spec.iter().flat_map(|spec| {
            let init = spec.init_containers.iter().flatten();
            let sidecars = init.filter(|one| one.restart_policy.as_deref() == Some("Always"));
            spec.containers.iter().chain(sidecars)
        });
        let resource = self.resource;
        let name = pod.name();
        let requests = containers
            .filter(|it| self.applies_to(&it.name))
            .map(|one| {
                amount(&one.resources).ok_or_else(|| {
                    let container = &one.name;
                    format!("missing request for {resource} in container {container} of Pod {name}")
                })
            });
        let sum = requests.reduce(|sum, request| Ok(sum? + request?));
        let container = self.container.unwrap_or_default();
        sum.unwrap_or_else(|| Err(format!("container {container} not found in Pod {name}")))
    }
}

impl UsageTotal {
    fn plus(self, other: Self) -> Self {
        Self {
            pods: self.pods + other.pods,
            used: self.used + other.used,
            requested: self.requested + other.requested,
            target: self.target + other.target,
        }
    }
}

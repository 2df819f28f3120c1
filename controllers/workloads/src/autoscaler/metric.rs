//! Computes the replicas that one metric needs. All amounts are thousandths. Ratios are floats, and
//! are rounded where Kubernetes rounds them, so that both decide alike at the edge of the tolerance.

use std::collections::BTreeMap;

use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::autoscaling::v2::{
    ContainerResourceMetricStatus, HPAScalingRules, HorizontalPodAutoscalerBehavior, MetricSpec,
    MetricStatus, MetricTarget, MetricValueStatus, ResourceMetricStatus,
};
use k8s_openapi::api::core::v1::ResourceRequirements;
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{ObjectMeta, Time};
use serde::Deserialize;
use stoa_manifests::duration::parse_go_duration;
use stoa_manifests::resources::Milli;

use super::ScalingProblem;
use crate::cached_pod::CachedPod;
use crate::object::ApiObject;
use crate::pods;

/// How far the usage may differ from its target before the replicas change, by default.
const TOLERANCE: f64 = 0.1;

/// For this long after its start, the CPU usage of a Pod counts only if the Pod has been ready during
/// the sample's whole window.
const CPU_INITIALIZATION_S: i64 = 300;

/// A Pod that has been unready since this long after its start is taken never to have been ready.
const INITIAL_READINESS_S: i64 = 30;

/// One item of `metrics.k8s.io/v1beta1`.
#[derive(Debug, Default, Deserialize)]
pub struct PodMetrics {
    metadata: ObjectMeta,
    /// The end of the window.
    timestamp: Option<Time>,
    /// Over how long the CPU usage is averaged, as a Go duration.
    window: Option<String>,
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
    /// `status.replicas` of the target's scale.
    pub existing_replicas: i32,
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

/// What one Pod uses and requests. The request is 0 unless the target is a utilization.
#[derive(Clone, Copy)]
struct PodSample {
    used: i128,
    requested: i128,
}

/// The Pods that count. Only those that are measured have a usage.
#[derive(Default)]
struct PodSamples {
    measured: Vec<PodSample>,
    starting: Vec<PodSample>,
    missing: Vec<PodSample>,
}

/// What each Pod should use.
#[derive(Clone, Copy)]
enum UsageTarget {
    /// Per cent of its request.
    Utilization(i128),
    Average(i128),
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

pub(super) fn divide(amount: i128, by: i128) -> f64 {
    amount as f64 / by as f64
}

/// Returns the replicas at which a load of `ratio` on each of these Pods meets the target.
pub(super) fn replicas_at(ratio: f64, pods: usize) -> i32 {
    (ratio * pods as f64).ceil() as i32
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
            ..PodMetrics::default()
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
        let resource = metric.resource;
        let target = metric.usage_target();
        let target = target.ok_or_else(|| format!("{resource} has no positive target"))?;
        let samples = self.samples(metric, target)?;
        let Some(ratio) = target.ratio(&samples.measured) else {
            return Err(format!(
                "no ready Pod has metrics and a target for {resource}"
            ));
        };
        let percent = utilization(&samples.measured);
        let current = MetricValueStatus {
            average_utilization: percent.map(|it| i32::try_from(it).unwrap_or(i32::MAX)),
            average_value: average(&samples.measured).map(quantity),
            value: None,
        };
        Ok((self.replicas_for_ratio(ratio, target, samples), current))
    }

    /// `ratio` is the usage of the measured Pods, divided by the target.
    fn replicas_for_ratio(&self, ratio: f64, target: UsageTarget, samples: PodSamples) -> i32 {
        let mut all = samples.measured;
        let measured = all.len();
        // Pods without a measurement are assumed to use what speaks against the change.
        if ratio > 1.0 {
            all.extend(samples.missing);
            all.extend(samples.starting);
        } else if ratio < 1.0 {
            all.extend(samples.missing.into_iter().map(|it| target.fully_used(it)));
        }
        let corrected = target.ratio(&all).unwrap_or(ratio);
        if self.is_tolerated(corrected) {
            return self.replicas;
        }

        let wanted = replicas_at(corrected, all.len());
        if all.len() == measured {
            return wanted;
        }
        // The assumptions may prevent a change, but not cause the opposite one.
        if ratio > 1.0 && corrected > 1.0 {
            wanted.max(self.replicas)
        } else if ratio < 1.0 && corrected < 1.0 {
            wanted.min(self.replicas)
        } else {
            self.replicas
        }
    }

    /// Whether the usage is so near its target that the replicas stay.
    pub(super) fn is_tolerated(&self, ratio: f64) -> bool {
        let tolerance = |rules: Option<&HPAScalingRules>| {
            let own = rules.and_then(|rules| thousandths(rules.tolerance.as_ref()?));
            own.map_or(TOLERANCE, |own| divide(own, 1_000))
        };
        let down = tolerance(self.behavior.and_then(|it| it.scale_down.as_ref()));
        let up = tolerance(self.behavior.and_then(|it| it.scale_up.as_ref()));
        (1.0 - down..=1.0 + up).contains(&ratio)
    }

    fn samples(
        &self,
        metric: &ResourceMetric<'_>,
        target: UsageTarget,
    ) -> Result<PodSamples, String> {
        let all = self.metrics.as_ref();
        let all = all.map_err(|error| format!("cannot get the metrics of Pods: {error}"))?;
        let named = all.iter().map(|one| (one.metadata.name.as_deref(), one));
        let by_name: BTreeMap<_, _> = named.collect();
        let mut samples = PodSamples::default();
        for pod in self.pods {
            if pod.is_terminating() || pods::phase(pod) == "Failed" {
                continue;
            }
            let requested = match target {
                UsageTarget::Utilization(_) => metric.request(pod)?,
                UsageTarget::Average(_) => 0,
            };
            let idle = PodSample { used: 0, requested };
            // It has had no traffic because the servers lost its agent, not because the load fell.
            let reason = pods::condition(pod, "Ready").and_then(|it| it.reason.as_deref());
            let metrics = by_name.get(&Some(pod.name()));
            let metrics = metrics.filter(|_| reason != Some("NodeNotReady"));
            match metrics.and_then(|metrics| Some((metrics, metric.usage(metrics)?))) {
                _ if pods::phase(pod) == "Pending" => samples.starting.push(idle),
                None => samples.missing.push(idle),
                Some((metrics, _))
                    if metric.resource == "cpu" && self.is_starting(pod, metrics) =>
                {
                    samples.starting.push(idle);
                }
                Some((_, used)) => samples.measured.push(PodSample { used, requested }),
            }
        }
        Ok(samples)
    }

    /// Whether the Pod's CPU usage may be that of its start.
    fn is_starting(&self, pod: &CachedPod, metrics: &PodMetrics) -> bool {
        let started = pod.status.as_ref().and_then(|it| it.start_time.as_ref());
        let Some((started, ready)) = started.zip(pods::condition(pod, "Ready")) else {
            return true;
        };
        let since_start = |at: Timestamp| at.as_second() - started.0.as_second();
        let is_unready = ready.status == "False";
        let changed = ready.last_transition_time.as_ref().unwrap_or(started).0;
        if since_start(self.now) >= CPU_INITIALIZATION_S {
            return is_unready && since_start(changed) < INITIAL_READINESS_S;
        }
        let sampled = metrics.timestamp.as_ref().map_or(self.now, |at| at.0);
        is_unready || sampled.duration_since(changed) < metrics.window()
    }
}

impl PodMetrics {
    fn window(&self) -> SignedDuration {
        let nanos = self.window.as_deref().and_then(parse_go_duration);
        SignedDuration::from_nanos(nanos.unwrap_or(0))
    }
}

/// Returns what the Pods use, in whole per cent of what they request.
fn utilization(samples: &[PodSample]) -> Option<i128> {
    let used: i128 = samples.iter().map(|it| it.used).sum();
    (used * 100).checked_div(samples.iter().map(|it| it.requested).sum())
}

fn average(samples: &[PodSample]) -> Option<i128> {
    let used: i128 = samples.iter().map(|it| it.used).sum();
    used.checked_div(samples.len() as i128)
}

impl UsageTarget {
    /// Returns the Pods' usage divided by the target. Without Pods or requests there is none.
    fn ratio(self, samples: &[PodSample]) -> Option<f64> {
        match self {
            Self::Utilization(percent) => Some(divide(utilization(samples)?, percent)),
            Self::Average(value) => Some(divide(average(samples)?, value)),
        }
    }

    /// Returns the sample of a Pod that uses its request, or the target if that is more.
    fn fully_used(self, sample: PodSample) -> PodSample {
        let used = match self {
            Self::Utilization(percent) => sample.requested * percent.max(100) / 100,
            Self::Average(value) => value,
        };
        PodSample { used, ..sample }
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

    fn usage_target(&self) -> Option<UsageTarget> {
        if let Some(value) = self.target.average_value.as_ref().and_then(thousandths) {
            return (value > 0).then_some(UsageTarget::Average(value));
        }
        let percent = self.target.average_utilization?;
        (percent > 0).then_some(UsageTarget::Utilization(percent.into()))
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

//! The total requests and limits of a multi-container task, computed as for a Kubernetes Pod.
//!
//! Init containers run one at a time, so only the largest counts, together with the sidecars
//! started before it (`component-helpers/resource/helpers.go` in Kubernetes).

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::{Container, ResourceRequirements};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;

use crate::kinds::TaskSpec;
use crate::resources::{CPUS, DISK, GPUS, MEM, Milli, PORTS, ResourceList, Resources, canonical};

/// Returns the total requests of the task's containers.
#[must_use]
pub fn resources(spec: &TaskSpec) -> ResourceList {
    total(spec, requests_of).to_list()
}

/// Returns the total limits of the task's containers. A resource is unlimited if any container has
/// no limit for it.
#[must_use]
pub fn limits(spec: &TaskSpec) -> ResourceList {
    let containers = spec.init_containers.iter().chain(&spec.containers);
    let container_limits: Vec<Resources> = containers.map(limits_of).collect();
    let is_limited_in_all =
        |name: &str| container_limits.iter().all(|own| !own.get(name).is_zero());
    let sum = total(spec, limits_of);
    // GPUs have no separate limit: a task gets exactly what it requests.
    let limits = sum
        .scalars()
        .filter(|(name, _)| *name != GPUS && is_limited_in_all(name));
    Resources::new(limits).to_list()
}

/// Returns the requests of a Pod, and the limits that apply to it as a whole. `shared` is the Pod's
/// own `resources`, which take precedence over those of its containers.
#[must_use]
pub fn of_pod(
    spec: &TaskSpec,
    shared: Option<&ResourceRequirements>,
    overhead: Option<&BTreeMap<String, Quantity>>,
) -> (ResourceList, ResourceList) {
    let mut limits = parse_quantities(shared.and_then(|shared| shared.limits.as_ref()));
    let own = parse_quantities(shared.and_then(|shared| shared.requests.as_ref()));
    let mut requests = total(spec, requests_of);
    for (name, limit) in limits.scalars() {
        if requests.get(name).is_zero() {
            requests.set(name, limit);
        }
    }
    own.scalars()
        .for_each(|(name, amount)| requests.set(name, amount));
    if shared.is_some() {
        let of_containers = self::limits(spec).exact().unwrap_or_default();
        for name in [CPUS, MEM] {
            if limits.get(name).is_zero() {
                limits.set(name, of_containers.get(name));
            }
        }
    }
    (
        sum(&requests, &parse_quantities(overhead)).to_list(),
        limits.to_list(),
    )
}

fn total(spec: &TaskSpec, amounts_of: fn(&Container) -> Resources) -> Resources {
    let mut sidecars = Resources::default();
    let mut init_max = Resources::default();
    for container in &spec.init_containers {
        let own = sum(&sidecars, &amounts_of(container));
        if is_sidecar(container) {
            sidecars = own.clone();
        }
        init_max = init_max.max(&own);
    }
    let together = spec.containers.iter();
    let together = together.fold(sidecars, |all, container| sum(&all, &amounts_of(container)));
    together.max(&init_max)
}

/// Returns true for an init container that keeps running alongside the others.
#[must_use]
pub(crate) fn is_sidecar(container: &Container) -> bool {
    container.restart_policy.as_deref() == Some("Always")
}

/// Returns a container's requests. A request defaults to the limit.
#[must_use]
pub fn requests_of(container: &Container) -> Resources {
    let requests = container.resources.as_ref();
    let requests = parse_quantities(requests.and_then(|resources| resources.requests.as_ref()));
    let mut requested = limits_of(container);
    for (name, amount) in requests.scalars() {
        requested.set(name, amount);
    }
    requested
}

/// Returns a container's limits.
#[must_use]
pub fn limits_of(container: &Container) -> Resources {
    let resources = container.resources.as_ref();
    parse_quantities(resources.and_then(|resources| resources.limits.as_ref()))
}

/// Skips invalid quantities, which validation rejects. Rounds bytes up, because Kubernetes accepts
/// `memory: 100m`, and a tenth of a byte must not become zero, which means no limit.
fn parse_quantities(list: Option<&BTreeMap<String, Quantity>>) -> Resources {
    let entries = list.into_iter().flatten();
    let amounts = entries.filter_map(|(name, amount)| {
        let name = canonical(name);
        let amount = amount.0.parse::<Milli>().ok()?;
        let amount = match name {
            MEM | DISK => Milli::from_units(amount.ceil().cast_signed()).unwrap_or(Milli::MAX),
            _ => amount,
        };
        // Ports are not a quantity; they are requested in `ports`.
        Some((name, amount)).filter(|(name, _)| *name != PORTS)
    });
    Resources::new(amounts)
}

/// Returns the saturating sum. A saturated amount still exceeds every agent's capacity.
fn sum(a: &Resources, b: &Resources) -> Resources {
    let mut sum = a.clone();
    for (name, amount) in b.scalars() {
        let total = sum.get(name).checked_add(amount);
        sum.set(name, total.unwrap_or(Milli::MAX));
    }
    sum
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn spec(init: &Value, containers: &Value) -> TaskSpec {
        let spec = json!({"initContainers": init, "containers": containers});
        serde_json::from_value(spec).unwrap()
    }

    #[test]
    fn a_task_is_as_large_as_a_pod() {
        let container = |requests: Value, limits: Value| json!({"name": "c", "resources": {"requests": requests, "limits": limits}});
        let small = container(json!({"cpu": "100m", "memory": "64Mi"}), json!({}));
        let capped = container(json!({}), json!({"cpu": "200m"}));
        let large = container(json!({"cpu": "500m"}), json!({}));
        let mut sidecar = container(json!({"cpu": "50m"}), json!({"cpu": "1", "memory": "1Mi"}));
        sidecar["restartPolicy"] = "Always".into();
        let both = json!([small, capped]);
        for (init, containers, expected) in [
            (json!([]), &both, "cpus 0.3, mem 64Mi"),
            (json!([large]), &both, "cpus 0.5, mem 64Mi"),
            // The sidecar runs alongside the large init container and all the others.
            (json!([sidecar, large]), &both, "cpus 0.55, mem 65Mi"),
            (json!([large, sidecar]), &both, "cpus 0.5, mem 65Mi"),
            (json!([]), &json!([{"name": "c"}]), "nothing"),
        ] {
            let found = resources(&spec(&init, containers)).exact().unwrap();
            assert_eq!(found.to_string(), expected, "{init}");
        }
    }

    #[test]
    fn fractions_of_a_byte_are_rounded_up() {
        let amounts = json!({"cpu": "1m", "memory": "512m", "ephemeral-storage": "1500m"});
        let own = json!({"limits": amounts});
        let task = spec(&json!([]), &json!([{"name": "c", "resources": own}]));
        let shared = serde_json::from_value(own).unwrap();
        let (requested, limited) = of_pod(&task, Some(&shared), None);
        for list in [resources(&task), limits(&task), requested, limited] {
            let found = list.exact().unwrap();
            assert_eq!(found.to_string(), "cpus 0.001, disk 2, mem 1");
        }
    }

    #[test]
    fn limit_applies_only_if_every_container_sets_it() {
        let limited = json!({"name": "a", "resources": {"limits": {
            "cpu": "1", "memory": "1Gi", "nvidia.com/gpu": 1}}});
        let half = json!({"name": "b", "resources": {"limits": {"cpu": "1"}}});
        let found = |containers: Value| {
            let list = limits(&spec(&json!([]), &containers));
            list.exact().unwrap().to_string()
        };
        assert_eq!(found(json!([limited, limited])), "cpus 2, mem 2Gi");
        assert_eq!(found(json!([limited, half])), "cpus 2");
    }
}

//! The requests and limits of a Pod: their validation and its quality of service class.

use k8s_openapi::api::core::v1::{Container, PodSpec, ResourceRequirements};
use stoa_manifests::names;
use stoa_manifests::resources::{Milli, QuantityError};

use super::containers;
use crate::kinds::causes::FieldCauses;
use crate::kinds::quantity::{Quantities, amount};

/// The resources that need no domain in their name, and whose limit may exceed the request.
const STANDARD: [&str; 3] = ["cpu", "memory", "ephemeral-storage"];

/// No agent has these resources. Charts list them with the amount 0.
const HUGE_PAGES: &str = "hugepages-";

/// Returns `Guaranteed`, `Burstable` or `BestEffort`.
#[must_use]
pub(crate) fn qos_class(spec: &PodSpec) -> &'static str {
    let all: Vec<&ResourceRequirements> = match &spec.resources {
        Some(shared) if *shared != ResourceRequirements::default() => vec![shared],
        Some(_) | None => containers(spec)
            .filter_map(|one| one.resources.as_ref())
            .collect(),
    };
    let pairs = |own: &&ResourceRequirements| {
        ["cpu", "memory"].map(|name| {
            let limit = get(own.limits.as_ref(), name);
            (
                get(own.requests.as_ref(), name)
                    .or(limit)
                    .unwrap_or_default(),
                limit.unwrap_or_default(),
            )
        })
    };
    let pairs: Vec<(Milli, Milli)> = all.iter().flat_map(pairs).collect();
    if pairs
        .iter()
        .all(|(request, limit)| request.is_zero() && limit.is_zero())
    {
        "BestEffort"
    } else if pairs
        .iter()
        .all(|(request, limit)| request == limit && !limit.is_zero())
    {
        "Guaranteed"
    } else {
        "Burstable"
    }
}

/// Sets the requests and limits that a container leaves out.
pub(crate) fn add_missing(own: &mut Option<Quantities>, defaults: Option<&Quantities>) {
    for (name, default) in defaults.into_iter().flatten() {
        let mut default = default.clone();
        crate::kinds::quantity::canonicalize(&mut default);
        own.get_or_insert_default()
            .entry(name.clone())
            .or_insert(default);
    }
}

fn get(list: Option<&Quantities>, name: &str) -> Option<Milli> {
    list?.get(name).map(amount)
}

/// Validates the names and amounts of a list.
pub(in crate::kinds) fn validate_amounts(
    causes: &mut FieldCauses,
    path: &str,
    list: Option<&Quantities>,
) {
    for (name, quantity) in list.into_iter().flatten() {
        let path = format!("{path}[{name}]");
        let is_standard = STANDARD.contains(&name.as_str());
        if name.starts_with(HUGE_PAGES) {
            causes.unsupported(&path, !amount(quantity).is_zero(), "leave it out");
        } else if !is_standard && !name.contains('/') {
            causes.invalid(
                &path,
                name,
                "must be cpu, memory, ephemeral-storage or a name with a domain",
            );
        }
        causes.name(&path, Some(name), names::label_key);
        match quantity.0.parse::<Milli>() {
            Err(QuantityError::Negative(_)) => {
                causes.invalid(path, quantity, "must be greater than or equal to 0")
            }
            Err(error) => causes.invalid(path, quantity, &error.to_string()),
            Ok(amount) if !is_standard && amount.get() % 1_000 != 0 => {
                causes.invalid(path, quantity, "must be an integer")
            }
            Ok(_) => {}
        }
    }
}

/// Validates the resources of a container.
pub(super) fn validate(causes: &mut FieldCauses, path: &str, resources: &ResourceRequirements) {
    let requests = format!("{path}.requests");
    let limits = format!("{path}.limits");
    validate_amounts(causes, &limits, resources.limits.as_ref());
    validate_amounts(causes, &requests, resources.requests.as_ref());
    for (name, request) in resources.requests.iter().flatten() {
        let is_extended = name.contains('/');
        match resources.limits.as_ref().and_then(|all| all.get(name)) {
            None if is_extended => causes.required(
                &limits,
                "Limit must be set for non overcommitable resources",
            ),
            Some(limit) if is_extended && amount(limit) != amount(request) => {
                causes.invalid(
                    &requests,
                    request,
                    &format!("must be equal to {name} limit of {}", limit.0),
                );
            }
            Some(limit) if amount(limit) < amount(request) => {
                causes.invalid(
                    &requests,
                    request,
                    &format!("must be less than or equal to {name} limit of {}", limit.0),
                );
            }
            Some(_) | None => {}
        }
    }
    causes.unsupported(
        format!("{path}.claims"),
        resources.claims.is_some(),
        "request devices in limits",
    );
}

/// Validates `resources` of the Pod as a whole.
pub(super) fn validate_pod_level(causes: &mut FieldCauses, path: &str, spec: &PodSpec) {
    let Some(shared) = &spec.resources else {
        return;
    };
    validate(causes, &format!("{path}.resources"), shared);
    for (field, list) in [("requests", &shared.requests), ("limits", &shared.limits)] {
        for name in list.iter().flatten().map(|(name, _)| name) {
            causes.one_of(
                format!("{path}.resources.{field}[{name}]"),
                Some(name),
                &["cpu", "memory"],
            );
        }
    }
    for (n, container) in spec.containers.iter().enumerate() {
        let own = container
            .resources
            .iter()
            .flat_map(|own| own.limits.iter().flatten());
        for (name, limit) in own {
            if get(shared.limits.as_ref(), name).is_some_and(|most| amount(limit) > most) {
                let path = format!("{path}.containers[{n}].resources.limits[{name}]");
                causes.invalid(path, limit, "must be less than or equal to the Pod's limit");
            }
        }
    }
    for (name, request) in shared.requests.iter().flatten() {
        let own = spec
            .containers
            .iter()
            .filter_map(|one| get(one.resources.as_ref()?.requests.as_ref(), name));
        if own.map(Milli::as_u128).sum::<u128>() > amount(request).as_u128() {
            let text = "must be greater than or equal to the sum of the containers' requests";
            causes.invalid(format!("{path}.resources.requests[{name}]"), request, text);
        }
    }
}

/// Validation allows only an amount of zero, and a Task has no such resource.
pub(super) fn remove_huge_pages(container: &mut Container) {
    if let Some(own) = &mut container.resources {
        for list in own.requests.iter_mut().chain(&mut own.limits) {
            list.retain(|name, _| !name.starts_with(HUGE_PAGES));
        }
    }
}

//! Converts REQUEST and `offer_filters` to the demand of a Framework.

use serde_json::{Value, json};
use stoa_manifests::kinds::{OfferMinimum, TaskDemand};
use stoa_manifests::resources::ResourceList;
use stoa_mesos_types::message::{FrameworkInfo, RequestCall, ResourceQuantities};
use stoa_mesos_types::{amounts, names};

use super::check;

/// Returns the demand of a REQUEST, in which each request stands for one task. A Framework waits
/// for one size at a time: that of the first request.
///
/// # Errors
/// A resource is invalid.
pub(crate) fn requested(call: &RequestCall) -> Result<Option<TaskDemand>, String> {
    let mut sizes = Vec::new();
    for (n, request) in call.requests.iter().enumerate() {
        let size = task_size(&request.resources);
        let size = size.map_err(|reason| format!("'request.requests[{n}]': {reason}"))?;
        sizes.extend(size);
    }
    Ok(sizes.first().map(|first| TaskDemand {
        size: first.clone(),
        count: u32::try_from(sizes.iter().filter(|size| *size == first).count()).ok(),
    }))
}

/// Sums the scalars of a list of `Resource`. Returns `None` if all are zero.
fn task_size(resources: &Value) -> Result<Option<ResourceList>, String> {
    let exact = amounts::from_mesos(resources)?.exact().unwrap_or_default();
    let scalars = exact.without_ports();
    Ok((!scalars.is_zero()).then(|| scalars.to_list()))
}

/// Returns the minimum offers that `offer_filters` sets for the framework's roles.
///
/// # Errors
/// A quantity is invalid.
pub(super) fn pool_minimums(info: &FrameworkInfo) -> Result<Vec<OfferMinimum>, String> {
    let mut minimums = Vec::new();
    for role in check::roles(info) {
        let Some(filters) = info.offer_filters.get(&role) else {
            continue;
        };
        let alternatives = filters.min_allocatable_resources.quantities.iter();
        // Every offer contains an empty alternative, so the role then has no minimum.
        let any_of: Result<Option<Vec<_>>, _> = alternatives.map(quantities).collect();
        let any_of =
            any_of.map_err(|reason| format!("'offer_filters' for role '{role}': {reason}"))?;
        if let Some(any_of) = any_of.filter(|any_of| !any_of.is_empty()) {
            let pool = names::pool(&role)?;
            minimums.push(OfferMinimum { pool, any_of });
        }
    }
    Ok(minimums)
}

fn quantities(from: &ResourceQuantities) -> Result<Option<ResourceList>, String> {
    let all = from.quantities.iter();
    task_size(
        &all.map(|(name, scalar)| json!({"name": name, "scalar": scalar}))
            .collect(),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    fn cpus(value: f64) -> Value {
        json!({"name": "cpus", "type": "SCALAR", "scalar": {"value": value}})
    }

    #[test]
    fn a_request_counts_the_tasks_of_the_first_size() {
        let ports = json!({"name": "ports", "ranges": {"range": [{"begin": 80, "end": 80}]}});
        let two = json!({"size": {"cpus": "2"}, "count": 2});
        let invalid = "'request.requests[1]': resource 'cpus' cannot be -1";
        for (lists, expected) in [
            (json!([]), json!({"Ok": null})),
            (json!([[], [cpus(0.0)]]), json!({"Ok": null})),
            (
                json!([[], [cpus(2.0), ports], [cpus(1.0)], [cpus(2.0)]]),
                json!({"Ok": two}),
            ),
            (json!([[cpus(1.0)], [cpus(-1.0)]]), json!({"Err": invalid})),
        ] {
            let requests = lists.as_array().unwrap().iter();
            let requests: Value = requests.map(|list| json!({"resources": list})).collect();
            assert_eq!(
                json!(requested(&json!({"requests": requests}).into())),
                expected
            );
        }
    }

    #[test]
    fn each_role_has_its_own_minimum() {
        let filter = |alternatives: &[(&str, f64)]| {
            let one =
                |(name, value): &(&str, f64)| json!({"quantities": {*name: {"value": value}}});
            let all: Value = alternatives.iter().map(one).collect();
            json!({"min_allocatable_resources": {"quantities": all}})
        };
        let minimums = |filters: Value| {
            let info = json!({"roles": ["a/b", "c", "d", "e"], "offer_filters": filters});
            json!(pool_minimums(&info.into()))
        };
        let filters = json!({
            "a/b": filter(&[("cpus", 2.0), ("mem", 1024.0)]), "c": filter(&[("gpus", 1.0)]),
            "d": filter(&[]), "e": filter(&[("cpus", 2.0), ("mem", 0.0)]),
            "foreign": filter(&[("cpus", 1.0)]),
        });
        let expected = json!([
            {"pool": "a.b", "anyOf": [{"cpus": "2"}, {"mem": "1Gi"}]},
            {"pool": "c", "anyOf": [{"gpus": "1"}]},
        ]);
        assert_eq!(minimums(filters)["Ok"], expected);
        let error = "'offer_filters' for role 'c': resource 'cpus' cannot be -1";
        assert_eq!(
            minimums(json!({"c": filter(&[("cpus", -1.0)])}))["Err"],
            error
        );
    }
}

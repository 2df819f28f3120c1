//! Converts between Mesos's list of `Resource` and `ResourceList`.

use std::collections::BTreeMap;

use serde_json::{Value, json};
use stoa_manifests::resources::{
    CPUS, DISK, GPUS, MEM, Milli, PORTS, Ranges, ResourceList, Resources,
};

/// Bytes in a Mesos MB.
const MEGABYTE: i64 = 1 << 20;

/// Sums a list of `Resource`.
///
/// # Errors
/// A resource is invalid.
pub fn from_mesos(resources: &Value) -> Result<ResourceList, String> {
    let mut scalars: BTreeMap<String, Milli> = BTreeMap::new();
    let mut ports = Ranges::default();
    for resource in resources.as_array().into_iter().flatten() {
        let name = resource["name"].as_str().unwrap_or_default();
        if name.is_empty() {
            return Err("a resource has no name".to_owned());
        }
        if name == PORTS {
            let more = parse_port_ranges(resource)?;
            if !ports.intersection(&more).is_empty() {
                return Err("a port is requested twice".to_owned());
            }
            ports = ports.union(&more);
            continue;
        }
        let value = resource.pointer("/scalar/value").and_then(Value::as_f64);
        let value = value.ok_or_else(|| format!("resource '{name}' has no scalar value"))?;
        let amount =
            milli(name, value).ok_or_else(|| format!("resource '{name}' cannot be {value}"))?;
        let sum = scalars.entry(name.to_owned()).or_default();
        *sum = sum
            .checked_add(amount)
            .ok_or_else(|| format!("the total of resource '{name}' is too large"))?;
    }
    if scalars
        .get(GPUS)
        .is_some_and(|gpus| gpus.get() % 1_000 != 0)
    {
        return Err("resource 'gpus' must be a whole number".to_owned());
    }
    let mut exact = Resources::new(scalars);
    exact.set_ports(ports);
    Ok(exact.to_list())
}

/// Converts a Mesos scalar to thousandths of Stoa's unit, rounding to three decimals as Mesos does.
fn milli(name: &str, value: f64) -> Option<Milli> {
    if !value.is_finite() || value < 0.0 {
        return None;
    }
    let unit = if is_in_megabytes(name) { MEGABYTE } else { 1 };
    let thousandths = (value * 1_000.0).round();
    // Above this, an `f64` cannot represent thousandths exactly.
    if thousandths > 9.0e15 {
        return None;
    }
    #[expect(
        clippy::cast_possible_truncation,
        reason = "whole, not negative, and below 9e15"
    )]
    let thousandths = thousandths as i64;
    let exact = thousandths.checked_mul(unit)?;
    // Round down to whole bytes.
    let exact = if unit == 1 {
        exact
    } else {
        exact / 1_000 * 1_000
    };
    Milli::new(exact)
}

fn is_in_megabytes(name: &str) -> bool {
    matches!(name, MEM | DISK)
}

fn parse_port_ranges(resource: &Value) -> Result<Ranges, String> {
    let list = resource.pointer("/ranges/range").and_then(Value::as_array);
    let port = |range: &Value, end: &str| {
        let port = range[end]
            .as_u64()
            .and_then(|port| u16::try_from(port).ok());
        port.ok_or_else(|| format!("resource 'ports' has a range whose {end} is not a valid port"))
    };
    let mut found = Vec::new();
    for range in list.into_iter().flatten() {
        let first = port(range, "begin")?;
        let last = port(range, "end")?;
        if first > last {
            return Err(format!(
                "resource 'ports' has a range from {first} to {last}"
            ));
        }
        found.push((first, last));
    }
    Ok(Ranges::new(found))
}

/// Converts resources to a list of unreserved `Resource` messages. They have the deprecated `role`
/// field, because all clients understand it.
#[must_use]
pub fn to_mesos(list: &ResourceList) -> Vec<Value> {
    let exact = list.exact().unwrap_or_default();
    let mut resources = Vec::new();
    // List the resources in the conventional Mesos order: cpus, mem, disk, gpus, then all others.
    let rank = |name: &str| {
        [CPUS, MEM, DISK, GPUS]
            .iter()
            .position(|own| *own == name)
            .unwrap_or(4)
    };
    let mut scalars: Vec<(&str, Milli)> = exact
        .scalars()
        .filter(|(_, amount)| !amount.is_zero())
        .collect();
    scalars.sort_by_key(|(name, _)| rank(name));
    for (name, amount) in scalars {
        let value = to_scalar(name, amount);
        resources
            .push(json!({"name": name, "type": "SCALAR", "scalar": {"value": value}, "role": "*"}));
    }
    if !exact.ports().is_empty() {
        let ranges = exact.ports().as_slice().iter();
        let ranges: Vec<Value> = ranges
            .map(|(begin, end)| json!({"begin": begin, "end": end}))
            .collect();
        resources.push(
            json!({"name": PORTS, "type": "RANGES", "ranges": {"range": ranges}, "role": "*"}),
        );
    }
    resources
}

/// Converts an amount to a Mesos scalar.
#[must_use]
pub fn to_scalar(name: &str, amount: Milli) -> f64 {
    // Mesos scalars have three decimal places, so the amount is rounded down to that precision.
    let thousandths = if is_in_megabytes(name) {
        amount.get() / MEGABYTE
    } else {
        amount.get()
    };
    #[expect(
        clippy::cast_precision_loss,
        reason = "no host has more than 2^53 thousandths of a resource"
    )]
    let value = thousandths as f64;
    value / 1_000.0
}

#[cfg(test)]
mod tests {
    use super::*;

    fn scalar(name: &str, value: f64) -> Value {
        json!({"name": name, "type": "SCALAR", "scalar": {"value": value}})
    }

    #[test]
    fn amounts_round_trip() {
        let ports = json!({"name": "ports", "type": "RANGES", "ranges": {"range": [{"begin": 31000, "end": 31001}]}});
        let list = from_mesos(&json!([scalar("cpus", 0.1), scalar("mem", 896.0), ports])).unwrap();
        let exact = list.exact().unwrap();
        assert_eq!(exact.get("cpus").get(), 100);
        assert_eq!(exact.get("mem").get(), 896 * MEGABYTE * 1_000);
        assert_eq!(exact.ports().count(), 2);
        let back = to_mesos(&list);
        assert_eq!(
            back[0],
            json!({"name": "cpus", "type": "SCALAR", "scalar": {"value": 0.1}, "role": "*"})
        );
        assert_eq!(back[1]["scalar"]["value"], 896.0);
        assert_eq!(
            back[2]["ranges"]["range"][0],
            json!({"begin": 31000, "end": 31001})
        );
    }

    #[test]
    fn the_same_resource_twice_adds_up() {
        let list = from_mesos(&json!([scalar("cpus", 0.5), scalar("cpus", 0.25)])).unwrap();
        assert_eq!(list.exact().unwrap().get("cpus").get(), 750);
    }

    #[test]
    fn rejects_impossible_amounts() {
        for bad in [
            json!([scalar("cpus", -1.0)]),
            json!([scalar("gpus", 0.5)]),
            json!([scalar("cpus", 1.0e300)]),
            json!([{"name": "cpus"}]),
            json!([{"type": "SCALAR"}]),
            json!([{"name": "ports", "ranges": {"range": [{"begin": 5, "end": 4}]}}]),
            json!([{"name": "ports", "ranges": {"range": [{"begin": 1, "end": 70000}]}}]),
        ] {
            assert!(from_mesos(&bad).is_err(), "{bad}");
        }
    }
}

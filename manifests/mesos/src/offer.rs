//! Converts an Offer to the Mesos `Offer` message.

use std::collections::BTreeMap;

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use serde_json::{Value, json};
use stoa_manifests::kinds::{Maintenance, OfferSpec};
use stoa_manifests::resources::CPUS;

use crate::agent_resources::AgentResources;
use crate::message::without_nulls;
use crate::status::FrameworkCapabilities;

/// Returns the Mesos `Offer`. `role` is the offer's role as the framework spells it. `address` is
/// the agent's `host:port`, or empty if unknown.
#[must_use]
pub fn to_mesos(
    name: &str,
    offer: &OfferSpec,
    role: &str,
    address: &str,
    capabilities: FrameworkCapabilities,
) -> Value {
    let mut offered = AgentResources::default();
    offered.add_offer(offer);
    // As in Mesos, a framework does not see resources that it has no capability for.
    let visible = offered.list().into_iter().filter(|resource| {
        (capabilities.reservation_refinement || !resource.stack.is_refined())
            && (capabilities.shared_resources || !resource.is_shared)
    });
    let format = capabilities.resource_format();
    let mut resources: Vec<Value> = visible.flat_map(|one| one.to_mesos(format)).collect();
    // A framework without the capability gets such an offer only if its pool has opted in.
    if offer.revocable && capabilities.revocable_resources {
        let cpus = resources.iter_mut().filter(|one| one["name"] == CPUS);
        cpus.for_each(|one| one["revocable"] = json!({}));
    }
    let (host, port) = split_address(address, &offer.agent);
    let attributes = offer
        .attributes
        .iter()
        .map(|(name, value)| json!({"name": name, "type": "TEXT", "text": {"value": value}}));
    let attributes: Vec<Value> = attributes.collect();
    let allocation = capabilities.multi_role.then(|| json!({"role": role}));
    if let Some(info) = &allocation {
        for resource in &mut resources {
            resource["allocation_info"] = info.clone();
        }
    }
    let ip = host.parse::<std::net::IpAddr>().is_ok().then_some(host);
    let address = without_nulls(json!({"hostname": host, "ip": ip, "port": port}));
    let mut message = without_nulls(json!({
        "id": {"value": name}, "framework_id": {"value": offer.framework},
        "agent_id": {"value": offer.agent}, "hostname": host,
        "url": {"scheme": "http", "address": address, "path": "/slave(1)"},
        "attributes": attributes, "allocation_info": allocation, "domain": domain(&offer.attributes),
        "unavailability": offer.maintenance.as_ref().map(unavailability),
    }));
    message["resources"] = resources.into();
    message
}

/// Returns `DomainInfo` if an agent has region and zone attributes.
#[must_use]
pub fn domain(attributes: &BTreeMap<String, String>) -> Option<Value> {
    let region = attributes.get("region")?;
    let zone = attributes.get("zone")?;
    Some(json!({"fault_domain": {"region": {"name": region}, "zone": {"name": zone}}}))
}

/// Converts a maintenance window to `Unavailability`.
#[must_use]
pub fn unavailability(window: &Maintenance) -> Value {
    let nanoseconds = |at: &Time| i64::try_from(at.0.as_nanosecond()).unwrap_or(i64::MAX);
    let from = window.from.as_ref().map_or(0, nanoseconds);
    let mut message = json!({"start": {"nanoseconds": from}});
    if let Some(until) = &window.until {
        let duration = nanoseconds(until).saturating_sub(from);
        message["duration"] = json!({"nanoseconds": duration});
    }
    message
}

/// Splits an agent's address into host and port. A missing host defaults to the agent's name. A
/// missing port defaults to 5051, the port of Mesos agents.
#[must_use]
pub fn split_address<'a>(address: &'a str, agent: &'a str) -> (&'a str, u16) {
    let (host, port) = address.rsplit_once(':').unwrap_or((address, ""));
    let host = host.trim_start_matches('[').trim_end_matches(']');
    let host = if host.is_empty() { agent } else { host };
    (host, port.parse().unwrap_or(5_051))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn offer() -> OfferSpec {
        serde_json::from_value(json!({
            "framework": "f", "pool": "eng", "agent": "a1", "resources": {"cpus": "2", "mem": "1Gi"},
            "attributes": {"rack": "r1"},
        }))
        .unwrap()
    }

    #[test]
    fn an_offer_has_its_agent_and_resources() {
        let message = to_mesos(
            "o1",
            &offer(),
            "*",
            "10.0.0.5:7000",
            FrameworkCapabilities::default(),
        );
        assert_eq!(message["hostname"], "10.0.0.5");
        assert_eq!(
            message["url"]["address"],
            json!({"hostname": "10.0.0.5", "ip": "10.0.0.5", "port": 7000})
        );
        assert_eq!(
            message["resources"][1],
            json!({"name": "mem", "type": "SCALAR", "scalar": {"value": 1024.0}, "role": "*"})
        );
        assert_eq!(message["attributes"][0]["text"]["value"], "r1");
        assert!(message.get("allocation_info").is_none());
        let message = to_mesos("o1", &offer(), "*", "", FrameworkCapabilities::default());
        assert_eq!(message["hostname"], "a1");
        assert!(message.pointer("/url/address/ip").is_none());
    }

    #[test]
    fn multi_role_frameworks_get_allocation_info() {
        let capabilities = FrameworkCapabilities {
            multi_role: true,
            reservation_refinement: true,
            ..FrameworkCapabilities::default()
        };
        let mut reserved = offer();
        reserved.reservation = Some("default/r".to_owned());
        let message = to_mesos("o1", &reserved, "eng", "a1:1", capabilities);
        assert_eq!(message["allocation_info"]["role"], "eng");
        let cpus = &message["resources"][0];
        assert_eq!(cpus["allocation_info"]["role"], "eng");
        assert_eq!(
            cpus["reservations"],
            json!([{"type": "DYNAMIC", "role": "eng"}])
        );
        let old = to_mesos(
            "o1",
            &reserved,
            "eng",
            "a1:1",
            FrameworkCapabilities::default(),
        );
        assert_eq!(old["resources"][0]["role"], "eng");
        assert!(old["resources"][0].get("reservation").is_some());
    }
}

//! Validation of a Service (kubernetes/kubernetes `pkg/apis/core/validation`, `ValidateService`).

use std::net::IpAddr;

use manifests::names;
use objects::status::StatusCause;
use serde_json::{Value, json};

use super::{as_str, is_set};

/// The value of `clusterIP` in a Service without an address.
const HEADLESS: &str = "None";

const TYPES: &[&str] = &["ClusterIP", "ExternalName", "LoadBalancer", "NodePort"];

const PROTOCOLS: &[&str] = &["SCTP", "TCP", "UDP"];

const POLICIES: &[&str] = &["Cluster", "Local"];

const AFFINITIES: &[&str] = &["ClientIP", "None"];

/// Returns all validation errors of a Service. An update may keep those that the old object has.
#[must_use]
pub(crate) fn check(object: &Value, old: Option<&Value>) -> Vec<StatusCause> {
    let mut causes = errors(&object["spec"]);
    if let Some(old) = old {
        let known = errors(&old["spec"]);
        causes.retain(|cause| !known.contains(cause));
        causes.extend(check_cluster_ip_unchanged(&object["spec"], &old["spec"]));
    }
    causes
}

/// The cluster IP is immutable, because clients cache it.
fn check_cluster_ip_unchanged(spec: &Value, old: &Value) -> Option<StatusCause> {
    let fixed = is_set(&old["clusterIP"]) && spec["type"] != "ExternalName";
    let changed = fixed && old["type"] != "ExternalName" && spec["clusterIP"] != old["clusterIP"];
    changed
        .then(|| StatusCause::invalid("spec.clusterIP", &spec["clusterIP"], "field is immutable"))
}

fn errors(spec: &Value) -> Vec<StatusCause> {
    let mut causes = Vec::new();
    for (field, words) in [
        ("type", TYPES),
        ("sessionAffinity", AFFINITIES),
        ("internalTrafficPolicy", POLICIES),
        ("externalTrafficPolicy", POLICIES),
    ] {
        causes.extend(unsupported(&spec[field], words, format!("spec.{field}")));
    }
    causes.extend(check_address(spec));
    let selector = spec["selector"].as_object().into_iter().flatten();
    for (key, value) in selector {
        let text = value.as_str().unwrap_or_default();
        if let Some(problem) = names::label_key(key) {
            causes.push(StatusCause::invalid(
                "spec.selector",
                &key.as_str().into(),
                &problem,
            ));
        } else if let Some(problem) = names::label_value(text) {
            causes.push(StatusCause::invalid("spec.selector", value, &problem));
        }
    }
    let ports = spec["ports"].as_array().map_or(&[][..], Vec::as_slice);
    let needs_none = spec["clusterIP"] == HEADLESS || spec["type"] == "ExternalName";
    if ports.is_empty() && !needs_none {
        causes.push(StatusCause::required("spec.ports", ""));
    }
    for (n, port) in ports.iter().enumerate() {
        causes.extend(port_errors(
            port,
            &format!("spec.ports[{n}]"),
            ports.len() > 1,
        ));
        causes.extend(check_duplicates(
            &ports[..n],
            port,
            &format!("spec.ports[{n}]"),
        ));
        if port["nodePort"].as_i64().is_some_and(|number| number != 0) && !has_node_ports(spec) {
            let text = format!("may not be used when `type` is '{}'", as_str(&spec["type"]));
            causes.push(StatusCause::forbidden(
                format!("spec.ports[{n}].nodePort"),
                &text,
            ));
        }
    }
    causes
}

fn has_node_ports(spec: &Value) -> bool {
    matches!(as_str(&spec["type"]), "NodePort" | "LoadBalancer")
}

/// Returns an error if the value is set and is not one of `words`.
fn unsupported(value: &Value, words: &[&str], path: String) -> Option<StatusCause> {
    if !is_set(value) || words.contains(&as_str(value)) {
        return None;
    }
    let words: Vec<String> = words.iter().map(|word| format!("{word:?}")).collect();
    let text = format!(
        "Unsupported value: {value}: supported values: {}",
        words.join(", ")
    );
    Some(StatusCause::new(path, text))
}

/// Validates `clusterIP`, or `externalName` for an ExternalName Service.
fn check_address(spec: &Value) -> Option<StatusCause> {
    const FIELD: &str = "spec.clusterIP";
    const TEXT: &str = "must be empty, 'None', or a valid IP address";
    let (own, type_) = (as_str(&spec["clusterIP"]), as_str(&spec["type"]));
    if type_ == "ExternalName" {
        let name = as_str(&spec["externalName"]);
        return match (own, name) {
            ("", "") => Some(StatusCause::required("spec.externalName", "")),
            ("", name) => names::dns_subdomain(name.trim_end_matches('.'))
                .map(|problem| StatusCause::invalid("spec.externalName", &name.into(), &problem)),
            _ => Some(StatusCause::forbidden(
                FIELD,
                "may not be set for ExternalName services",
            )),
        };
    }
    if own == HEADLESS && has_node_ports(spec) {
        let text = format!("may not be set to 'None' for {type_} services");
        return Some(StatusCause::invalid(FIELD, &own.into(), &text));
    }
    let good = own.is_empty() || own == HEADLESS || own.parse::<IpAddr>().is_ok();
    (!good).then(|| StatusCause::invalid(FIELD, &own.into(), TEXT))
}

fn port_errors(port: &Value, path: &str, needs_name: bool) -> Vec<StatusCause> {
    const RANGE: &str = "must be between 1 and 65535, inclusive";
    let is_port = |value: &Value| value.as_i64().is_some_and(|n| (1..=65_535).contains(&n));
    let mut causes = Vec::new();
    let name = as_str(&port["name"]);
    if name.is_empty() && needs_name {
        causes.push(StatusCause::required(format!("{path}.name"), ""));
    } else if let Some(problem) = names::dns_label(name).filter(|_| !name.is_empty()) {
        causes.push(StatusCause::invalid(
            format!("{path}.name"),
            &name.into(),
            &problem,
        ));
    }
    if !is_port(&port["port"]) {
        causes.push(StatusCause::invalid(
            format!("{path}.port"),
            &port["port"],
            RANGE,
        ));
    }
    if port["targetPort"].is_number() && !is_port(&port["targetPort"]) && is_port(&port["port"]) {
        causes.push(StatusCause::invalid(
            format!("{path}.targetPort"),
            &port["targetPort"],
            RANGE,
        ));
    }
    causes.extend(unsupported(
        &port["protocol"],
        PROTOCOLS,
        format!("{path}.protocol"),
    ));
    causes
}

/// Checks a port for duplicates among those before it.
fn check_duplicates(before: &[Value], port: &Value, path: &str) -> Vec<StatusCause> {
    let mut causes = Vec::new();
    let name = &port["name"];
    if is_set(name) && before.iter().any(|other| other["name"] == *name) {
        causes.push(StatusCause::new(
            format!("{path}.name"),
            format!("Duplicate value: {name}"),
        ));
    }
    let same = |other: &Value| {
        ["port", "protocol"]
            .iter()
            .all(|key| other[*key] == port[*key])
    };
    if before.iter().any(same) {
        let value = json!({"port": port["port"], "protocol": port["protocol"]});
        causes.push(StatusCause::new(path, format!("Duplicate value: {value}")));
    }
    causes
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::special::service::complete;

    #[test]
    fn rules() {
        let port = |port: u32, protocol: &str, name: &str| json!({"port": port, "protocol": protocol, "name": name});
        for (spec, fields) in [
            (json!({"type": "ClusterIP"}), "ports"),
            (json!({"clusterIP": "None"}), ""),
            (
                json!({"type": "X", "ports": [{"port": 0}]}),
                "type ports[0].port",
            ),
            (
                json!({"ports": [port(53, "TCP", "a"), port(53, "UDP", "b")]}),
                "",
            ),
            (
                json!({"ports": [port(53, "TCP", "a"), port(53, "TCP", "b")]}),
                "ports[1]",
            ),
            (
                json!({"ports": [port(53, "TCP", "a"), port(54, "TCP", "a")]}),
                "ports[1].name",
            ),
            (
                json!({"ports": [port(53, "ICMP", "A")]}),
                "ports[0].name ports[0].protocol",
            ),
            (
                json!({"ports": [{"port": 80, "nodePort": 30_080}]}),
                "ports[0].nodePort",
            ),
            (
                json!({"type": "NodePort", "ports": [{"port": 80, "nodePort": 30_080}]}),
                "",
            ),
            (json!({"type": "ExternalName"}), "externalName"),
            (
                json!({"type": "ExternalName", "externalName": "db.example.com."}),
                "",
            ),
            (
                json!({"clusterIP": "ten", "ports": [{"port": 80}]}),
                "clusterIP",
            ),
            (
                json!({"selector": {"app": "a b"}, "ports": [{"port": 80}]}),
                "selector",
            ),
        ] {
            let mut service = json!({ "spec": spec });
            complete(&mut service);
            let found: Vec<String> = check(&service, None).into_iter().map(|c| c.field).collect();
            assert_eq!(found.join(" ").replace("spec.", ""), fields, "{spec}");
            assert!(
                check(&service, Some(&service)).is_empty(),
                "what stands stays: {spec}"
            );
        }
    }
}

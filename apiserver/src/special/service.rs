//! Service: stored for clients that expect the kind. Nothing routes to it: there are no cluster
//! IPs, so a Service is only a name with ports and a selector.

mod columns;
mod validation;

pub(crate) use columns::column_text;
use serde_json::{Map, Value, json};
pub(crate) use validation::check;

/// The default session affinity timeout.
const AFFINITY_S: u64 = 10_800;

/// The defaults of `pkg/apis/core/v1/defaults.go` that do not depend on a network.
pub(crate) fn complete(object: &mut Value) {
    complete_status(object);
    let Some(spec) = object.get_mut("spec").and_then(Value::as_object_mut) else {
        return;
    };
    set_default(spec, "type", json!("ClusterIP"));
    set_default(spec, "sessionAffinity", json!("None"));
    if spec["sessionAffinity"] == "ClientIP" {
        let config = json!({"clientIP": {"timeoutSeconds": AFFINITY_S}});
        set_default(spec, "sessionAffinityConfig", config);
    }
    if spec["type"] != "ExternalName" {
        set_default(spec, "internalTrafficPolicy", json!("Cluster"));
    }
    if is_external(spec) {
        set_default(spec, "externalTrafficPolicy", json!("Cluster"));
    }
    if let Some(address) = spec
        .get("clusterIP")
        .filter(|address| is_set(address))
        .cloned()
    {
        set_default(spec, "clusterIPs", json!([address]));
    }
    let ports = spec.get_mut("ports").and_then(Value::as_array_mut);
    for port in ports.into_iter().flatten().filter_map(Value::as_object_mut) {
        set_default(port, "protocol", json!("TCP"));
        let own = port.get("port").cloned().unwrap_or_default();
        if port.get("targetPort").is_some_and(|target| *target == 0) {
            port.remove("targetPort");
        }
        set_default(port, "targetPort", own);
    }
}

/// Every Service has a `status.loadBalancer`, as Go clients expect.
pub(crate) fn complete_status(object: &mut Value) {
    if object["status"]["loadBalancer"].is_null() {
        object["status"]["loadBalancer"] = json!({});
    }
}

/// Defaults an update: carries over what an older client left out, and drops the fields that the
/// new type does not have.
pub(crate) fn on_update(object: &mut Value, old: &Value) {
    let (new_type, old_type) = (object["spec"]["type"].clone(), &old["spec"]["type"]);
    let Some(spec) = object.get_mut("spec").and_then(Value::as_object_mut) else {
        return complete(object);
    };
    let old = &old["spec"];
    let same = |spec: &Map<String, Value>, field: &str| {
        spec.get(field).unwrap_or(&Value::Null) == &old[field]
    };
    if new_type == "ExternalName" && *old_type != "ExternalName" {
        for field in ["clusterIP", "clusterIPs"] {
            if same(spec, field) {
                spec.remove(field);
            }
        }
    } else if new_type != "ExternalName" && !spec.get("clusterIP").is_some_and(is_set) {
        for field in ["clusterIP", "clusterIPs"] {
            if !old[field].is_null() {
                spec.insert(field.into(), old[field].clone());
            }
        }
    }
    if !same(spec, "clusterIP") && same(spec, "clusterIPs") {
        spec.remove("clusterIPs");
    }
    if !is_external(spec) && same(spec, "externalTrafficPolicy") {
        spec.remove("externalTrafficPolicy");
    }
    if spec.get("sessionAffinity") != Some(&json!("ClientIP"))
        && same(spec, "sessionAffinityConfig")
    {
        spec.remove("sessionAffinityConfig");
    }
    if !matches!(type_of(spec), "NodePort" | "LoadBalancer") {
        drop_node_ports(spec, &old["ports"]);
    }
    complete(object);
}

/// Drops the node ports that the Service had under its previous type.
fn drop_node_ports(spec: &mut Map<String, Value>, old: &Value) {
    let before: Vec<&Value> = old
        .as_array()
        .into_iter()
        .flatten()
        .map(|port| &port["nodePort"])
        .collect();
    let ports = spec.get_mut("ports").and_then(Value::as_array_mut);
    for port in ports.into_iter().flatten().filter_map(Value::as_object_mut) {
        if port
            .get("nodePort")
            .is_some_and(|number| before.contains(&number))
        {
            port.remove("nodePort");
        }
    }
}

/// The type, also before defaults are set.
fn type_of(spec: &Map<String, Value>) -> &str {
    match spec.get("type").map_or("", as_str) {
        "" => "ClusterIP",
        type_ => type_,
    }
}

/// Returns true if the Service is meant to be reachable from outside the cluster.
fn is_external(spec: &Map<String, Value>) -> bool {
    let has = |field: &str| {
        spec.get(field)
            .and_then(Value::as_array)
            .is_some_and(|l| !l.is_empty())
    };
    let type_ = type_of(spec);
    matches!(type_, "NodePort" | "LoadBalancer") || type_ == "ClusterIP" && has("externalIPs")
}

fn is_set(value: &Value) -> bool {
    !value.is_null() && *value != ""
}

fn as_str(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

fn set_default(map: &mut Map<String, Value>, field: &str, value: Value) {
    if !map.get(field).is_some_and(is_set) {
        map.insert(field.to_owned(), value);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn completed(spec: &Value) -> Value {
        let mut service = json!({"metadata": {"name": "x"}, "spec": spec});
        complete(&mut service);
        service
    }

    #[test]
    fn defaults() {
        let service = completed(&json!({"ports": [{"port": 80}]}));
        let expected = json!({
            "type": "ClusterIP", "sessionAffinity": "None", "internalTrafficPolicy": "Cluster",
            "ports": [{"port": 80, "protocol": "TCP", "targetPort": 80}],
        });
        assert_eq!(service["spec"], expected);
        assert_eq!(service["status"], json!({"loadBalancer": {}}));
        let service = completed(&json!({"clusterIP": "None", "sessionAffinity": "ClientIP"}));
        assert_eq!(service["spec"]["clusterIPs"], json!(["None"]));
        let config = &service["spec"]["sessionAffinityConfig"];
        assert_eq!(config["clientIP"]["timeoutSeconds"], 10_800);
        let service = completed(&json!({"type": "NodePort"}));
        assert_eq!(service["spec"]["externalTrafficPolicy"], "Cluster");
    }

    #[test]
    fn updates_carry_over_or_drop_fields_by_type() {
        let ports = json!([{"port": 80}]);
        for (old, new, expected, refused) in [
            // An update without the cluster IP keeps it.
            (
                json!({"clusterIP": "None"}),
                json!({"ports": ports}),
                json!({"clusterIP": "None", "clusterIPs": ["None"]}),
                "",
            ),
            // An update without the type does not change the fields that were set.
            (
                json!({"externalIPs": ["10.0.0.9"], "externalTrafficPolicy": "Local", "ports": ports}),
                json!({"externalIPs": ["10.0.0.9"], "externalTrafficPolicy": "Local", "ports": ports}),
                json!({"externalTrafficPolicy": "Local"}),
                "",
            ),
            (
                json!({"clusterIP": "10.0.0.1", "ports": ports}),
                json!({"clusterIP": "10.0.0.2", "ports": ports}),
                json!({"clusterIPs": ["10.0.0.2"]}),
                "spec.clusterIP",
            ),
            (
                json!({"clusterIP": "None"}),
                json!({"type": "ExternalName", "externalName": "x", "clusterIP": "None", "clusterIPs": ["None"]}),
                json!({"clusterIP": null, "clusterIPs": null}),
                "",
            ),
            (
                json!({"type": "NodePort", "ports": [{"port": 80, "nodePort": 30_080}]}),
                json!({
                    "type": "ClusterIP", "externalTrafficPolicy": "Cluster",
                    "ports": [{"port": 80, "nodePort": 30_080}],
                }),
                json!({"externalTrafficPolicy": null}),
                "",
            ),
            (
                json!({"type": "NodePort", "ports": [{"port": 80, "nodePort": 30_080}]}),
                json!({"type": "ClusterIP", "ports": [{"port": 80, "nodePort": 30_081}]}),
                json!({}),
                "spec.ports[0].nodePort",
            ),
        ] {
            let old = completed(&old);
            let mut new = json!({"metadata": {"name": "x"}, "spec": new});
            on_update(&mut new, &old);
            for (field, value) in expected.as_object().unwrap() {
                assert_eq!(new["spec"][field], *value, "{field}: {new}");
            }
            let found: Vec<String> = check(&new, Some(&old))
                .into_iter()
                .map(|c| c.field)
                .collect();
            assert_eq!(found.join(" "), refused, "{new}");
        }
    }
}

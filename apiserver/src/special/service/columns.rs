//! The columns of a Service, as kubectl prints them.

use objects::registry::ServiceColumn;
use serde_json::Value;

use super::as_str;

const NONE: &str = "<none>";

/// The text of a column.
#[must_use]
pub(crate) fn column_text(object: &Value, column: ServiceColumn) -> String {
    let spec = &object["spec"];
    let text = match column {
        ServiceColumn::ClusterIp => as_str(&spec["clusterIP"]).to_owned(),
        ServiceColumn::ExternalIp => external_ip(object),
        ServiceColumn::Ports => joined(&spec["ports"], port),
        ServiceColumn::Selector => {
            let labels = spec["selector"].as_object().into_iter().flatten();
            let labels = labels.map(|(key, value)| format!("{key}={}", as_str(value)));
            labels.collect::<Vec<_>>().join(",")
        }
    };
    if text.is_empty() {
        NONE.to_owned()
    } else {
        text
    }
}

fn joined(list: &Value, text: fn(&Value) -> String) -> String {
    let texts = list.as_array().into_iter().flatten().map(text);
    texts.collect::<Vec<_>>().join(",")
}

/// The EXTERNAL-IP column.
fn external_ip(object: &Value) -> String {
    let spec = &object["spec"];
    let own = joined(&spec["externalIPs"], |address| as_str(address).to_owned());
    match as_str(&spec["type"]) {
        "ExternalName" => as_str(&spec["externalName"]).to_owned(),
        "LoadBalancer" => {
            let given = joined(&object["status"]["loadBalancer"]["ingress"], |one| {
                let address = as_str(&one["ip"]);
                if address.is_empty() {
                    as_str(&one["hostname"])
                } else {
                    address
                }
                .to_owned()
            });
            match (given.as_str(), own.as_str()) {
                ("", "") => "<pending>".to_owned(),
                ("", own) => own.to_owned(),
                (given, "") => given.to_owned(),
                (given, own) => format!("{given},{own}"),
            }
        }
        _ => own,
    }
}

fn port(port: &Value) -> String {
    let node = port["nodePort"].as_i64().filter(|number| *number != 0);
    let node = node.map_or_else(String::new, |number| format!(":{number}"));
    format!("{}{node}/{}", port["port"], as_str(&port["protocol"]))
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn columns() {
        let ports = json!([
            {"port": 53, "protocol": "UDP"}, {"port": 80, "protocol": "TCP", "nodePort": 30_080},
        ]);
        let given =
            json!({"loadBalancer": {"ingress": [{"ip": "10.0.0.1"}, {"hostname": "x.dev"}]}});
        for (object, expected) in [
            (
                json!({"spec": {"type": "ClusterIP"}}),
                "<none> <none> <none> <none>",
            ),
            (
                json!({"spec": {"clusterIP": "None", "ports": ports, "selector": {"a": "b", "c": "d"}}}),
                "None <none> 53/UDP,80:30080/TCP a=b,c=d",
            ),
            (
                json!({"spec": {"type": "LoadBalancer"}}),
                "<none> <pending> <none> <none>",
            ),
            (
                json!({"spec": {"type": "LoadBalancer", "externalIPs": ["10.0.0.2"]}, "status": given}),
                "<none> 10.0.0.1,x.dev,10.0.0.2 <none> <none>",
            ),
            (
                json!({"spec": {"type": "ExternalName", "externalName": "x.dev"}}),
                "<none> x.dev <none> <none>",
            ),
        ] {
            let all = [
                ServiceColumn::ClusterIp,
                ServiceColumn::ExternalIp,
                ServiceColumn::Ports,
                ServiceColumn::Selector,
            ];
            let found = all.map(|facet| column_text(&object, facet)).join(" ");
            assert_eq!(found, expected, "{object}");
        }
    }
}

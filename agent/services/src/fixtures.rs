//! Objects for tests, all in the namespace `ns` unless a name has the form `NAMESPACE/NAME`.

use k8s_openapi::api::core::v1::Service;
use k8s_openapi::api::discovery::v1::EndpointSlice;
use k8s_openapi::api::networking::v1::Ingress;
use serde::de::DeserializeOwned;
use serde_json::{Value, from_value, json};
use stoa_client::ListWatchUpdate;

use crate::table::RoutingTable;

/// The node of every table.
pub(crate) const NODE: &str = "a1";

fn object<K: DeserializeOwned>(name: &str, mut fields: Value) -> K {
    let (namespace, name) = name.split_once('/').unwrap_or(("ns", name));
    fields["metadata"]["namespace"] = namespace.into();
    fields["metadata"]["name"] = name.into();
    fields["metadata"]["uid"] = format!("uid-{name}").into();
    from_value(fields).unwrap()
}

pub(crate) fn service(name: &str, spec: Value) -> Service {
    object(name, Value::from_iter([("spec", spec)]))
}

/// A slice `SERVICE-x` with an unnamed TCP port, and the same number as `http` and as UDP `dns`.
/// A host is an address, and any of `unready`, `terminating`, `remote`, `@ZONE` and `=HOSTNAME`.
pub(crate) fn slice(name: &str, port: u16, hosts: &[&str]) -> EndpointSlice {
    let endpoint = |text: &&str| {
        let words: Vec<&str> = text.split(' ').collect();
        let serving = !words.contains(&"unready");
        let terminating = words.contains(&"terminating");
        json!({
            "addresses": [words[0]],
            "conditions": {
                "ready": serving && !terminating, "serving": serving, "terminating": terminating,
            },
            "nodeName": if words.contains(&"remote") { "a2" } else { NODE },
            "zone": words.iter().find_map(|word| word.strip_prefix('@')),
            "hostname": words.iter().find_map(|word| word.strip_prefix('=')),
            "targetRef": {"uid": format!("{}:{port}", words[0])},
        })
    };
    let service = name.rsplit_once('-').unwrap().0.rsplit('/').next();
    let fields = json!({
        "metadata": {"labels": {"kubernetes.io/service-name": service}},
        "addressType": "IPv4",
        "ports": [
            {"port": port}, {"name": "http", "port": port},
            {"name": "dns", "port": port, "protocol": "UDP"},
        ],
        "endpoints": Value::from_iter(hosts.iter().map(endpoint)),
    });
    object(name, fields)
}

/// An Ingress that was created in the given second. A rule is `HOST/PATH SERVICE:PORT`; a `=`
/// before it makes the path exact.
pub(crate) fn ingress(name: &str, second: u8, rules: &[&str], mut spec: Value) -> Ingress {
    let rule = |text: &&str| {
        let (url, target) = text.trim_start_matches('=').split_once(' ').unwrap();
        let (host, path) = url.split_at(url.find('/').unwrap());
        let kind = if text.starts_with('=') {
            "Exact"
        } else {
            "Prefix"
        };
        let path = json!({"path": path, "pathType": kind, "backend": backend(target)});
        json!({"host": (!host.is_empty()).then_some(host), "http": {"paths": [path]}})
    };
    spec["rules"] = rules.iter().map(rule).collect();
    let metadata = json!({"creationTimestamp": format!("2026-01-01T00:00:{second:02}Z")});
    object(name, json!({"metadata": metadata, "spec": spec}))
}

/// Marks an object as the servers do if it waits for a name.
pub(crate) fn waiting<K: kube::Resource>(mut object: K, name: &Value) -> K {
    let annotations = object.meta_mut().annotations.get_or_insert_default();
    annotations.insert("stoa.dev/waits-for".to_owned(), json!([name]).to_string());
    object
}

/// The backend `SERVICE:PORT`.
pub(crate) fn backend(text: &str) -> Value {
    let (name, port) = text.split_once(':').unwrap();
    let number = port.parse::<u16>();
    let port = number.map_or(json!({"name": port}), |number| json!({"number": number}));
    json!({"service": {"name": name, "port": port}})
}

/// The updates of a whole list at revision 1.
pub(crate) fn list<K>(
    objects: impl IntoIterator<Item = K>,
) -> impl Iterator<Item = ListWatchUpdate<K>> {
    std::iter::once(ListWatchUpdate::Reset)
        .chain(objects.into_iter().map(ListWatchUpdate::Item))
        .chain([ListWatchUpdate::Synced("1".into())])
}

pub(crate) fn table(
    services: impl IntoIterator<Item = Service>,
    slices: impl IntoIterator<Item = EndpointSlice>,
) -> RoutingTable {
    let mut table = RoutingTable::new(NODE);
    list(services).for_each(|update| drop(table.apply_service(&update)));
    list(slices).for_each(|update| drop(table.apply_slice(&update)));
    table
}

//! Table tests for the defaults, validation, update rules and cells of the network kinds.

use serde_json::{Value, json};

use crate::{kinds, testing};

fn created(kind: &str, mut object: Value) -> Value {
    object["metadata"] = json!({"name": "x"});
    testing::prepared(kind, object, None).unwrap()
}

/// The invalid fields, without `spec.`.
fn invalid_fields(kind: &str, object: &Value) -> String {
    let causes = testing::causes(kind, object, None).into_iter();
    let fields: Vec<String> = causes.map(|cause| cause.field).collect();
    fields.join(" ").replace("spec.", "")
}

/// Each line is `JSON => invalid fields`. The JSON is the object's spec, if the kind has one.
fn assert_invalid_fields(kind: &str, table: &str) {
    for line in table.lines().filter(|line| !line.trim().is_empty()) {
        let (text, expected) = line.split_once("=>").unwrap();
        let body: Value = serde_json::from_str(text).unwrap();
        let object = if kind.starts_with("Endpoint") {
            body
        } else {
            json!({ "spec": body })
        };
        assert_eq!(
            invalid_fields(kind, &created(kind, object)),
            expected.trim(),
            "{text}"
        );
    }
}

#[test]
fn services_are_validated() {
    let table = r#"
        {} => ports
        {"clusterIP": "None"} =>
        {"type": "X", "ports": [{"port": 0}]} => type ports[0].port
        {"ports": [{"port": 53, "name": "a"}, {"port": 53, "name": "b", "protocol": "UDP"}]} =>
        {"ports": [{"port": 53, "name": "a"}, {"port": 53, "name": "a"}]} => ports[1].name ports[1]
        {"ports": [{"port": 1}, {"port": 2, "name": "B", "targetPort": "8"}]} => ports[0].name ports[1].name ports[1].targetPort
        {"ports": [{"port": 80, "nodePort": 30080, "protocol": "ICMP"}]} => ports[0].protocol ports[0].nodePort
        {"type": "NodePort", "clusterIP": "None"} => clusterIPs[0]
        {"type": "ExternalName", "externalName": "db.example.com."} =>
        {"type": "ExternalName", "clusterIP": "10.96.0.7"} => clusterIPs externalName
        {"clusterIP": "fd00::1", "ipFamilies": ["IPv6"], "ports": [{"port": 80}]} => clusterIPs[0] ipFamilies
        {"clusterIP": "None", "ipFamilyPolicy": "RequireDualStack"} => ipFamilyPolicy
        {"clusterIP": "None", "ipFamilyPolicy": "PreferDualStack", "selector": {"a": "b c"}} => selector
        {"clusterIP": "None", "externalIPs": ["192.0.2.1", "127.0.0.1", "x"]} => externalIPs[1] externalIPs[2]
        {"clusterIP": "None", "externalTrafficPolicy": "Local", "healthCheckNodePort": 30000} => externalTrafficPolicy healthCheckNodePort
        {"clusterIP": "None", "sessionAffinity": "ClientIP", "sessionAffinityConfig": {"clientIP": {"timeoutSeconds": 0}}} => sessionAffinityConfig.clientIP.timeoutSeconds
        {"type": "LoadBalancer", "ports": [{"port": 80}], "loadBalancerIP": "192.0.2.1", "loadBalancerSourceRanges": [" 10.0.0.0/8", "10/8"]} => loadBalancerSourceRanges[1]
        {"clusterIP": "None", "trafficDistribution": "PreferClose"} =>
        {"clusterIP": "None", "trafficDistribution": "Nearest"} => trafficDistribution
    "#;
    assert_invalid_fields("Service", table);
}

#[test]
fn endpoints_are_validated() {
    let table = r#"
        {"subsets": [{"addresses": [{"ip": "10.0.0.1"}], "ports": [{"port": 80}]}]} =>
        {"subsets": [{"ports": [{"port": 80}, {"name": "b", "port": 0}]}]} => subsets[0] subsets[0].ports[0].name subsets[0].ports[1].port
        {"subsets": [{"notReadyAddresses": [{"ip": "010.0.0.1"}]}]} => subsets[0].notReadyAddresses[0].ip
    "#;
    assert_invalid_fields("Endpoints", table);
    let table = r#"
        {"addressType": "IPv4", "endpoints": [{"addresses": ["10.0.0.1"]}], "ports": [{"name": ""}]} =>
        {"addressType": "IPv6"} => addressType
        {"addressType": "IPv4", "endpoints": [{"addresses": []}, {"addresses": ["x"], "hostname": "A"}]} => endpoints[0].addresses endpoints[1].addresses[0] endpoints[1].hostname
        {"addressType": "IPv4", "ports": [{"port": 1}, {"port": 2}]} => ports[1].name
    "#;
    assert_invalid_fields("EndpointSlice", table);
}

#[test]
fn ingresses_and_policies_are_validated() {
    let table = r#"
        {} => spec
        {"defaultBackend": {"service": {"name": "a", "port": {"number": 80}}}, "rules": [{"host": "*.a.b"}]} =>
        {"defaultBackend": {"service": {"name": "a"}}, "rules": [{"host": "10.0.0.1"}], "tls": [{"hosts": ["a.*"]}]} => defaultBackend rules[0].host tls[0].hosts[0]
        {"rules": [{"http": {"paths": [{"path": "/a/../b", "pathType": "Prefix", "backend": {}}]}}]} => rules[0].http.paths[0].path rules[0].http.paths[0].backend
    "#;
    assert_invalid_fields("Ingress", table);
    let table = r#"
        {"controller": "a.io/b", "parameters": {"kind": "K", "name": "n"}} =>
        {"controller": "b", "parameters": {"kind": "K", "name": "n", "scope": "Namespace"}} => controller parameters.namespace
        {"controller": "stoa.dev/ingress", "parameters": {"kind": "K", "name": "n"}} => parameters
    "#;
    assert_invalid_fields("IngressClass", table);
    let table = r#"
        {"ingress": [{"from": [{"ipBlock": {"cidr": "0.0.0.0/0", "except": ["10.0.0.0/8"]}}, {"podSelector": {}}]}]} =>
        {"ingress": [{"from": [{}, {"ipBlock": {"cidr": "10.0.0.0/8", "except": ["11.0.0.0/9", "10.0.0.0/8"]}}]}]} => ingress[0].from[0] ingress[0].from[1].ipBlock.except[0] ingress[0].from[1].ipBlock.except[1]
        {"egress": [{"ports": [{"port": 9, "endPort": 8}, {"port": "web", "endPort": 8}]}], "policyTypes": ["In"]} => egress[0].ports[0].endPort egress[0].ports[1].endPort policyTypes[0]
    "#;
    assert_invalid_fields("NetworkPolicy", table);
}

#[test]
fn defaults_are_those_of_kubernetes() {
    let spec = json!({"type": "LoadBalancer", "sessionAffinity": "ClientIP", "selector": {"a": ""}, "ports": [{"port": 80}]});
    let service = created("Service", json!({ "spec": spec }));
    let expected = json!({
        "type": "LoadBalancer", "sessionAffinity": "ClientIP", "selector": {"a": ""},
        "sessionAffinityConfig": {"clientIP": {"timeoutSeconds": 10_800}},
        "internalTrafficPolicy": "Cluster", "externalTrafficPolicy": "Cluster",
        "allocateLoadBalancerNodePorts": true, "ipFamilies": ["IPv4"], "ipFamilyPolicy": "SingleStack",
        "ports": [{"port": 80, "protocol": "TCP", "targetPort": 80}],
    });
    assert_eq!(service["spec"], expected);
    assert_eq!(service["status"], json!({"loadBalancer": {}}));
    let policy = created(
        "NetworkPolicy",
        json!({"spec": {"egress": [{"ports": [{}]}]}}),
    );
    let expected = json!({
        "podSelector": {}, "policyTypes": ["Ingress", "Egress"], "egress": [{"ports": [{"protocol": "TCP"}]}],
    });
    assert_eq!(policy["spec"], expected);
}

#[test]
fn an_update_keeps_assigned_values_and_drops_those_of_another_type() {
    let ports = json!([{"name": "a", "port": 1, "nodePort": 30_001}, {"name": "b", "port": 2, "nodePort": 30_002}]);
    let spec = json!({
        "type": "LoadBalancer", "clusterIP": "10.96.0.7", "ports": ports,
        "externalTrafficPolicy": "Local", "healthCheckNodePort": 30_003,
    });
    let old = created("Service", json!({ "spec": spec }));
    let updated = |patch: Value| {
        let mut new = old.clone();
        json_patch::merge(&mut new["spec"], &patch);
        let result = testing::prepared("Service", new.clone(), Some(&old)).map(|own| new = own);
        result.map(|()| (invalid_fields("Service", &new), new["spec"].take()))
    };
    let ports = json!([{"name": "a", "port": 1}, {"name": "b", "port": 2}]);
    let bare =
        json!({"clusterIP": "", "clusterIPs": null, "healthCheckNodePort": 0, "ports": ports});
    assert_eq!(updated(bare).unwrap(), (String::new(), old["spec"].clone()));
    let moved = json!([{"name": "a", "port": 1}, {"name": "b", "port": 2, "nodePort": 30_001}]);
    let (_, spec) = updated(json!({ "ports": moved })).unwrap();
    assert_eq!(spec["ports"][0]["nodePort"], Value::Null);
    let (invalid, spec) = updated(json!({"type": "ExternalName", "externalName": "a.b"})).unwrap();
    let fields: Vec<&String> = spec.as_object().unwrap().keys().collect();
    assert_eq!(invalid, "");
    assert_eq!(fields, ["externalName", "ports", "sessionAffinity", "type"]);
    let other = json!({"type": "ClusterIP", "ports": [{"port": 1, "nodePort": 30_009}]});
    assert_eq!(updated(other).unwrap().0, "ports[0].nodePort");
    for change in [
        json!({"clusterIP": "10.96.0.8"}),
        json!({"healthCheckNodePort": 30_004}),
        json!({"loadBalancerClass": "a.io/b"}),
    ] {
        assert_eq!(updated(change).unwrap_err().code(), 422);
    }
}

#[test]
fn cells_are_those_of_kubectl() {
    let table = r#"
        Service {"spec": {"clusterIP": "None", "selector": {"a": "b", "c": "d"}}} => ClusterIP None <none> <none> a=b,c=d
        Service {"spec": {"type": "LoadBalancer", "ports": [{"port": 80, "nodePort": 30080}]}} => LoadBalancer <none> <pending> 80:30080/TCP <none>
        Service {"spec": {"type": "LoadBalancer", "externalIPs": ["10.0.0.2"]}, "status": {"loadBalancer": {"ingress": [{"hostname": "x.dev"}]}}} => LoadBalancer <none> x.dev,10.0.0.2 <none> <none>
        Endpoints {"subsets": [{"addresses": [{"ip": "1.0.0.1"}, {"ip": "1.0.0.2"}], "ports": [{"port": 1}, {"port": 2}]}]} => 1.0.0.1:1,1.0.0.2:1,1.0.0.1:2 + 1 more...
        EndpointSlice {"addressType": "IPv4", "ports": [{"port": 80}]} => IPv4 80 <unset>
        Ingress {"spec": {"tls": [{}]}, "status": {"loadBalancer": {"ingress": [{"ip": "1.0.0.1"}]}}} => <none> * 1.0.0.1 80, 443
        NetworkPolicy {"spec": {"podSelector": {"matchExpressions": [{"key": "a", "operator": "NotIn", "values": ["b"]}]}}} => a notin (b)
        IPAddress {"spec": {"parentRef": {"resource": "services", "namespace": "a", "name": "b"}}} => services/a/b
    "#;
    for line in table.trim().lines() {
        let (kind, rest) = line.trim().split_once(' ').unwrap();
        let (text, expected) = rest.split_once(" => ").unwrap();
        let object = created(kind, serde_json::from_str(text).unwrap());
        let cells =
            (kinds::strategy(testing::resource(kind).id()).cells)(&object, &|_| String::new());
        let cells: Vec<&str> = cells.iter().map(|cell| cell.as_str().unwrap()).collect();
        assert_eq!(cells.join(" "), expected);
    }
}

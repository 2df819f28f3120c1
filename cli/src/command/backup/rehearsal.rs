//! Rewrites a backup for another namespace, so that it can run beside its original. The copy takes
//! none of the original's host names and ports, starts no batch work, and cannot connect outside
//! its namespace. The objects are JSON trees, because any custom resource may be among them.
//!
//! A NetworkPolicy binds only Pods that have an address of their own. The namespace therefore enforces
//! the security level `baseline`, under which the servers give every Pod one, and refuse the host's
//! network, its directories and `uris`. That also holds for what is created in the copy later.

mod target;

use std::collections::BTreeMap;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};
use stoa_apiserver::backup::export::ExportedObject;
use stoa_manifests::accept::POOL_ANNOTATION;
use stoa_manifests::kinds::GROUP;
use stoa_manifests::kinds::namespace_uid::UID_ANNOTATION;
use stoa_manifests::kinds::pool::{DEFAULT_POOL, POOLS_ANNOTATION};
use stoa_manifests::kinds::submitter::RUN_AS_ANNOTATION;
use stoa_manifests::kinds::tenant::{LEVEL_LABEL, LOCAL_IMAGES_ANNOTATION};
use stoa_manifests::storage::LOCAL_CLASS;
use stoa_objects::registry::builtin;

use super::directory::BackupIndex;
use super::exclusions::Exclusions;
use super::tenant::{self, RehearsalPool};
use super::{contents, warning_line};
use crate::cluster::{CliRequest, ClusterConnection};
use crate::exit::{CliError, CliResult};
use crate::kinds::Kinds;

const NETWORKING: &str = "networking.k8s.io";

/// The NetworkPolicy that isolates a rehearsal, and by which one is recognised.
const POLICY_NAME: &str = "stoa-rehearsal";

/// What opens the hosts to a namespace in spite of `baseline`: a colleague's account and network, the
/// original's shared directories, and the agent's own connections.
const HOST_ANNOTATIONS: [&str; 3] = [RUN_AS_ANNOTATION, UID_ANNOTATION, "stoa.dev/uri-hosts"];

/// What a Service has besides a cluster IP of its own.
const EXPOSING_FIELDS: [&str; 9] = [
    "allocateLoadBalancerNodePorts",
    "clusterIP",
    "clusterIPs",
    "externalIPs",
    "externalTrafficPolicy",
    "healthCheckNodePort",
    "loadBalancerClass",
    "loadBalancerIP",
    "loadBalancerSourceRanges",
];

#[derive(Clone, Copy, Debug, clap::Args)]
pub(super) struct RehearsalFlags {
    /// With --into: let the Pods reach the API, where a copied token may act on the original
    #[arg(long, requires = "into")]
    allow_api: bool,
    /// With --into: restore custom resources, whose operators may act on the original
    #[arg(long, requires = "into")]
    allow_custom_resources: bool,
}

/// Where a backup is rehearsed.
struct Rehearsal<'a> {
    namespace: &'a str,
    /// The pool that takes the place of the original's, if the namespace is restricted to one.
    pool: Option<&'a str>,
    /// The Endpoints of the API, if the Pods may reach it.
    api: &'a Value,
    has_custom_resources: bool,
}

/// Rewrites the index for the connection's namespace. Returns the pool to create, and warnings.
pub(super) async fn prepare(
    cluster: &ClusterConnection,
    kinds: &Kinds,
    index: &mut BackupIndex,
    present: Option<&Value>,
    flags: RehearsalFlags,
) -> CliResult<(Option<RehearsalPool>, Vec<String>)> {
    let name = &cluster.namespace;
    if *name == index.namespace {
        return Err(
            CliError::usage(format!("--into {name} is the backup's own namespace"))
                .hint("leave out the flag"),
        );
    }
    let original = tenant::saved_namespace(index).unwrap_or_default();
    let original_pool = tenant::pools_of(original).into_iter().next();
    let pool_name = match present {
        Some(present) => tenant::pools_of(present).into_iter().next(),
        None => original_pool.as_ref().map(|_| name.clone()),
    };
    let mut api = Value::Null;
    if flags.allow_api {
        let path = "/api/v1/namespaces/default/endpoints/kubernetes";
        api = cluster.fetch(CliRequest::get(path)).await?;
    }
    let default_pool = original_pool.as_ref().map(|_| DEFAULT_POOL);
    let rehearsal = Rehearsal {
        namespace: name,
        pool: pool_name.as_deref().or(default_pool),
        api: &api,
        has_custom_resources: flags.allow_custom_resources,
    };

    if let Some(present) = present {
        let contents = Box::pin(contents::read(cluster, kinds, &Exclusions::default())).await?;
        let problem = target::namespace_problem(present, original)
            .or_else(|| target::contents_problem(&contents.export.objects, &rehearsal.policy()));
        if let Some(problem) = problem {
            let problem = format!("namespace {name} {problem}; nothing was written");
            return Err(CliError::new(problem)
                .hint("choose a new name for --into, or that of a new tenant"));
        }
    }
    let mut pool = None;
    if let Some(original) = &original_pool
        && pool_name.as_ref() == Some(name)
    {
        pool = RehearsalPool::plan(cluster, original, present.is_some()).await?;
    }
    Ok((pool, rehearsal.rewrite(index)))
}

impl Rehearsal<'_> {
    /// Rewrites the index, and returns warnings about what differs from the original.
    fn rewrite(&self, index: &mut BackupIndex) -> Vec<String> {
        let original = std::mem::replace(&mut index.namespace, self.namespace.to_owned());
        let mut warnings = BTreeMap::<&str, Vec<String>>::new();
        index.objects.retain_mut(|saved| {
            if let Some(reason) = reason_to_leave_out(saved) {
                warnings.entry(reason).or_default().push(saved.label());
                return false;
            }
            if is_custom(saved) && !self.has_custom_resources {
                let reason = "left out, because their operators may act on the original; see --allow-custom-resources";
                warnings.entry(reason).or_default().push(saved.label());
                return false;
            }
            self.rename(saved, &original);
            if let Some(change) = confine(saved) {
                warnings.entry(change).or_default().push(saved.label());
            }
            true
        });

        // No operator will create the workload that had placed a claim.
        if !self.has_custom_resources {
            for claim in index.claims.values_mut() {
                claim.was_in_use = false;
            }
        }

        let after_namespace = index
            .objects
            .partition_point(|saved| saved.resource() == ("", "namespaces"));
        index.objects.insert(after_namespace, self.policy());
        warnings
            .into_iter()
            .map(|(text, names)| warning_line(text, names))
            .collect()
    }

    fn rename(&self, saved: &mut ExportedObject, original: &str) {
        let resource = (saved.group.as_str(), saved.plural.as_str());
        let object = &mut saved.object;
        let both = [original, self.namespace];
        let hosts = both.map(|namespace| format!(".{namespace}.svc"));
        let users = both.map(|namespace| format!("system:serviceaccount:{namespace}:"));
        let groups = both.map(|namespace| format!("system:serviceaccounts:{namespace}"));
        let rename = |text: &str| {
            if text == groups[0] {
                return groups[1].clone();
            }
            text.replace(&hosts[0], &hosts[1])
                .replace(&users[0], &users[1])
        };
        if resource == ("", "secrets") {
            for value in object
                .get_mut("data")
                .and_then(Value::as_object_mut)
                .into_iter()
                .flat_map(|data| data.values_mut())
            {
                let bytes = value
                    .as_str()
                    .and_then(|encoded| STANDARD.decode(encoded).ok());
                if let Some(text) = bytes.and_then(|bytes| String::from_utf8(bytes).ok()) {
                    *value = STANDARD.encode(rename(&text)).into();
                }
            }
        }
        visit(object, &mut |value| {
            if let Value::String(text) = value {
                *text = rename(text);
            }
            // As in its metadata, the subjects of a RoleBinding, and references of custom resources.
            for key in ["namespace", "kubernetes.io/metadata.name"] {
                if let Some(name) = value.get_mut(key).filter(|name| *name == original) {
                    *name = self.namespace.into();
                }
            }
            for key in [POOL_ANNOTATION, POOLS_ANNOTATION] {
                if let Some((name, pool)) = value.get_mut(key).zip(self.pool) {
                    *name = pool.into();
                }
            }
        });
        match (resource, self.pool) {
            (("", "namespaces"), _) => object["metadata"]["name"] = self.namespace.into(),
            ((GROUP, "frameworks"), Some(pool)) => object["spec"]["pool"] = pool.into(),
            _ => {}
        }
    }

    fn policy(&self) -> ExportedObject {
        let mut egress = vec![json!({"to": [{"podSelector": {}}]})];
        for subset in elements(&self.api["subsets"]) {
            let addresses =
                elements(&subset["addresses"]).filter_map(|address| address["ip"].as_str());
            let ipv4 = addresses.filter(|ip| !ip.contains(':'));
            let to =
                Vec::from_iter(ipv4.map(|ip| json!({"ipBlock": {"cidr": format!("{ip}/32")}})));
            let ports = Vec::from_iter(
                elements(&subset["ports"])
                    .map(|port| json!({"port": port["port"], "protocol": "TCP"})),
            );
            // An empty list would allow every address.
            if !to.is_empty() {
                egress.push(json!({"to": to, "ports": ports}));
            }
        }
        ExportedObject {
            group: NETWORKING.to_owned(),
            plural: "networkpolicies".to_owned(),
            object: json!({
                "apiVersion": format!("{NETWORKING}/v1"), "kind": "NetworkPolicy",
                "metadata": {"name": POLICY_NAME, "namespace": self.namespace},
                "spec": {"podSelector": {}, "policyTypes": ["Egress"], "egress": egress},
            }),
        }
    }
}

fn is_custom(saved: &ExportedObject) -> bool {
    let mut built_in = builtin::descriptors().iter();
    saved.group != GROUP && !built_in.any(|kind| kind.id() == saved.resource())
}

fn is_confined(namespace: &Value) -> bool {
    let level = &namespace["metadata"]["labels"][LEVEL_LABEL];
    *level == "baseline" || *level == "restricted"
}

/// Whether this part of a Pod or a template uses the host, or storage that the original has too.
fn shares_the_host(value: &Value) -> bool {
    let is_shared = |volume: &Value| {
        ["csi", "hostPath", "nfs"]
            .iter()
            .any(|key| volume.get(key).is_some())
    };
    let flags = ["hostIPC", "hostNetwork", "hostPID", "privileged"];
    flags.iter().any(|key| value[key] == true)
        || elements(&value["volumes"]).any(is_shared)
        || value.get("stoa.dev/uris").is_some()
}

fn reason_to_leave_out(saved: &ExportedObject) -> Option<&'static str> {
    let mut is_on_host = false;
    visit(&mut saved.object.clone(), &mut |value| {
        is_on_host |= shares_the_host(value);
    });
    match saved.resource() {
        (NETWORKING, "ingresses") | ("gateway.networking.k8s.io", _) => {
            Some("left out, because the original has their host names")
        }
        (GROUP, "tasks" | "taskgroups" | "reservations") => {
            Some("left out, because they would repeat the original's work or hold capacity")
        }
        ("", "endpoints") | ("discovery.k8s.io", "endpointslices") => {
            Some("left out, because they lead to the original's servers")
        }
        (NETWORKING, "networkpolicies") => {
            let has_ingress =
                elements(&saved.object["spec"]["policyTypes"]).any(|kind| kind == "Ingress");
            (!has_ingress).then_some("left out, because they would let Pods connect outside")
        }
        _ if is_on_host => {
            Some("left out, because they use the network or the files of hosts, or shared storage")
        }
        _ => None,
    }
}

/// Keeps an object from acting outside its namespace. Returns what the user should know of that.
fn confine(saved: &mut ExportedObject) -> Option<&'static str> {
    let resource = (saved.group.as_str(), saved.plural.as_str());
    if resource == ("", "namespaces") {
        confine_namespace(&mut saved.object);
    }
    if resource == ("", "services") {
        // They may tell an operator to point a public name at it.
        remove(&mut saved.object["metadata"], &["annotations"]);
    }
    let spec = saved.object.get_mut("spec")?;
    visit(spec, &mut |value| {
        if value.get("containerPort").is_some() {
            remove(value, &["hostPort", "hostIP"]);
        }
        if value.get("containers").is_some() {
            // The copy must not preempt the original.
            remove(value, &["priorityClassName", "preemptionPolicy"]);
        }
        if value.get("accessModes").is_some() {
            confine_claim(value);
        }
    });
    match resource {
        ("batch", "cronjobs" | "jobs") => {
            spec["suspend"] = true.into();
            Some("suspended")
        }
        // Policies add up, so any other rule would widen that of the rehearsal.
        (NETWORKING, "networkpolicies") => {
            remove(spec, &["egress"]);
            spec["policyTypes"] = json!(["Ingress"]);
            None
        }
        ("", "services") => confine_service(spec),
        _ => None,
    }
}

fn confine_namespace(namespace: &mut Value) {
    if !is_confined(namespace) {
        namespace["metadata"]["labels"][LEVEL_LABEL] = "baseline".into();
        namespace["metadata"]["annotations"][LOCAL_IMAGES_ANNOTATION] = "true".into();
    }
    if let Some(annotations) = namespace["metadata"].get_mut("annotations") {
        remove(annotations, &HOST_ANNOTATIONS);
    }
}

/// Gives a claim, or a template of one, a new local volume. Any other could hold the original's data.
fn confine_claim(spec: &mut Value) {
    remove(
        spec,
        &["dataSource", "dataSourceRef", "selector", "volumeName"],
    );
    spec["storageClassName"] = LOCAL_CLASS.into();
    spec["accessModes"] = json!(["ReadWriteOnce"]);
}

fn confine_service(spec: &mut Value) -> Option<&'static str> {
    let is_headless = spec["clusterIP"] == "None";
    let has_node_ports = spec["type"] == "NodePort" || spec["type"] == "LoadBalancer";
    let is_exposed = has_node_ports || spec.get("externalIPs").is_some();
    remove(spec, &EXPOSING_FIELDS);
    visit(spec, &mut |value| remove(value, &["nodePort"]));
    if is_headless {
        spec["clusterIP"] = "None".into();
    }
    if has_node_ports {
        spec["type"] = "ClusterIP".into();
    }
    is_exposed.then_some("reachable only inside the cluster, or with `stoa port-forward`")
}

/// Calls `change` for a value and everything in it.
fn visit(value: &mut Value, change: &mut impl FnMut(&mut Value)) {
    change(value);
    match value {
        Value::Array(items) => items.iter_mut().for_each(|item| visit(item, change)),
        Value::Object(fields) => fields.values_mut().for_each(|field| visit(field, change)),
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => {}
    }
}

fn remove(object: &mut Value, keys: &[&str]) {
    if let Some(fields) = object.as_object_mut() {
        fields.retain(|key, _| !keys.contains(&key.as_str()));
    }
}

fn elements(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

#[cfg(test)]
mod tests {
    use stoa_manifests::decode::parse_value;

    use super::*;

    /// Each row has a resource, an object of `shop`, and what it becomes in `copy`, or nothing.
    const TABLE: &str = "
        /namespaces | {metadata: {name: shop, annotations: {stoa.dev/pools: shop, stoa.dev/uri-hosts: '*'}}} | {metadata: {name: copy, labels: {pod-security.kubernetes.io/enforce: baseline}, annotations: {stoa.dev/pools: own, stoa.dev/local-images: 'true'}}}
        /configmaps | {metadata: {namespace: shop}, data: {url: 'db.shop.svc:1', title: shop}} | {metadata: {namespace: copy}, data: {url: 'db.copy.svc:1', title: shop}}
        /secrets | {data: {url: ZGIuc2hvcC5zdmM=, key: /w==}} | {data: {url: ZGIuY29weS5zdmM=, key: /w==}}
        rbac.authorization.k8s.io/rolebindings | {subjects: [{namespace: shop}, {namespace: other}]} | {subjects: [{namespace: copy}, {namespace: other}]}
        rbac.authorization.k8s.io/rolebindings | {subjects: [{name: 'system:serviceaccounts:shop'}, {name: 'system:serviceaccount:shop:ci'}]} | {subjects: [{name: 'system:serviceaccounts:copy'}, {name: 'system:serviceaccount:copy:ci'}]}
        /services | {metadata: {annotations: {dns: shop.example}}, spec: {type: LoadBalancer, clusterIP: 10.0.0.9, ports: [{port: 1, nodePort: 2}]}} | {metadata: {}, spec: {type: ClusterIP, ports: [{port: 1}]}}
        /services | {metadata: {}, spec: {clusterIP: None, externalIPs: [a]}} | {metadata: {}, spec: {clusterIP: None}}
        /persistentvolumeclaims | {spec: {volumeName: nas, accessModes: [ReadWriteMany]}} | {spec: {storageClassName: local, accessModes: [ReadWriteOnce]}}
        /pods | {spec: {priorityClassName: high, containers: [{ports: [{containerPort: 1, hostPort: 2}]}]}} | {spec: {containers: [{ports: [{containerPort: 1}]}]}}
        batch/cronjobs | {spec: {}} | {spec: {suspend: true}}
        stoa.dev/frameworks | {spec: {pool: shop}} | {spec: {pool: own}}
        networking.k8s.io/networkpolicies | {spec: {policyTypes: [Ingress, Egress], egress: [{}]}} | {spec: {policyTypes: [Ingress]}}
        networking.k8s.io/networkpolicies | {spec: {policyTypes: [Egress], egress: [{}]}} |
        networking.k8s.io/ingresses | {spec: {}} |
        gateway.networking.k8s.io/httproutes | {spec: {}} |
        apps/daemonsets | {spec: {template: {spec: {hostNetwork: true}}}} |
        apps/deployments | {spec: {template: {spec: {volumes: [{nfs: {path: /}}]}}}} |
        apps/deployments | {spec: {template: {spec: {volumes: [{csi: {driver: smb}}]}}}} |
        /pods | {metadata: {annotations: {stoa.dev/uris: 'http://shop/'}}} |
        example.com/databases | {spec: {}} |
        snapshot.storage.k8s.io/volumesnapshots | {spec: {}} |
        stoa.dev/tasks | {spec: {}} |";

    #[test]
    fn a_copy_shares_nothing_with_its_original() {
        let rehearsal = Rehearsal {
            namespace: "copy",
            pool: Some("own"),
            api: &Value::Null,
            has_custom_resources: false,
        };
        for row in TABLE.trim().lines() {
            let cells = Vec::from_iter(row.split('|').map(str::trim));
            let (group, plural) = cells[0].split_once('/').unwrap();
            let mut index = BackupIndex {
                namespace: "shop".to_owned(),
                ..BackupIndex::default()
            };
            index.objects.push(ExportedObject {
                group: group.to_owned(),
                plural: plural.to_owned(),
                object: parse_value(cells[1].as_bytes()).unwrap(),
            });
            rehearsal.rewrite(&mut index);

            let policy = format!("networkpolicies/{POLICY_NAME}");
            assert_eq!(
                index
                    .objects
                    .extract_if(.., |saved| saved.label() == policy)
                    .count(),
                1
            );
            let expected = Some(cells[2]).filter(|text| !text.is_empty());
            let expected = expected.map(|text| parse_value(text.as_bytes()).unwrap());
            assert_eq!(
                index.objects.pop().map(|saved| saved.object),
                expected,
                "{row}"
            );
        }
    }
}

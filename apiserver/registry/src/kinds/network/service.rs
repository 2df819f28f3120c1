//! Service: its defaults, what an update keeps or drops, and its columns. `plugins/service` assigns
//! its addresses.

use std::collections::{BTreeMap, BTreeSet};

use k8s_openapi::api::core::v1::{Service, ServicePort, ServiceSpec};
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;
use serde_json::Value;

use super::{joined, service_validation};
use crate::kinds::defaulting::default_to;
use crate::kinds::{AgeFormatter, FieldCauses, KindStrategy};

/// The `clusterIP` of a Service without an address.
pub const HEADLESS: &str = "None";

/// The condition of a Service whose `externalIPs` were stored without a check of permissions. Agents
/// ignore those addresses.
pub(crate) const EXTERNAL_IPS_HELD: &str = "ExternalIPsUnapproved";

/// The default of `sessionAffinityConfig.clientIP.timeoutSeconds`.
const AFFINITY_S: i32 = 10_800;

/// What the type of a Service implies.
pub trait ServiceSpecExt {
    /// True for every type but ExternalName. The value may be [`HEADLESS`].
    fn has_cluster_ip(&self) -> bool;

    /// True for the type LoadBalancer.
    fn is_load_balancer(&self) -> bool;

    /// True if its ports may have node ports.
    fn has_node_ports(&self) -> bool;

    /// True if a port without a node port is assigned one.
    fn assigns_node_ports(&self) -> bool;

    /// True if it needs a `healthCheckNodePort`.
    fn has_health_check(&self) -> bool;

    /// True if it is reachable from outside the cluster.
    fn is_external(&self) -> bool;

    /// The node ports of its ports.
    fn node_ports(&self) -> BTreeSet<i32>;
}

impl ServiceSpecExt for ServiceSpec {
    fn has_cluster_ip(&self) -> bool {
        self.type_.as_deref() != Some("ExternalName")
    }

    fn is_load_balancer(&self) -> bool {
        self.type_.as_deref() == Some("LoadBalancer")
    }

    fn has_node_ports(&self) -> bool {
        self.is_load_balancer() || self.type_.as_deref() == Some("NodePort")
    }

    fn assigns_node_ports(&self) -> bool {
        self.has_node_ports() && self.allocate_load_balancer_node_ports != Some(false)
    }

    fn has_health_check(&self) -> bool {
        self.is_load_balancer() && self.external_traffic_policy.as_deref() == Some("Local")
    }

    fn is_external(&self) -> bool {
        self.has_node_ports() || self.has_cluster_ip() && self.external_ips.is_some()
    }

    fn node_ports(&self) -> BTreeSet<i32> {
        let ports = self.ports.iter().flatten();
        ports.filter_map(|port| port.node_port).collect()
    }
}

impl KindStrategy for Service {
    fn set_defaults(&mut self) {
        set_spec_defaults(self.spec.get_or_insert_default());
        let status = self.status.get_or_insert_default();
        let balancer = status.load_balancer.get_or_insert_default();
        for ingress in balancer.ingress.iter_mut().flatten() {
            if ingress.ip.is_some() {
                default_to(&mut ingress.ip_mode, "VIP");
            }
        }
    }

    fn prepare_create(&mut self, _causes: &mut FieldCauses) {
        complete_families(self.spec.get_or_insert_default());
    }

    fn prepare_update(&mut self, old: &Self, subresource: &str, causes: &mut FieldCauses) {
        if !subresource.is_empty() {
            return;
        }
        let Some(spec) = &mut self.spec else {
            return;
        };
        let Some(old) = &old.spec else {
            return;
        };

        keep_assigned(spec, old);
        drop_by_type(spec, old);
        complete_families(spec);
        check_immutable(causes, spec, old);
        let status = self.status.get_or_insert_default();
        if !spec.is_load_balancer() {
            status.load_balancer = Some(Default::default());
        }
        if spec.external_ips.is_none()
            && let Some(conditions) = &mut status.conditions
        {
            conditions.retain(|condition| condition.type_ != EXTERNAL_IPS_HELD);
        }
    }

    fn validate(&self, causes: &mut FieldCauses) {
        service_validation::validate(causes, self);
    }

    fn cells(&self, _age: AgeFormatter<'_>) -> Vec<Value> {
        let spec = self.spec.clone().unwrap_or_default();
        let port = |port: &ServicePort| {
            let node = port.node_port.map(|number| format!(":{number}"));
            let protocol = port.protocol.as_deref().unwrap_or_default();
            format!("{}{}/{protocol}", port.port, node.unwrap_or_default())
        };
        let selector = spec.selector.iter().flatten();
        let cells = [
            spec.type_.clone().unwrap_or_default(),
            joined(spec.cluster_ip.iter().cloned(), "<none>"),
            external_ip_cell(self, &spec),
            joined(spec.ports.iter().flatten().map(port), "<none>"),
            joined(
                selector.map(|(key, value)| format!("{key}={value}")),
                "<none>",
            ),
        ];
        cells.map(Value::from).into()
    }
}

/// Gives a Service that did not pass through the verbs its defaults, and drops what
/// contradicts them. Changes nothing in any other Service.
pub fn normalize(service: &mut Service) {
    let spec = service.spec.get_or_insert_default();
    spec.cluster_ip.take_if(|address| address.is_empty());
    spec.external_ips.take_if(|addresses| addresses.is_empty());
    spec.ip_family_policy
        .take_if(|policy| policy != "PreferDualStack");
    (spec.cluster_ips, spec.ip_families) = (None, None);
    if !spec.has_health_check() {
        spec.health_check_node_port = None;
    }
    complete_families(spec);
    service.set_defaults();
}

/// Go writes the zero time as null, which the type of a condition cannot hold.
pub(crate) fn fill_condition_times(service: &mut Value) {
    let conditions = service.pointer_mut("/status/conditions");
    for condition in conditions
        .and_then(Value::as_array_mut)
        .into_iter()
        .flatten()
    {
        if condition.is_object() && condition["lastTransitionTime"].is_null() {
            condition["lastTransitionTime"] = "0001-01-01T00:00:00Z".into();
        }
    }
}

fn set_spec_defaults(spec: &mut ServiceSpec) {
    spec.selector.take_if(|selector| selector.is_empty());
    default_to(&mut spec.type_, "ClusterIP");
    default_to(&mut spec.session_affinity, "None");
    if spec.session_affinity.as_deref() == Some("ClientIP") {
        let config = spec.session_affinity_config.get_or_insert_default();
        let client = config.client_ip.get_or_insert_default();
        client.timeout_seconds.get_or_insert(AFFINITY_S);
    } else {
        spec.session_affinity_config = None;
    }
    if spec.has_cluster_ip() {
        default_to(&mut spec.internal_traffic_policy, "Cluster")
    } else {
        spec.internal_traffic_policy = None;
    }
    if spec.is_external() {
        default_to(&mut spec.external_traffic_policy, "Cluster");
    }
    if spec.is_load_balancer() {
        spec.allocate_load_balancer_node_ports.get_or_insert(true);
    }
    spec.health_check_node_port.take_if(|number| *number == 0);
    for port in spec.ports.iter_mut().flatten() {
        default_to(&mut port.protocol, "TCP");
        port.node_port.take_if(|number| *number == 0);
        if matches!(port.target_port, None | Some(IntOrString::Int(0))) {
            port.target_port = Some(IntOrString::Int(port.port));
        }
    }
}

fn complete_families(spec: &mut ServiceSpec) {
    if spec.cluster_ips.is_none() {
        spec.cluster_ips = spec.cluster_ip.clone().map(|address| vec![address]);
    }
    if spec.has_cluster_ip() {
        default_to(&mut spec.ip_family_policy, "SingleStack");
        spec.ip_families.get_or_insert_with(|| vec!["IPv4".into()]);
    }
}

/// Keeps the assigned values that an update leaves out, as a manifest does.
fn keep_assigned(spec: &mut ServiceSpec, old: &ServiceSpec) {
    if spec.has_cluster_ip() && spec.cluster_ip.is_none() {
        spec.cluster_ip.clone_from(&old.cluster_ip);
    }
    if spec.cluster_ip != old.cluster_ip && spec.cluster_ips == old.cluster_ips {
        spec.cluster_ips = None;
    }
    if spec.has_health_check() {
        spec.health_check_node_port = spec.health_check_node_port.or(old.health_check_node_port);
    }
    if !spec.has_node_ports() {
        return;
    }
    // A node port that the update gives to another port has moved there.
    let given = spec.node_ports();
    let before = old.ports.iter().flatten();
    let before: BTreeMap<_, _> = before.map(|port| (&port.name, port.node_port)).collect();
    for port in spec.ports.iter_mut().flatten() {
        let kept = before.get(&port.name).copied().flatten();
        port.node_port = port.node_port.or(kept.filter(|kept| !given.contains(kept)));
    }
}

/// Drops the unchanged fields that the new type does not have. Validation rejects changed ones.
fn drop_by_type(spec: &mut ServiceSpec, old: &ServiceSpec) {
    fn drop_same<T: PartialEq>(field: &mut Option<T>, old: Option<&T>) {
        field.take_if(|value| Some(&*value) == old);
    }
    if !spec.has_cluster_ip() {
        drop_same(&mut spec.cluster_ip, old.cluster_ip.as_ref());
        drop_same(&mut spec.cluster_ips, old.cluster_ips.as_ref());
        drop_same(&mut spec.ip_families, old.ip_families.as_ref());
        drop_same(&mut spec.ip_family_policy, old.ip_family_policy.as_ref());
    }
    if !spec.has_node_ports() && spec.node_ports().is_subset(&old.node_ports()) {
        let ports = spec.ports.iter_mut().flatten();
        ports.for_each(|port| port.node_port = None);
    }
    if !spec.has_health_check() {
        drop_same(
            &mut spec.health_check_node_port,
            old.health_check_node_port.as_ref(),
        );
    }
    if !spec.is_load_balancer() {
        let allocates = old.allocate_load_balancer_node_ports.as_ref();
        drop_same(&mut spec.allocate_load_balancer_node_ports, allocates);
        drop_same(
            &mut spec.load_balancer_class,
            old.load_balancer_class.as_ref(),
        );
    }
    if !spec.is_external() {
        drop_same(
            &mut spec.external_traffic_policy,
            old.external_traffic_policy.as_ref(),
        );
    }
}

fn check_immutable(causes: &mut FieldCauses, spec: &ServiceSpec, old: &ServiceSpec) {
    const TEXT: &str = "may not change once set";
    if spec.has_cluster_ip() && old.cluster_ip.is_some() && spec.cluster_ip != old.cluster_ip {
        causes.invalid("spec.clusterIPs[0]", &spec.cluster_ips, TEXT);
    }
    let stays_balancer = spec.is_load_balancer() && old.is_load_balancer();
    if stays_balancer && spec.load_balancer_class != old.load_balancer_class {
        causes.invalid("spec.loadBalancerClass", &spec.load_balancer_class, TEXT);
    }
    let health_checks = spec.health_check_node_port.zip(old.health_check_node_port);
    if spec.has_health_check() && health_checks.is_some_and(|(new, old)| new != old) {
        causes.forbidden("spec.healthCheckNodePort", "field is immutable");
    }
}

fn external_ip_cell(service: &Service, spec: &ServiceSpec) -> String {
    if !spec.has_cluster_ip() {
        return spec.external_name.clone().unwrap_or_default();
    }
    let status = service.status.iter().flat_map(|all| &all.load_balancer);
    let ingress = status.flat_map(|balancer| balancer.ingress.iter().flatten());
    let given = ingress.filter_map(|one| one.ip.as_ref().or(one.hostname.as_ref()));
    let given: BTreeSet<&String> = given.collect();
    let all = given.into_iter().chain(spec.external_ips.iter().flatten());
    let empty = if spec.is_load_balancer() {
        "<pending>"
    } else {
        "<none>"
    };
    joined(all.cloned(), empty)
}

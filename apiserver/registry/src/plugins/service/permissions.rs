//! Who may direct traffic where. Like host access, each permission is the verb `use` on a virtual
//! resource of `stoa.dev`.

use k8s_openapi::api::core::v1::{Node, Pod, Service};
use serde_json::Value;
use stoa_objects::status::{StatusCause, StatusError};
use stoa_objects::{keys, metadata};

use crate::kinds::network::endpoints::ListedAddress;
use crate::kinds::network::{claims, host_local_problem};
use crate::kinds::pod::runs_processes;
use crate::plugins::host_permissions::{denial, join_findings, may_use};
use crate::service_ranges::SYSTEM_SERVICES;
use crate::staged_txn::StagedTxn;
use crate::write::{ObjectWrite, WriteContext};

/// To receive the traffic for an address of one's choice (CVE-2020-8554).
const EXTERNAL_IPS: &str = "externalips";

/// To send a Service's traffic to anything but a Pod of its namespace (CVE-2021-25740).
const ENDPOINT_ADDRESSES: &str = "endpointaddresses";

pub(super) fn check_service(
    staged: &mut StagedTxn,
    write: &ObjectWrite,
    context: &WriteContext<'_>,
    service: &Service,
    old: Option<&Service>,
) -> Result<(), StatusError> {
    let spec = service.spec.clone().unwrap_or_default();
    let before = old.and_then(|old| old.spec.clone()).unwrap_or_default();
    if context.user.is_system() || spec == before {
        return Ok(());
    }
    let namespace = write.namespace.as_deref().unwrap_or_default();
    let name = service.metadata.name.as_deref().unwrap_or_default();
    if SYSTEM_SERVICES
        .iter()
        .any(|(own, _)| *own == (namespace, name))
    {
        let resource = write.resource.group_resource();
        let key = keys::for_object(&write.resource, Some(namespace), name);
        return Err(if old.is_none() && staged.exists(&key) {
            StatusError::already_exists(&resource, name)
        } else {
            StatusError::forbidden(&resource, name, "the servers maintain its spec")
        });
    }
    let range = claims::ranges(staged).map(|ranges| ranges.cidr);
    for (n, text) in spec.external_ips.iter().flatten().enumerate() {
        let address = text.parse().map(std::net::Ipv4Addr::to_bits);
        if let Some(range) =
            range.filter(|range| address.is_ok_and(|ip| range.usable().contains(&ip)))
        {
            let problem = format!("may not be in the range of cluster IPs, {range}");
            let cause = StatusCause::invalid(
                format!("spec.externalIPs[{n}]"),
                &text.as_str().into(),
                &problem,
            );
            return Err(StatusError::invalid("", "Service", name, vec![cause]));
        }
    }
    // Another port takes over other traffic, and so does an address that starts to count.
    let is_wider = spec.ports != before.ports || spec.type_ != before.type_;
    let mut external = spec.external_ips.iter().flatten();
    let is_new = |address: &String| {
        !before
            .external_ips
            .iter()
            .flatten()
            .any(|old| old == address)
    };
    let takes_external = external.any(|address| is_wider || is_new(address));
    let takes_balancer = spec.load_balancer_class.is_some()
        && spec.load_balancer_ip.is_some()
        && (is_wider || spec.load_balancer_ip != before.load_balancer_ip);
    let fields = [
        ("spec.externalIPs", takes_external),
        ("spec.loadBalancerIP", takes_balancer),
    ];
    let fields = fields
        .into_iter()
        .filter_map(|(field, is_taken)| is_taken.then_some(field));
    require(write, context, name, EXTERNAL_IPS, fields)
}

/// Checks the addresses that a user writes to Endpoints or to an EndpointSlice.
pub(super) fn check_endpoints(
    staged: &StagedTxn,
    write: &ObjectWrite,
    context: &WriteContext<'_>,
    object: &Value,
    addresses: &[ListedAddress<'_>],
) -> Result<(), StatusError> {
    let resource = &write.resource;
    let name = metadata::text(object, "name");
    let causes = addresses.iter().filter_map(|endpoint| {
        let problem = host_local_problem(endpoint.address.parse().ok()?)?;
        Some(StatusCause::invalid(
            &endpoint.path,
            &endpoint.address.into(),
            problem,
        ))
    });
    resource.reject_invalid(object, causes.collect())?;
    let namespace = write.namespace.as_deref();
    let foreign = addresses.iter().filter(|endpoint| {
        !is_own_pod(staged, namespace, endpoint) && !is_node(staged, namespace, endpoint)
    });
    require(
        write,
        context,
        name,
        ENDPOINT_ADDRESSES,
        foreign.map(|endpoint| endpoint.path.as_str()),
    )
}

/// True if the address names a Pod of the namespace that has not ended, and only that Pod has it.
fn is_own_pod(staged: &StagedTxn, namespace: Option<&str>, listed: &ListedAddress<'_>) -> bool {
    let target = listed
        .target
        .filter(|target| target.kind.as_deref() == Some("Pod"));
    let key =
        target.and_then(|target| Some(keys::object("", "pods", namespace, target.name.as_ref()?)));
    let pod = key.and_then(|key| staged.peek::<Pod>(&key));
    pod.and_then(|pod| pod.spec.zip(pod.status))
        .is_some_and(|(spec, status)| {
            let shares_host = spec.host_network == Some(true) || runs_processes(&spec);
            !shares_host
                && matches!(status.phase.as_deref(), Some("Pending" | "Running"))
                && status.pod_ip.as_deref() == Some(listed.address)
                && status.pod_ip != status.host_ip
        })
}

/// True for a Node's own address in `kube-system`, where the Prometheus operator lists the kubelets. No
/// tenant writes there.
fn is_node(staged: &StagedTxn, namespace: Option<&str>, listed: &ListedAddress<'_>) -> bool {
    if namespace != Some("kube-system") {
        return false;
    }
    let target = listed
        .target
        .filter(|target| target.kind.as_deref() == Some("Node"));
    let key =
        target.and_then(|target| Some(keys::object("", "nodes", None, target.name.as_ref()?)));
    let addresses = key.and_then(|key| staged.peek::<Node>(&key)?.status?.addresses);
    addresses
        .iter()
        .flatten()
        .any(|own| own.address == listed.address)
}

/// Fails if there are fields that need a permission which the requester lacks.
fn require<'a>(
    write: &ObjectWrite,
    context: &WriteContext<'_>,
    name: &str,
    permission: &str,
    fields: impl Iterator<Item = &'a str>,
) -> Result<(), StatusError> {
    let namespace = write.namespace.as_deref().unwrap_or_default();
    match join_findings(fields.map(|field| format!("{field} needs {permission}"))) {
        Some(missing) if !may_use(namespace, context, permission) => {
            let text = denial(&missing, namespace, context);
            Err(StatusError::forbidden(
                &write.resource.group_resource(),
                name,
                &text,
            ))
        }
        Some(_) | None => Ok(()),
    }
}

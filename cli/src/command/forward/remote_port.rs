//! Resolves a port of `port-forward` to the number on which the task listens. No I/O.

use k8s_openapi::api::core::v1::{ContainerPort, Pod, Service};
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;
use stoa_manifests::kinds::Task;

/// A port of the spec, and the number on which the task listens for it.
pub(super) struct DeclaredPort {
    spec: ContainerPort,
    listening: i32,
}

pub(super) fn of_task(task: &Task) -> Vec<DeclaredPort> {
    let containers = task
        .spec
        .init_containers
        .iter()
        .chain(&task.spec.containers);
    let declared = containers.flat_map(|container| container.ports.iter().flatten());
    // The status lists the ports in the order of the spec.
    let assigned = task.status.iter().flat_map(|status| &status.ports);
    let pairs = task.spec.ports.iter().chain(declared).zip(assigned);
    let ports = pairs.map(|(spec, assigned)| DeclaredPort {
        spec: spec.clone(),
        listening: assigned.container_port,
    });
    ports.collect()
}

/// For a user who may not read the Pod's Task.
pub(super) fn of_pod(pod: Pod) -> Vec<DeclaredPort> {
    let spec = pod.spec.unwrap_or_default();
    let containers = spec
        .init_containers
        .into_iter()
        .flatten()
        .chain(spec.containers);
    let declared = containers.filter_map(|container| container.ports).flatten();
    declared
        .map(|spec| DeclaredPort {
            listening: spec.container_port,
            spec,
        })
        .collect()
}

/// Returns the number that the user means by `port`, and the one on which the task listens. They
/// differ for the port of a Service, and for a host port that the allocator has chosen.
pub(super) fn resolve(
    port: &IntOrString,
    service: Option<&Service>,
    task: &str,
    ports: &[DeclaredPort],
) -> Result<(i32, i32), String> {
    let (own, target) = match service {
        Some(service) => service_port(port, service).map(|(own, target)| (Some(own), target))?,
        None => (None, port.clone()),
    };
    let is_target = |one: &ContainerPort| match &target {
        IntOrString::Int(number) => one.container_port == *number,
        IntOrString::String(name) => one.name.as_ref() == Some(name),
    };
    let (number, listening) = match (ports.iter().find(|one| is_target(&one.spec)), &target) {
        (Some(one), _) => (one.spec.container_port, one.listening),
        (None, IntOrString::Int(number)) => (*number, *number),
        (None, IntOrString::String(name)) => {
            return Err(format!(
                "{task} has no port named {name}, or has not started"
            ));
        }
    };
    Ok((own.unwrap_or(number), listening))
}

/// Returns the number of a Service's port, and its target.
fn service_port(port: &IntOrString, service: &Service) -> Result<(i32, IntOrString), String> {
    let ports = service
        .spec
        .iter()
        .flat_map(|spec| spec.ports.iter().flatten());
    let found = ports.clone().find(|one| match port {
        IntOrString::Int(number) => one.port == *number,
        IntOrString::String(name) => one.name.as_ref() == Some(name),
    });
    let found = found.ok_or_else(|| {
        let name = service.metadata.name.as_deref().unwrap_or_default();
        let all: Vec<_> = ports.map(|one| one.port.to_string()).collect();
        format!("service/{name} has no such port; it has {}", all.join(", "))
    })?;
    let target = found.target_port.clone();
    Ok((found.port, target.unwrap_or(IntOrString::Int(found.port))))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn ports_resolve_through_the_service_and_the_allocator() {
        let task = json!({
            "metadata": {"name": "t"},
            "spec": {"framework": "f", "ports": [{"name": "http", "containerPort": 8080, "hostPort": 0}]},
            "status": {"state": "Running", "ports": [{"name": "http", "containerPort": 31000}]},
        });
        let service = json!({"metadata": {"name": "s"}, "spec": {"ports": [
            {"name": "web", "port": 80, "targetPort": "http"}, {"port": 81, "targetPort": 9},
        ]}});
        let ports = of_task(&serde_json::from_value(task).unwrap());
        let service: Service = serde_json::from_value(service).unwrap();
        for (port, service, expected) in [
            (json!(7), None, Ok((7, 7))),
            (json!(8080), None, Ok((8080, 31000))),
            (json!("http"), None, Ok((8080, 31000))),
            (
                json!("web"),
                None,
                Err("t has no port named web, or has not started"),
            ),
            (json!(80), Some(&service), Ok((80, 31000))),
            (json!("web"), Some(&service), Ok((80, 31000))),
            (json!(81), Some(&service), Ok((81, 9))),
            (
                json!(8080),
                Some(&service),
                Err("service/s has no such port; it has 80, 81"),
            ),
        ] {
            let resolved = resolve(&serde_json::from_value(port).unwrap(), service, "t", &ports);
            assert_eq!(resolved, expected.map_err(str::to_owned));
        }
    }
}

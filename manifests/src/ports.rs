//! Host ports of a task: fixed ports that it names, and dynamic ports that it is assigned.
//!
//! The allocator includes them in offers, and the server assigns them when it binds the task.

use std::net::Ipv4Addr;

use k8s_openapi::api::core::v1::ContainerPort;

use crate::kinds::{Process, TaskSpec};
use crate::resources::{PORTS, Ranges, ResourceShortfall, Resources};

/// The host ports that a task and its containers request in `ports`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct HostPortRequest {
    /// Fixed ports. The agent need not offer them, but no other task may use them.
    pub fixed: Ranges,
    /// Number of dynamic ports.
    pub dynamic: u32,
}

/// How a task uses a fixed host port.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HostSocket {
    /// The port.
    pub number: u16,
    protocol: String,
    /// `None` for all addresses of the host.
    address: Option<Ipv4Addr>,
}

/// The resources that a task takes from the free ones.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct TaskAllocation {
    /// All resources, including ports.
    pub resources: Resources,
    /// The task's ports with their assigned numbers, for its status.
    pub ports: Vec<ContainerPort>,
}

impl HostPortRequest {
    /// Returns the port request of a task.
    #[must_use]
    pub fn from_spec(spec: &TaskSpec) -> Self {
        let mut named = Vec::new();
        let mut dynamic = 0;
        for port in all_ports(spec) {
            match host_port_of(spec, port) {
                Some(0) => dynamic += 1,
                Some(port) => named.push((port, port)),
                None => {}
            }
        }
        Self {
            fixed: Ranges::new(named),
            dynamic,
        }
    }

    /// Returns true if no ports are requested.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.dynamic == 0 && self.fixed.is_empty()
    }

    /// Combines two requests.
    #[must_use]
    pub fn combine(&self, other: &Self) -> Self {
        Self {
            fixed: self.fixed.union(&other.fixed),
            dynamic: self.dynamic.saturating_add(other.dynamic),
        }
    }

    /// Returns the fixed ports plus the lowest free ports for the dynamic ones, or `None` if too
    /// few are free. Does not check whether the fixed ports are in use.
    #[must_use]
    pub fn pick(&self, free: &Ranges) -> Option<Ranges> {
        if self.dynamic == 0 {
            return Some(self.fixed.clone());
        }
        let more = free.difference(&self.fixed).lowest(self.dynamic);
        (more.count() == self.dynamic).then(|| self.fixed.union(&more))
    }
}

impl HostSocket {
    /// Returns the usual use of a port: TCP on all addresses.
    #[must_use]
    pub fn tcp(number: u16) -> Self {
        Self {
            number,
            protocol: "TCP".to_owned(),
            address: None,
        }
    }

    /// Returns the sockets of a task's fixed ports.
    #[must_use]
    pub fn all_of(spec: &TaskSpec) -> Vec<Self> {
        let socket = |port: &ContainerPort| {
            let protocol = port.protocol.as_deref().filter(|name| !name.is_empty());
            let address = port.host_ip.as_ref().and_then(|ip| ip.parse().ok());
            Some(Self {
                number: host_port_of(spec, port).filter(|number| *number != 0)?,
                protocol: protocol.unwrap_or("TCP").to_ascii_uppercase(),
                address: address.filter(|ip: &Ipv4Addr| !ip.is_unspecified()),
            })
        };
        all_ports(spec).filter_map(socket).collect()
    }

    /// Returns true if a host cannot have both.
    #[must_use]
    pub fn overlaps(&self, other: &Self) -> bool {
        let addresses = self.address.zip(other.address);
        (self.number, &self.protocol) == (other.number, &other.protocol)
            && addresses.is_none_or(|(one, two)| one == two)
    }
}

impl TaskAllocation {
    /// Adds the ports to the run's charged resources. Does nothing for a task without `ports`.
    pub fn record_ports(&self, process: &mut Process) {
        let ports = self.resources.ports();
        if !self.ports.is_empty() && !ports.is_empty() {
            process.resources.insert(PORTS, ports.to_string());
        }
    }
}

/// Returns all fixed ports of these tasks, from `ports` or `resources`. When tasks are bound
/// together, none of these may be assigned as a dynamic port.
#[must_use]
pub fn fixed_ports<'a>(specs: impl IntoIterator<Item = &'a TaskSpec>) -> Ranges {
    let own = |spec: &TaskSpec| {
        let listed = spec.resources.get(PORTS).is_some();
        let listed = listed.then(|| spec.resources.exact().unwrap_or_default());
        let listed = listed.map_or_else(Ranges::default, |listed| listed.ports().clone());
        listed.union(&HostPortRequest::from_spec(spec).fixed)
    };
    let all = specs.into_iter().map(own);
    let all: Vec<(u16, u16)> = all.flat_map(|some| some.as_slice().to_vec()).collect();
    Ranges::new(all)
}

/// Allocates a task's resources from `free`. `requested` is its resource request, and `excluded`
/// are ports that other tasks need.
///
/// # Errors
/// Returns every resource that is insufficient.
pub fn allocate(
    spec: &TaskSpec,
    requested: Resources,
    free: &Resources,
    excluded: &Ranges,
) -> Result<TaskAllocation, Vec<ResourceShortfall>> {
    let request = HostPortRequest::from_spec(spec);
    let mut resources = requested;
    if !request.fixed.is_empty() {
        resources.set_ports(resources.ports().union(&request.fixed));
    }
    resources.fits_in(free)?;
    if request.dynamic == 0 {
        let ports = assign_host_ports(spec, &Ranges::default());
        return Ok(TaskAllocation { resources, ports });
    }
    let spare = free
        .ports()
        .difference(resources.ports())
        .difference(excluded);
    let given = spare.lowest(request.dynamic);
    if given.count() < request.dynamic {
        return Err(vec![ResourceShortfall {
            resource: PORTS.to_owned(),
            need: request.dynamic.to_string(),
            have: given.count().to_string(),
            lists_ports: false,
        }]);
    }
    resources.set_ports(resources.ports().union(&given));
    let ports = assign_host_ports(spec, &given);
    Ok(TaskAllocation { resources, ports })
}

/// Returns the task's ports with their host port numbers. Dynamic ports are taken from `given`, in
/// order.
fn assign_host_ports(spec: &TaskSpec, given: &Ranges) -> Vec<ContainerPort> {
    let mut given = given.iter();
    let assign = |port: &ContainerPort| {
        let mut port = port.clone();
        let number = match host_port_of(spec, &port) {
            Some(0) => given.next(),
            other => other,
        };
        port.host_port = number.map(i32::from);
        // On the host network nothing is forwarded: the command listens on the host port itself.
        if uses_host_network(spec)
            && let Some(number) = port.host_port
        {
            port.container_port = number;
        }
        port
    };
    all_ports(spec).map(assign).collect()
}

/// Returns the host port for a container port: 0 for dynamic, `None` if it is not published.
fn host_port_of(spec: &TaskSpec, port: &ContainerPort) -> Option<u16> {
    let own = uses_host_network(spec).then_some(port.container_port);
    u16::try_from(port.host_port.or(own)?).ok()
}

/// Returns the task's own ports, then those of its containers.
fn all_ports(spec: &TaskSpec) -> impl Iterator<Item = &ContainerPort> {
    let containers = spec.init_containers.iter().chain(&spec.containers);
    let theirs = containers.flat_map(|container| container.ports.iter().flatten());
    spec.ports.iter().chain(theirs)
}

/// Returns true if the task uses the host network.
#[must_use]
pub fn uses_host_network(spec: &TaskSpec) -> bool {
    let mode = spec.network.as_ref().map(|network| network.mode.as_str());
    matches!(mode, None | Some("" | "Host"))
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::resources::ResourceList;

    fn spec(network: &str, ports: &Value) -> TaskSpec {
        let spec = json!({"command": ["true"], "network": {"mode": network}, "ports": ports});
        serde_json::from_value(spec).unwrap()
    }

    fn free(ports: &str) -> Resources {
        let list: ResourceList = format!("cpus=1;ports=[{ports}]").parse().unwrap();
        list.exact().unwrap()
    }

    #[test]
    fn each_port_gets_its_number() {
        let any = json!({"containerPort": 80, "hostPort": 0});
        let fixed = json!({"containerPort": 81, "hostPort": 7});
        let inner = json!({"containerPort": 82});
        let all = json!([any, fixed, inner, any]);
        for (network, free_ports, kept, expected) in [
            ("Bridge", "5-9", "", Ok("5-7 | 5:80 7:81 -:82 6:80")),
            ("Bridge", "5-9", "5", Ok("6-8 | 6:80 7:81 -:82 8:80")),
            ("Bridge", "7-8", "", Err("needs 2 ports, 1 free")),
            ("Bridge", "5-6", "", Err("needs port 7, none free")),
            // On the host network, the container port and the host port are the same.
            ("Host", "5-9,82", "", Ok("5-7,82 | 5:5 7:7 82:82 6:6")),
        ] {
            let kept: Ranges = kept.parse().unwrap();
            let taken = allocate(
                &spec(network, &all),
                Resources::default(),
                &free(free_ports),
                &kept,
            );
            let reported = taken.map(|taken| {
                let one = |port: &ContainerPort| {
                    let outer = port
                        .host_port
                        .map_or("-".to_owned(), |port| port.to_string());
                    format!("{outer}:{}", port.container_port)
                };
                let ports: Vec<String> = taken.ports.iter().map(one).collect();
                format!("{} | {}", taken.resources.ports(), ports.join(" "))
            });
            let reported = reported.map_err(|shortfalls| shortfalls[0].to_string());
            let expected = expected.map(str::to_owned).map_err(str::to_owned);
            assert_eq!(reported, expected, "{network} {free_ports}");
        }
    }

    #[test]
    fn the_request_lists_the_required_host_ports() {
        let request = |network: &str| {
            HostPortRequest::from_spec(&spec(network, &json!([{"containerPort": 80}])))
        };
        assert_eq!(request("Host").fixed.to_string(), "80");
        for network in ["Bridge", "None", "corporate"] {
            assert!(request(network).is_empty(), "{network}");
        }
        let two = HostPortRequest {
            fixed: "6".parse().unwrap(),
            dynamic: 2,
        };
        let picked = |free: &str| {
            two.pick(&free.parse().unwrap())
                .map(|ports| ports.to_string())
        };
        assert_eq!(picked("5-9").as_deref(), Some("5-7"));
        assert_eq!(picked("6-7"), None);
    }

    #[test]
    fn fixed_ports_are_not_assigned_dynamically() {
        let mut listed = spec("None", &json!([]));
        listed.resources.insert(PORTS, "9-10");
        let specs = [listed, spec("", &json!([{"containerPort": 80}]))];
        assert_eq!(fixed_ports(&specs).to_string(), "9-10,80");
    }
}

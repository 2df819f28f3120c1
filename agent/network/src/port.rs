//! Published ports: host ports that are forwarded to a run.

use std::fmt;
use std::net::Ipv4Addr;

use k8s_openapi::api::core::v1::ContainerPort;
use serde::{Deserialize, Serialize};

/// A host port that is forwarded to a port of a run.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct PublishedPort {
    /// The transport protocol.
    pub(crate) protocol: PortProtocol,
    /// The host address to publish on. `None` means all addresses.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) address: Option<Ipv4Addr>,
    /// The host port.
    pub(crate) outside: u16,
    /// The container port.
    pub(crate) inside: u16,
}

/// A transport protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum PortProtocol {
    /// TCP.
    Tcp,
    /// UDP.
    Udp,
}

impl PortProtocol {
    /// Returns the IP protocol number.
    pub(crate) const fn number(self) -> u8 {
        match self {
            Self::Tcp => 6,
            Self::Udp => 17,
        }
    }
}

impl fmt::Display for PortProtocol {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Tcp => "tcp",
            Self::Udp => "udp",
        })
    }
}

/// Returns the ports to publish: those with a `hostPort`.
///
/// # Errors
/// A message that says which port is invalid and what is supported.
pub(crate) fn published_ports(ports: &[ContainerPort]) -> Result<Vec<PublishedPort>, String> {
    let open = ports
        .iter()
        .filter(|port| port.host_port.is_some_and(|port| port != 0));
    open.map(parse_port).collect()
}

fn parse_port(port: &ContainerPort) -> Result<PublishedPort, String> {
    let number = |port: i32| {
        let number = u16::try_from(port).ok().filter(|port| *port != 0);
        number.ok_or_else(|| format!("cannot publish port {port}: ports are 1 to 65535"))
    };
    let inside = number(port.container_port)?;
    let protocol = match port.protocol.as_deref().unwrap_or("TCP") {
        "TCP" | "tcp" | "" => PortProtocol::Tcp,
        "UDP" | "udp" => PortProtocol::Udp,
        other => {
            return Err(format!(
                "cannot publish port {inside}: its protocol is {other}, and this agent publishes TCP and UDP"
            ));
        }
    };
    let address = match port.host_ip.as_deref() {
        None | Some("" | "0.0.0.0") => None,
        Some(text) => Some(text.parse().map_err(|_not_one| {
            format!(
                "cannot publish port {inside}: hostIP is {text}, but must be an IPv4 address of \
                 the host"
            )
        })?),
    };
    Ok(PublishedPort {
        protocol,
        address,
        outside: number(port.host_port.unwrap_or(0))?,
        inside,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn port(inside: i32, outside: i32, protocol: &str, address: &str) -> ContainerPort {
        let some = |text: &str| (!text.is_empty()).then(|| text.to_owned());
        ContainerPort {
            container_port: inside,
            host_port: Some(outside),
            protocol: some(protocol),
            host_ip: some(address),
            name: None,
        }
    }

    #[test]
    fn container_ports_are_converted_to_published_ports() {
        let one = |port| published_ports(&[port]).map(|mut ports| ports.pop());
        let open = |protocol, address, outside, inside| {
            Ok(Some(PublishedPort {
                protocol,
                address,
                outside,
                inside,
            }))
        };
        let local = Some(Ipv4Addr::LOCALHOST);
        assert_eq!(one(port(80, 0, "", "")), Ok(None));
        let table = [
            (
                port(80, 8080, "", ""),
                open(PortProtocol::Tcp, None, 8080, 80),
            ),
            (
                port(53, 53, "UDP", "127.0.0.1"),
                open(PortProtocol::Udp, local, 53, 53),
            ),
            (
                port(80, 81, "TCP", "0.0.0.0"),
                open(PortProtocol::Tcp, None, 81, 80),
            ),
        ];
        for (port, wanted) in table {
            assert_eq!(one(port.clone()), wanted, "{port:?}");
        }
        let wrong = [
            port(80, 70_000, "", ""),
            port(0, 80, "", ""),
            port(80, 80, "SCTP", ""),
            port(80, 80, "", "::1"),
        ];
        for port in wrong {
            let refused = one(port.clone()).unwrap_err();
            assert!(refused.starts_with("cannot publish port"), "{refused}");
        }
    }
}

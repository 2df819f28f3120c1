//! The environment variables that describe Services to the containers of a Pod, with Kubernetes'
//! names.

use std::collections::BTreeMap;

use stoa_services::ServicePortSpec;

/// Returns the variables of the Service `name`, which is reachable at `host`.
pub fn service_variables(
    name: &str,
    host: &str,
    ports: &[ServicePortSpec],
) -> BTreeMap<String, String> {
    let upper = |name: &str| name.to_ascii_uppercase().replace('-', "_");
    let prefix = upper(name);
    let mut env = BTreeMap::new();
    let mut set = |suffix: &str, value: &dyn ToString| {
        let name = format!("{prefix}_{suffix}");
        env.entry(name).or_insert_with(|| value.to_string());
    };
    let in_url = if host.contains(':') {
        format!("[{host}]")
    } else {
        host.to_owned()
    };
    for spec in ports {
        let port = spec.port;
        let protocol = spec.protocol.as_str();
        let scheme = protocol.to_ascii_lowercase();
        let url = format!("{scheme}://{in_url}:{port}");
        // The first port sets the variables that name no port.
        set("SERVICE_HOST", &host);
        set("SERVICE_PORT", &port);
        set("PORT", &url);
        if !spec.name.is_empty() {
            set(&format!("SERVICE_PORT_{}", upper(&spec.name)), &port);
        }
        let link = format!("PORT_{port}_{protocol}");
        set(&link, &url);
        set(&format!("{link}_PROTO"), &scheme);
        set(&format!("{link}_PORT"), &port);
        set(&format!("{link}_ADDR"), &host);
    }
    env
}

#[cfg(test)]
mod tests {
    use stoa_services::ServiceProtocol;

    use super::*;

    #[test]
    fn variables_have_the_names_of_kubernetes() {
        let port = |name: &str, protocol, port| ServicePortSpec {
            name: name.to_owned(),
            protocol,
            port,
            node_port: None,
        };
        let ports = [
            port("", ServiceProtocol::Tcp, 80),
            port("a-b", ServiceProtocol::Udp, 53),
        ];
        let env = service_variables("my-db", "10.96.0.7", &ports);
        let lines: Vec<_> = env.iter().map(|(k, v)| format!("{k}={v}")).collect();
        let expected = "MY_DB_PORT=tcp://10.96.0.7:80 MY_DB_PORT_53_UDP=udp://10.96.0.7:53 \
            MY_DB_PORT_53_UDP_ADDR=10.96.0.7 MY_DB_PORT_53_UDP_PORT=53 MY_DB_PORT_53_UDP_PROTO=udp \
            MY_DB_PORT_80_TCP=tcp://10.96.0.7:80 MY_DB_PORT_80_TCP_ADDR=10.96.0.7 \
            MY_DB_PORT_80_TCP_PORT=80 MY_DB_PORT_80_TCP_PROTO=tcp MY_DB_SERVICE_HOST=10.96.0.7 \
            MY_DB_SERVICE_PORT=80 MY_DB_SERVICE_PORT_A_B=53";
        assert_eq!(lines.join(" "), expected);
        assert_eq!(
            service_variables("a", "::1", &ports)["A_PORT"],
            "tcp://[::1]:80"
        );
    }
}

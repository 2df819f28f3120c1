//! Validates ports, the network mode, probes and lifecycle hooks.

use std::collections::BTreeSet;

use super::container::is_set;
use super::{SemanticValidator, ValueAtPath};
use crate::names;
use crate::schema::FieldError;

/// The probe handler types.
const HANDLERS: [&str; 4] = ["exec", "httpGet", "tcpSocket", "grpc"];

/// Kubernetes hook handlers that Stoa does not support.
const UNSUPPORTED_HOOKS: [&str; 3] = ["httpGet", "tcpSocket", "sleep"];

/// The built-in network modes. Any other value names a CNI configuration.
const NETWORK_MODES: [&str; 3] = ["Host", "None", "Bridge"];

/// The error for a port that is out of range.
const PORT_RANGE_ERROR: &str = "a port must be between 1 and 65535";

impl SemanticValidator {
    /// Validates the ports of a task and its containers. No two may use the same host port.
    pub(super) fn ports(&mut self, spec: &ValueAtPath<'_>) {
        let network = spec.field("network");
        self.network(&network);
        let on_host = matches!(network.field("mode").text(), None | Some("" | "Host"));
        let (mut names, mut taken) = (BTreeSet::new(), BTreeSet::new());
        let own = spec.field("ports").items().collect::<Vec<_>>();
        let theirs = ["initContainers", "containers"]
            .map(|list| spec.field(list).items().collect::<Vec<_>>());
        let theirs = theirs.iter().flatten();
        let theirs = theirs.flat_map(|one| one.field("ports").items().collect::<Vec<_>>());
        for port in own.into_iter().chain(theirs) {
            let name = port.field("name");
            if let Some(text) = name.text().filter(|text| !text.is_empty()) {
                self.port_name(&name, text);
                if !names.insert(text) {
                    self.errors
                        .push(FieldError::duplicate(name.path, name.value));
                }
            }
            let protocol = port.field("protocol");
            self.enum_value(&protocol, &["TCP", "UDP"]);
            let number = self.port(&port, on_host);
            let protocol = protocol.text().filter(|text| !text.is_empty());
            let host_port = number.map(|number| (number, protocol.unwrap_or("TCP")));
            if host_port.is_some_and(|host_port| !taken.insert(host_port)) {
                let reason = "another port of this task uses the same host port";
                self.invalid(&port, reason);
            }
        }
    }

    /// Validates one port and returns its fixed host port, if it has one.
    fn port(&mut self, port: &ValueAtPath<'_>, on_host: bool) -> Option<i64> {
        let (inner, outer) = (port.field("containerPort"), port.field("hostPort"));
        let (container_port, host_port) = (inner.value.as_i64(), outer.value.as_i64());
        if container_port.is_some_and(|number| !(i64::from(!on_host)..=65_535).contains(&number)) {
            self.invalid(&inner, PORT_RANGE_ERROR);
        }
        if host_port.is_some_and(|number| !(0..=65_535).contains(&number)) {
            self.invalid(
                &outer,
                "a port must be between 1 and 65535, or 0 for any free port",
            );
        }
        let address = port.field("hostIP");
        let text = address.text().filter(|text| !text.is_empty());
        if text.is_some_and(|text| text.parse::<std::net::IpAddr>().is_err()) {
            self.invalid(&address, "is not an IP address");
        }
        let differ = container_port
            .zip(host_port)
            .is_some_and(|(inner, outer)| on_host && inner != 0 && outer != 0 && inner != outer);
        if differ {
            let reason = "ports are not forwarded on the host network: use the same number as \
                 containerPort, or network: {mode: Bridge}";
            self.invalid(&outer, reason);
        }
        let named = host_port.or(container_port.filter(|_| on_host));
        named.filter(|number| *number != 0)
    }

    /// Validates a port name as an IANA service name. It becomes part of an environment variable
    /// name.
    fn port_name(&mut self, name: &ValueAtPath<'_>, text: &str) {
        let plain = |b: u8| b.is_ascii_lowercase() || b.is_ascii_digit() || b == b'-';
        let has_letter = text.bytes().any(|b| b.is_ascii_lowercase());
        let is_edged = text.starts_with('-') || text.ends_with('-') || text.contains("--");
        if text.len() > 15 || !text.bytes().all(plain) || !has_letter || is_edged {
            let reason = "a port name must have at most 15 lower case letters, digits and '-', e.g. \"http\"";
            self.invalid(name, reason);
        }
    }

    fn network(&mut self, network: &ValueAtPath<'_>) {
        let (mode, host) = (network.field("mode"), network.field("hostname"));
        let text = mode.text().unwrap_or_default();
        let dns_policy = network.field("dnsPolicy");
        if dns_policy.text() == Some("ClusterFirst") && text != "Bridge" {
            self.invalid(&dns_policy, "ClusterFirst needs network: {mode: Bridge}");
        }
        let mut modes = NETWORK_MODES.into_iter();
        let meant = modes.find(|known| known.eq_ignore_ascii_case(text));
        if let Some(known) = meant.filter(|known| *known != text) {
            self.invalid(&mode, &format!("must be spelled {known}"));
        }
        let plain = |b: u8| b.is_ascii_alphanumeric() || matches!(b, b'-' | b'_' | b'.');
        if !text.bytes().all(plain) || text.starts_with('.') {
            let reason =
                "must be Host, None, Bridge, or the name of a CNI configuration on the agent";
            self.invalid(&mode, reason);
        }
        let is_domain = |name: &str| name.len() <= 63 && names::dns_subdomain(name).is_none();
        if !host.text().is_some_and(is_domain) {
            self.label(&host);
        }
    }

    /// Validates the probes and lifecycle hooks of a process.
    pub(super) fn probes_and_hooks(&mut self, spec: &ValueAtPath<'_>, process: &ValueAtPath<'_>) {
        for name in ["startupProbe", "readinessProbe", "livenessProbe"] {
            let probe = process.field(name);
            if !probe.value.is_null() {
                self.probe(spec, process, &probe, name != "readinessProbe");
            }
        }
        for hook in ["postStart", "preStop"] {
            let hook = process.field("lifecycle").field(hook);
            if hook.value.is_null() {
                continue;
            }
            for other in UNSUPPORTED_HOOKS.map(|name| hook.field(name)) {
                if !other.value.is_null() {
                    let reason = "only exec hooks are supported";
                    self.errors.push(FieldError::forbidden(other.path, reason));
                }
            }
            let command = hook.field("exec").field("command");
            let is_other = UNSUPPORTED_HOOKS
                .iter()
                .any(|name| !hook.field(name).value.is_null());
            if !is_set(&command) && !is_other {
                let reason = r#"the command that the hook runs, e.g. ["/bin/app", "drain"]"#;
                self.errors.push(FieldError::required(command.path, reason));
            }
        }
    }

    /// Validates a probe. `once` is true for startup and liveness probes, whose `successThreshold`
    /// must be 1.
    fn probe(
        &mut self,
        spec: &ValueAtPath<'_>,
        process: &ValueAtPath<'_>,
        probe: &ValueAtPath<'_>,
        once: bool,
    ) {
        self.one_of(probe, &HANDLERS, "a probe");
        let command = probe.field("exec");
        if !command.value.is_null() && !is_set(&command.field("command")) {
            let path = command.field("command").path;
            let reason = r#"the command that the probe runs, e.g. ["/bin/app", "ping"]"#;
            self.errors.push(FieldError::required(path, reason));
        }
        for handler in ["httpGet", "tcpSocket", "grpc"] {
            let port = probe.field(handler).field("port");
            let number = port.value.as_i64();
            if number.is_some_and(|number| !(1..=65_535).contains(&number)) {
                self.invalid(&port, PORT_RANGE_ERROR);
            }
            let host = probe.field(handler).field("host");
            let own = ["", "localhost", "127.0.0.1", "::1"];
            if host.text().is_some_and(|host| !own.contains(&host)) {
                self.invalid(
                    &host,
                    "a probe can only connect to its own task; leave it out",
                );
            }
            let known = |name: &str| {
                let mut lists = [process, spec].into_iter();
                lists.any(|of| {
                    of.field("ports")
                        .items()
                        .any(|one| one.field("name").text() == Some(name))
                })
            };
            if port.text().is_some_and(|name| !known(name)) {
                self.invalid(&port, "does not match the name of any port");
            }
        }
        self.enum_value(&probe.field("httpGet").field("scheme"), &["HTTP", "HTTPS"]);
        for field in [
            "initialDelaySeconds",
            "periodSeconds",
            "timeoutSeconds",
            "successThreshold",
            "failureThreshold",
            "terminationGracePeriodSeconds",
        ] {
            let field = probe.field(field);
            if field.value.as_i64().is_some_and(|number| number < 0) {
                self.invalid(&field, "must not be negative");
            }
        }
        let needed = probe.field("successThreshold");
        if once && needed.value.as_i64().is_some_and(|number| number > 1) {
            self.invalid(&needed, "must be 1 for startup and liveness probes");
        }
    }
}

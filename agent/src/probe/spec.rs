//! Converts a Kubernetes `Probe` to the form that the agent runs, with defaults applied.

use k8s_openapi::api::core::v1::{Container, ContainerPort, Probe};
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;
use stoa_runtime::isolate::expand;

/// The kind of a probe.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ProbeKind {
    /// Checks whether the container has finished starting. The other probes wait until this probe
    /// succeeds.
    Startup,
    /// Checks whether the container is ready to serve requests.
    Readiness,
    /// Checks whether the container is still healthy.
    Liveness,
}

/// How a container is probed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum ProbeAction {
    /// Run a command in the container. Exit code 0 is a success.
    Command(Vec<String>),
    /// Send an HTTP GET. A status from 200 to 399 is a success.
    Http {
        /// Whether to use TLS. The certificate is not verified.
        is_secure: bool,
        /// The port.
        port: u16,
        /// The path and query.
        path: String,
        /// Additional request headers.
        headers: Vec<(String, String)>,
    },
    /// Open a TCP connection to this port.
    Tcp(u16),
    /// `grpc.health.v1.Health/Check`.
    Grpc {
        /// The port.
        port: u16,
        /// The service to check. Empty means the whole server.
        service: String,
    },
    /// The probe is invalid for this reason, and always fails.
    Invalid(String),
}

/// One probe of a container.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ProbeSpec {
    pub(crate) kind: ProbeKind,
    pub(crate) action: ProbeAction,
    /// Timeout of one attempt.
    pub(crate) timeout_ms: u64,
    /// The grace period if the container is stopped because of this probe. `None` means that the
    /// task's grace period applies.
    pub(crate) grace_ms: Option<u64>,
    /// No attempt comes sooner after the container's start.
    pub(super) delay_ms: u64,
    /// Interval between attempts.
    pub(super) period_ms: u64,
    /// Consecutive successes needed to pass.
    pub(super) success_threshold: u32,
    /// Consecutive failures needed to fail.
    pub(super) failure_threshold: u32,
}

/// Returns a container's probes. `allocated` holds the ports that were allocated to the task.
/// `is_on_host` means that the task uses the host network and so listens on `hostPort`.
pub(crate) fn probe_specs(
    container: &Container,
    allocated: &[ContainerPort],
    is_on_host: bool,
) -> Vec<ProbeSpec> {
    let ports = ProbePortResolver {
        declared: container.ports.as_deref().unwrap_or_default(),
        allocated,
        is_on_host,
    };
    let probes = [
        (ProbeKind::Startup, &container.startup_probe),
        (ProbeKind::Readiness, &container.readiness_probe),
        (ProbeKind::Liveness, &container.liveness_probe),
    ];
    let named = probes.into_iter();
    let named = named.filter_map(|(kind, probe)| Some((kind, probe.as_ref()?)));
    named
        .map(|(kind, probe)| ProbeSpec::new(kind, probe, &ports))
        .collect()
}

impl ProbeSpec {
    /// Expands `$(NAME)` in the command. As in the kubelet, only the literal values of `env` count.
    pub(super) fn expand_command(&mut self, container: &Container) {
        let ProbeAction::Command(command) = &self.action else {
            return;
        };
        let value = |name: &str| {
            let variable = container.env.iter().flatten().rfind(|it| it.name == name)?;
            Some(variable.value.as_deref().unwrap_or_default())
        };
        let expanded: Option<Vec<String>> =
            command.iter().map(|word| expand(word, value)).collect();
        let too_long = || ProbeAction::Invalid("exec.command is too long".to_owned());
        self.action = expanded.map_or_else(too_long, ProbeAction::Command);
    }

    fn new(kind: ProbeKind, probe: &Probe, ports: &ProbePortResolver<'_>) -> Self {
        // Zero means the default, as in Kubernetes.
        let number = |value: Option<i32>, default: u32| match value.map(u32::try_from) {
            Some(Ok(number)) if number > 0 => number,
            Some(_) | None => default,
        };
        let ms = |value, default| u64::from(number(value, default)) * 1_000;
        let grace_s = probe.termination_grace_period_seconds;
        let grace_s = grace_s.and_then(|seconds| u64::try_from(seconds).ok());
        Self {
            kind,
            action: action_of(probe, ports).unwrap_or_else(ProbeAction::Invalid),
            timeout_ms: ms(probe.timeout_seconds, 1),
            grace_ms: grace_s.map(|seconds| seconds.saturating_mul(1_000)),
            delay_ms: ms(probe.initial_delay_seconds, 0),
            period_ms: ms(probe.period_seconds, 10),
            success_threshold: number(probe.success_threshold, 1),
            failure_threshold: number(probe.failure_threshold, 3),
        }
    }
}

fn action_of(probe: &Probe, ports: &ProbePortResolver<'_>) -> Result<ProbeAction, String> {
    if let Some(exec) = &probe.exec {
        let command = exec.command.clone().unwrap_or_default();
        return if command.is_empty() {
            Err("exec.command is empty".to_owned())
        } else {
            Ok(ProbeAction::Command(command))
        };
    }
    if let Some(http) = &probe.http_get {
        ensure_local_host("httpGet.host", http.host.as_deref())?;
        let path = http.path.as_deref().unwrap_or_default();
        let slash = if path.starts_with('/') { "" } else { "/" };
        let headers = http.http_headers.iter().flatten();
        return Ok(ProbeAction::Http {
            is_secure: http.scheme.as_deref() == Some("HTTPS"),
            port: ports.resolve(&http.port)?,
            path: format!("{slash}{path}"),
            headers: headers
                .map(|header| (header.name.clone(), header.value.clone()))
                .collect(),
        });
    }
    if let Some(tcp) = &probe.tcp_socket {
        ensure_local_host("tcpSocket.host", tcp.host.as_deref())?;
        return ports.resolve(&tcp.port).map(ProbeAction::Tcp);
    }
    if let Some(grpc) = &probe.grpc {
        return Ok(ProbeAction::Grpc {
            port: ports.resolve(&IntOrString::Int(grpc.port))?,
            service: grpc.service.clone().unwrap_or_default(),
        });
    }
    Err("it sets none of exec, httpGet, tcpSocket and grpc".to_owned())
}

/// A probe may only target its own container. Otherwise a task could make the agent connect to
/// hosts that the task cannot reach (SSRF).
fn ensure_local_host(field: &str, host: Option<&str>) -> Result<(), String> {
    match host {
        None | Some("" | "localhost" | "127.0.0.1" | "::1") => Ok(()),
        Some(host) => Err(format!(
            "{field} is {host}, but a probe may only target the task itself; omit it, or put the \
             host in a header"
        )),
    }
}

/// Resolves a probe's port by name or number.
struct ProbePortResolver<'a> {
    declared: &'a [ContainerPort],
    allocated: &'a [ContainerPort],
    is_on_host: bool,
}

impl ProbePortResolver<'_> {
    fn resolve(&self, wanted: &IntOrString) -> Result<u16, String> {
        let number = match wanted {
            IntOrString::Int(number) => *number,
            IntOrString::String(name) => match name.parse() {
                Ok(number) => number,
                Err(_name) => self.resolve_name(name)?,
            },
        };
        let port = u16::try_from(number).ok().filter(|port| *port > 0);
        port.ok_or_else(|| format!("{number} is not a valid port; use 1 to 65535"))
    }

    fn resolve_name(&self, name: &str) -> Result<i32, String> {
        let has_name = |port: &&ContainerPort| port.name.as_deref() == Some(name);
        let declared = self.declared.iter().find(has_name);
        let declared =
            declared.ok_or_else(|| format!("the container has no port named {name:?}"))?;
        let allocated = self.allocated.iter().find(has_name).unwrap_or(declared);
        let at_host = allocated
            .host_port
            .filter(|port| self.is_on_host && *port > 0);
        Ok(at_host.unwrap_or(allocated.container_port))
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn spec_for(probe: &Value, is_on_host: bool) -> ProbeSpec {
        let container = json!({
            "name": "main", "livenessProbe": probe,
            "ports": [{"name": "web", "containerPort": 80, "hostPort": 0}],
        });
        let allocated = json!([{"name": "web", "containerPort": 80, "hostPort": 31_000}]);
        let allocated: Vec<ContainerPort> = serde_json::from_value(allocated).unwrap();
        let container = serde_json::from_value(container).unwrap();
        let mut all = probe_specs(&container, &allocated, is_on_host);
        assert_eq!(all.len(), 1);
        all.remove(0)
    }

    #[test]
    fn probe_actions() {
        let http = |is_secure, port, path: &str| ProbeAction::Http {
            is_secure,
            port,
            path: path.to_owned(),
            headers: vec![],
        };
        let never = |reason: &str| ProbeAction::Invalid(reason.to_owned());
        let service = String::new();
        let elsewhere = "tcpSocket.host is 10.0.0.9, but a probe may only target the task itself; omit it, or \
             put the host in a header";
        for (probe, expected) in [
            (json!({"httpGet": {"port": 8_080}}), http(false, 8_080, "/")),
            (
                json!({"httpGet": {"port": "web", "path": "x?y"}}),
                http(false, 80, "/x?y"),
            ),
            (
                json!({"httpGet": {"port": "8443", "scheme": "HTTPS", "path": "/"}}),
                http(true, 8_443, "/"),
            ),
            (
                json!({"tcpSocket": {"port": 5, "host": "127.0.0.1"}}),
                ProbeAction::Tcp(5),
            ),
            (
                json!({"tcpSocket": {"port": 5, "host": "10.0.0.9"}}),
                never(elsewhere),
            ),
            (
                json!({"grpc": {"port": 5}}),
                ProbeAction::Grpc { port: 5, service },
            ),
            (
                json!({"exec": {"command": ["true"]}}),
                ProbeAction::Command(vec!["true".to_owned()]),
            ),
            (json!({"exec": {}}), never("exec.command is empty")),
            (
                json!({}),
                never("it sets none of exec, httpGet, tcpSocket and grpc"),
            ),
            (
                json!({"tcpSocket": {"port": "db"}}),
                never("the container has no port named \"db\""),
            ),
            (
                json!({"tcpSocket": {"port": 70_000}}),
                never("70000 is not a valid port; use 1 to 65535"),
            ),
        ] {
            assert_eq!(spec_for(&probe, false).action, expected, "{probe}");
        }
        let at_host = json!({"tcpSocket": {"port": "web"}});
        assert_eq!(spec_for(&at_host, true).action, ProbeAction::Tcp(31_000));
    }

    #[test]
    fn defaults_match_kubernetes() {
        let times = |probe: ProbeSpec| {
            let ProbeSpec {
                timeout_ms,
                grace_ms,
                delay_ms,
                period_ms,
                success_threshold,
                failure_threshold,
                ..
            } = probe;
            (
                delay_ms,
                period_ms,
                timeout_ms,
                success_threshold,
                failure_threshold,
                grace_ms,
            )
        };
        let defaults = (0, 10_000, 1_000, 1, 3, None);
        assert_eq!(times(spec_for(&json!({}), false)), defaults);
        let zeros = json!({"periodSeconds": 0, "timeoutSeconds": -1, "failureThreshold": 0});
        assert_eq!(times(spec_for(&zeros, false)), defaults);
        let all = json!({
            "initialDelaySeconds": 1, "periodSeconds": 2, "timeoutSeconds": 3, "successThreshold": 4,
            "failureThreshold": 5, "terminationGracePeriodSeconds": 6,
        });
        assert_eq!(
            times(spec_for(&all, false)),
            (1_000, 2_000, 3_000, 4, 5, Some(6_000))
        );
    }
}

//! Validates the probes and lifecycle hooks of a container.

use k8s_openapi::api::core::v1::{
    Container, ExecAction, HTTPGetAction, LifecycleHandler, Probe, TCPSocketAction,
};
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;

use super::container::{PORTS, port_name};

use crate::validate::causes::FieldCauses;
/// The values of a probe's `host` that mean the Pod itself.
const OWN_HOSTS: [&str; 4] = ["", "localhost", "127.0.0.1", "::1"];

pub(super) fn validate(causes: &mut FieldCauses, path: &str, container: &Container, grace_s: i64) {
    for (field, probe) in probes(container) {
        let Some(probe) = probe else { continue };
        let path = format!("{path}.{field}");
        common(causes, &path, probe);
        let is_readiness = field == "readinessProbe";
        if !is_readiness && !matches!(probe.success_threshold, None | Some(0 | 1)) {
            causes.invalid(
                format!("{path}.successThreshold"),
                probe.success_threshold,
                "must be 1",
            );
        }
        if is_readiness && let Some(seconds) = probe.termination_grace_period_seconds {
            causes.invalid(
                format!("{path}.terminationGracePeriodSeconds"),
                seconds,
                "must not be set for readinessProbes",
            );
        }
    }
    let Some(lifecycle) = &container.lifecycle else {
        return;
    };
    for (field, handler) in [
        ("postStart", &lifecycle.post_start),
        ("preStop", &lifecycle.pre_stop),
    ] {
        if let Some(handler) = handler {
            hook(
                causes,
                &format!("{path}.lifecycle.{field}"),
                handler,
                grace_s,
            );
        }
    }
}

/// Rejects the probes and hooks of a container that cannot have any.
pub(super) fn forbid(causes: &mut FieldCauses, path: &str, container: &Container, detail: &str) {
    let probes = probes(container).map(|(field, probe)| (field, probe.is_some()));
    for (field, is_set) in probes
        .into_iter()
        .chain([("lifecycle", container.lifecycle.is_some())])
    {
        if is_set {
            causes.forbidden(format!("{path}.{field}"), detail);
        }
    }
}

pub(super) fn probes(container: &Container) -> [(&'static str, Option<&Probe>); 3] {
    [
        ("livenessProbe", container.liveness_probe.as_ref()),
        ("readinessProbe", container.readiness_probe.as_ref()),
        ("startupProbe", container.startup_probe.as_ref()),
    ]
}

fn common(causes: &mut FieldCauses, path: &str, probe: &Probe) {
    let exec = probe.exec.as_ref();
    let http = probe.http_get.as_ref();
    let tcp = probe.tcp_socket.as_ref();
    action(
        causes,
        path,
        (exec, http, tcp),
        ("grpc", probe.grpc.is_some()),
    );
    // The agent probes from the host's network. A hook may have a host, because it runs in the Pod's.
    for (field, host) in [
        ("httpGet", http.and_then(|http| http.host.as_deref())),
        ("tcpSocket", tcp.and_then(|tcp| tcp.host.as_deref())),
    ] {
        causes.unsupported(
            format!("{path}.{field}.host"),
            host.is_some_and(|host| !OWN_HOSTS.contains(&host)),
            "omit it to probe the container's own address, set a Host header, or use an exec probe",
        );
    }
    causes.within(
        format!("{path}.grpc.port"),
        probe.grpc.as_ref().map(|grpc| grpc.port),
        PORTS,
    );
    for (field, value) in [
        ("initialDelaySeconds", probe.initial_delay_seconds),
        ("timeoutSeconds", probe.timeout_seconds),
        ("periodSeconds", probe.period_seconds),
        ("successThreshold", probe.success_threshold),
        ("failureThreshold", probe.failure_threshold),
    ] {
        causes.within(format!("{path}.{field}"), value, 0..=i64::MAX);
    }
    let grace_s = probe.termination_grace_period_seconds;
    let path = format!("{path}.terminationGracePeriodSeconds");
    causes.within(path, grace_s, 1..=i64::MAX);
}

fn hook(causes: &mut FieldCauses, path: &str, hook: &LifecycleHandler, grace_s: i64) {
    let exec = hook.exec.as_ref();
    let http = hook.http_get.as_ref();
    let tcp = hook.tcp_socket.as_ref();
    action(
        causes,
        path,
        (exec, http, tcp),
        ("sleep", hook.sleep.is_some()),
    );
    causes.within(
        format!("{path}.sleep"),
        hook.sleep.as_ref().map(|sleep| sleep.seconds),
        0..=grace_s,
    );
    causes.unsupported(
        format!("{path}.tcpSocket"),
        tcp.is_some(),
        "such a hook always fails in Kubernetes too",
    );
}

/// The actions that probes and hooks have in common.
type CommonActions<'a> = (
    Option<&'a ExecAction>,
    Option<&'a HTTPGetAction>,
    Option<&'a TCPSocketAction>,
);

/// Checks that exactly one action is set. `own` is the action that only probes or only hooks have.
fn action(
    causes: &mut FieldCauses,
    path: &str,
    (exec, http, tcp): CommonActions<'_>,
    own: (&str, bool),
) {
    let all = [
        ("exec", exec.is_some()),
        ("httpGet", http.is_some()),
        ("tcpSocket", tcp.is_some()),
        own,
    ];
    let mut given = all.into_iter().filter(|(_, is_set)| *is_set);
    if given.next().is_none() {
        causes.required(path, "must specify a handler type");
    }
    for (field, _) in given {
        causes.forbidden(
            format!("{path}.{field}"),
            "may not specify more than 1 handler type",
        );
    }
    if exec.is_some_and(|exec| exec.command.is_none()) {
        causes.required(format!("{path}.exec.command"), "");
    }
    if let Some(tcp) = tcp {
        port(causes, format!("{path}.tcpSocket.port"), &tcp.port);
    }
    let Some(http) = http else { return };
    port(causes, format!("{path}.httpGet.port"), &http.port);
    causes.one_of(
        format!("{path}.httpGet.scheme"),
        http.scheme.as_deref(),
        &["HTTP", "HTTPS"],
    );
    for header in http.http_headers.iter().flatten() {
        let path = format!("{path}.httpGet.httpHeaders");
        causes.name(path, Some(&header.name), header_name);
    }
}

fn header_name(name: &str) -> Option<String> {
    let is_valid = !name.is_empty() && name.chars().all(|c| c.is_ascii_alphanumeric() || c == '-');
    (!is_valid).then(|| "a header name consists of letters, digits and '-'".to_owned())
}

fn port(causes: &mut FieldCauses, path: String, port: &IntOrString) {
    match port {
        IntOrString::Int(number) => causes.within(path, Some(*number), PORTS),
        IntOrString::String(name) => causes.name(path, Some(name), port_name),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::*;

    #[test]
    fn only_a_hook_may_connect_to_another_host() {
        for (host, rejected) in [("localhost", 0), ("192.0.2.1", 2), ("example.org", 2)] {
            let action = json!({"port": 80, "host": host, "scheme": "HTTP"});
            let container = json!({
                "name": "main",
                "readinessProbe": {"httpGet": action},
                "livenessProbe": {"tcpSocket": {"port": 80, "host": host}, "successThreshold": 1},
                "lifecycle": {"preStop": {"httpGet": action}},
            });
            let container: Container = from_value(container).unwrap();
            let mut causes = FieldCauses::default();
            validate(&mut causes, "main", &container, 0);
            assert_eq!(causes.len(), rejected, "{causes:?}");
        }
    }
}

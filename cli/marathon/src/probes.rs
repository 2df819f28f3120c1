//! Converts health checks and readiness checks to probes.

use k8s_openapi::api::core::v1::{Container, ExecAction, HTTPGetAction, Probe, TCPSocketAction};
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;

use crate::field::SourceField;
use crate::ports::{ConvertedPort, PodPorts};
use crate::template::TemplateBuilder;

const PROTOCOLS: [&str; 7] = [
    "HTTP",
    "HTTPS",
    "TCP",
    "COMMAND",
    "MESOS_HTTP",
    "MESOS_HTTPS",
    "MESOS_TCP",
];

const ONE_PROBE: &str =
    "a container has one probe of each kind. Keep one check, or combine them in a COMMAND";

/// Converts an app's `healthChecks` and `readinessChecks`.
pub(crate) fn of_app(
    pod: &TemplateBuilder,
    container: &mut Container,
    ports: &PodPorts<'_>,
    app: &SourceField<'_>,
) {
    let only = |key| {
        let mut items = app.get(key).items().into_iter();
        let first = items.next();
        items.for_each(|extra| extra.unsupported(ONE_PROBE));
        first
    };
    if let Some(check) = only("healthChecks") {
        check.skip(&[
            "path",
            "command",
            "port",
            "portIndex",
            "portName",
            "ignoreHttp1xx",
        ]);
        if check.get("ipProtocol").choice(&["IPv4", "IPv6"]) == Some("IPv6") {
            check
                .get("ipProtocol")
                .unsupported("the cluster network is IPv4 only");
        }
        let protocol = check.get("protocol").choice(&PROTOCOLS).unwrap_or("HTTP");
        let action = match protocol.trim_start_matches("MESOS_") {
            "COMMAND" => {
                let value = check.get("command").get("value");
                exec(value.required_text().and_then(|_| pod.shell(&value)))
            }
            "TCP" => tcp(checked_port(&check, ports)),
            scheme => http(checked_port(&check, ports), &check, scheme),
        };
        set_health_check(container, action, &check);
    }
    if let Some(check) = only("readinessChecks") {
        container.readiness_probe = Some(readiness(&check, ports));
    }
}

/// Converts the `healthCheck` of a pod's container.
pub(crate) fn of_pod(
    pod: &TemplateBuilder,
    container: &mut Container,
    ports: &PodPorts<'_>,
    check: &SourceField<'_>,
) {
    let endpoint = |action: &SourceField<'_>| {
        let field = action.get("endpoint");
        ports.named(&field, &field.required_text()?).map(by_name)
    };
    let web = check.get("http");
    let socket = check.get("tcp");
    let command = check.get("exec").get("command");
    let action = if web.is_set() {
        let scheme = web.get("scheme").choice(&["HTTP", "HTTPS"]);
        http(endpoint(&web), &web, scheme.unwrap_or("HTTP"))
    } else if socket.is_set() {
        tcp(endpoint(&socket))
    } else if command.is_set() {
        exec(
            pod.shell(&command.get("shell"))
                .or(pod.words(&command.get("argv"))),
        )
    } else if check.is_set() {
        return check.error("needs http, tcp or exec");
    } else {
        return;
    };
    set_health_check(container, action, check);
}

fn by_name(port: &ConvertedPort<'_>) -> IntOrString {
    IntOrString::String(port.name.clone())
}

fn checked_port(check: &SourceField<'_>, ports: &PodPorts<'_>) -> Option<IntOrString> {
    if let Some(number @ 1..) = check.get("port").port() {
        let published = ports
            .0
            .iter()
            .find(|port| port.request.host_port == Some(number));
        return Some(published.map_or(IntOrString::Int(number), by_name));
    }
    let name = check.get("portName");
    let index = check.get("portIndex");
    // Read the name first, so that a malformed one is reported even if the index overrides it.
    if let Some(text) = name.text()
        && !index.is_present()
    {
        return ports.named(&name, &text).map(by_name);
    }
    let number = index.count().unwrap_or(0);
    let found = usize::try_from(number)
        .ok()
        .and_then(|number| ports.0.get(number));
    let missing = || {
        index.invalid(format!(
            "there is no port with the index {number}; declare one, or set port"
        ))
    };
    found.map(by_name).or_else(missing)
}

fn exec(command: Option<Vec<String>>) -> Probe {
    Probe {
        exec: Some(ExecAction { command }),
        ..Probe::default()
    }
}

fn tcp(port: Option<IntOrString>) -> Probe {
    let tcp_socket = port.map(|port| TCPSocketAction { port, host: None });
    Probe {
        tcp_socket,
        ..Probe::default()
    }
}

fn http(port: Option<IntOrString>, object: &SourceField<'_>, scheme: &str) -> Probe {
    let path = object.get("path").text().unwrap_or_default();
    let http_get = port.map(|port| HTTPGetAction {
        port,
        path: Some(format!("/{}", path.strip_prefix('/').unwrap_or(&path))),
        scheme: Some(scheme.to_owned()),
        ..HTTPGetAction::default()
    });
    Probe {
        http_get,
        ..Probe::default()
    }
}

/// A health check decides both whether a task gets traffic and whether it is killed. Its grace period
/// becomes a startup probe.
fn set_health_check(container: &mut Container, action: Probe, check: &SourceField<'_>) {
    let number = |key, default| check.get(key).count().unwrap_or(default);
    let interval_s = number("intervalSeconds", 60).max(1);
    let failures = number("maxConsecutiveFailures", 3);
    let grace_s = number("gracePeriodSeconds", 300);
    let delay_s = number("delaySeconds", 15);
    let probe = Probe {
        period_seconds: Some(interval_s),
        timeout_seconds: Some(number("timeoutSeconds", 20).max(1)),
        initial_delay_seconds: Some(delay_s).filter(|delay_s| *delay_s > 0),
        ..action
    };
    let with_threshold = |threshold| {
        Some(Probe {
            failure_threshold: Some(threshold),
            ..probe.clone()
        })
    };
    container.readiness_probe = with_threshold(1);
    if failures > 0 {
        let in_grace = grace_s.saturating_add(interval_s - 1) / interval_s;
        container.startup_probe = with_threshold(in_grace.saturating_add(failures));
        container.liveness_probe = with_threshold(failures);
    }
}

fn readiness(check: &SourceField<'_>, ports: &PodPorts<'_>) -> Probe {
    check.skip(&["name", "preserveLastResponse"]);
    for code in check.get("httpStatusCodesForReady").items() {
        if code.count().is_some_and(|code| !(200..400).contains(&code)) {
            code.unsupported("a probe succeeds with a status from 200 to 399");
        }
    }
    let name = check.get("portName");
    let port = ports.named(&name, &name.text().unwrap_or("http-api".to_owned()));
    let scheme = check.get("protocol").choice(&["HTTP", "HTTPS"]);
    Probe {
        period_seconds: Some(check.get("intervalSeconds").count().unwrap_or(30).max(1)),
        timeout_seconds: Some(check.get("timeoutSeconds").count().unwrap_or(10).max(1)),
        ..http(port.map(by_name), check, scheme.unwrap_or("HTTP"))
    }
}

//! Converts `health_check` and `check`, with Mesos's defaults.

use std::time::Duration;

use stoa_manifests::kinds::MesosCheck;

use super::{SpecDraft, TaskInfoError};
use crate::message::{
    CheckEndpoint, CheckInfo, CommandInfo, FrameworkInfo, HealthCheckInfo, TaskInfo,
};

/// The command whose health is checked.
#[derive(Clone, Copy)]
struct CheckedCommand<'a> {
    command: &'a CommandInfo,
    user: &'a str,
}

impl SpecDraft {
    pub(super) fn add_checks(
        &mut self,
        info: &TaskInfo,
        command: &CommandInfo,
        framework: &FrameworkInfo,
    ) -> Result<(), TaskInfoError> {
        let user = command.user_or(framework);
        let task = CheckedCommand { command, user };
        let health = info.health_check.as_ref().map(|own| task.health_check(own));
        self.container.health_check = health
            .transpose()
            .map_err(|reason| format!("Task uses invalid health check: {reason}"))?;
        let check = info.check.as_ref().map(|own| task.check(own));
        self.container.check = check
            .transpose()
            .map_err(|reason| format!("Task uses invalid check: {reason}"))?;
        Ok(())
    }
}

impl CheckedCommand<'_> {
    fn health_check(self, from: &HealthCheckInfo) -> Result<MesosCheck, String> {
        // Clients that are older than the field `type` leave it out.
        let action = match (from.type_.as_str(), &from.command, &from.http, &from.tcp) {
            ("COMMAND", Some(command), _, _) | ("", Some(command), None, None) => self.run(command),
            ("HTTP", _, Some(http), _) | ("", None, Some(http), None) => get(http),
            ("TCP", _, _, Some(tcp)) => connect(tcp),
            _ => Err(NO_ACTION.to_owned()),
        };
        let times = [
            from.delay_seconds,
            from.interval_seconds,
            from.timeout_seconds,
        ];
        Ok(MesosCheck {
            grace_ms: ms("grace_period", from.grace_period_seconds, 10.0)?,
            failures_max: from.consecutive_failures.unwrap_or(3),
            ..with_times(action?, times)?
        })
    }

    fn check(self, from: &CheckInfo) -> Result<MesosCheck, String> {
        let action = match (from.type_.as_str(), &from.command, &from.http, &from.tcp) {
            ("COMMAND", Some(own), _, _) => self.run(&own.command),
            ("HTTP", _, Some(http), _) => get(http),
            ("TCP", _, _, Some(tcp)) => connect(tcp),
            _ => Err(NO_ACTION.to_owned()),
        };
        let times = [
            from.delay_seconds,
            from.interval_seconds,
            from.timeout_seconds,
        ];
        with_times(action?, times)
    }

    /// A check inherits the task's environment, so it needs only the variables that differ.
    fn run(self, from: &CommandInfo) -> Result<MesosCheck, String> {
        if !from.user.is_empty() && from.user != self.user {
            return Err("a check runs as the task's user; leave out 'command.user'".to_owned());
        }
        let inherited = &self.command.environment.variables;
        let mut command = Vec::new();
        for variable in &from.environment.variables {
            let name = &variable.name;
            if let Some(own) = inherited.iter().rfind(|own| own.name == *name)
                && (&own.type_, &own.value) == (&variable.type_, &variable.value)
                && own.secret == variable.secret
            {
                continue;
            }
            if variable.secret.is_some() {
                return Err(format!(
                    "add the secret variable '{name}' to the task's command"
                ));
            }
            command.push(format!("{name}={}", variable.value));
        }
        if !command.is_empty() {
            command.insert(0, "/usr/bin/env".to_owned());
        }
        command.extend(from.words()?);
        Ok(MesosCheck {
            command,
            ..MesosCheck::default()
        })
    }
}

const NO_ACTION: &str =
    "'type' must be COMMAND, HTTP or TCP, and the field of that name must be set";

fn get(from: &CheckEndpoint) -> Result<MesosCheck, String> {
    let CheckEndpoint { scheme, path, .. } = from;
    if !matches!(scheme.as_str(), "" | "http" | "https") {
        return Err(format!("the scheme '{scheme}' is neither http nor https"));
    }
    if !path.is_empty() && !path.starts_with('/') {
        return Err(format!("the path '{path}' must start with '/'"));
    }
    Ok(MesosCheck {
        path: Some(format!("/{}", path.get(1..).unwrap_or_default())),
        https: scheme == "https",
        ..connect(from)?
    })
}

fn connect(from: &CheckEndpoint) -> Result<MesosCheck, String> {
    let port = u16::try_from(from.port).ok();
    Ok(MesosCheck {
        port: port.ok_or_else(|| format!("{} is not a port", from.port))?,
        ipv6: from.protocol == "IPv6",
        ..MesosCheck::default()
    })
}

fn with_times(action: MesosCheck, seconds: [Option<f64>; 3]) -> Result<MesosCheck, String> {
    let [delay, interval, timeout] = seconds;
    Ok(MesosCheck {
        delay_ms: ms("delay", delay, 15.0)?,
        interval_ms: ms("interval", interval, 10.0)?,
        timeout_ms: ms("timeout", timeout, 20.0)?,
        ..action
    })
}

/// Converts seconds to milliseconds, of which 49 days' worth fit.
fn ms(field: &str, seconds: Option<f64>, default: f64) -> Result<u32, String> {
    let seconds = seconds.unwrap_or(default);
    if seconds < 0.0 {
        return Err(format!("Expecting '{field}_seconds' to be non-negative"));
    }
    let duration = Duration::try_from_secs_f64(seconds).unwrap_or(Duration::MAX);
    Ok(u32::try_from(duration.as_micros().div_ceil(1_000)).unwrap_or(u32::MAX))
}

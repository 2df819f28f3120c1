//! Parses the calls of the agent API that act on containers.

use http::StatusCode;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::Value;
use stoa_manifests::codec;
use stoa_mesos_listener::text;

use super::ApiResult;

/// A call that acts on a container.
#[derive(Debug)]
pub(super) enum ContainerCall {
    LaunchSession(Box<SessionLaunch>),
    AttachOutput(CallContainerId),
    /// Also holds the call's type, which the response repeats.
    Wait(CallContainerId, String),
    Kill(CallContainerId, Option<i32>),
    Remove(CallContainerId),
}

/// `ContainerID`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Deserialize)]
pub(super) struct CallContainerId {
    pub(super) value: String,
    pub(super) parent: Option<Box<CallContainerId>>,
}

#[derive(Debug, Deserialize)]
struct ContainerTarget {
    container_id: CallContainerId,
    signal: Option<i32>,
}

/// `LaunchNestedContainerSession`. The command runs in its parent's container, so every field that
/// would configure a container of its own is rejected as unknown.
#[derive(Debug, Deserialize)]
pub(super) struct SessionLaunch {
    pub(super) container_id: CallContainerId,
    command: SessionCommand,
    container: Option<SessionContainer>,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct SessionCommand {
    value: String,
    shell: Option<bool>,
    #[serde(default)]
    arguments: Vec<String>,
    #[serde(default)]
    environment: SessionEnvironment,
}

#[derive(Debug, Default, Deserialize)]
struct SessionEnvironment {
    #[serde(default)]
    variables: Vec<SessionVariable>,
}

#[derive(Debug, Deserialize)]
struct SessionVariable {
    name: String,
    value: String,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct SessionContainer {
    #[serde(rename = "type")]
    _kind: SessionContainerKind,
    tty_info: Option<CallTtyInfo>,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "UPPERCASE")]
enum SessionContainerKind {
    Mesos,
}

/// `TTYInfo`.
#[derive(Clone, Copy, Debug, Deserialize)]
pub(super) struct CallTtyInfo {
    pub(super) window_size: Option<CallWindowSize>,
}

#[derive(Clone, Copy, Debug, Deserialize)]
pub(super) struct CallWindowSize {
    pub(super) rows: u16,
    pub(super) columns: u16,
}

/// One record of ATTACH_CONTAINER_INPUT. The first names the container.
#[derive(Debug, Deserialize)]
pub(super) struct InputRecord {
    pub(super) container_id: Option<CallContainerId>,
    pub(super) process_io: Option<InputMessage>,
}

/// `ProcessIO`. A heartbeat has neither data nor a terminal size.
#[derive(Debug, Deserialize)]
pub(super) struct InputMessage {
    pub(super) data: Option<InputData>,
    pub(super) control: Option<InputControl>,
}

#[derive(Debug, Deserialize)]
pub(super) struct InputData {
    /// Base64. Empty at the end of the input.
    #[serde(default)]
    pub(super) data: String,
}

#[derive(Debug, Deserialize)]
pub(super) struct InputControl {
    pub(super) tty_info: Option<CallTtyInfo>,
}

impl SessionLaunch {
    pub(super) fn tty(&self) -> Option<CallTtyInfo> {
        self.container.as_ref()?.tty_info
    }

    /// Returns the program and its arguments. Additional variables are set by the container's `env`.
    pub(super) fn command(&self) -> Vec<String> {
        let command = &self.command;
        let variables = command.environment.variables.iter();
        let mut words: Vec<String> = variables
            .map(|one| format!("{}={}", one.name, one.value))
            .collect();
        if !words.is_empty() {
            words.splice(..0, ["env", "--"].map(str::to_owned));
        }
        if command.shell.unwrap_or(true) {
            words.extend(["/bin/sh", "-c", &command.value].map(str::to_owned));
        } else {
            words.push(command.value.clone());
            words.extend(command.arguments.iter().skip(1).cloned());
        }
        words
    }
}

/// Returns the call, or `None` if `kind` is not a call on a container.
pub(super) fn container_call(kind: &str, call: &Value) -> ApiResult<Option<ContainerCall>> {
    let target = || arguments::<ContainerTarget>(kind, call);
    Ok(Some(match kind {
        "LAUNCH_NESTED_CONTAINER_SESSION" => ContainerCall::LaunchSession(arguments(kind, call)?),
        "ATTACH_CONTAINER_OUTPUT" => ContainerCall::AttachOutput(target()?.container_id),
        "WAIT_CONTAINER" | "WAIT_NESTED_CONTAINER" => {
            ContainerCall::Wait(target()?.container_id, kind.to_owned())
        }
        "KILL_CONTAINER" | "KILL_NESTED_CONTAINER" => {
            let target = target()?;
            ContainerCall::Kill(target.container_id, target.signal)
        }
        "REMOVE_CONTAINER" | "REMOVE_NESTED_CONTAINER" => {
            ContainerCall::Remove(target()?.container_id)
        }
        "ATTACH_CONTAINER_INPUT" => {
            let reason =
                "Expecting 'Content-Type' to be application/recordio for ATTACH_CONTAINER_INPUT";
            return Err(text(StatusCode::UNSUPPORTED_MEDIA_TYPE, reason));
        }
        _ => return Ok(None),
    }))
}

/// Parses the field of a call that is named after its type.
fn arguments<T: DeserializeOwned>(kind: &str, call: &Value) -> ApiResult<T> {
    parse_field(&kind.to_ascii_lowercase(), call).map_err(|reason| {
        let reason = format!("Failed to validate agent::Call: {reason}");
        text(StatusCode::BAD_REQUEST, reason)
    })
}

pub(super) fn parse_field<T: DeserializeOwned>(field: &str, call: &Value) -> Result<T, String> {
    match call.get(field) {
        Some(value) => codec::from_value::<T>(value).map_err(|error| format!("{field}: {error}")),
        None => Err(format!("Expecting '{field}' to be present")),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_session_honours_or_rejects_each_field() {
        let variables = json!({"variables": [{"name": "A", "value": "1"}]});
        let secret = json!({"variables": [{"name": "A", "type": "SECRET", "secret": {}}]});
        for (command, container, expected) in [
            (json!({"value": "ls /"}), json!(null), Ok("/bin/sh -c ls /")),
            (
                json!({"value": "/bin/ls", "shell": false, "arguments": ["ls", "/"], "environment": variables}),
                json!({"type": "MESOS", "tty_info": {}}),
                Ok("env -- A=1 /bin/ls /"),
            ),
            (
                json!({"value": "id", "user": "root"}),
                json!(null),
                Err("`user`"),
            ),
            (
                json!({"value": "id", "environment": secret}),
                json!(null),
                Err("`value`"),
            ),
            (
                json!({"value": "id"}),
                json!({"type": "DOCKER"}),
                Err("`DOCKER`"),
            ),
            (
                json!({"value": "id"}),
                json!({"type": "MESOS", "volumes": []}),
                Err("`volumes`"),
            ),
        ] {
            let launch =
                json!({"container_id": {"value": "c"}, "command": command, "container": container});
            match (SessionLaunch::deserialize(&launch), expected) {
                (Ok(launch), Ok(words)) => assert_eq!(launch.command().join(" "), words),
                (Err(error), Err(word)) => assert!(error.to_string().contains(word), "{error}"),
                (found, _) => panic!("{launch}: {found:?}"),
            }
        }
    }
}

//! The executor protocol: `MesosExecutorDriver`.
//!
//! Field and enum numbers come from `Call`, `Event` and their nested messages in
//! `mesos/v1/executor/executor.proto`.

use super::{
    CallType, Callback, CallbackArgument, DriverCall, DriverProtocol, DriverState, DriverStatus,
    MesosDriver, UnixSeconds,
};
use crate::frames::{self, ProtoBuilder};
use crate::proto::{self, executor as api};

const UPDATE: CallType = CallType::new("UPDATE", 2, 5);
const MESSAGE: CallType = CallType::new("MESSAGE", 3, 6);

/// `TaskState` TASK_STAGING, which only the master may report.
const TASK_STAGING: u64 = 6;

/// `TaskStatus.Source` SOURCE_EXECUTOR.
const SOURCE_EXECUTOR: u64 = 2;

/// The executor's configuration, from the environment variables that the agent sets.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct ExecutorEnvironment {
    /// `host:port` of the agent.
    pub(crate) agent: String,
    /// Bearer token for the agent, if it requires authentication.
    pub(crate) token: Option<String>,
    framework_id: String,
    executor_id: String,
    agent_id: String,
    /// How long to wait for a disconnected agent to come back.
    recovery_timeout_ms: u64,
    /// The shutdown grace period. `None` means the process is never killed.
    grace_ms: Option<u64>,
}

impl ExecutorEnvironment {
    /// Reads the executor's environment variables. On failure, the error names the variable that is
    /// missing or invalid.
    pub(crate) fn from_variables(
        variable: impl Fn(&str) -> Option<String>,
    ) -> Result<Self, String> {
        let variable = |name: &str| variable(name).filter(|value| !value.is_empty());
        let required = |name: &str| {
            variable(name).ok_or_else(|| {
                format!("{name} is not set: an agent has to start this program as an executor")
            })
        };
        let time = |name: &str, default: u64| match variable(name) {
            Some(text) => parse_duration_ms(&text).ok_or_else(|| {
                format!("{name} is \"{text}\": expected a number and a unit, such as 5secs")
            }),
            None => Ok(default),
        };
        let checkpoint = variable("MESOS_CHECKPOINT");
        let is_checkpointing = checkpoint.is_some_and(|value| value != "0" && value != "false");
        let grace_ms = time("MESOS_EXECUTOR_SHUTDOWN_GRACE_PERIOD", 5_000)?;
        let recovery_ms = time("MESOS_RECOVERY_TIMEOUT", 15 * 60_000)?;
        Ok(Self {
            agent: required("MESOS_AGENT_ENDPOINT")?,
            token: variable("MESOS_EXECUTOR_AUTHENTICATION_TOKEN"),
            framework_id: required("MESOS_FRAMEWORK_ID")?,
            executor_id: required("MESOS_EXECUTOR_ID")?,
            agent_id: variable("MESOS_SLAVE_ID").unwrap_or_default(),
            recovery_timeout_ms: if is_checkpointing { recovery_ms } else { 0 },
            grace_ms: variable("MESOS_LOCAL").is_none().then_some(grace_ms),
        })
    }
}

/// Parses a Mesos duration such as `5secs` or `1.5hrs`.
fn parse_duration_ms(text: &str) -> Option<u64> {
    let digits = text.trim_end_matches(|c: char| c.is_ascii_alphabetic());
    let factor = match &text[digits.len()..] {
        "ns" => 1e-6,
        "us" => 1e-3,
        "ms" => 1.0,
        "secs" => 1e3,
        "mins" => 60e3,
        "hrs" => 3_600e3,
        "days" => 86_400e3,
        "weeks" => 604_800e3,
        _ => return None,
    };
    let seconds = digits.parse::<f64>().ok()? * factor / 1e3;
    let duration = std::time::Duration::try_from_secs_f64(seconds).ok()?;
    duration.as_millis().try_into().ok()
}

/// An update that the scheduler has not acknowledged.
#[derive(Debug)]
struct UnacknowledgedUpdate {
    uuid: Vec<u8>,
    /// The encoded `Call.Update` message.
    body: Vec<u8>,
}

/// The executor-specific state of a driver.
#[derive(Debug)]
pub(crate) struct ExecutorProtocol {
    environment: ExecutorEnvironment,
    /// The encoded `TaskInfo` of each task for which no status update has been acknowledged yet.
    tasks: Vec<Vec<u8>>,
    updates: Vec<UnacknowledgedUpdate>,
    has_registered: bool,
    /// Whether the `shutdown` callback has been queued for the application.
    is_shutting_down: bool,
}

impl ExecutorProtocol {
    /// Creates the state of an executor that has not been started.
    pub(crate) fn new(environment: ExecutorEnvironment) -> Self {
        Self {
            environment,
            tasks: Vec::new(),
            updates: Vec::new(),
            has_registered: false,
            is_shutting_down: false,
        }
    }

    fn call_with_ids(&self) -> ProtoBuilder {
        let id = |value: &str| ProtoBuilder::new().bytes(proto::ID_VALUE, value).build();
        ProtoBuilder::new()
            .bytes(api::CALL_EXECUTOR_ID, id(&self.environment.executor_id))
            .bytes(api::CALL_FRAMEWORK_ID, id(&self.environment.framework_id))
    }

    fn shut_down(&mut self, shared: &mut DriverState, reason: &str) {
        if !self.is_shutting_down {
            shared.log(reason);
            shared.queue_callback(Callback::new("shutdown", Vec::new()));
            self.is_shutting_down = true;
        }
    }

    fn on_subscribed(&mut self, shared: &mut DriverState, event: &[u8]) {
        let message = |class, field| {
            let bytes = frames::bytes(event, field).unwrap_or_default();
            CallbackArgument::Message(class, bytes.to_vec())
        };
        shared.is_connected = true;
        let agent = message("SlaveInfo", api::SUBSCRIBED_AGENT_INFO);
        if self.has_registered {
            shared.queue_callback(Callback::new("reregistered", vec![agent]));
        } else {
            let arguments = vec![
                message("ExecutorInfo", api::SUBSCRIBED_EXECUTOR_INFO),
                message("FrameworkInfo", api::SUBSCRIBED_FRAMEWORK_INFO),
                agent,
            ];
            shared.queue_callback(Callback::new("registered", arguments));
        }
        self.has_registered = true;
    }

    fn on_acknowledged(&mut self, event: &[u8]) {
        let uuid = frames::bytes(event, api::ACKNOWLEDGED_UUID);
        self.updates
            .retain(|update| Some(update.uuid.as_slice()) != uuid);
        let task = frames::bytes(event, api::ACKNOWLEDGED_TASK_ID);
        self.tasks
            .retain(|info| frames::bytes(info, proto::TASK_INFO_TASK_ID) != task);
    }

    /// Fills in the status fields that the agent requires: source, IDs, timestamp and UUID.
    fn complete_status(&self, status: &[u8], uuid: &[u8], now: UnixSeconds) -> ProtoBuilder {
        let id = |value: &str| ProtoBuilder::new().bytes(proto::ID_VALUE, value).build();
        ProtoBuilder::from_bytes(frames::without(
            status,
            &[
                proto::TASK_STATUS_AGENT_ID,
                proto::TASK_STATUS_TIMESTAMP,
                proto::TASK_STATUS_EXECUTOR_ID,
                proto::TASK_STATUS_SOURCE,
                proto::TASK_STATUS_UUID,
            ],
        ))
        .bytes(proto::TASK_STATUS_AGENT_ID, id(&self.environment.agent_id))
        .double(proto::TASK_STATUS_TIMESTAMP, now)
        .bytes(
            proto::TASK_STATUS_EXECUTOR_ID,
            id(&self.environment.executor_id),
        )
        .number(proto::TASK_STATUS_SOURCE, SOURCE_EXECUTOR)
        .bytes(proto::TASK_STATUS_UUID, uuid)
    }
}

impl DriverProtocol for ExecutorProtocol {
    const PATH: &'static str = "/api/v1/executor";

    fn encode_subscribe(&self) -> Vec<u8> {
        let subscribe = ProtoBuilder::new()
            .repeated(api::SUBSCRIBE_UNACKNOWLEDGED_TASKS, &self.tasks)
            .repeated(
                api::SUBSCRIBE_UNACKNOWLEDGED_UPDATES,
                self.updates.iter().map(|update| &update.body),
            );
        self.call_with_ids()
            .number(api::CALL_TYPE, api::CALL_TYPE_SUBSCRIBE)
            .bytes(api::CALL_SUBSCRIBE, subscribe.build())
            .build()
    }

    fn encode_call(&self, call: &DriverCall) -> Option<Vec<u8>> {
        let envelope = self
            .call_with_ids()
            .number(api::CALL_TYPE, call.kind.number);
        Some(envelope.repeated(call.kind.field, &call.body).build())
    }

    fn on_event(&mut self, shared: &mut DriverState, event: &[u8]) {
        if self.is_shutting_down {
            return;
        }
        let part = |field| frames::bytes(event, field).unwrap_or_default();
        match frames::number(event, api::EVENT_TYPE).unwrap_or_default() {
            api::EVENT_TYPE_SUBSCRIBED => self.on_subscribed(shared, part(api::EVENT_SUBSCRIBED)),
            api::EVENT_TYPE_LAUNCH => {
                let task = frames::bytes(part(api::EVENT_LAUNCH), api::LAUNCH_TASK)
                    .unwrap_or_default()
                    .to_vec();
                self.tasks.push(task.clone());
                let task = CallbackArgument::Message("TaskInfo", task);
                shared.queue_callback(Callback::new("launchTask", vec![task]));
            }
            api::EVENT_TYPE_KILL => {
                let task = frames::bytes(part(api::EVENT_KILL), api::KILL_TASK_ID)
                    .unwrap_or_default()
                    .to_vec();
                let task = CallbackArgument::Message("TaskID", task);
                shared.queue_callback(Callback::new("killTask", vec![task]));
            }
            api::EVENT_TYPE_ACKNOWLEDGED => self.on_acknowledged(part(api::EVENT_ACKNOWLEDGED)),
            api::EVENT_TYPE_MESSAGE => {
                let data = frames::bytes(part(api::EVENT_MESSAGE), api::EVENT_MESSAGE_DATA)
                    .unwrap_or_default()
                    .to_vec();
                shared.queue_callback(Callback::new(
                    "frameworkMessage",
                    vec![CallbackArgument::Bytes(data)],
                ));
            }
            api::EVENT_TYPE_ERROR => shared
                .fail(frames::text(part(api::EVENT_ERROR), api::ERROR_MESSAGE).unwrap_or_default()),
            api::EVENT_TYPE_SHUTDOWN => {
                self.shut_down(shared, "the agent requested shutdown of this executor")
            }
            // Ignore heartbeats, task groups (only sent to the default executor) and unknown
            // events.
            _ => {}
        }
    }

    fn on_disconnect(&mut self, shared: &mut DriverState) {
        if self.environment.recovery_timeout_ms > 0 && !self.is_shutting_down {
            shared.log("lost the connection to the agent");
            shared.queue_callback(Callback::new("disconnected", Vec::new()));
        }
    }

    fn on_call_failed(
        &mut self,
        shared: &mut DriverState,
        call: DriverCall,
        reason: Option<String>,
        _: UnixSeconds,
    ) {
        if let Some(reason) = reason {
            shared.log(format!("the agent refused {}: {reason}", call.kind.name));
        }
    }

    fn idle_timeout_ms(&self) -> Option<u64> {
        None
    }

    fn reconnect_timeout_ms(&self) -> Option<u64> {
        // Do not wait for an agent that has requested shutdown.
        Some(if self.is_shutting_down {
            0
        } else {
            self.environment.recovery_timeout_ms
        })
    }

    fn give_up(&mut self, shared: &mut DriverState) {
        self.shut_down(
            shared,
            "the agent is unreachable: shutting down this executor",
        );
    }

    fn take_shutdown_grace_ms(&mut self) -> Option<u64> {
        self.environment.grace_ms.take_if(|_| self.is_shutting_down)
    }
}

impl MesosDriver<ExecutorProtocol> {
    /// Sends a task status update. `uuid` is a newly generated 16-byte UUID for the update.
    pub(crate) fn send_update(
        &mut self,
        status: &[u8],
        uuid: &[u8],
        now: UnixSeconds,
    ) -> DriverStatus {
        let Self { protocol, shared } = self;
        if shared.status != DriverStatus::Running {
            return shared.status;
        }
        if frames::number(status, proto::TASK_STATUS_STATE) == Some(TASK_STAGING) {
            shared.fail("an executor may not report TASK_STAGING".to_owned());
            return shared.status;
        }
        let status = protocol.complete_status(status, uuid, now).build();
        let body = ProtoBuilder::new().bytes(api::UPDATE_STATUS, status);
        let call = DriverCall::new(UPDATE, body);
        protocol.updates.push(UnacknowledgedUpdate {
            uuid: uuid.to_vec(),
            body: call.body.clone().unwrap_or_default(),
        });
        shared.send_or_drop(call);
        shared.status
    }

    /// Sends a message to the framework's scheduler.
    pub(crate) fn send_message(&mut self, data: &[u8]) -> DriverStatus {
        let shared = &mut self.shared;
        if shared.status == DriverStatus::Running {
            shared.send_or_drop(
                DriverCall::new(
                    MESSAGE,
                    ProtoBuilder::new().bytes(api::CALL_MESSAGE_DATA, data),
                )
                .non_idempotent(),
            );
        }
        shared.status
    }
}

#[cfg(test)]
mod tests;

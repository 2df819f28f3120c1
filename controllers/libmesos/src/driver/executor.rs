//! The executor protocol: `MesosExecutorDriver`.

use prost::Message as _;

use super::{
    CallType, Callback, CallbackArgument, DriverCall, DriverProtocol, DriverState, DriverStatus,
    MesosDriver, UnixSeconds,
};
use crate::proto::executor::{self as api, Call};
use crate::proto::{self, Single, TaskInfo, TaskStatus, Text};

const UPDATE: CallType = CallType::new("UPDATE", 2);
const MESSAGE: CallType = CallType::new("MESSAGE", 3);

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
    /// The encoded `TaskStatus`.
    status: Vec<u8>,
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

    fn envelope(&self, kind: u64) -> Call {
        Call {
            executor_id: Some(encode_id(&self.environment.executor_id)),
            framework_id: Some(encode_id(&self.environment.framework_id)),
            kind: Some(kind),
            ..Call::default()
        }
    }

    fn shut_down(&mut self, shared: &mut DriverState, reason: &str) {
        if !self.is_shutting_down {
            shared.log(reason);
            shared.queue_callback(Callback::new("shutdown", Vec::new()));
            self.is_shutting_down = true;
        }
    }

    fn on_subscribed(&mut self, shared: &mut DriverState, event: api::Subscribed) {
        shared.is_connected = true;
        let agent = CallbackArgument::Message("SlaveInfo", event.agent_info);
        if self.has_registered {
            shared.queue_callback(Callback::new("reregistered", vec![agent]));
        } else {
            let arguments = vec![
                CallbackArgument::Message("ExecutorInfo", event.executor_info),
                CallbackArgument::Message("FrameworkInfo", event.framework_info),
                agent,
            ];
            shared.queue_callback(Callback::new("registered", arguments));
        }
        self.has_registered = true;
    }

    fn on_acknowledged(&mut self, event: &api::Acknowledged) {
        self.updates.retain(|update| update.uuid != event.uuid);
        self.tasks
            .retain(|task| proto::decode::<TaskInfo>(task).task_id != event.task_id);
    }

    /// Fills in the status fields that the agent requires: source, IDs, timestamp and UUID.
    fn complete_status(&self, status: &[u8], uuid: &[u8], now: UnixSeconds) -> Vec<u8> {
        let required = TaskStatus {
            agent_id: Some(encode_id(&self.environment.agent_id)),
            timestamp: Some(now),
            executor_id: Some(encode_id(&self.environment.executor_id)),
            source: Some(SOURCE_EXECUTOR),
            uuid: Some(uuid.to_vec()),
            ..TaskStatus::default()
        };
        proto::merged(status, &required)
    }
}

fn encode_id(id: &str) -> Vec<u8> {
    let value = id.to_owned();
    Text { value }.encode_to_vec()
}

impl DriverProtocol for ExecutorProtocol {
    const PATH: &'static str = "/api/v1/executor";

    fn encode_subscribe(&self) -> Vec<u8> {
        let updates = self.updates.iter().map(|update| Single {
            value: update.status.clone(),
        });
        let call = Call {
            subscribe: Some(api::Subscribe {
                unacknowledged_tasks: self.tasks.clone(),
                unacknowledged_updates: updates.collect(),
            }),
            ..self.envelope(api::CALL_SUBSCRIBE)
        };
        call.encode_to_vec()
    }

    fn encode_call(&self, call: &DriverCall) -> Option<Vec<u8>> {
        Some(proto::merged(&call.body, &self.envelope(call.kind.number)))
    }

    fn on_event(&mut self, shared: &mut DriverState, event: &[u8]) {
        if self.is_shutting_down {
            return;
        }
        let event: api::Event = proto::decode(event);
        match event.kind {
            api::EVENT_SUBSCRIBED => {
                self.on_subscribed(shared, event.subscribed.unwrap_or_default());
            }
            api::EVENT_LAUNCH => {
                let task = event.launch.unwrap_or_default().value;
                self.tasks.push(task.clone());
                let task = CallbackArgument::Message("TaskInfo", task);
                shared.queue_callback(Callback::new("launchTask", vec![task]));
            }
            api::EVENT_KILL => {
                let task = event.kill.unwrap_or_default().value;
                let task = CallbackArgument::Message("TaskID", task);
                shared.queue_callback(Callback::new("killTask", vec![task]));
            }
            api::EVENT_ACKNOWLEDGED => {
                self.on_acknowledged(&event.acknowledged.unwrap_or_default());
            }
            api::EVENT_MESSAGE => {
                let data = CallbackArgument::Bytes(event.message.unwrap_or_default().value);
                shared.queue_callback(Callback::new("frameworkMessage", vec![data]));
            }
            api::EVENT_ERROR => shared.fail(event.error.unwrap_or_default().value),
            api::EVENT_SHUTDOWN => {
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
        if proto::decode::<TaskStatus>(status).state == Some(TASK_STAGING) {
            shared.fail("an executor may not report TASK_STAGING".to_owned());
            return shared.status;
        }
        let status = protocol.complete_status(status, uuid, now);
        protocol.updates.push(UnacknowledgedUpdate {
            uuid: uuid.to_vec(),
            status: status.clone(),
        });
        let call = Call {
            update: Some(Single { value: status }),
            ..Call::default()
        };
        shared.send_or_drop(DriverCall::new(UPDATE, call.encode_to_vec()));
        shared.status
    }

    /// Sends a message to the framework's scheduler.
    pub(crate) fn send_message(&mut self, data: &[u8]) -> DriverStatus {
        let shared = &mut self.shared;
        if shared.status == DriverStatus::Running {
            let data = data.to_vec();
            let call = Call {
                message: Some(api::FrameworkMessage { data }),
                ..Call::default()
            };
            shared.send_or_drop(DriverCall::new(MESSAGE, call.encode_to_vec()).non_idempotent());
        }
        shared.status
    }
}

#[cfg(test)]
mod tests;

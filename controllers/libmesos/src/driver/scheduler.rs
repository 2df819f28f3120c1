//! The scheduler protocol: `MesosSchedulerDriver`.

use std::collections::BTreeSet;

use prost::Message as _;

use super::{
    CallType, Callback, CallbackArgument, DriverCall, DriverProtocol, DriverState, DriverStatus,
    LaunchedTask, MesosDriver, UnixSeconds,
};
use crate::proto::scheduler::{self as api, Call, CallBody};
use crate::proto::{self, FrameworkInfo, List, Operation, Single, TaskInfo, TaskStatus, Text};

pub(crate) use request::SchedulerRequest;

mod request;

const TEARDOWN: CallType = CallType::new("TEARDOWN", 2);
const ACCEPT: CallType = CallType::new("ACCEPT", 3);
const DECLINE: CallType = CallType::new("DECLINE", 4);
const REVIVE: CallType = CallType::new("REVIVE", 5);
const KILL: CallType = CallType::new("KILL", 6);
const ACKNOWLEDGE: CallType = CallType::new("ACKNOWLEDGE", 8);
const RECONCILE: CallType = CallType::new("RECONCILE", 9);
const MESSAGE: CallType = CallType::new("MESSAGE", 10);
const REQUEST: CallType = CallType::new("REQUEST", 11);
const SUPPRESS: CallType = CallType::new("SUPPRESS", 12);
const UPDATE_FRAMEWORK: CallType = CallType::new("UPDATE_FRAMEWORK", 17);

/// `FrameworkInfo.Capability.Type` PARTITION_AWARE.
const PARTITION_AWARE: u64 = 5;

/// `TaskStatus.Reason` REASON_MASTER_DISCONNECTED.
const MASTER_DISCONNECTED: u64 = 7;

/// `TaskStatus.Reason` REASON_TASK_INVALID.
const TASK_INVALID: u64 = 14;

// Values of `TaskState`.
const TASK_LOST: u64 = 5;
const TASK_ERROR: u64 = 7;
const TASK_DROPPED: u64 = 9;

/// `TaskStatus.Source` SOURCE_MASTER.
const SOURCE_MASTER: u64 = 0;

/// The stream counts as broken after this many heartbeat intervals without an event.
const HEARTBEATS_MISSED_MAX: f64 = 3.0;

/// The scheduler-specific state of a driver.
#[derive(Debug)]
pub(crate) struct SchedulerProtocol {
    info: Vec<u8>,
    id: Option<Vec<u8>>,
    suppressed: BTreeSet<String>,
    constraints: Option<Vec<u8>>,
    implicit_acks: bool,
    has_registered: bool,
    idle_timeout_ms: Option<u64>,
}

impl SchedulerProtocol {
    /// Creates the state of a scheduler from the application's `FrameworkInfo`. With
    /// `implicit_acks`, the driver acknowledges each status update after the update's callback
    /// returns.
    pub(crate) fn new(info: Vec<u8>, suppressed: Vec<String>, implicit_acks: bool) -> Self {
        Self {
            id: proto::decode::<FrameworkInfo>(&info).id,
            info,
            suppressed: suppressed.into_iter().collect(),
            constraints: None,
            implicit_acks,
            has_registered: false,
            idle_timeout_ms: None,
        }
    }

    /// The failover timeout: how long the master keeps the tasks of a disconnected framework.
    pub(crate) fn failover_ms(&self) -> u64 {
        let seconds = self.framework().failover_timeout.unwrap_or_default();
        std::time::Duration::try_from_secs_f64(seconds).map_or(0, |timeout| {
            timeout.as_millis().try_into().unwrap_or(u64::MAX)
        })
    }

    /// Returns the TEARDOWN call, if the framework has an ID.
    pub(crate) fn teardown(&self) -> Option<DriverCall> {
        self.id.as_ref()?;
        Some(DriverCall::new(TEARDOWN, Vec::new()))
    }

    fn framework(&self) -> FrameworkInfo {
        proto::decode(&self.info)
    }

    /// Returns the framework's roles: the `roles` field if set, otherwise the `role` field,
    /// otherwise `*`.
    fn roles(&self) -> Vec<String> {
        let FrameworkInfo { role, roles, .. } = self.framework();
        if roles.is_empty() {
            return vec![role.unwrap_or_else(|| "*".to_owned())];
        }
        roles
    }

    /// Returns the body of SUBSCRIBE and UPDATE_FRAMEWORK.
    fn subscription(&self) -> api::Subscribe {
        api::Subscribe {
            framework_info: proto::with_framework_id(&self.info, self.id.as_deref()),
            suppressed_roles: self.suppressed.iter().cloned().collect(),
            offer_constraints: self.constraints.clone(),
        }
    }

    /// The `TaskState` of a task that was never launched: TASK_DROPPED for partition-aware
    /// frameworks, otherwise TASK_LOST.
    fn unlaunched_state(&self) -> u64 {
        let capabilities = self.framework().capabilities;
        if capabilities.iter().any(|has| has.kind == PARTITION_AWARE) {
            TASK_DROPPED
        } else {
            TASK_LOST
        }
    }

    /// Generates a status update for each task that `call` would have launched, because no master
    /// will report these tasks. `reason` is a `TaskStatus.Reason`.
    fn report_unlaunched(
        &self,
        shared: &mut DriverState,
        call: &DriverCall,
        message: &str,
        state: u64,
        reason: u64,
        now: UnixSeconds,
    ) {
        for LaunchedTask { task, agent } in &call.launches {
            let status = TaskStatus {
                task_id: Some(task.clone()),
                state: Some(state),
                message: Some(message.to_owned()),
                agent_id: Some(agent.clone()),
                timestamp: Some(now),
                source: Some(SOURCE_MASTER),
                reason: Some(reason),
                ..TaskStatus::default()
            };
            let status = CallbackArgument::Message("TaskStatus", status.encode_to_vec());
            shared.queue_callback(Callback::new("statusUpdate", vec![status]));
        }
    }

    /// Converts a request to a call, and records the changes that must survive a resubscription.
    fn call_for_request(&mut self, request: SchedulerRequest) -> Option<DriverCall> {
        Some(match request {
            SchedulerRequest::Accept {
                offers,
                operations,
                filters,
            } => {
                let launches = operations.iter().flat_map(|o| launched_tasks(o)).collect();
                let accept = api::Accept {
                    offer_ids: offers,
                    operations,
                    filters,
                };
                call(ACCEPT, CallBody::Accept(accept)).with_launches(launches)
            }
            SchedulerRequest::Decline { offers, filters } => {
                let decline = api::Decline {
                    offer_ids: offers,
                    filters,
                };
                call(DECLINE, CallBody::Decline(decline))
            }
            SchedulerRequest::Revive(roles) => {
                self.suppressed
                    .retain(|role| !roles.is_empty() && !roles.contains(role));
                call(REVIVE, CallBody::Revive(api::Roles { roles }))
            }
            SchedulerRequest::Suppress(roles) => {
                if roles.is_empty() {
                    self.suppressed.extend(self.roles());
                }
                self.suppressed.extend(roles.iter().cloned());
                call(SUPPRESS, CallBody::Suppress(api::Roles { roles }))
            }
            SchedulerRequest::Kill(task) => call(KILL, CallBody::Kill(Single { value: task })),
            SchedulerRequest::Acknowledge(_) if self.implicit_acks => return None,
            SchedulerRequest::Acknowledge(status) => acknowledgement(&status)?,
            SchedulerRequest::Reconcile(statuses) => reconcile(statuses.iter().map(|status| {
                let status: TaskStatus = proto::decode(status);
                api::ReconcileTask {
                    task_id: status.task_id,
                    agent_id: status.agent_id,
                }
            })),
            SchedulerRequest::Message {
                executor,
                agent,
                data,
            } => {
                let message = api::FrameworkMessage {
                    agent_id: agent,
                    executor_id: executor,
                    data,
                };
                call(MESSAGE, CallBody::Message(message)).non_idempotent()
            }
            SchedulerRequest::Resources(items) => call(REQUEST, CallBody::Request(List { items })),
            SchedulerRequest::Update {
                info,
                suppressed,
                constraints,
            } => {
                self.info = info;
                self.suppressed = suppressed.into_iter().collect();
                self.constraints = constraints;
                call(
                    UPDATE_FRAMEWORK,
                    CallBody::UpdateFramework(self.subscription()),
                )
            }
        })
    }

    fn on_subscribed(&mut self, shared: &mut DriverState, event: api::Subscribed) {
        self.idle_timeout_ms = idle_timeout_ms(&event);
        let id = event.framework_id.or(self.id.take()).unwrap_or_default();
        // If the master sends no `MasterInfo`, supply the fields that Java requires.
        let placeholder = proto::MasterInfo {
            port: 5050,
            ..Default::default()
        };
        let master = event.master_info.unwrap_or(placeholder.encode_to_vec());
        let master = CallbackArgument::Message("MasterInfo", master);
        shared.is_connected = true;
        let name = proto::decode::<Text>(&id).value;
        shared.log(format!("the framework {name} is subscribed"));
        if self.has_registered {
            shared.queue_callback(Callback::new("reregistered", vec![master]));
        } else {
            let id = CallbackArgument::Message("FrameworkID", id.clone());
            shared.queue_callback(Callback::new("registered", vec![id, master]));
        }
        self.has_registered = true;
        self.id = Some(id);
    }

    fn on_update(&self, shared: &mut DriverState, status: Vec<u8>) {
        let then = self
            .implicit_acks
            .then(|| acknowledgement(&status))
            .flatten();
        let arguments = vec![CallbackArgument::Message("TaskStatus", status)];
        shared.queue_callback(Callback {
            acknowledgement: then,
            ..Callback::new("statusUpdate", arguments)
        });
    }
}

impl DriverProtocol for SchedulerProtocol {
    const PATH: &'static str = "/api/v1/scheduler";

    fn encode_subscribe(&self) -> Vec<u8> {
        let call = Call {
            framework_id: self.id.clone(),
            kind: Some(api::CALL_SUBSCRIBE),
            body: Some(CallBody::Subscribe(self.subscription())),
        };
        call.encode_to_vec()
    }

    fn encode_call(&self, call: &DriverCall) -> Option<Vec<u8>> {
        let envelope = Call {
            framework_id: Some(self.id.clone()?),
            kind: Some(call.kind.number),
            body: None,
        };
        Some(proto::merged(&call.body, &envelope))
    }

    fn on_event(&mut self, shared: &mut DriverState, event: &[u8]) {
        use CallbackArgument::{Bytes, Message, Messages, Number};

        let event: api::Event = proto::decode(event);
        let (method, arguments) = match event.kind {
            api::EVENT_SUBSCRIBED => {
                return self.on_subscribed(shared, event.subscribed.unwrap_or_default());
            }
            api::EVENT_UPDATE => {
                return self.on_update(shared, event.update.unwrap_or_default().value);
            }
            api::EVENT_ERROR => return shared.fail(event.error.unwrap_or_default().value),
            api::EVENT_OFFERS => {
                let offers = event.offers.unwrap_or_default().items;
                ("resourceOffers", vec![Messages("Offer", offers)])
            }
            api::EVENT_RESCIND => {
                let offer = event.rescind.unwrap_or_default().value;
                ("offerRescinded", vec![Message("OfferID", offer)])
            }
            api::EVENT_MESSAGE => {
                let message = event.message.unwrap_or_default();
                let executor = Message("ExecutorID", message.executor_id);
                let agent = Message("SlaveID", message.agent_id);
                (
                    "frameworkMessage",
                    vec![executor, agent, Bytes(message.data)],
                )
            }
            api::EVENT_FAILURE => {
                let failure = event.failure.unwrap_or_default();
                let agent = Message("SlaveID", failure.agent_id);
                let status = Number(failure.status.unwrap_or_default());
                match failure.executor_id {
                    Some(id) => (
                        "executorLost",
                        vec![Message("ExecutorID", id), agent, status],
                    ),
                    None => ("slaveLost", vec![agent]),
                }
            }
            // Ignore heartbeats, inverse offers and unknown events.
            _ => return,
        };
        shared.queue_callback(Callback::new(method, arguments));
    }

    fn on_disconnect(&mut self, shared: &mut DriverState) {
        shared.log("lost the connection to the master");
        shared.queue_callback(Callback::new("disconnected", Vec::new()));
    }

    fn on_call_failed(
        &mut self,
        shared: &mut DriverState,
        call: DriverCall,
        reason: Option<String>,
        now: UnixSeconds,
    ) {
        match reason {
            Some(reason) => {
                shared.log(format!("the master refused {}: {reason}", call.kind.name));
                self.report_unlaunched(shared, &call, &reason, TASK_ERROR, TASK_INVALID, now);
            }
            // The call's tasks may have been launched, so reconcile them. Skip this if the driver
            // is not running, because it would not deliver the resulting status updates.
            None if !call.launches.is_empty() && shared.status == DriverStatus::Running => {
                let tasks = call.launches.into_iter().map(|launch| api::ReconcileTask {
                    task_id: Some(launch.task),
                    agent_id: Some(launch.agent),
                });
                shared.send_or_drop(reconcile(tasks));
            }
            None => {}
        }
    }

    fn idle_timeout_ms(&self) -> Option<u64> {
        self.idle_timeout_ms
    }
}

impl MesosDriver<SchedulerProtocol> {
    /// Handles a request from the application and returns the driver's status.
    pub(crate) fn request(&mut self, request: SchedulerRequest, now: UnixSeconds) -> DriverStatus {
        let Self { protocol, shared } = self;
        if shared.status != DriverStatus::Running {
            return shared.status;
        }
        let Some(call) = protocol.call_for_request(request) else {
            return shared.status;
        };
        // Offers are invalid after a disconnect, so an ACCEPT cannot wait for the next connection.
        let refused = if call.kind == ACCEPT && !shared.is_connected {
            Some((call, "the master is disconnected"))
        } else {
            let refused = shared.send(call).err();
            refused.map(|call| (call, "the queue of calls to the master is full"))
        };
        if let Some((call, reason)) = refused {
            shared.log(format!("dropping {}: {reason}", call.kind.name));
            protocol.report_unlaunched(
                shared,
                &call,
                reason,
                protocol.unlaunched_state(),
                MASTER_DISCONNECTED,
                now,
            );
        }
        shared.status
    }
}

/// Returns how long a stream may be idle, given the body of its SUBSCRIBED event.
pub(super) fn idle_timeout_ms(subscribed: &api::Subscribed) -> Option<u64> {
    let heartbeat = subscribed
        .heartbeat_interval_seconds
        .filter(|seconds| *seconds > 0.0)?;
    let timeout = std::time::Duration::try_from_secs_f64(heartbeat * HEARTBEATS_MISSED_MAX);
    timeout.ok()?.as_millis().try_into().ok()
}

/// Returns the tasks that a LAUNCH or LAUNCH_GROUP operation launches.
fn launched_tasks(operation: &[u8]) -> Vec<LaunchedTask> {
    let operation: Operation = proto::decode(operation);
    let group = operation.launch_group.map(|launch| launch.task_group);
    let tasks = operation.launch.or(group).unwrap_or_default().items;
    let launched = |task: &Vec<u8>| {
        let task: TaskInfo = proto::decode(task);
        LaunchedTask {
            task: task.task_id,
            agent: task.agent_id,
        }
    };
    tasks.iter().map(launched).collect()
}

fn call(kind: CallType, body: CallBody) -> DriverCall {
    let call = Call {
        body: Some(body),
        ..Call::default()
    };
    DriverCall::new(kind, call.encode_to_vec())
}

fn reconcile(tasks: impl Iterator<Item = api::ReconcileTask>) -> DriverCall {
    let tasks = tasks.collect();
    call(RECONCILE, CallBody::Reconcile(api::Reconcile { tasks }))
}

/// Builds the acknowledgement of a `TaskStatus`. A status without a UUID needs none.
fn acknowledgement(status: &[u8]) -> Option<DriverCall> {
    let status: TaskStatus = proto::decode(status);
    let acknowledge = api::Acknowledge {
        agent_id: status.agent_id?,
        task_id: status.task_id?,
        uuid: status.uuid.filter(|uuid| !uuid.is_empty())?,
    };
    Some(call(ACKNOWLEDGE, CallBody::Acknowledge(acknowledge)))
}

#[cfg(test)]
mod tests;

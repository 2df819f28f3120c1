//! The scheduler protocol: `MesosSchedulerDriver`.
//!
//! Field and enum numbers come from `Call`, `Event` and their nested messages in
//! `mesos/v1/scheduler/scheduler.proto`.

use std::collections::BTreeSet;

use super::{
    CallType, Callback, CallbackArgument, DriverCall, DriverProtocol, DriverState, DriverStatus,
    LaunchedTask, MesosDriver, UnixSeconds,
};
use crate::frames::{self, ProtoBuilder};
use crate::proto::{self, scheduler as api};

pub(crate) use request::SchedulerRequest;

mod request;

const TEARDOWN: CallType = CallType::new("TEARDOWN", 2, 0);
const ACCEPT: CallType = CallType::new("ACCEPT", 3, 4);
const DECLINE: CallType = CallType::new("DECLINE", 4, 5);
const REVIVE: CallType = CallType::new("REVIVE", 5, 15);
const KILL: CallType = CallType::new("KILL", 6, 6);
const ACKNOWLEDGE: CallType = CallType::new("ACKNOWLEDGE", 8, 8);
const RECONCILE: CallType = CallType::new("RECONCILE", 9, 9);
const MESSAGE: CallType = CallType::new("MESSAGE", 10, 10);
const REQUEST: CallType = CallType::new("REQUEST", 11, 11);
const SUPPRESS: CallType = CallType::new("SUPPRESS", 12, 16);
const UPDATE_FRAMEWORK: CallType = CallType::new("UPDATE_FRAMEWORK", 17, 19);

/// `FrameworkInfo.Capability.Type` PARTITION_AWARE.
const PARTITION_AWARE: u64 = 5;

/// `TaskStatus.Reason` REASON_MASTER_DISCONNECTED.
const MASTER_DISCONNECTED: u64 = 7;

/// `TaskStatus.Reason` REASON_TASK_INVALID.
const TASK_INVALID: u64 = 14;

/// `TaskState` TASK_ERROR.
const TASK_ERROR: u64 = 7;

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
            id: frames::bytes(&info, proto::FRAMEWORK_INFO_ID).map(<[u8]>::to_vec),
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
        let seconds =
            frames::double(&self.info, proto::FRAMEWORK_INFO_FAILOVER_TIMEOUT).unwrap_or_default();
        std::time::Duration::try_from_secs_f64(seconds).map_or(0, |timeout| {
            timeout.as_millis().try_into().unwrap_or(u64::MAX)
        })
    }

    /// Returns the TEARDOWN call, if the framework has an ID.
    pub(crate) fn teardown(&self) -> Option<DriverCall> {
        self.id.as_ref().map(|_| DriverCall::without_body(TEARDOWN))
    }

    fn has_capability(&self, capability: u64) -> bool {
        frames::repeated(&self.info, proto::FRAMEWORK_INFO_CAPABILITIES)
            .any(|c| frames::number(c, proto::FRAMEWORK_INFO_CAPABILITY_TYPE) == Some(capability))
    }

    /// Returns the framework's roles: the `roles` field if set, otherwise the `role` field,
    /// otherwise `*`.
    fn roles(&self) -> Vec<String> {
        let several = frames::repeated(&self.info, proto::FRAMEWORK_INFO_ROLES);
        let several: Vec<String> = several
            .map(|role| String::from_utf8_lossy(role).into_owned())
            .collect();
        if several.is_empty() {
            vec![
                frames::text(&self.info, proto::FRAMEWORK_INFO_ROLE)
                    .unwrap_or_else(|| "*".to_owned()),
            ]
        } else {
            several
        }
    }

    /// Encodes the fields that SUBSCRIBE and UPDATE_FRAMEWORK share.
    fn encode_framework(&self) -> ProtoBuilder {
        let mut info =
            ProtoBuilder::from_bytes(frames::without(&self.info, &[proto::FRAMEWORK_INFO_ID]));
        if let Some(id) = &self.id {
            info = info.bytes(proto::FRAMEWORK_INFO_ID, id);
        }
        ProtoBuilder::new()
            .bytes(api::SUBSCRIBE_FRAMEWORK_INFO, info.build())
            .repeated(api::SUBSCRIBE_SUPPRESSED_ROLES, &self.suppressed)
            .repeated(api::SUBSCRIBE_OFFER_CONSTRAINTS, &self.constraints)
    }

    /// The `TaskState` of a task that was never launched: TASK_DROPPED for partition-aware
    /// frameworks, otherwise TASK_LOST.
    fn unlaunched_state(&self) -> u64 {
        if self.has_capability(PARTITION_AWARE) {
            9
        } else {
            5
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
            let status = ProtoBuilder::new()
                .bytes(proto::TASK_STATUS_TASK_ID, task)
                .number(proto::TASK_STATUS_STATE, state)
                .bytes(proto::TASK_STATUS_MESSAGE, message)
                .bytes(proto::TASK_STATUS_AGENT_ID, agent)
                .double(proto::TASK_STATUS_TIMESTAMP, now)
                .number(proto::TASK_STATUS_SOURCE, proto::TASK_STATUS_SOURCE_MASTER)
                .number(proto::TASK_STATUS_REASON, reason);
            let status = CallbackArgument::Message("TaskStatus", status.build());
            shared.queue_callback(Callback::new("statusUpdate", vec![status]));
        }
    }

    /// Converts a request to a call, and records the changes that must survive a resubscription.
    fn call_for_request(&mut self, request: SchedulerRequest) -> Option<DriverCall> {
        let call = match request {
            SchedulerRequest::Accept {
                offers,
                operations,
                filters,
            } => {
                let launches = operations.iter().flat_map(|o| launched_tasks(o)).collect();
                let body = ProtoBuilder::new()
                    .repeated(api::ACCEPT_OFFER_IDS, offers)
                    .repeated(api::ACCEPT_OPERATIONS, operations);
                DriverCall::new(ACCEPT, body.bytes(api::ACCEPT_FILTERS, filters))
                    .with_launches(launches)
            }
            SchedulerRequest::Decline { offers, filters } => {
                let body = ProtoBuilder::new().repeated(api::DECLINE_OFFER_IDS, offers);
                DriverCall::new(DECLINE, body.bytes(api::DECLINE_FILTERS, filters))
            }
            SchedulerRequest::Revive(roles) => {
                self.suppressed
                    .retain(|role| !roles.is_empty() && !roles.contains(role));
                DriverCall::new(
                    REVIVE,
                    ProtoBuilder::new().repeated(api::REVIVE_ROLES, roles),
                )
            }
            SchedulerRequest::Suppress(roles) if roles.is_empty() => {
                self.suppressed.extend(self.roles());
                DriverCall::new(SUPPRESS, ProtoBuilder::new())
            }
            SchedulerRequest::Suppress(roles) => {
                self.suppressed.extend(roles.iter().cloned());
                DriverCall::new(
                    SUPPRESS,
                    ProtoBuilder::new().repeated(api::SUPPRESS_ROLES, roles),
                )
            }
            SchedulerRequest::Kill(task) => {
                DriverCall::new(KILL, ProtoBuilder::new().bytes(api::KILL_TASK_ID, task))
            }
            SchedulerRequest::Acknowledge(_) if self.implicit_acks => return None,
            SchedulerRequest::Acknowledge(status) => acknowledgement(&status)?,
            SchedulerRequest::Reconcile(statuses) => {
                let tasks = statuses.iter().map(|status| {
                    let task = ProtoBuilder::new().repeated(
                        api::RECONCILE_TASK_ID,
                        frames::bytes(status, proto::TASK_STATUS_TASK_ID),
                    );
                    task.repeated(
                        api::RECONCILE_AGENT_ID,
                        frames::bytes(status, proto::TASK_STATUS_AGENT_ID),
                    )
                    .build()
                });
                DriverCall::new(
                    RECONCILE,
                    ProtoBuilder::new().repeated(api::RECONCILE_TASKS, tasks),
                )
            }
            SchedulerRequest::Message {
                executor,
                agent,
                data,
            } => {
                let body = ProtoBuilder::new()
                    .bytes(api::MESSAGE_AGENT_ID, agent)
                    .bytes(api::MESSAGE_EXECUTOR_ID, executor);
                DriverCall::new(MESSAGE, body.bytes(api::MESSAGE_DATA, data)).non_idempotent()
            }
            SchedulerRequest::Resources(requests) => DriverCall::new(
                REQUEST,
                ProtoBuilder::new().repeated(api::REQUEST_REQUESTS, requests),
            ),
            SchedulerRequest::Update {
                info,
                suppressed,
                constraints,
            } => {
                self.info = info;
                self.suppressed = suppressed.into_iter().collect();
                self.constraints = constraints;
                DriverCall::new(UPDATE_FRAMEWORK, self.encode_framework())
            }
        };
        Some(call)
    }

    fn on_subscribed(&mut self, shared: &mut DriverState, event: &[u8]) {
        let id = frames::bytes(event, api::SUBSCRIBED_FRAMEWORK_ID).map(<[u8]>::to_vec);
        let id = id.or_else(|| self.id.clone()).unwrap_or_default();
        self.idle_timeout_ms = idle_timeout_ms(event);
        // If the master sends no `MasterInfo`, supply the fields that Java requires.
        let placeholder = || {
            ProtoBuilder::new()
                .bytes(proto::MASTER_INFO_ID, "")
                .number(proto::MASTER_INFO_IP, 0)
                .number(proto::MASTER_INFO_PORT, 5050)
                .build()
        };
        let master = frames::bytes(event, api::SUBSCRIBED_MASTER_INFO)
            .map_or_else(placeholder, <[u8]>::to_vec);
        let master = CallbackArgument::Message("MasterInfo", master);
        shared.is_connected = true;
        let name = frames::text(&id, proto::ID_VALUE).unwrap_or_default();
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

    fn on_update(&self, shared: &mut DriverState, status: &[u8]) {
        let status = status.to_vec();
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
        let call = ProtoBuilder::new()
            .repeated(api::CALL_FRAMEWORK_ID, &self.id)
            .number(api::CALL_TYPE, api::CALL_TYPE_SUBSCRIBE)
            .bytes(api::CALL_SUBSCRIBE, self.encode_framework().build());
        call.build()
    }

    fn encode_call(&self, call: &DriverCall) -> Option<Vec<u8>> {
        let envelope = ProtoBuilder::new()
            .bytes(api::CALL_FRAMEWORK_ID, self.id.as_ref()?)
            .number(api::CALL_TYPE, call.kind.number)
            .repeated(call.kind.field, &call.body);
        Some(envelope.build())
    }

    fn on_event(&mut self, shared: &mut DriverState, event: &[u8]) {
        let part = |field| frames::bytes(event, field).unwrap_or_default();
        let message = |class, part: &[u8], field| {
            let bytes = frames::bytes(part, field).unwrap_or_default();
            CallbackArgument::Message(class, bytes.to_vec())
        };
        match frames::number(event, api::EVENT_TYPE).unwrap_or_default() {
            api::EVENT_TYPE_SUBSCRIBED => self.on_subscribed(shared, part(api::EVENT_SUBSCRIBED)),
            api::EVENT_TYPE_OFFERS => {
                let offers = frames::repeated(part(api::EVENT_OFFERS), api::OFFERS_OFFERS)
                    .map(<[u8]>::to_vec)
                    .collect();
                let offers = CallbackArgument::Messages("Offer", offers);
                shared.queue_callback(Callback::new("resourceOffers", vec![offers]));
            }
            api::EVENT_TYPE_RESCIND => {
                let offer = message("OfferID", part(api::EVENT_RESCIND), api::RESCIND_OFFER_ID);
                shared.queue_callback(Callback::new("offerRescinded", vec![offer]));
            }
            api::EVENT_TYPE_UPDATE => self.on_update(
                shared,
                frames::bytes(part(api::EVENT_UPDATE), api::UPDATE_STATUS).unwrap_or_default(),
            ),
            api::EVENT_TYPE_MESSAGE => {
                let data = frames::bytes(part(api::EVENT_MESSAGE), api::MESSAGE_DATA)
                    .unwrap_or_default()
                    .to_vec();
                let agent = message("SlaveID", part(api::EVENT_MESSAGE), api::MESSAGE_AGENT_ID);
                let arguments = vec![
                    message(
                        "ExecutorID",
                        part(api::EVENT_MESSAGE),
                        api::MESSAGE_EXECUTOR_ID,
                    ),
                    agent,
                    CallbackArgument::Bytes(data),
                ];
                shared.queue_callback(Callback::new("frameworkMessage", arguments));
            }
            api::EVENT_TYPE_FAILURE
                if frames::bytes(part(api::EVENT_FAILURE), api::FAILURE_EXECUTOR_ID).is_some() =>
            {
                let status = frames::number(part(api::EVENT_FAILURE), api::FAILURE_STATUS)
                    .unwrap_or_default();
                let status = CallbackArgument::Number(int32(status));
                let agent = message("SlaveID", part(api::EVENT_FAILURE), api::FAILURE_AGENT_ID);
                let arguments = vec![
                    message(
                        "ExecutorID",
                        part(api::EVENT_FAILURE),
                        api::FAILURE_EXECUTOR_ID,
                    ),
                    agent,
                    status,
                ];
                shared.queue_callback(Callback::new("executorLost", arguments));
            }
            api::EVENT_TYPE_FAILURE => {
                let agent = message("SlaveID", part(api::EVENT_FAILURE), api::FAILURE_AGENT_ID);
                shared.queue_callback(Callback::new("slaveLost", vec![agent]));
            }
            api::EVENT_TYPE_ERROR => shared
                .fail(frames::text(part(api::EVENT_ERROR), api::ERROR_MESSAGE).unwrap_or_default()),
            // Ignore heartbeats, inverse offers and unknown events.
            _ => {}
        }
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
                let tasks = call.launches.iter().map(|launch| {
                    let task = ProtoBuilder::new().bytes(api::RECONCILE_TASK_ID, &launch.task);
                    task.bytes(api::RECONCILE_AGENT_ID, &launch.agent).build()
                });
                shared.send_or_drop(DriverCall::new(
                    RECONCILE,
                    ProtoBuilder::new().repeated(api::RECONCILE_TASKS, tasks),
                ));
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
pub(super) fn idle_timeout_ms(subscribed: &[u8]) -> Option<u64> {
    let heartbeat = frames::double(subscribed, api::SUBSCRIBED_HEARTBEAT_INTERVAL_SECONDS)
        .filter(|seconds| *seconds > 0.0)?;
    let timeout = std::time::Duration::try_from_secs_f64(heartbeat * HEARTBEATS_MISSED_MAX);
    timeout.ok()?.as_millis().try_into().ok()
}

/// Returns the tasks that a LAUNCH or LAUNCH_GROUP operation launches.
fn launched_tasks(operation: &[u8]) -> Vec<LaunchedTask> {
    let single = frames::repeated(operation, proto::OPERATION_LAUNCH)
        .flat_map(|launch| frames::repeated(launch, proto::LAUNCH_TASK_INFOS));
    let groups = frames::repeated(operation, proto::OPERATION_LAUNCH_GROUP)
        .flat_map(|launch| frames::repeated(launch, proto::LAUNCH_GROUP_TASK_GROUP));
    let tasks = single
        .chain(groups.flat_map(|group| frames::repeated(group, proto::TASK_GROUP_INFO_TASKS)));
    let launch = |task: &[u8]| LaunchedTask {
        task: frames::bytes(task, proto::TASK_INFO_TASK_ID)
            .unwrap_or_default()
            .to_vec(),
        agent: frames::bytes(task, proto::TASK_INFO_AGENT_ID)
            .unwrap_or_default()
            .to_vec(),
    };
    tasks.map(launch).collect()
}

/// Builds the acknowledgement of a `TaskStatus`. A status without a UUID needs none.
fn acknowledgement(status: &[u8]) -> Option<DriverCall> {
    let uuid = frames::bytes(status, proto::TASK_STATUS_UUID).filter(|uuid| !uuid.is_empty())?;
    let body = ProtoBuilder::new()
        .bytes(
            api::ACKNOWLEDGE_AGENT_ID,
            frames::bytes(status, proto::TASK_STATUS_AGENT_ID)?,
        )
        .bytes(
            api::ACKNOWLEDGE_TASK_ID,
            frames::bytes(status, proto::TASK_STATUS_TASK_ID)?,
        )
        .bytes(api::ACKNOWLEDGE_UUID, uuid);
    Some(DriverCall::new(ACKNOWLEDGE, body))
}

/// Decodes a protobuf `int32`, which is encoded as a 64-bit varint.
fn int32(value: u64) -> i32 {
    let [a, b, c, d, ..] = value.to_le_bytes();
    i32::from_le_bytes([a, b, c, d])
}

#[cfg(test)]
mod tests;

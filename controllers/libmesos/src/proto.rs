//! Numbers from Mesos's `mesos.proto`, `scheduler.proto` and `executor.proto`.
//!
//! A field number is a `u32` named after its message and field. An enum's value is a `u64`.

pub(crate) const CREDENTIAL_PRINCIPAL: u32 = 1;
pub(crate) const CREDENTIAL_SECRET: u32 = 2;

pub(crate) const FRAMEWORK_INFO_CAPABILITY_TYPE: u32 = 1;
pub(crate) const FRAMEWORK_INFO_USER: u32 = 1;
pub(crate) const FRAMEWORK_INFO_ID: u32 = 3;
pub(crate) const FRAMEWORK_INFO_FAILOVER_TIMEOUT: u32 = 4;
pub(crate) const FRAMEWORK_INFO_ROLE: u32 = 6;
pub(crate) const FRAMEWORK_INFO_HOSTNAME: u32 = 7;
pub(crate) const FRAMEWORK_INFO_CAPABILITIES: u32 = 10;
pub(crate) const FRAMEWORK_INFO_ROLES: u32 = 12;

pub(crate) const ID_VALUE: u32 = 1;

pub(crate) const LAUNCH_TASK_INFOS: u32 = 1;
pub(crate) const LAUNCH_GROUP_TASK_GROUP: u32 = 2;

pub(crate) const MASTER_INFO_ID: u32 = 1;
pub(crate) const MASTER_INFO_IP: u32 = 2;
pub(crate) const MASTER_INFO_PORT: u32 = 3;

pub(crate) const OPERATION_TYPE: u32 = 1;
pub(crate) const OPERATION_LAUNCH: u32 = 2;
pub(crate) const OPERATION_LAUNCH_GROUP: u32 = 7;

pub(crate) const OPERATION_TYPE_LAUNCH: u64 = 1;

pub(crate) const TASK_GROUP_INFO_TASKS: u32 = 1;

pub(crate) const TASK_INFO_TASK_ID: u32 = 2;
pub(crate) const TASK_INFO_AGENT_ID: u32 = 3;

pub(crate) const TASK_STATUS_TASK_ID: u32 = 1;
pub(crate) const TASK_STATUS_STATE: u32 = 2;
pub(crate) const TASK_STATUS_MESSAGE: u32 = 4;
pub(crate) const TASK_STATUS_AGENT_ID: u32 = 5;
pub(crate) const TASK_STATUS_TIMESTAMP: u32 = 6;
pub(crate) const TASK_STATUS_EXECUTOR_ID: u32 = 7;
pub(crate) const TASK_STATUS_SOURCE: u32 = 9;
pub(crate) const TASK_STATUS_REASON: u32 = 10;
pub(crate) const TASK_STATUS_UUID: u32 = 11;

pub(crate) const TASK_STATUS_SOURCE_MASTER: u64 = 0;

/// Calls and events of the scheduler API.
pub(crate) mod scheduler {
    pub(crate) const ACCEPT_OFFER_IDS: u32 = 1;
    pub(crate) const ACCEPT_OPERATIONS: u32 = 2;
    pub(crate) const ACCEPT_FILTERS: u32 = 3;

    pub(crate) const ACKNOWLEDGE_AGENT_ID: u32 = 1;
    pub(crate) const ACKNOWLEDGE_TASK_ID: u32 = 2;
    pub(crate) const ACKNOWLEDGE_UUID: u32 = 3;

    pub(crate) const CALL_FRAMEWORK_ID: u32 = 1;
    pub(crate) const CALL_TYPE: u32 = 2;
    pub(crate) const CALL_SUBSCRIBE: u32 = 3;

    pub(crate) const CALL_TYPE_SUBSCRIBE: u64 = 1;

    pub(crate) const DECLINE_OFFER_IDS: u32 = 1;
    pub(crate) const DECLINE_FILTERS: u32 = 2;

    pub(crate) const ERROR_MESSAGE: u32 = 1;

    pub(crate) const EVENT_TYPE: u32 = 1;
    pub(crate) const EVENT_SUBSCRIBED: u32 = 2;
    pub(crate) const EVENT_OFFERS: u32 = 3;
    pub(crate) const EVENT_RESCIND: u32 = 4;
    pub(crate) const EVENT_UPDATE: u32 = 5;
    pub(crate) const EVENT_MESSAGE: u32 = 6;
    pub(crate) const EVENT_FAILURE: u32 = 7;
    pub(crate) const EVENT_ERROR: u32 = 8;

    pub(crate) const EVENT_TYPE_SUBSCRIBED: u64 = 1;
    pub(crate) const EVENT_TYPE_OFFERS: u64 = 2;
    pub(crate) const EVENT_TYPE_RESCIND: u64 = 3;
    pub(crate) const EVENT_TYPE_UPDATE: u64 = 4;
    pub(crate) const EVENT_TYPE_MESSAGE: u64 = 5;
    pub(crate) const EVENT_TYPE_FAILURE: u64 = 6;
    pub(crate) const EVENT_TYPE_ERROR: u64 = 7;

    pub(crate) const FAILURE_AGENT_ID: u32 = 1;
    pub(crate) const FAILURE_EXECUTOR_ID: u32 = 2;
    pub(crate) const FAILURE_STATUS: u32 = 3;

    pub(crate) const KILL_TASK_ID: u32 = 1;

    pub(crate) const MESSAGE_AGENT_ID: u32 = 1;
    pub(crate) const MESSAGE_EXECUTOR_ID: u32 = 2;
    pub(crate) const MESSAGE_DATA: u32 = 3;

    pub(crate) const OFFERS_OFFERS: u32 = 1;

    pub(crate) const RECONCILE_TASK_ID: u32 = 1;
    pub(crate) const RECONCILE_TASKS: u32 = 1;
    pub(crate) const RECONCILE_AGENT_ID: u32 = 2;

    pub(crate) const REQUEST_REQUESTS: u32 = 1;

    pub(crate) const RESCIND_OFFER_ID: u32 = 1;

    pub(crate) const REVIVE_ROLES: u32 = 1;

    pub(crate) const SUBSCRIBE_FRAMEWORK_INFO: u32 = 1;
    pub(crate) const SUBSCRIBE_SUPPRESSED_ROLES: u32 = 2;
    pub(crate) const SUBSCRIBE_OFFER_CONSTRAINTS: u32 = 3;

    pub(crate) const SUBSCRIBED_FRAMEWORK_ID: u32 = 1;
    pub(crate) const SUBSCRIBED_HEARTBEAT_INTERVAL_SECONDS: u32 = 2;
    pub(crate) const SUBSCRIBED_MASTER_INFO: u32 = 3;

    pub(crate) const SUPPRESS_ROLES: u32 = 1;

    pub(crate) const UPDATE_STATUS: u32 = 1;
}

/// Calls and events of the executor API.
pub(crate) mod executor {
    pub(crate) const ACKNOWLEDGED_TASK_ID: u32 = 1;
    pub(crate) const ACKNOWLEDGED_UUID: u32 = 2;

    pub(crate) const CALL_EXECUTOR_ID: u32 = 1;
    pub(crate) const CALL_FRAMEWORK_ID: u32 = 2;
    pub(crate) const CALL_MESSAGE_DATA: u32 = 2;
    pub(crate) const CALL_TYPE: u32 = 3;
    pub(crate) const CALL_SUBSCRIBE: u32 = 4;

    pub(crate) const CALL_TYPE_SUBSCRIBE: u64 = 1;

    pub(crate) const ERROR_MESSAGE: u32 = 1;

    pub(crate) const EVENT_TYPE: u32 = 1;
    pub(crate) const EVENT_MESSAGE_DATA: u32 = 1;
    pub(crate) const EVENT_SUBSCRIBED: u32 = 2;
    pub(crate) const EVENT_ACKNOWLEDGED: u32 = 3;
    pub(crate) const EVENT_LAUNCH: u32 = 4;
    pub(crate) const EVENT_KILL: u32 = 5;
    pub(crate) const EVENT_MESSAGE: u32 = 6;
    pub(crate) const EVENT_ERROR: u32 = 7;

    pub(crate) const EVENT_TYPE_SUBSCRIBED: u64 = 1;
    pub(crate) const EVENT_TYPE_LAUNCH: u64 = 2;
    pub(crate) const EVENT_TYPE_KILL: u64 = 3;
    pub(crate) const EVENT_TYPE_ACKNOWLEDGED: u64 = 4;
    pub(crate) const EVENT_TYPE_MESSAGE: u64 = 5;
    pub(crate) const EVENT_TYPE_ERROR: u64 = 6;
    pub(crate) const EVENT_TYPE_SHUTDOWN: u64 = 7;

    pub(crate) const KILL_TASK_ID: u32 = 1;

    pub(crate) const LAUNCH_TASK: u32 = 1;

    pub(crate) const SUBSCRIBE_UNACKNOWLEDGED_TASKS: u32 = 1;
    pub(crate) const SUBSCRIBE_UNACKNOWLEDGED_UPDATES: u32 = 2;

    pub(crate) const SUBSCRIBED_EXECUTOR_INFO: u32 = 1;
    pub(crate) const SUBSCRIBED_FRAMEWORK_INFO: u32 = 2;
    pub(crate) const SUBSCRIBED_AGENT_INFO: u32 = 3;

    pub(crate) const UPDATE_STATUS: u32 = 1;
}

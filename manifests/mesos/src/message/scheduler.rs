//! The calls of the scheduler API. Calls with the same fields share a struct.

use std::collections::BTreeMap;

use serde_json::Value;

use super::field::{MesosId, messages};
use super::framework::FrameworkInfo;
use super::task::{ExecutorInfo, KillPolicyInfo, TaskInfo};

messages! {
    struct SchedulerCall { type_: String, framework_id: Option<MesosId> }

    /// SUBSCRIBE and UPDATE_FRAMEWORK.
    struct SubscribeCall {
        framework_info: FrameworkInfo,
        suppressed_roles: Vec<String>,
        offer_constraints: OfferConstraintsInfo,
    }

    struct OfferConstraintsInfo { role_constraints: BTreeMap<String, RoleConstraints> }

    struct RoleConstraints { groups: Vec<AttributeConstraintGroup> }

    struct AttributeConstraintGroup { attribute_constraints: Vec<AttributeConstraint> }

    struct AttributeConstraint {
        selector: AttributeConstraintSelector,
        predicate: BTreeMap<String, Value>,
    }

    struct AttributeConstraintSelector { pseudoattribute_type: String, attribute_name: String }

    /// ACCEPT and DECLINE.
    struct OffersCall {
        offer_ids: Vec<MesosId>,
        operations: Vec<OfferOperation>,
        filters: RefusalFilters,
    }

    struct InverseOffersCall { inverse_offer_ids: Vec<MesosId>, filters: RefusalFilters }

    struct RefusalFilters { refuse_seconds: Option<f64> }

    struct OfferOperation {
        type_: String,
        id: Option<MesosId>,
        launch: LaunchInfo,
        launch_group: Option<Box<LaunchGroupInfo>>,
    }

    struct LaunchInfo { task_infos: Vec<TaskInfo> }

    struct LaunchGroupInfo { executor: ExecutorInfo, task_group: TaskGroupInfo }

    struct TaskGroupInfo { tasks: Vec<TaskInfo> }

    /// REVIVE and SUPPRESS.
    struct RolesCall { roles: Vec<String> }

    struct RequestCall { requests: Vec<ResourceRequest> }

    struct ResourceRequest { resources: Value }

    /// KILL, and a task of RECONCILE.
    struct TaskCall { task_id: MesosId, agent_id: Option<MesosId>, kill_policy: KillPolicyInfo }

    /// MESSAGE and SHUTDOWN.
    struct ExecutorMessageCall { agent_id: MesosId, executor_id: MesosId, data: String }

    /// ACKNOWLEDGE and ACKNOWLEDGE_OPERATION_STATUS.
    struct AcknowledgeCall { agent_id: Option<MesosId>, task_id: MesosId, uuid: String }

    struct ReconcileCall { tasks: Vec<TaskCall> }

    struct ReconcileOperationsCall { operations: Vec<OfferOperationStatus> }

    struct OfferOperationStatus {
        operation_id: Option<MesosId>,
        state: String,
        message: String,
        uuid: Option<MesosId>,
    }
}

impl SchedulerCall {
    /// Returns the field that is named after the call's type.
    #[must_use]
    pub fn body(&self) -> Option<&Value> {
        self.other.get(&self.type_.to_ascii_lowercase())
    }

    /// Removes that field. Returns null if it is unset.
    pub fn take_body(&mut self) -> Value {
        let body = self.other.remove(&self.type_.to_ascii_lowercase());
        body.unwrap_or_default()
    }
}

//! The admission chain of creations and updates, in Kubernetes' order: the mutating plugins, the
//! validation of the object, the validating plugins, and quotas last.

mod dynamic;

use k8s_openapi::api::admissionregistration::v1::ValidatingAdmissionPolicy;
use k8s_openapi::api::core::v1::{
    Endpoints, Namespace, PersistentVolumeClaim, Pod, ResourceQuota, Secret, Service,
};
use k8s_openapi::api::discovery::v1::EndpointSlice;
use k8s_openapi::api::networking::v1::Ingress;
use k8s_openapi::api::rbac::v1::{ClusterRole, ClusterRoleBinding, Role, RoleBinding};
use manifests::kinds::agent_group::{AgentGroupSpec, AgentGroupStatus};
use manifests::kinds::{
    AgentSpec, AgentStatus, FrameworkSpec, FrameworkStatus, GROUP, ReservationSpec,
    ReservationStatus, ResourcePoolSpec, ResourcePoolStatus, TaskGroupSpec, TaskGroupStatus,
    TaskSpec, TaskStatus, VolumeSpec, VolumeStatus,
};
use objects::registry::builtin::{CRD_GROUP, CRD_PLURAL, admission};
use objects::status::StatusError;

use self::AdmittedWrites::{All, Create, Object};
pub use self::dynamic::{connect, delete};
use super::{update, validation};
use crate::draft::DraftObject;
use crate::kinds::{ResourceId, id_of};
use crate::plugins::{
    AdmissionAttributes, agent, author, byte_amounts, coverage, dangling, decodable, escalation,
    framework, limit_range, login, naming, pod, policy_status, pool, pool_access, resource_quota,
    security, service, spec_change, storage, workload,
};
use crate::write::{ObjectWrite, WriteContext};

/// Which writes of its resources a plugin gets.
#[derive(Clone, Copy, Debug)]
enum AdmittedWrites {
    Create,
    /// Creations and updates of the object itself.
    Object,
    /// Writes of subresources too.
    All,
}

type AdmissionPlugin = fn(&mut AdmissionAttributes<'_>) -> Result<(), StatusError>;

type AdmissionStep = (&'static [ResourceId], AdmittedWrites, AdmissionPlugin);

const CHAIN: &[AdmissionStep] = &[
    (ANY, All, agent::check_owner),
    // Mutation.
    (&[TASKS], Object, limit_range::set_defaults),
    (
        &[id_of::<Ingress>()],
        Create,
        service::default_ingress_class,
    ),
    (&[CLAIMS], Create, storage::default_class),
    (ANY, All, |request| run_steps(REINVOKED, request)),
    (ANY, All, mutate_dynamically),
    (
        &[id_of::<Ingress>()],
        Object,
        service::resolve_ingress_class,
    ),
    (&[TASKS, GROUPS], Object, security::confine),
    (&[GROUPS], All, author::record),
    (ANY, Object, update::settle_generation),
    (&[TASKS, GROUPS], Object, spec_change::apply),
    // The schema and the strategy. The plugins after this step get a valid object.
    (ANY, All, validate),
    (&[TASKS], All, decodable::check::<TaskSpec, TaskStatus>),
    (
        &[GROUPS],
        All,
        decodable::check::<TaskGroupSpec, TaskGroupStatus>,
    ),
    (
        &[FRAMEWORKS],
        All,
        decodable::check::<FrameworkSpec, FrameworkStatus>,
    ),
    (
        &[RESERVATIONS],
        All,
        decodable::check::<ReservationSpec, ReservationStatus>,
    ),
    (
        &[VOLUMES],
        All,
        decodable::check::<VolumeSpec, VolumeStatus>,
    ),
    (
        &[POOLS],
        All,
        decodable::check::<ResourcePoolSpec, ResourcePoolStatus>,
    ),
    (&[AGENTS], All, decodable::check::<AgentSpec, AgentStatus>),
    (
        &[(GROUP, "agentgroups")],
        All,
        decodable::check::<AgentGroupSpec, AgentGroupStatus>,
    ),
    (&[SECRETS], Object, login::admit),
    (&[id_of::<Service>()], Object, service::admit),
    // Validation. The object no longer changes.
    (ENDPOINTS, Object, service::check_endpoints),
    (&[POOLS], Object, pool::check),
    (&[POOLS], Object, pool_access::check_pool_namespaces),
    (&[id_of::<Namespace>()], All, pool_access::check_namespace),
    (&[id_of::<Namespace>()], All, security::check_namespace),
    (POOL_USERS, All, pool_access::check_use),
    (&[RESERVATIONS], All, pool_access::check_reservation_sources),
    (&[FRAMEWORKS], Object, framework::check_tolerations),
    (&[TASKS], Object, pod::protect_task),
    (&[AGENTS], Object, agent::check_agent),
    (&[AGENTS], Object, agent::check_group),
    (&[AGENTS], All, agent::check_labels),
    (&[VOLUMES], All, agent::check_volume),
    (ANY, Object, dangling::warn),
    (WITH_BYTE_AMOUNTS, Object, byte_amounts::warn),
    (&[id_of::<Ingress>()], Object, service::warn_of_annotations),
    (&[QUOTAS], Object, dangling::warn_of_quota),
    (&[QUOTAS], Object, coverage::warn_of_scopes),
    (WITH_RULES, Object, coverage::warn_of_rules),
    (&[TASKS, GROUPS], Object, security::check),
    (ANY, All, workload::admit),
    (&[PODS], All, pod::validate),
    (&[TASKS], Object, limit_range::check),
    (&[CLAIMS], Object, storage::check_request),
    (&[VOLUMES], Object, storage::check_volume_size),
    (ANY, All, dynamic::validate),
    (RBAC, All, escalation::check),
    (&[SECRETS], Create, login::warn_of_deletion),
    (&[RESERVATIONS], Object, resource_quota::check_reservation),
    (ANY, Object, resource_quota::charge),
    (&[PODS], All, resource_quota::charge_pod_task),
];

/// The part of [`CHAIN`] that runs again if a policy or webhook changes the object.
const REINVOKED: &[AdmissionStep] = &[
    (&[(CRD_GROUP, CRD_PLURAL)], Object, naming::resolve_names),
    (&[QUOTAS], Object, resource_quota::fill_status),
    (&[POLICIES], Object, policy_status::fill),
    (&[PODS], Create, pod::mutate),
];

const ANY: &[ResourceId] = &[];
const TASKS: ResourceId = (GROUP, "tasks");
const GROUPS: ResourceId = (GROUP, "taskgroups");
const AGENTS: ResourceId = (GROUP, "agents");
const FRAMEWORKS: ResourceId = (GROUP, "frameworks");
const POOLS: ResourceId = (GROUP, "resourcepools");
const RESERVATIONS: ResourceId = (GROUP, "reservations");
const VOLUMES: ResourceId = (GROUP, "volumes");
const PODS: ResourceId = id_of::<Pod>();
const SECRETS: ResourceId = id_of::<Secret>();
const CLAIMS: ResourceId = id_of::<PersistentVolumeClaim>();
const QUOTAS: ResourceId = id_of::<ResourceQuota>();
const POLICIES: ResourceId = id_of::<ValidatingAdmissionPolicy>();
const POOL_USERS: &[ResourceId] = &[FRAMEWORKS, RESERVATIONS, VOLUMES];
const WITH_RULES: &[ResourceId] = &[
    POLICIES,
    (admission::GROUP, admission::BINDINGS),
    (admission::GROUP, admission::MUTATING_POLICIES),
    (admission::GROUP, admission::MUTATING_BINDINGS),
    (admission::GROUP, admission::VALIDATING),
    (admission::GROUP, admission::MUTATING),
];
const WITH_BYTE_AMOUNTS: &[ResourceId] = &[
    TASKS,
    GROUPS,
    PODS,
    CLAIMS,
    ("", "persistentvolumes"),
    ("", "limitranges"),
    ("", "podtemplates"),
    ("", "replicationcontrollers"),
    ("apps", "daemonsets"),
    ("apps", "deployments"),
    ("apps", "replicasets"),
    ("apps", "statefulsets"),
    ("batch", "cronjobs"),
    ("batch", "jobs"),
];
const ENDPOINTS: &[ResourceId] = &[id_of::<Endpoints>(), id_of::<EndpointSlice>()];
const RBAC: &[ResourceId] = &[
    id_of::<Role>(),
    id_of::<ClusterRole>(),
    id_of::<RoleBinding>(),
    id_of::<ClusterRoleBinding>(),
];

/// Runs the chain. Returns the final object, and warnings.
///
/// # Errors
/// The first rejection.
pub(super) fn run(
    mut request: AdmissionAttributes<'_>,
) -> Result<(DraftObject, Vec<String>), StatusError> {
    run_steps(CHAIN, &mut request)?;
    Ok((request.object, request.warnings))
}

/// Returns true if a webhook or a policy may apply to the write.
pub(super) fn has_dynamic(write: &ObjectWrite, context: &WriteContext<'_>) -> bool {
    dynamic::sources_for(write, context).is_some()
}

fn run_steps(
    steps: &[AdmissionStep],
    request: &mut AdmissionAttributes<'_>,
) -> Result<(), StatusError> {
    let resource = request.write.resource.id();
    for (resources, writes, plugin) in steps {
        let applies = match writes {
            Create => request.old.is_none(),
            Object => request.write.subresource.is_empty(),
            All => true,
        };
        if applies && (resources.is_empty() || resources.contains(&resource)) {
            plugin(request)?;
        }
    }
    Ok(())
}

fn mutate_dynamically(request: &mut AdmissionAttributes<'_>) -> Result<(), StatusError> {
    let Some(changed) = dynamic::mutate(request)? else {
        return Ok(());
    };
    request.object = changed.into();
    run_steps(REINVOKED, request)
}

fn validate(request: &mut AdmissionAttributes<'_>) -> Result<(), StatusError> {
    validation::check(&request.write.resource, &request.object, request.old)
}

#[cfg(test)]
mod fixture;
#[cfg(test)]
mod guard_table;
#[cfg(test)]
mod guard_tests;
#[cfg(test)]
mod tests;

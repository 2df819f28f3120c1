//! The settings that a Task has only because it runs a Pod.

use k8s_openapi::api::core::v1::{Container, HostAlias, PodDNSConfig, Sysctl};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::RestartPolicy;
use crate::duration::Span;
use crate::kinds::kubernetes;

/// The Pod that a task runs. The Pod has the task's name, labels and annotations.
///
/// Such a task has one attempt and never moves. Its containers restart in place and independently,
/// each has its own limits, and each image's program is process 1.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct PodSettings {
    /// The Pod's uid.
    pub uid: String,
    /// The restart policy of containers that have none of their own.
    #[serde(default)]
    pub restart_policy: RestartPolicy,
    /// The ServiceAccount whose tokens the Pod's projected volumes hold.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub service_account_name: String,
    /// If true, the Pod has scheduling gates and is not placed yet.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub gated: bool,
    /// If true, the Pod names another scheduler, and Stoa has not chosen its node.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub scheduled_by_other: bool,
    /// If true, the Pod never preempts other tasks (`preemptionPolicy: Never`).
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub never_preempts: bool,
    /// If true, the Pod has a system-critical PriorityClass that its author may use across
    /// namespaces. It preempts tasks of every pool, and may use reserved agents.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub critical: bool,
    /// The workload that replaces the Pod when it is deleted, as `Kind/name`. The Pod's capacity is
    /// kept briefly for the next Pod with the same value. Not set for the Pods of Jobs.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub replaced_by: Option<String>,
    /// The handler of the Pod's RuntimeClass. An agent fails a Pod whose handler it does not have.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub runtime_handler: Option<String>,
    /// If true, the Pod sets SELinux labels other than the type `spc_t`. An agent cannot apply them, and
    /// fails the Pod if its host enforces SELinux. Elsewhere they have no effect.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub selinux_labels: bool,
    /// How long the Pod may be active on its agent, including pulls. It can be shortened.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub active_deadline: Option<Span>,
    /// The `activeDeadlineSeconds` of the Pod's Job. It replaces a shorter `runTime.default` of the pool.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub job_deadline: Option<Span>,
    /// Containers that were added to the running Pod. They are never restarted or removed.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub ephemeral_containers: Vec<DebugContainer>,
    /// If true, the containers share the host's PID namespace.
    #[serde(
        default,
        rename = "hostPID",
        skip_serializing_if = "std::ops::Not::not"
    )]
    pub host_pid: bool,
    /// If true, the containers share the host's IPC namespace.
    #[serde(
        default,
        rename = "hostIPC",
        skip_serializing_if = "std::ops::Not::not"
    )]
    pub host_ipc: bool,
    /// If true, the containers share one PID namespace.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub share_process_namespace: bool,
    /// The Pod's fully qualified domain name, if it has a subdomain. It is added to `/etc/hosts`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub fqdn: Option<String>,
    /// Additional entries of `/etc/hosts`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(schema_with = "kubernetes::list::<HostAlias>")]
    pub host_aliases: Vec<HostAlias>,
    /// `ClusterFirst`, `ClusterFirstWithHostNet`, `Default` or `None`, as in a Kubernetes Pod.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub dns_policy: String,
    /// Name servers, search domains and options that are merged into `/etc/resolv.conf`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "kubernetes::one::<PodDNSConfig>")]
    pub dns_config: Option<PodDNSConfig>,
    /// If true, the containers get no variables for the Services of their namespace
    /// (`enableServiceLinks: false`).
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub no_service_links: bool,
    /// Kernel parameters of the Pod's namespaces.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(schema_with = "kubernetes::list::<Sysctl>")]
    pub sysctls: Vec<Sysctl>,
    /// If true, the groups that the image's `/etc/group` gives the user are left out
    /// (`supplementalGroupsPolicy: Strict`).
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub strict_groups: bool,
    /// If true, an earlier Pod of its index has failed.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub retry: bool,
    /// For a Pod with a submission: the number of earlier Pods of its index.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub earlier_pods: Option<u32>,
    /// For a Pod with the annotation `stoa.dev/peers`: its index.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rank: Option<u32>,
    /// The gang that the Pod starts with, if any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub gang: Option<PodGang>,
}

impl PodSettings {
    /// The annotation in which the Job controller passes `job_deadline` to a Pod.
    pub const JOB_DEADLINE_ANNOTATION: &str = "stoa.dev/job-deadline";
    /// The annotation of a Pod that sets its task's `expectOomKills`.
    pub const EXPECT_OOM_KILLS_ANNOTATION: &str = "stoa.dev/expect-oom-kills";
}

/// Pods of one namespace that start together or not at all.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct PodGang {
    /// The name that the gang's Pods share.
    pub name: String,
    /// The number of Pods that must be waiting before any is placed.
    pub size: u32,
    /// Set if the gang is the PodGroup of this name. Its Pods beyond `size` then start and are preempted
    /// one by one. `size` is 0 while the PodGroup does not exist.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pod_group: Option<String>,
}

impl PodGang {
    /// The annotation of an Indexed Job whose Pods are a gang. Its value is `true` or `false`.
    pub const JOB_ANNOTATION: &str = "stoa.dev/gang";
    /// The annotation of a Pod that sets `name`.
    pub const NAME_ANNOTATION: &str = "stoa.dev/gang-name";
    /// The annotation of a Pod that sets `size`.
    pub const SIZE_ANNOTATION: &str = "stoa.dev/gang-size";
    /// The annotation of a gang's Pod or Task that names a label in which all their agents must agree.
    pub const REQUIRED_TOPOLOGY_ANNOTATION: &str = "stoa.dev/required-topology";
    /// The same, for a label in which they agree if that is possible.
    pub const PREFERRED_TOPOLOGY_ANNOTATION: &str = "stoa.dev/preferred-topology";
    /// The largest gang, as for a TaskGroup. One transaction binds all its members.
    pub const SIZE_MAX: u32 = 256;
}

/// An ephemeral container of a Pod.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct DebugContainer {
    /// The container.
    #[schemars(schema_with = "kubernetes::one::<Container>")]
    pub container: Container,
    /// The container whose PID namespace it joins.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub target: Option<String>,
}

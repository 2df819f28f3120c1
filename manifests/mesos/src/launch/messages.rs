//! The parts of `TaskInfo` and `ExecutorInfo` that determine how a command runs. Names follow
//! `mesos.proto`, and an unset field is `None` or empty.

use std::collections::BTreeMap;

use serde::Deserialize;

/// The fields that only the agent evaluates, and so only for a command that the agent starts.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct ProcessInfo {
    pub(super) command: Option<CommandInfo>,
    pub(super) container: Option<ContainerInfo>,
    pub(super) health_check: Option<HealthCheckInfo>,
    pub(super) check: Option<CheckInfo>,
    pub(super) max_completion_time: Option<DurationInfo>,
    pub(super) resources: Vec<AllocatedResource>,
}

pub(super) type LimitsInfo = BTreeMap<String, LimitScalar>;

#[derive(Debug, Deserialize)]
pub(super) struct LimitScalar {
    pub(super) value: f64,
}

#[derive(Clone, Copy, Debug, Deserialize)]
pub(super) struct DurationInfo {
    pub(super) nanoseconds: i64,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct AllocatedResource {
    pub(super) allocation_info: AllocatedRole,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct AllocatedRole {
    pub(super) role: Option<String>,
}

/// The fields of `FrameworkInfo` that are defaults for its tasks.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct FrameworkDefaults {
    pub(super) user: String,
    pub(super) role: Option<String>,
    pub(super) roles: Vec<String>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct CommandInfo {
    pub(super) uris: Vec<CommandUri>,
    pub(super) environment: CommandEnvironment,
    pub(super) shell: Option<bool>,
    pub(super) value: String,
    pub(super) arguments: Vec<String>,
    pub(super) user: String,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct CommandUri {
    pub(super) value: String,
    pub(super) executable: bool,
    pub(super) extract: Option<bool>,
    pub(super) cache: bool,
    pub(super) output_file: String,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct CommandEnvironment {
    pub(super) variables: Vec<CommandVariable>,
}

#[derive(Debug, Default, PartialEq, Deserialize)]
#[serde(default)]
pub(super) struct CommandVariable {
    pub(super) name: String,
    #[serde(rename = "type")]
    pub(super) type_: String,
    pub(super) value: String,
    pub(super) secret: Option<SecretInfo>,
}

#[derive(Debug, Default, PartialEq, Deserialize)]
#[serde(default)]
pub(super) struct SecretInfo {
    pub(super) reference: Option<SecretReferenceInfo>,
    pub(super) value: Option<SecretValueInfo>,
}

#[derive(Debug, Default, PartialEq, Deserialize)]
#[serde(default)]
pub(super) struct SecretReferenceInfo {
    pub(super) name: String,
    pub(super) key: String,
}

#[derive(Debug, Default, PartialEq, Deserialize)]
#[serde(default)]
pub(super) struct SecretValueInfo {
    /// In Base64.
    pub(super) data: String,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct HealthCheckInfo {
    #[serde(rename = "type")]
    pub(super) type_: String,
    pub(super) command: Option<CommandInfo>,
    pub(super) http: Option<CheckEndpoint>,
    pub(super) tcp: Option<CheckEndpoint>,
    #[serde(flatten)]
    pub(super) times: CheckTimes,
    pub(super) consecutive_failures: Option<u32>,
    pub(super) grace_period_seconds: Option<f64>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct CheckInfo {
    #[serde(rename = "type")]
    pub(super) type_: String,
    pub(super) command: Option<CheckCommand>,
    pub(super) http: Option<CheckEndpoint>,
    pub(super) tcp: Option<CheckEndpoint>,
    #[serde(flatten)]
    pub(super) times: CheckTimes,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct CheckTimes {
    pub(super) delay_seconds: Option<f64>,
    pub(super) interval_seconds: Option<f64>,
    pub(super) timeout_seconds: Option<f64>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct CheckCommand {
    pub(super) command: CommandInfo,
}

/// The HTTP or TCP part of a check or health check.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct CheckEndpoint {
    pub(super) protocol: String,
    pub(super) scheme: String,
    pub(super) port: u32,
    pub(super) path: String,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct ContainerInfo {
    #[serde(rename = "type")]
    pub(super) type_: String,
    pub(super) volumes: Vec<ContainerVolume>,
    pub(super) hostname: String,
    pub(super) docker: Option<DockerInfo>,
    pub(super) mesos: MesosImageInfo,
    pub(super) network_infos: Vec<NetworkRequest>,
    pub(super) linux_info: LinuxInfo,
    pub(super) rlimit_info: RlimitList,
    pub(super) tty_info: Option<TtyInfo>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct DockerInfo {
    pub(super) image: String,
    pub(super) network: String,
    pub(super) port_mappings: Vec<PortMappingInfo>,
    pub(super) privileged: bool,
    pub(super) parameters: Vec<DockerParameter>,
    pub(super) force_pull_image: bool,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct DockerParameter {
    pub(super) key: String,
    pub(super) value: String,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct MesosImageInfo {
    pub(super) image: Option<ImageChoice>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct ImageChoice {
    pub(super) docker: DockerImageInfo,
    pub(super) cached: Option<bool>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct DockerImageInfo {
    pub(super) name: String,
    pub(super) credential: Option<ImageCredential>,
    pub(super) config: Option<SecretInfo>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct ImageCredential {
    pub(super) principal: String,
    pub(super) secret: String,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct NetworkRequest {
    pub(super) name: String,
    pub(super) port_mappings: Vec<PortMappingInfo>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct PortMappingInfo {
    pub(super) host_port: i32,
    pub(super) container_port: i32,
    pub(super) protocol: String,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct ContainerVolume {
    pub(super) mode: String,
    pub(super) container_path: String,
    pub(super) host_path: String,
    pub(super) source: Option<VolumeSourceInfo>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct VolumeSourceInfo {
    #[serde(rename = "type")]
    pub(super) type_: String,
    pub(super) host_path: Option<HostPathInfo>,
    pub(super) sandbox_path: Option<SandboxPathInfo>,
    pub(super) secret: Option<SecretInfo>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct HostPathInfo {
    pub(super) path: String,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct SandboxPathInfo {
    #[serde(rename = "type")]
    pub(super) type_: String,
    pub(super) path: String,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct LinuxInfo {
    pub(super) capability_info: Option<CapabilityInfo>,
    pub(super) bounding_capabilities: Option<CapabilityInfo>,
    pub(super) effective_capabilities: Option<CapabilityInfo>,
    pub(super) share_pid_namespace: Option<bool>,
    pub(super) seccomp: SeccompInfo,
    pub(super) ipc_mode: String,
    pub(super) shm_size: Option<u32>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct CapabilityInfo {
    pub(super) capabilities: Vec<String>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct SeccompInfo {
    pub(super) profile_name: String,
    pub(super) unconfined: bool,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct RlimitList {
    pub(super) rlimits: Vec<RlimitInfo>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct RlimitInfo {
    #[serde(rename = "type")]
    pub(super) type_: String,
    pub(super) hard: Option<u64>,
    pub(super) soft: Option<u64>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct TtyInfo {
    pub(super) window_size: manifests::kinds::MesosTerminal,
}

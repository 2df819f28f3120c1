//! The parts of `TaskInfo` and `ExecutorInfo` that determine how a command runs.

use serde_json::Value;

use super::field::messages;

messages! {
    struct CommandInfo {
        uris: Vec<CommandUri>,
        environment: CommandEnvironment,
        shell: Option<bool>,
        value: String,
        arguments: Vec<String>,
        user: String,
    }

    struct CommandUri {
        value: String,
        executable: bool,
        extract: Option<bool>,
        cache: bool,
        output_file: String,
    }

    struct CommandEnvironment { variables: Vec<CommandVariable> }

    struct CommandVariable {
        name: String,
        type_: String,
        value: String,
        secret: Option<SecretInfo>,
    }

    struct SecretInfo { reference: Option<SecretReferenceInfo>, value: Option<SecretValueInfo> }

    struct SecretReferenceInfo { name: String, key: String }

    struct SecretValueInfo { data: String }

    struct HealthCheckInfo {
        type_: String,
        command: Option<CommandInfo>,
        http: Option<CheckEndpoint>,
        tcp: Option<CheckEndpoint>,
        delay_seconds: Option<f64>,
        interval_seconds: Option<f64>,
        timeout_seconds: Option<f64>,
        consecutive_failures: Option<u32>,
        grace_period_seconds: Option<f64>,
    }

    struct CheckInfo {
        type_: String,
        command: Option<CheckCommand>,
        http: Option<CheckEndpoint>,
        tcp: Option<CheckEndpoint>,
        delay_seconds: Option<f64>,
        interval_seconds: Option<f64>,
        timeout_seconds: Option<f64>,
    }

    struct CheckCommand { command: CommandInfo }

    /// The HTTP or TCP part of a check or health check.
    struct CheckEndpoint { protocol: String, scheme: String, port: u32, path: String }

    struct ContainerInfo {
        type_: String,
        volumes: Vec<ContainerVolume>,
        hostname: String,
        docker: Option<DockerInfo>,
        mesos: MesosImageInfo,
        network_infos: Vec<NetworkRequest>,
        linux_info: LinuxInfo,
        rlimit_info: RlimitList,
        tty_info: Option<TtyInfo>,
    }

    struct DockerInfo {
        image: String,
        network: String,
        port_mappings: Vec<PortMappingInfo>,
        privileged: bool,
        parameters: Vec<DockerParameter>,
        force_pull_image: bool,
    }

    struct DockerParameter { key: String, value: String }

    struct MesosImageInfo { image: Option<ImageChoice> }

    struct ImageChoice { docker: DockerImageInfo, cached: Option<bool> }

    struct DockerImageInfo {
        name: String,
        credential: Option<ImageCredential>,
        config: Option<SecretInfo>,
    }

    struct ImageCredential { principal: String, secret: String }

    struct NetworkRequest {
        name: Option<String>,
        ip_addresses: Vec<Value>,
        port_mappings: Vec<PortMappingInfo>,
    }

    struct PortMappingInfo { host_port: u32, container_port: u32, protocol: String }

    struct ContainerVolume {
        mode: String,
        container_path: String,
        host_path: String,
        source: Option<VolumeSourceInfo>,
    }

    struct VolumeSourceInfo {
        type_: String,
        host_path: Option<HostPathInfo>,
        sandbox_path: Option<SandboxPathInfo>,
        secret: Option<SecretInfo>,
    }

    struct HostPathInfo { path: String }

    struct SandboxPathInfo { type_: String, path: String }

    struct LinuxInfo {
        capability_info: Option<CapabilityInfo>,
        bounding_capabilities: Option<CapabilityInfo>,
        effective_capabilities: Option<CapabilityInfo>,
        share_pid_namespace: Option<bool>,
        share_cgroups: Option<bool>,
        seccomp: SeccompInfo,
        ipc_mode: String,
        shm_size: Option<u32>,
    }

    struct CapabilityInfo { capabilities: Vec<String> }

    struct SeccompInfo { profile_name: String, unconfined: bool }

    struct RlimitList { rlimits: Vec<RlimitInfo> }

    struct RlimitInfo { type_: String, hard: Option<u64>, soft: Option<u64> }

    struct TtyInfo { window_size: Value }
}

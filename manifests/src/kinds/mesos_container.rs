//! The settings of a Mesos task or executor that have no counterpart among a Task's own fields.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The `limits.mem` that stands for Mesos's `Infinity`, in bytes: 1 PiB. The agent sets no memory
/// limit of this size or more.
pub const MEMORY_UNLIMITED_BYTES: u64 = 1 << 50;

/// Container settings and checks of a Mesos task or executor.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct MesosContainer {
    /// The rlimits of the command.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub rlimits: Vec<MesosRlimit>,
    /// If true, `rlimits` may exceed the agent's own hard limits. The server sets it if the task's
    /// creator has the `capabilities` permission.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub may_raise_rlimits: bool,
    /// The capabilities that the command has even if its user is not root. Only those that
    /// `securityContext.capabilities` grants count.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub ambient_capabilities: Vec<String>,
    /// Whether the command shares the host's PID namespace. By default it does unless it has an
    /// image. With an image, true requires the `privileged` permission.
    #[serde(default, rename = "hostPID", skip_serializing_if = "Option::is_none")]
    pub host_pid: Option<bool>,
    /// The same for the IPC namespace and `/dev/shm`.
    #[serde(default, rename = "hostIPC", skip_serializing_if = "Option::is_none")]
    pub host_ipc: Option<bool>,
    /// If set, the command's standard streams are a terminal of this size.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub terminal: Option<MesosTerminal>,
    /// Additional entries of `/etc/hosts`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub extra_hosts: Vec<MesosHostEntry>,
    /// If set, the IP addresses that replace the name servers in `/etc/resolv.conf`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub nameservers: Vec<String>,
    /// If set, the domains that replace the search list in `/etc/resolv.conf`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub search_domains: Vec<String>,
    /// Environment variables whose values are in Secrets.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub secret_env: Vec<MesosSecretVariable>,
    /// The secrets that the framework sent by value: by name and key, in Base64. Volumes and
    /// `imagePullSecrets` refer to them as to Secrets.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub inline_secrets: BTreeMap<String, BTreeMap<String, String>>,
    /// The health check. It determines `status.healthy`, and kills the task if it keeps failing.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub health_check: Option<MesosCheck>,
    /// A check whose result is only reported, in `status.checkResult`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub check: Option<MesosCheck>,
}

/// An entry of `/etc/hosts`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct MesosHostEntry {
    /// The host name.
    pub name: String,
    /// Its IP address.
    pub ip: String,
}

/// One rlimit.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct MesosRlimit {
    /// The limited resource.
    pub resource: MesosRlimitResource,
    /// The soft limit. Unset means unlimited.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub soft: Option<i64>,
    /// The hard limit. Unset means unlimited.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub hard: Option<i64>,
}

/// The resources of `setrlimit(2)`, without the prefix `RLIMIT_`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "UPPERCASE")]
#[expect(missing_docs, reason = "the kernel's manual describes them")]
pub enum MesosRlimitResource {
    As,
    Core,
    Cpu,
    Data,
    Fsize,
    Locks,
    Memlock,
    Msgqueue,
    Nice,
    Nofile,
    Nproc,
    Rss,
    Rtprio,
    Rttime,
    Sigpending,
    Stack,
}

/// The size of a terminal. 0 leaves it open.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct MesosTerminal {
    /// The number of rows.
    #[serde(default)]
    pub rows: u16,
    /// The number of columns.
    #[serde(default)]
    pub columns: u16,
}

/// An environment variable whose value is a key of a Secret.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct MesosSecretVariable {
    /// The variable's name.
    pub name: String,
    /// The Secret's name.
    pub secret: String,
    /// The key in the Secret.
    pub key: String,
}

/// A Mesos check or health check. It runs `command` if that is set, sends an HTTP GET if `path` is
/// set, and otherwise opens a TCP connection.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct MesosCheck {
    /// Program and arguments, run in the task's container.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub command: Vec<String>,
    /// The port on the loopback address of the task's network.
    #[serde(default)]
    pub port: u16,
    /// The path of the HTTP request.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub path: Option<String>,
    /// If true, the request uses TLS. The certificate is not verified.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub https: bool,
    /// If true, the address is `::1` instead of `127.0.0.1`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub ipv6: bool,
    /// Milliseconds from the command's start to the first attempt.
    #[serde(default)]
    pub delay_ms: u32,
    /// Milliseconds from the end of one attempt to the next.
    #[serde(default)]
    pub interval_ms: u32,
    /// The timeout of an attempt in milliseconds. 0 means none.
    #[serde(default)]
    pub timeout_ms: u32,
    /// For a health check: how many milliseconds after the command's start failures are ignored,
    /// unless an attempt has succeeded.
    #[serde(default)]
    pub grace_ms: u32,
    /// For a health check: the number of consecutive failures at which the task is killed.
    #[serde(default)]
    pub failures_max: u32,
}

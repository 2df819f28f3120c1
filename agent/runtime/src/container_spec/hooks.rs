//! The lifecycle hooks of a container.

use serde::{Deserialize, Serialize};

/// The lifecycle hooks of a container.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct LifecycleHooks {
    /// The `postStart` hook. If the hook fails, the process is stopped.
    pub started: Option<HookAction>,
    /// The `preStop` hook. The time that it takes counts against the grace period.
    pub stopping: Option<HookAction>,
}

/// What a lifecycle hook does.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(untagged, rename_all_fields = "camelCase")]
pub enum HookAction {
    /// Runs a command inside the container.
    Command(Vec<String>),
    /// Sends an HTTP GET from the Pod's network. Any response is a success.
    Http(HttpHook),
    /// Waits.
    Sleep {
        /// The duration, in milliseconds.
        sleep_ms: u64,
    },
    /// Fails, because the hook's spec is unusable.
    Invalid {
        /// What is wrong.
        problem: String,
    },
}

/// The request of an `httpGet` hook.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct HttpHook {
    /// Whether to use TLS. The certificate is not verified.
    pub is_secure: bool,
    /// A host name or an IP address.
    pub host: String,
    /// The port.
    pub port: u16,
    /// The path and query.
    pub path: String,
    /// Additional request headers.
    pub headers: Vec<(String, String)>,
}

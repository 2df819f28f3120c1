//! The task subresources that the task's agent serves: `log`, `sockets`, `exec`, `attach` and
//! `portforward`.
//!
//! A new one needs an entry here, and a route with the same name in `apiserver/src/edge/routes.rs` and
//! in the agent's HTTP server. The default roles that grant it are in `apiserver/src/bootstrap/roles.rs`.

/// A subresource for which the agent streams a response, such as `GET …/tasks/NAME/log`.
#[derive(Debug)]
pub struct StreamSubresource {
    /// The name in the URL, on both the server and the agent.
    pub name: &'static str,
    /// The verb that a role must allow.
    pub verb: &'static str,
    /// Query parameters that are passed on to the agent.
    pub parameters: &'static [&'static str],
}

/// The parameters of a log request that are passed on to the agent.
pub const LOG_PARAMETERS: &[&str] = &[
    "follow",
    "tailLines",
    "sinceSeconds",
    "sinceTime",
    "limitBytes",
    "stream",
    "container",
    "timestamps",
    "framed",
];

/// All subresources with a streamed response.
pub const STREAM_SUBRESOURCES: &[StreamSubresource] = &[
    StreamSubresource {
        name: "log",
        verb: "get",
        parameters: LOG_PARAMETERS,
    },
    StreamSubresource {
        name: "sockets",
        verb: "get",
        parameters: &[],
    },
];

/// Subresources that open a WebSocket session with a running task. Each requires the verb `create`,
/// whatever the request's method.
pub const SESSION_SUBRESOURCES: &[&str] = &["attach", "exec", "portforward"];

/// Returns the streamed subresource with this name.
#[must_use]
pub fn stream_subresource(name: &str) -> Option<&'static StreamSubresource> {
    STREAM_SUBRESOURCES
        .iter()
        .find(|subresource| subresource.name == name)
}

//! `POST /apis/stoa.dev/v1/agents/NAME/logtails`: an agent of a group sends a list of [`LogTail`],
//! because its host is stopped soon after its tasks have finished.

use k8s_openapi::ByteString;
use serde::{Deserialize, Serialize};

/// The end of a finished run's log. The servers store it in this form.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct LogTail {
    /// The task's namespace.
    pub namespace: String,
    /// Its name.
    pub name: String,
    /// Its uid.
    pub uid: String,
    /// The run's attempt.
    pub attempt: u32,
    /// The first is the default container.
    pub containers: Vec<ContainerLogTail>,
}

/// The last lines of one container.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct ContainerLogTail {
    /// The container's name.
    pub name: String,
    /// Both streams. Each line starts with an RFC 3339 time and a space.
    pub lines: ByteString,
    /// Whether the lines are known to be the whole log.
    #[serde(default)]
    pub whole: bool,
}

impl LogTail {
    /// The limit on the lines of all containers together. It holds a stack trace.
    pub const BYTES_MAX: usize = 16 << 10;

    /// The limit on containers, whose names take space too.
    pub const CONTAINERS_MAX: usize = 16;

    /// The limit on tails in one request, which stays below 1 MiB.
    pub const BATCH_MAX: usize = 32;
}

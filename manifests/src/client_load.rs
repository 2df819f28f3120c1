//! What each user costs the servers, and when that counts as overload.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// A shorter window counts as this long, so that a burst after a server's start is no overload.
const WINDOW_MIN_MS: u64 = 10_000;

/// A client that honours `Retry-After` is rejected at most once per second, so 20 times in a window.
const REJECTED_MAX: u64 = 50;

/// The response to `GET /apis/stoa.dev/v1/serverloads`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct ServerLoadList {
    /// The servers that have responded.
    pub items: Vec<ServerLoad>,
    /// The names of the servers that have not.
    pub missing: Vec<String>,
}

/// The load of one server.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct ServerLoad {
    /// The server's name.
    pub name: String,
    /// Its costliest users.
    pub clients: Vec<ClientLoad>,
    /// The number of further users.
    pub omitted: usize,
    /// The requests per second that Throttles allow, by user.
    pub throttles: BTreeMap<String, u32>,
    /// Whether the disk of its store is full, or nearly so.
    pub is_disk_low: bool,
    /// What is wrong with its scheduled snapshots and their copies: messages by CamelCase reason.
    pub snapshot_problems: BTreeMap<String, String>,
    /// The credentials that it has seen and that end soon, and a wrong clock.
    pub warnings: Vec<ServerWarning>,
}

/// Something that will fail, or has failed, and that only a server's memory knows.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct ServerWarning {
    /// In CamelCase.
    pub reason: String,
    /// What it is about: `cluster`, `server`, `agent` or `user`.
    pub kind: String,
    /// The name of that.
    pub name: String,
    /// What happens, and when.
    pub message: String,
    /// What to do.
    pub advice: String,
}

/// What one user has cost one server during the last `window_ms`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct ClientLoad {
    /// The user's name.
    pub user: String,
    /// The number of requests.
    pub requests: u64,
    /// Requests that got 429.
    pub rejected: u64,
    /// The time that the server has computed for the user.
    pub work_ms: u64,
    /// The sum of the times that the requests have waited for their turn.
    pub waited_ms: u64,
    /// The size of the requests' bodies.
    pub received_bytes: u64,
    /// The size of the responses.
    pub sent_bytes: u64,
    /// The period of the counters: 10 to 20 s, or less after the server's start.
    pub window_ms: u64,
    /// The memory that the user's responses and watch queues hold now. A namespace's service accounts share it.
    pub held_bytes: u64,
    /// The watches that are open now.
    pub watches: u64,
    /// The verb and resource that took the most work, such as `list secrets`.
    pub costliest: String,
}

impl ServerLoadList {
    /// The API path.
    pub const PATH: &str = "/apis/stoa.dev/v1/serverloads";
}

impl ServerLoad {
    /// Returns true if the user keeps most of a core busy or five requests waiting, or keeps exceeding its limits.
    #[must_use]
    pub fn is_overloaded_by(&self, client: &ClientLoad) -> bool {
        let window_ms = client.window_ms.max(WINDOW_MIN_MS);
        // The work leaves out TLS, which is most of a list without compression.
        let is_busy = client.work_ms >= window_ms / 5 * 4 || client.waited_ms / 5 >= window_ms;
        // The operator expects the rejections of a throttled user.
        is_busy || client.rejected > REJECTED_MAX && !self.throttles.contains_key(&client.user)
    }

    /// Returns the users that overload the server.
    pub fn overloading(&self) -> impl Iterator<Item = &ClientLoad> {
        self.clients.iter().filter(|one| self.is_overloaded_by(one))
    }
}

impl ClientLoad {
    /// Converts one of the counters to a rate.
    #[must_use]
    pub fn per_second(&self, counter: u64) -> u64 {
        counter
            .saturating_mul(1_000)
            .div_ceil(self.window_ms.max(1_000))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn overload_is_sustained_work_or_rejections_without_a_throttle() {
        let server = ServerLoad {
            throttles: BTreeMap::from([("throttled".to_owned(), 1)]),
            ..ServerLoad::default()
        };
        for (user, work_ms, rejected, window_ms, expected) in [
            ("ann", 9_000, 0, 10_000, true),
            ("ann", 9_000, 20, 20_000, false),
            ("ann", 900, 0, 1_000, false),
            ("ann", 0, 200, 10_000, true),
            ("throttled", 0, 200, 10_000, false),
            ("throttled", 9_000, 200, 10_000, true),
        ] {
            let client = ClientLoad {
                user: user.to_owned(),
                rejected,
                work_ms,
                window_ms,
                ..ClientLoad::default()
            };
            assert_eq!(server.is_overloaded_by(&client), expected, "{client:?}");
            let waiting = ClientLoad {
                waited_ms: 100_000,
                ..client
            };
            assert!(server.is_overloaded_by(&waiting));
        }
    }
}

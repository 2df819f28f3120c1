//! The API's limits, and the configuration of the console.

use std::net::SocketAddr;
use std::time::Duration;

use bytes::Bytes;
use http::HeaderMap;
use stoa_client::rate_limit::TokenRate;

use crate::fair::FairQueueLimits;

/// Limits of size, number and time.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ApiLimits {
    /// Largest body of a request, as in Kubernetes.
    pub body_bytes: usize,
    /// Largest body of a transaction.
    pub transaction_bytes: usize,
    /// Maximum number of connections. Further ones wait in the accept queue.
    pub connections: usize,
    /// Maximum number of unauthenticated connections from one address. Further ones are closed.
    pub unauthenticated: usize,
    /// Maximum number of requests in flight (watches and logs excluded), in total and per user, and
    /// the queue lengths. Further requests get 429.
    pub requests: FairQueueLimits,
    /// How long a request may wait in the queue.
    pub queue_timeout: Duration,
    /// Maximum number of open watches.
    pub watches: usize,
    /// Maximum number of open watches per user.
    pub user_watches: usize,
    /// How many requests a user may send per second; none: no limit.
    pub rate: Option<TokenRate>,
    /// Time limit for a TLS handshake.
    pub handshake_timeout: Duration,
    /// Time limit for a request's headers. Also the idle timeout of a connection, and how long a
    /// client may go without reading its response.
    pub header_timeout: Duration,
    /// Time limit for the body of a request.
    pub body_timeout: Duration,
    /// Time limit for every request, except watches and logs.
    pub request_timeout: Duration,
    /// How long open connections may continue at shutdown.
    pub drain_timeout: Duration,
    /// How long the leader's controllers may not run before it transfers the leadership. It must be
    /// longer than their start in a large cluster.
    pub controller_timeout: Duration,
}

impl Default for ApiLimits {
    fn default() -> Self {
        Self {
            body_bytes: 3 << 20,
            transaction_bytes: 16 << 20,
            // Ten thousand agents hold two connections each, or three if they keep a tunnel open.
            connections: 32_768,
            // An eighth of all connections. Even if thousands of agents behind one address connect
            // at once, they are unauthenticated only during the handshake.
            unauthenticated: 4_096,
            // More concurrent requests only slow each other down. The others wait in a fair queue.
            requests: FairQueueLimits {
                permits: 768,
                flow_permits: 512,
                waiting: 16_384,
                flow_waiting: 2_048,
            },
            queue_timeout: Duration::from_secs(15),
            watches: 200_000,
            user_watches: 20_000,
            rate: None,
            handshake_timeout: Duration::from_secs(10),
            header_timeout: Duration::from_secs(60),
            body_timeout: Duration::from_secs(30),
            request_timeout: Duration::from_secs(60),
            drain_timeout: Duration::from_secs(5),
            controller_timeout: Duration::from_secs(60),
        }
    }
}

/// Returns the response for a path below `/console/`, given the request's headers and whether it
/// accepts gzip.
pub type ConsoleFileFn = fn(&str, &HeaderMap, bool) -> Option<http::Response<Bytes>>;

/// The configuration of the web console.
#[derive(Clone, Debug, Default)]
pub struct ConsoleOptions {
    /// Its files; `None` serves none.
    pub files: Option<ConsoleFileFn>,
    /// A loopback address at which it is also served over plain HTTP; port 0 picks a free port.
    pub listen: Option<SocketAddr>,
    /// The name in its header and title.
    pub cluster_name: Option<String>,
}

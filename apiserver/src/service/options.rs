//! The configuration of a server.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;

use stoa_manifests::kinds::pod_network::PodNetworkSpec;
use stoa_registry::service_ranges::ServiceRangeFlags;

use super::pod_network::default_pod_network;
use crate::edge::audit::Options as AuditOptions;
use crate::edge::explanations::ExplanationSource;
use crate::edge::options::{ApiLimits, ConsoleOptions};
use crate::edge::snapshot_status::SnapshotSchedule;

/// How an empty replica finds its cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum ServerBootstrap {
    /// It is the whole cluster; others may join later.
    #[default]
    Standalone,
    /// A new cluster of these members, as names and peer `host:port`, including this one.
    Initial(Vec<(String, String)>),
    /// Join the cluster of a running server.
    Join {
        /// Its API, e.g. `https://host:7443`.
        url: String,
        /// A join token with the role `server`.
        token: String,
    },
}

/// The configuration of a server.
#[derive(Clone, Debug)]
pub struct Options {
    /// Unique name of the replica.
    pub name: String,
    /// The data directory.
    pub data_dir: PathBuf,
    /// The directory of the shared CA; `<data_dir>/pki` by default.
    pub pki_dir: Option<PathBuf>,
    /// The API's listen address; port 0 picks a free port.
    pub listen: SocketAddr,
    /// The listen address for other replicas; port 0 picks a free port.
    pub peer_listen: SocketAddr,
    /// The `host[:port]` at which others reach this host, if it differs from `listen`.
    pub advertise: Option<String>,
    /// The `host[:port]` of a load balancer in front of all servers, or `none` to remove it. The
    /// cluster stores it.
    pub load_balancer: Option<String>,
    /// What to do with an empty data directory.
    pub bootstrap: ServerBootstrap,
    /// If true, a joining server stays a Raft learner.
    pub learner: bool,
    /// Additional subject alternative names for the server's certificate.
    pub extra_sans: Vec<String>,
    /// A certificate for the names that the server's own does not have.
    pub cert_paths: Option<crate::pki::CertPaths>,
    /// A file of static tokens, as `kube-apiserver --token-auth-file` reads it.
    pub token_auth_file: Option<PathBuf>,
    /// The OpenID Connect provider whose tokens are accepted.
    pub oidc: Option<crate::OidcOptions>,
    /// The issuer URL of service account tokens; must be the same on all replicas.
    pub service_account_issuer: String,
    /// Its other names and keys.
    pub issuer_options: crate::authn::issuer::IssuerOptions,
    /// The Pod range of a new cluster.
    pub pod_network: PodNetworkSpec,
    /// The ranges of cluster IPs and node ports.
    pub service_flags: ServiceRangeFlags,
    /// The web console.
    pub console: ConsoleOptions,
    /// The audit log; `None` disables it.
    pub audit: Option<AuditOptions>,
    /// Scheduled snapshots; `None` disables them.
    pub snapshots: Option<SnapshotSchedule>,
    /// The size limit of the usage history; `None` disables it.
    pub usage_history_bytes: Option<u64>,
    /// Computes the subresources `why` and `whatif`; `None` disables them.
    pub explanations: Option<Arc<dyn ExplanationSource>>,
    /// Plurals of the core kinds that are encrypted at rest.
    pub encrypted_kinds: Vec<String>,
    /// Size and time limits of the API.
    pub limits: ApiLimits,
    /// Size and time limits of the store.
    pub store_limits: stoa_store::StoreLimits,
}

impl Default for Options {
    fn default() -> Self {
        let loopback = |port| SocketAddr::from(([127, 0, 0, 1], port));
        Self {
            name: "s1".to_owned(),
            data_dir: PathBuf::from("stoa-data/s1"),
            pki_dir: None,
            listen: loopback(7443),
            peer_listen: loopback(7444),
            advertise: None,
            load_balancer: None,
            bootstrap: ServerBootstrap::Standalone,
            learner: false,
            extra_sans: Vec::new(),
            cert_paths: None,
            token_auth_file: None,
            oidc: None,
            service_account_issuer: crate::authn::issuer::DEFAULT_URL.to_owned(),
            issuer_options: crate::authn::issuer::IssuerOptions::default(),
            encrypted_kinds: vec!["secrets".to_owned()],
            service_flags: ServiceRangeFlags::default(),
            console: ConsoleOptions::default(),
            audit: None,
            snapshots: None,
            usage_history_bytes: None,
            explanations: None,
            pod_network: default_pod_network(),
            limits: ApiLimits::default(),
            store_limits: stoa_store::StoreLimits::default(),
        }
    }
}

//! The flags of `stoa server`.

use std::path::PathBuf;

use stoa_manifests::duration::Span;

use super::{audit, issuer, oidc, snapshots};
use crate::runtime::Logging;

/// Flags of `server`.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Unique name of this replica
    #[arg(long, env = "STOA_NAME", default_value = "s1", value_name = "NAME")]
    pub(super) name: String,
    /// Directory for the store, keys, tokens and kubeconfig
    #[arg(
        long,
        env = "STOA_DATA_DIR",
        default_value = "stoa-data/s1",
        value_name = "DIR"
    )]
    pub(super) data_dir: PathBuf,
    /// Read flags from a YAML file; the command line and environment variables take precedence
    #[arg(long, env = "STOA_CONFIG", value_name = "FILE")]
    config: Option<PathBuf>,

    /// Listen address of the API
    #[arg(
        long,
        env = "STOA_LISTEN",
        default_value = "127.0.0.1:7443",
        value_name = "HOST:PORT",
        help_heading = "Addresses"
    )]
    pub(super) listen: String,
    /// Listen address for other replicas
    #[arg(
        long,
        env = "STOA_PEER_LISTEN",
        default_value = "127.0.0.1:7444",
        value_name = "HOST:PORT",
        help_heading = "Addresses"
    )]
    pub(super) peer_listen: String,
    /// Address at which others reach this server, if it differs from the listen address
    #[arg(
        long,
        env = "STOA_ADVERTISE",
        value_name = "HOST[:PORT]",
        help_heading = "Addresses"
    )]
    pub(super) advertise: Option<String>,
    /// Address of a TCP load balancer in front of all servers, for certificates, kubeconfigs and Pods.
    /// The cluster keeps it until a server starts with another, or with `none`
    #[arg(
        long,
        env = "STOA_LOAD_BALANCER",
        value_name = "HOST[:PORT]",
        help_heading = "Addresses"
    )]
    pub(super) load_balancer: Option<String>,

    /// Names and peer addresses of all replicas of a new cluster, including this one:
    /// a=HOST:PORT,b=HOST:PORT,...
    #[arg(
        long,
        env = "STOA_INITIAL_CLUSTER",
        value_delimiter = ',',
        conflicts_with = "join",
        value_name = "NAME=HOST:PORT",
        help_heading = "Membership"
    )]
    pub(super) initial_cluster: Vec<String>,
    /// Join the cluster of this API server
    #[arg(
        long,
        env = "STOA_JOIN",
        requires = "token",
        value_name = "URL",
        help_heading = "Membership"
    )]
    pub(super) join: Option<String>,
    /// With --join: stay a learner, which replicates the data but does not count towards quorum
    #[arg(
        long,
        env = "STOA_LEARNER",
        requires = "join",
        help_heading = "Membership"
    )]
    pub(super) learner: bool,
    /// Join token with the server role, from a member's DATA_DIR/tokens/server or from `stoa token
    /// create`
    #[arg(
        long,
        env = "STOA_TOKEN",
        hide_env_values = true,
        value_name = "TOKEN",
        help_heading = "Membership"
    )]
    pub(super) token: Option<String>,

    /// Directory of the cluster CA (ca.crt, ca.key), shared by replicas that start together. Keys
    /// in DATA_DIR/pki are moved there [default: DATA_DIR/pki]
    #[arg(
        long,
        env = "STOA_PKI_DIR",
        value_name = "DIR",
        help_heading = "Certificates, users and encryption"
    )]
    pub(super) pki_dir: Option<PathBuf>,
    /// Additional host names or IP addresses for the server's certificate
    #[arg(
        long = "san",
        env = "STOA_SAN",
        value_delimiter = ',',
        value_name = "NAME",
        help_heading = "Certificates, users and encryption"
    )]
    pub(super) sans: Vec<String>,
    /// Certificate chain in PEM for the names that browsers use; reloaded when it changes. The
    /// server's own names, and those of --san, keep the cluster's certificate
    #[arg(
        long,
        env = "STOA_TLS_CERT_FILE",
        value_name = "FILE",
        requires = "tls_private_key_file",
        help_heading = "Certificates, users and encryption"
    )]
    pub(super) tls_cert_file: Option<PathBuf>,
    /// Private key of --tls-cert-file, in PEM
    #[arg(
        long,
        env = "STOA_TLS_PRIVATE_KEY_FILE",
        value_name = "FILE",
        requires = "tls_cert_file",
        help_heading = "Certificates, users and encryption"
    )]
    pub(super) tls_private_key_file: Option<PathBuf>,
    /// Static token file, one per line: token,user,uid[,"group1,group2"]; reloaded when it changes
    #[arg(
        long,
        env = "STOA_TOKEN_AUTH_FILE",
        value_name = "FILE",
        help_heading = "Certificates, users and encryption"
    )]
    pub(super) token_auth_file: Option<PathBuf>,
    /// Core resources to encrypt at rest: secrets, configmaps
    #[arg(
        long = "seal",
        env = "STOA_SEAL",
        value_delimiter = ',',
        default_value = "secrets",
        value_name = "RESOURCE",
        help_heading = "Certificates, users and encryption"
    )]
    pub(super) sealed: Vec<String>,

    /// Loopback address at which the web console is also served over plain HTTP, without a
    /// certificate warning [default: disabled]
    #[arg(
        long,
        env = "STOA_CONSOLE_LISTEN",
        value_name = "HOST:PORT",
        help_heading = "Web console"
    )]
    pub(super) console_listen: Option<String>,
    /// Name of the cluster in the web console's header and title [default: the address in the browser]
    #[arg(
        long,
        env = "STOA_CLUSTER_NAME",
        value_name = "NAME",
        help_heading = "Web console"
    )]
    pub(super) cluster_name: Option<String>,

    /// Listen address for Apache Mesos frameworks and tools, in plain HTTP [default: disabled]
    #[arg(
        long,
        env = "STOA_MESOS_LISTEN",
        value_name = "HOST:PORT",
        help_heading = "Mesos API"
    )]
    pub(super) mesos_listen: Option<String>,
    /// Listen address for ZooKeeper-style master discovery, for frameworks with a zk:// URL
    #[arg(
        long,
        env = "STOA_MESOS_ZK_LISTEN",
        requires = "mesos_listen",
        value_name = "HOST:PORT",
        help_heading = "Mesos API"
    )]
    pub(super) mesos_zk_listen: Option<String>,
    /// Serve the Mesos API over HTTPS, with this server's certificate
    #[arg(
        long,
        env = "STOA_MESOS_TLS",
        requires = "mesos_listen",
        help_heading = "Mesos API"
    )]
    pub(super) mesos_tls: bool,
    /// Fault domain of this Mesos master; only REGION_AWARE frameworks get offers from other regions
    #[arg(
        long,
        env = "STOA_MESOS_DOMAIN",
        requires = "mesos_listen",
        value_name = "REGION/ZONE",
        help_heading = "Mesos API"
    )]
    pub(super) mesos_domain: Option<stoa_mesos_master::FaultDomain>,

    /// Range of the cluster IPs of Services. A cluster keeps the range of its first leader [default:
    /// 10.96.0.0/16]
    #[arg(
        long,
        env = "STOA_SERVICE_CIDR",
        value_name = "CIDR",
        help_heading = "Cluster network"
    )]
    pub(super) service_cidr: Option<stoa_apiserver::ClusterIpRange>,
    /// Range of the node ports of Services. It replaces the cluster's range when this server leads
    /// [default: 30000-32767]
    #[arg(
        long,
        env = "STOA_SERVICE_NODE_PORT_RANGE",
        value_name = "FIRST-LAST",
        help_heading = "Cluster network"
    )]
    pub(super) service_node_port_range: Option<stoa_apiserver::NodePortRange>,
    /// Address range of the Pods of a new cluster; each agent claims one block of it
    #[arg(
        long,
        env = "STOA_POD_CIDR",
        default_value_t = stoa_apiserver::default_pod_network().cidr,
        value_name = "CIDR",
        help_heading = "Cluster network"
    )]
    pub(super) pod_cidr: String,
    /// Prefix length of each agent's block of --pod-cidr
    #[arg(
        long,
        env = "STOA_POD_BLOCK_PREFIX",
        default_value_t = stoa_apiserver::default_pod_network().block_prefix,
        value_name = "BITS",
        help_heading = "Cluster network"
    )]
    pub(super) pod_block_prefix: u8,

    /// Mark an agent as unreachable after this long without a heartbeat
    #[arg(
        long,
        env = "STOA_AGENT_TIMEOUT",
        default_value = "75s",
        value_name = "TIME",
        help_heading = "Scheduling"
    )]
    pub(super) agent_timeout: Span,
    /// How long an offer to an external framework stays outstanding, unless the framework overrides
    /// it
    #[arg(
        long,
        env = "STOA_OFFER_TIMEOUT",
        default_value = "30s",
        value_name = "TIME",
        help_heading = "Scheduling"
    )]
    pub(super) offer_timeout: Span,
    /// Resources to exclude from the fair shares of pools and frameworks, e.g. gpus
    #[arg(
        long,
        env = "STOA_UNSHARED",
        value_delimiter = ',',
        value_name = "RESOURCE",
        help_heading = "Scheduling"
    )]
    pub(super) unshared: Vec<String>,

    /// Interval between Raft heartbeats [default: 100ms]
    #[arg(
        long,
        env = "STOA_HEARTBEAT",
        value_name = "TIME",
        help_heading = "Store"
    )]
    pub(super) heartbeat: Option<Span>,
    /// Base of the election timeout: followers elect a new leader after 2.5 to 3 times this
    /// [default: after 1.5 to 2s]
    #[arg(
        long,
        env = "STOA_ELECTION",
        value_name = "TIME",
        help_heading = "Store"
    )]
    pub(super) election: Option<Span>,
    /// How long to keep change history for watches and reads at older revisions [default: 5m]
    #[arg(
        long,
        env = "STOA_HISTORY_AGE",
        value_name = "TIME",
        help_heading = "Store"
    )]
    pub(super) history_age: Option<Span>,
    /// Memory limit for the change history, regardless of age [default: 50331648]
    #[arg(
        long,
        env = "STOA_HISTORY_BYTES",
        value_name = "BYTES",
        help_heading = "Store"
    )]
    pub(super) history_bytes: Option<usize>,
    /// Memory budget for objects; values that do not fit are read from checkpoint files [default:
    /// 67108864]
    #[arg(
        long,
        env = "STOA_RESIDENT_BYTES",
        value_name = "BYTES",
        help_heading = "Store"
    )]
    pub(super) resident_bytes: Option<u64>,
    /// Size limit of the usage history in DATA_DIR/usage; 0 records none
    #[arg(
        long,
        env = "STOA_USAGE_HISTORY_BYTES",
        default_value_t = stoa_usage_history::Options::BYTES_DEFAULT,
        value_parser = parse_usage_history_bytes,
        value_name = "BYTES",
        help_heading = "Store"
    )]
    pub(super) usage_history_bytes: u64,
    /// Busy-poll between sequential writes (with up to 4 CPUs): faster, but uses idle CPU time
    #[arg(long, env = "STOA_IDLE_POLL", help_heading = "Store")]
    pub(super) idle_poll: bool,
    /// Do not busy-poll, even with --idle-poll
    #[arg(long, env = "STOA_NO_IDLE_POLL", help_heading = "Store")]
    pub(super) no_idle_poll: bool,

    /// Sustained request rate limit per user; bursts may be twice as large [default: no limit]
    #[arg(
        long,
        env = "STOA_MAX_REQUESTS_PER_SECOND",
        value_name = "N",
        help_heading = "Request limits"
    )]
    pub(super) max_requests_per_second: Option<u32>,
    /// Maximum unauthenticated connections per client address; further ones are closed [default:
    /// 4096]
    #[arg(
        long,
        env = "STOA_MAX_CONNECTIONS_PER_ADDRESS",
        value_name = "N",
        help_heading = "Request limits"
    )]
    pub(super) max_connections_per_address: Option<usize>,

    /// Move the Services of an existing cluster to --service-cidr; its agents must be stopped
    #[arg(long, hide = true, requires = "service_cidr")]
    pub(super) replace_service_cidr: bool,
    #[command(flatten)]
    pub(super) issuer: issuer::IssuerFlags,
    #[command(flatten)]
    pub(super) oidc: oidc::OidcFlags,
    #[command(flatten)]
    pub(super) audit: audit::Args,
    #[command(flatten)]
    pub(super) snapshots: snapshots::Args,
    /// Exit when standard input is closed
    #[arg(long, hide = true)]
    pub(super) exit_with_parent: bool,
    #[command(flatten)]
    pub(super) logging: Logging,
}

fn parse_usage_history_bytes(text: &str) -> Result<u64, String> {
    let least = stoa_usage_history::Options::BYTES_MIN;
    let bytes = text
        .parse()
        .ok()
        .filter(|bytes| *bytes == 0 || *bytes >= least);
    bytes.ok_or_else(|| format!("must be a number of bytes, at least {least}, or 0"))
}

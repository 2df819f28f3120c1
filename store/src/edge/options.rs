//! How to start a replica: its name, directory, addresses, certificates and limits.

use std::fmt;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use tokio::net::TcpListener;

use crate::faults::Faults;
use crate::item::NodeId;

/// The TLS name every replica's certificate carries.
pub const PEER_SERVER_NAME: &str = "stoa-peer";

/// Everything `ReplicatedStore::start` needs.
#[derive(Debug)]
pub struct Options {
    /// This replica's name.
    pub name: String,
    /// Where it keeps log and state.
    pub data_dir: PathBuf,
    /// The caller binds it, so that port 0 works.
    pub peer_listener: TcpListener,
    /// `host:port` other replicas use for that listener.
    pub peer_addr: String,
    /// `host:port` of this replica's API. The other replicas learn it.
    pub api_addr: String,
    /// What to do with an empty data directory. Data found there always wins.
    pub bootstrap: StoreBootstrap,
    /// Mutual TLS between replicas.
    pub tls: PeerTls,
    /// Sizes and times.
    pub limits: StoreLimits,
    /// Failpoints; `Default` arms none.
    pub faults: Faults,
}

/// How an empty replica becomes a member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum StoreBootstrap {
    /// Form a new cluster of exactly these members; ids are 1..=n in this order.
    Static {
        /// Names and peer addresses of all first members, this one among them. Later starts look
        /// for a silent member at its address here.
        initial: Vec<(String, String)>,
    },
    /// Become a member that `ReplicatedStore::add_member` announced.
    Join {
        /// The id `add_member` returned.
        node_id: NodeId,
        /// The cluster's id (`ReplicatedStore::cluster_id`).
        cluster_id: u128,
        /// Peer addresses of running members.
        peers: Vec<String>,
    },
}

/// Certificates for both directions. The server side must demand client certificates.
#[derive(Clone)]
pub struct PeerTls {
    /// For accepted connections.
    pub server: Arc<rustls::ServerConfig>,
    /// For outgoing connections. They check the server name [`PEER_SERVER_NAME`].
    pub client: Arc<rustls::ClientConfig>,
}

impl fmt::Debug for PeerTls {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PeerTls").finish_non_exhaustive()
    }
}

/// Size and time limits. `Default` suits three replicas on one busy two-core host.
#[derive(Clone, Debug)]
pub struct StoreLimits {
    /// Memory for the history of changes, at most; 48 MiB by default. With objects of 1 KiB that is
    /// 20,000 changes, or some seconds of the fastest burst: time for a watch to resume elsewhere.
    pub history_bytes: usize,
    /// Memory for objects; 64 MiB by default. Keys and numbers are always in memory, about 100
    /// bytes for each object. Values get the rest, but at least a fifth. Other values are read from
    /// the files of checkpoints, which the page cache holds while there is memory to spare. Values
    /// that no checkpoint has yet stay in memory, whatever they take.
    pub resident_bytes: u64,
    /// Values under these prefixes are seldom read. They leave memory as soon as a checkpoint has them.
    pub cold_prefixes: &'static [&'static [u8]],
    /// Age after which a change may be forgotten, by the proposers' clocks. An idle watcher gets a
    /// bookmark every minute. The history holds deleted objects, so a burst's memory stays this long.
    pub history_age_ms: u64,
    /// Interval between the leader's heartbeats.
    pub heartbeat_ms: u64,
    /// Lower and upper bound of the election timeout. A follower waits for the upper bound (the
    /// leader's lease) plus a random time between the two before it requests votes. That is 1.5 to
    /// 2 s by default, so that a CPU-starved leader is not replaced. One follower starts slightly
    /// earlier, after 1.35 s by default. This only matters when a host or network fails silently. A
    /// leader whose process died is replaced within about 0.1 s; see `edge/leader_watch.rs`.
    pub election_ms: (u64, u64),
    /// How long `txn`, `barrier` and membership calls try before they give up.
    pub request_timeout: Duration,
    /// Largest encoded transaction.
    pub txn_bytes_max: usize,
    /// Log entries between two checkpoints.
    pub checkpoint_entries: u64,
    /// Log bytes between two checkpoints.
    pub checkpoint_bytes: u64,
    /// Length of a segment of the log, in whole pages of 4 KiB. It only counts when a log is
    /// created. A segment must hold the largest entry, and two more segments are kept ready.
    pub segment_bytes: u64,
    /// Entries kept in the log behind a checkpoint for followers that lag a little, within
    /// `keep_bytes`. A follower that lags more receives a snapshot.
    pub keep_entries: u64,
    /// Bytes of log kept behind a checkpoint, at most.
    pub keep_bytes: u64,
    /// Bytes of log kept behind a checkpoint while a follower receives a snapshot, at most. If more
    /// is written meanwhile, the follower needs another snapshot.
    pub pinned_bytes: u64,
    /// Reserved disk space, as much as two checkpoints may add, so that a full disk cannot block
    /// the checkpoint that frees space. The other files in the data directory take about three
    /// times the state, plus the log that is not yet in both checkpoints, the log kept or pinned
    /// behind them, and five segments.
    pub reserve_bytes: u64,
    /// Small values under these prefixes are accepted even when the disk is full.
    pub essential_prefixes: &'static [&'static [u8]],
    /// Keeps CPUs from halting while unbatched writes or reads arrive within 2 ms of each other.
    /// Only with up to 4 CPUs and no CPU quota. See `edge/idle_poll.rs`.
    pub idle_poll: bool,
    /// Each of the store's threads calls this before it sleeps. They allocate all values, and only
    /// a thread itself can return its free memory to the kernel.
    pub release_memory: fn(),
}

impl Default for StoreLimits {
    fn default() -> Self {
        Self {
            history_bytes: 48 << 20,
            resident_bytes: 64 << 20,
            cold_prefixes: &[],
            history_age_ms: 5 * 60 * 1000,
            heartbeat_ms: 100,
            election_ms: (500, 1000),
            request_timeout: Duration::from_secs(10),
            // 10,000 ordinary Tasks take 12 MB. An entry and its headers must fit one segment, and
            // existing logs keep the size of their segments, so this cannot grow further.
            txn_bytes_max: (16 << 20) - 4096,
            checkpoint_entries: 20_000,
            checkpoint_bytes: 32 << 20,
            segment_bytes: 16 << 20,
            keep_entries: 2_000,
            keep_bytes: 64 << 20,
            pinned_bytes: 1 << 30,
            reserve_bytes: 64 << 20,
            essential_prefixes: &[],
            idle_poll: false,
            release_memory: || {},
        }
    }
}

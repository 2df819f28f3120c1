//! Options of a store node, and their conversion to the store's options.

use std::path::PathBuf;
use std::str::FromStr;
use std::time::Duration;

use stoa_store::{NodeId, StoreBootstrap, StoreLimits};
use tokio::net::TcpListener;

use crate::node::pki;
use crate::{TestError, TestResult};

/// Flags of a node.
#[derive(Debug, clap::Args)]
pub struct Options {
    /// Name of the replica.
    #[arg(long)]
    name: String,
    /// Data directory.
    #[arg(long)]
    dir: PathBuf,
    /// HOST:PORT for other replicas.
    #[arg(long)]
    peer_addr: String,
    /// HOST:PORT for clients.
    #[arg(long)]
    pub(super) client_addr: String,
    /// HOST:PORT for etcd gRPC clients. Disabled if not set.
    #[arg(long)]
    pub(super) grpc_addr: Option<String>,
    /// The initial members, as `a=HOST:PORT,b=HOST:PORT`.
    #[arg(long, required_unless_present = "join")]
    initial: Option<String>,
    /// Join an existing cluster with this member ID, which must already have been added.
    #[arg(long, requires = "cluster_id", requires = "peers")]
    join: Option<NodeId>,
    /// ID of the cluster to join, in hexadecimal.
    #[arg(long)]
    cluster_id: Option<String>,
    /// Peer addresses of running members.
    #[arg(long, value_delimiter = ',')]
    peers: Vec<String>,
    /// Directory with the certificates.
    #[arg(long)]
    pki: PathBuf,
    /// Failpoints, for example `wal-sync=lie,apply=panic*1`.
    #[arg(long = "faults", default_value = "")]
    failpoints: String,
    /// Override a limit, for example `keep-entries=100`.
    #[arg(long = "limit")]
    limits: Vec<String>,
}

impl Options {
    /// Builds the store's options.
    pub(super) async fn store_options(&self) -> TestResult<stoa_store::Options> {
        let faults = stoa_store::Faults::default();
        faults.arm_all(&self.failpoints).map_err(TestError::new)?;
        let peer_listener = TcpListener::bind(&self.peer_addr)
            .await
            .map_err(|e| TestError::new(format!("cannot listen on {}: {e}", self.peer_addr)))?;
        Ok(stoa_store::Options {
            name: self.name.clone(),
            data_dir: self.dir.clone(),
            peer_listener,
            peer_addr: self.peer_addr.clone(),
            api_addr: self.client_addr.clone(),
            bootstrap: self.bootstrap()?,
            tls: pki::load(&self.pki)?,
            limits: parse_limits(&self.limits)?,
            faults,
        })
    }

    /// Returns how a node with an empty data directory becomes a member.
    fn bootstrap(&self) -> TestResult<StoreBootstrap> {
        let Some(node_id) = self.join else {
            return static_bootstrap(self.initial.as_deref().unwrap_or_default());
        };
        Ok(StoreBootstrap::Join {
            node_id,
            cluster_id: u128::from_str_radix(self.cluster_id.as_deref().unwrap_or_default(), 16)?,
            peers: self.peers.clone(),
        })
    }
}

/// Parses the initial members of a new cluster from `a=ADDR,b=ADDR,…`.
fn static_bootstrap(list: &str) -> TestResult<StoreBootstrap> {
    let pair = |word: &str| {
        let (name, addr) = word
            .split_once('=')
            .ok_or_else(|| TestError::new(format!("--initial: `{word}` lacks `=`")))?;
        Ok((name.to_owned(), addr.to_owned()))
    };
    let initial = list.split(',').map(pair).collect::<TestResult<_>>()?;
    Ok(StoreBootstrap::Static { initial })
}

fn parse_limits(entries: &[String]) -> TestResult<StoreLimits> {
    let mut limits = StoreLimits::default();
    for word in entries {
        let (key, value) = word
            .split_once('=')
            .ok_or_else(|| TestError::new(format!("--limit: `{word}` lacks `=`")))?;
        set_limit(&mut limits, key, value).map_err(|error| error.context("--limit"))?;
    }
    Ok(limits)
}

fn set_limit(limits: &mut StoreLimits, key: &str, value: &str) -> TestResult<()> {
    match key {
        "history-bytes" => limits.history_bytes = parse(value)?,
        "resident-bytes" => limits.resident_bytes = parse(value)?,
        "history-age-ms" => limits.history_age_ms = parse(value)?,
        "heartbeat-ms" => limits.heartbeat_ms = parse(value)?,
        "election-ms" => {
            let (low, high) = value
                .split_once('-')
                .ok_or_else(|| TestError::new(format!("`{value}` is not LOW-HIGH")))?;
            limits.election_ms = (parse(low)?, parse(high)?);
        }
        "idle-poll" => limits.idle_poll = parse(value)?,
        "request-ms" => limits.request_timeout = Duration::from_millis(parse(value)?),
        "txn-bytes-max" => limits.txn_bytes_max = parse(value)?,
        "checkpoint-entries" => limits.checkpoint_entries = parse(value)?,
        "checkpoint-bytes" => limits.checkpoint_bytes = parse(value)?,
        "keep-entries" => limits.keep_entries = parse(value)?,
        "keep-bytes" => limits.keep_bytes = parse(value)?,
        "hold-bytes" => limits.pinned_bytes = parse(value)?,
        other => return Err(TestError::new(format!("no limit is called `{other}`"))),
    }
    Ok(())
}

fn parse<T: FromStr>(value: &str) -> TestResult<T> {
    value
        .parse()
        .map_err(|_not_a_number| TestError::new(format!("`{value}` is not a number")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn limits_are_set_by_name() {
        let words = ["request-ms=250", "election-ms=50-90", "keep-entries=7"];
        let limits = parse_limits(&words.map(str::to_owned)).unwrap();
        assert_eq!(limits.request_timeout, Duration::from_millis(250));
        assert_eq!(limits.election_ms, (50, 90));
        assert_eq!(limits.keep_entries, 7);
    }

    #[test]
    fn invalid_options_are_named_in_the_error() {
        for (word, why) in [
            ("request-ms", "lacks `=`"),
            ("request-ms=soon", "`soon` is not a number"),
            ("unknown=1", "no limit is called `unknown`"),
        ] {
            let fault = parse_limits(&[word.to_owned()]).unwrap_err().to_string();
            assert!(fault.contains(why), "{word}: {fault}");
        }
        assert!(
            static_bootstrap("a=1:1,b")
                .unwrap_err()
                .to_string()
                .contains("`b`")
        );
    }
}

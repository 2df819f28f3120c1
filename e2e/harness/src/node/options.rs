//! Options of a store node, and their conversion to the store's options.

use std::path::PathBuf;
use std::str::FromStr;
use std::time::Duration;

use stoa_store::{NodeId, StoreBootstrap, StoreLimits};
use tokio::net::TcpListener;

use crate::node::pki;
use crate::{TestError, TestResult};

/// Options of a store node.
#[derive(Clone, Debug)]
pub struct Options {
    /// Name of the replica.
    pub name: String,
    /// Data directory.
    pub dir: PathBuf,
    /// `host:port` for other replicas.
    pub peer_addr: String,
    /// `host:port` for clients.
    pub client_addr: String,
    /// `host:port` for etcd gRPC clients, if enabled.
    pub grpc_addr: Option<String>,
    /// How a node with an empty data directory becomes a member.
    pub bootstrap: StoreBootstrap,
    /// Directory with the certificates from `pki::create`.
    pub pki: PathBuf,
    /// Failpoints armed from the start.
    pub failpoints: String,
    /// Limits that differ from the default, as `key=value`.
    pub limits: Vec<String>,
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
            bootstrap: self.bootstrap.clone(),
            tls: pki::load(&self.pki)?,
            limits: parse_limits(&self.limits)?,
            faults,
        })
    }
}

/// Parses the initial members of a new cluster from `a=ADDR,b=ADDR,…`.
///
/// # Errors
/// Fails with the malformed entry.
pub fn static_bootstrap(list: &str) -> TestResult<StoreBootstrap> {
    let pair = |word: &str| {
        let (name, addr) = word
            .split_once('=')
            .ok_or_else(|| TestError::new(format!("--initial: `{word}` lacks `=`")))?;
        Ok((name.to_owned(), addr.to_owned()))
    };
    let initial = list.split(',').map(pair).collect::<TestResult<_>>()?;
    Ok(StoreBootstrap::Static { initial })
}

/// Builds the bootstrap options for a member that was added with `AddMember`.
///
/// # Errors
/// Fails if the cluster ID is not hexadecimal.
pub fn join_bootstrap(
    node_id: NodeId,
    cluster_id: &str,
    peers: &[String],
) -> TestResult<StoreBootstrap> {
    Ok(StoreBootstrap::Join {
        node_id,
        cluster_id: u128::from_str_radix(cluster_id, 16)?,
        peers: peers.to_vec(),
    })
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

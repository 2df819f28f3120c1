//! The port on which monitoring systems expect a kubelet. It serves only the pages of `kubelet_access.rs`.

use std::net::{Ipv4Addr, SocketAddr};

use tokio::net::TcpListener;
use tracing::warn;

use crate::options::{KubeletListen, Options};

const DEFAULT_PORT: u16 = 10_250;

/// With this file in its data directory, the agent opens the port only at a configured address.
pub(crate) const CLOSED_MARKER: &str = "kubelet-port-closed";

/// What the agent reports about the port.
#[derive(Clone, Debug, Default)]
pub(crate) struct KubeletPortStatus {
    pub(crate) port: Option<u16>,
    pub(crate) problem: Option<String>,
}

/// Opens the port. `advertised` is the agent's `host:port`.
pub(crate) async fn open(
    options: &Options,
    advertised: &str,
) -> (Option<TcpListener>, KubeletPortStatus) {
    let closed = |problem| {
        (
            None,
            KubeletPortStatus {
                port: None,
                problem,
            },
        )
    };
    let address = match options.kubelet_listen {
        KubeletListen::Never => return closed(None),
        KubeletListen::At(address) => address,
        KubeletListen::Default => match default_address(options, advertised) {
            None => return closed(None),
            Some(address) if options.data_dir.join(CLOSED_MARKER).exists() => {
                return closed(Some(format!(
                    "the file {CLOSED_MARKER} in the agent's data directory keeps port \
                     {DEFAULT_PORT} closed; add `kubelet-listen: {address}` to its configuration, \
                     and restart it"
                )));
            }
            Some(address) => address,
        },
    };

    match TcpListener::bind(address).await {
        Ok(listener) => {
            let port = listener.local_addr().ok().map(|bound| bound.port());
            (
                Some(listener),
                KubeletPortStatus {
                    port,
                    problem: None,
                },
            )
        }
        Err(error) => {
            let problem = format!(
                "the agent cannot listen on {address}: {error}; stop the program that has the port, \
                 or choose another with --kubelet-listen, and restart the agent"
            );
            warn!("{problem}");
            closed(Some(problem))
        }
    }
}

/// Returns `None` for an agent that no other host could scrape, that does not own its host, or whose API
/// has the port already.
fn default_address(options: &Options, advertised: &str) -> Option<SocketAddr> {
    let is_private = advertised
        .parse::<SocketAddr>()
        .is_ok_and(|address| address.ip().is_loopback());
    if is_private || options.is_borrowed || options.listen.port() == DEFAULT_PORT {
        return None;
    }
    // The operator may have chosen one of the host's networks.
    let chosen = Some(options.listen.ip()).filter(|ip| !ip.is_loopback());
    Some(SocketAddr::new(
        chosen.unwrap_or(Ipv4Addr::UNSPECIFIED.into()),
        DEFAULT_PORT,
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_default_follows_the_agents_own_address() {
        for (listen, advertised, expected) in [
            ("127.0.0.1:5051", "m4:5051", Some("0.0.0.0:10250")),
            ("10.0.0.4:5051", "10.0.0.4:5051", Some("10.0.0.4:10250")),
            ("127.0.0.1:5051", "127.0.0.1:5051", None),
            ("0.0.0.0:10250", "m4:10250", None),
        ] {
            let options = Options {
                listen: listen.parse().unwrap(),
                ..Options::default()
            };
            let found = default_address(&options, advertised).map(|address| address.to_string());
            assert_eq!(found.as_deref(), expected, "{listen}");
        }
    }

    #[tokio::test]
    async fn the_marker_keeps_the_default_port_closed() {
        let dir = tempfile::tempdir().unwrap();
        std::fs::write(dir.path().join(CLOSED_MARKER), "").unwrap();
        let options = Options {
            data_dir: dir.path().to_owned(),
            kubelet_listen: KubeletListen::Default,
            ..Options::default()
        };
        let (listener, status) = open(&options, "m4:5051").await;
        assert!(listener.is_none());
        assert!(status.problem.unwrap().contains("kubelet-listen"));
    }

    #[tokio::test]
    async fn a_taken_port_is_reported_and_no_failure() {
        let taken = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let options = Options {
            kubelet_listen: KubeletListen::At(taken.local_addr().unwrap()),
            ..Options::default()
        };
        let (listener, status) = open(&options, "m4:5051").await;
        assert!(listener.is_none() && status.port.is_none());
        assert!(status.problem.unwrap().contains("--kubelet-listen"));
    }
}

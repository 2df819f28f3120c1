//! `stoa console`: prints and opens a link that signs in to the web console, or lists the sessions.

mod browser;

use std::io::IsTerminal as _;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use http::Uri;
use serde_json::json;
use stoa_apiserver::authn::session::{ConsoleLink, ConsoleSession};
use stoa_manifests::codec;
use tokio::net::TcpStream;

use crate::cluster::{self, CliRequest, ClusterConnection};
use crate::connect::ConnectionFlags;
use crate::exit::{CliError, CliResult};
use crate::output::{self, Grid};

const LINKS_PATH: &str = "/apis/stoa.dev/v1/consolelinks";

/// The path of the sessions in the API.
pub(crate) const SESSIONS_PATH: &str = "/apis/stoa.dev/v1/consolesessions";

/// How long an address may take to accept a connection before the next one is tried.
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);

/// Flags of `console`.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Only print the link; do not start $BROWSER or xdg-open
    #[arg(long)]
    no_open: bool,
    /// List your sessions, or everybody's if you may revoke credentials
    #[arg(long, conflicts_with = "no_open")]
    list: bool,
    #[command(flatten)]
    connect: ConnectionFlags,
}

/// Runs `console`.
pub(crate) async fn run(args: Args, outer: &ConnectionFlags) -> CliResult {
    let cluster = args.connect.or(outer).cluster().await?;
    if args.list {
        return list(&cluster).await;
    }
    let link = create_link(&cluster).await?;
    output::credential_line(&link)?;
    if std::io::stderr().is_terminal() {
        output::note("The link works once, for a minute.");
    }
    if !args.no_open
        && let Err(failure) = browser::open(&link)
    {
        output::warn(&[format!("{}; open the link in a browser", failure.text())]);
    }
    Ok(())
}

/// Returns a link that signs in as the cluster's user.
pub(crate) async fn create_link(cluster: &ClusterConnection) -> CliResult<String> {
    let link = cluster
        .fetch(CliRequest::post(LINKS_PATH, &json!({})))
        .await?;
    let link: ConsoleLink = codec::from_value(&link)
        .map_err(|e| CliError::new("the server's response contains no link").with_cause(e))?;
    let mut base = cluster.server.trim_end_matches('/').to_owned();
    for candidate in base_urls(&base, &link.address, link.loopback_address) {
        if accepts_connections(&candidate).await {
            base = candidate;
            break;
        }
    }
    let code = cluster::path_segment(&link.code);
    Ok(format!("{base}/console/#/login?code={code}"))
}

/// Returns the URLs that may reach the console, best first. Plain HTTP needs no certificate, and the
/// responding server's own address helps when the kubeconfig's first server is down.
fn base_urls(server: &str, address: &str, loopback: Option<SocketAddr>) -> Vec<String> {
    let is_local = host_and_port(server).is_some_and(|(host, _)| {
        host == "localhost" || host.parse::<IpAddr>().is_ok_and(|ip| ip.is_loopback())
    });
    let loopback = loopback.filter(|address| is_local && address.ip().is_loopback());
    let plain = loopback.map(|address| format!("http://{address}"));
    let secure = [server.to_owned(), format!("https://{address}")];
    plain.into_iter().chain(secure).collect()
}

fn host_and_port(url: &str) -> Option<(String, u16)> {
    let url: Uri = url.parse().ok()?;
    let host = url.host()?.trim_matches(['[', ']']);
    Some((host.to_owned(), url.port_u16().unwrap_or(443)))
}

async fn accepts_connections(url: &str) -> bool {
    let Some(address) = host_and_port(url) else {
        return false;
    };
    let connected = tokio::time::timeout(PROBE_TIMEOUT, TcpStream::connect(address)).await;
    matches!(connected, Ok(Ok(_)))
}

async fn list(cluster: &ClusterConnection) -> CliResult {
    let list = cluster.fetch(CliRequest::get(SESSIONS_PATH)).await?;
    let mut grid = Grid::new(&["NAME", "USER", "IMPERSONATED BY", "STARTED", "EXPIRES"]);
    for session in cluster::items::<ConsoleSession>(list) {
        grid.add_row(vec![
            session.name,
            session.user,
            session.impersonated_by.unwrap_or_else(|| "-".to_owned()),
            session.creation_timestamp.0.to_string(),
            session.expiration_timestamp.0.to_string(),
        ]);
    }
    output::line(&grid.render())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn plain_http_is_used_only_on_this_host() {
        for (server, loopback, first) in [
            ("https://127.0.0.1:1", "127.0.0.1:2", "http://127.0.0.1:2"),
            ("https://[::1]:1", "[::1]:2", "http://[::1]:2"),
            ("https://stoa.test", "127.0.0.1:2", "https://stoa.test"),
            ("https://localhost:1", "10.0.0.1:2", "https://localhost:1"),
        ] {
            let urls = base_urls(server, "s2:7443", loopback.parse().ok());
            assert_eq!(urls[0], first);
            assert_eq!(urls.last().unwrap(), "https://s2:7443");
        }
    }
}

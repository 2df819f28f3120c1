//! Checks that the servers are reachable and ready, and compares their clocks with this host's.

use std::io;

use futures::future::join_all;
use http::Response;
use http::header::DATE;
use jiff::Timestamp;
use jiff::fmt::rfc2822::DateTimeParser;
use stoa_client::edge::dialler;
use stoa_client::edge::join::server_host_port;
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::CHECK_TIMEOUT;
use crate::finding::FindingLevel::{Failed, Skipped, Warning};
use crate::finding::HostFinding;

const TOPIC: &str = "servers";

/// The largest accepted skew. The `Date` header has whole seconds, and NTP stays far below one.
const SKEW_MAX_S: i64 = 2;

/// Returns the findings, and the URLs of the servers that are ready.
pub(super) async fn check(urls: &[String]) -> (Vec<HostFinding>, Vec<String>) {
    let mut clocks = Vec::new();
    let mut findings = Vec::new();
    let mut ready = Vec::new();
    let responses = join_all(urls.iter().cloned().map(get_readiness).map(bounded)).await;
    for (url, response) in urls.iter().zip(responses) {
        clocks.extend(
            response
                .as_ref()
                .ok()
                .and_then(|(_, skew_s)| Some(judge_skew(url, (*skew_s)?))),
        );
        findings.push(match response {
            Ok((response, _)) if response.status().is_success() => {
                ready.push(url.clone());
                HostFinding::passed(TOPIC, format!("{url} is ready"))
            }
            Ok((response, _)) => Failed.finding(
                TOPIC,
                format!("{url} is not ready: {}", response.status()),
                "read `journalctl -u stoa-server` there; a majority of the servers must run",
            ),
            Err(error) => Failed.finding(
                TOPIC,
                format!("{url} is unreachable: {error}"),
                "start that server, check its --listen, and open its port in the firewalls",
            ),
        });
    }
    let remedy = "name a running server with --server";
    if clocks.is_empty() {
        clocks.push(Skipped.finding("clock", "no server to compare it with", remedy));
    }
    if urls.is_empty() {
        findings.push(Skipped.finding(TOPIC, "no server is known", remedy));
    }
    ([clocks, findings].concat(), ready)
}

/// A failure is only a warning, because the members may have changed since the server's first start.
pub(super) async fn check_replica(address: String) -> HostFinding {
    match bounded(TcpStream::connect(address.clone())).await {
        Ok(_) => HostFinding::passed(TOPIC, format!("the replica at {address} is reachable")),
        Err(error) => Warning.finding(
            TOPIC,
            format!("the replica at {address} is unreachable: {error}"),
            "unless it was removed, start it and open its port in the firewalls",
        ),
    }
}

/// Limits an exchange with another host to the timeout of a check.
pub(super) async fn bounded<T>(exchange: impl Future<Output = io::Result<T>>) -> io::Result<T> {
    let outcome = timeout(CHECK_TIMEOUT, exchange).await;
    outcome.unwrap_or_else(|_elapsed| Err(io::ErrorKind::TimedOut.into()))
}

/// Returns the response of `/readyz`, and the skew. The request has no credentials, and the server's
/// certificate is not verified: the host may have no CA yet, or a clock that is too wrong for it.
async fn get_readiness(url: String) -> io::Result<(Response<()>, Option<i64>)> {
    let address = server_host_port(&url);
    let stream = TcpStream::connect(address.as_str()).await?;
    let ip = stream.peer_addr()?.ip();
    let stream = dialler::unverified_tls(Box::new(stream), ip, None).await?;
    let sent = Timestamp::now();
    let response = dialler::get(stream, (&address, "/readyz"), "stoa-doctor", &[]).await?;
    let date = response.headers().get(DATE);
    let skew = date.and_then(|date| skew_s(date.as_bytes(), sent, Timestamp::now()));
    Ok((response, skew))
}

/// Returns by how much this host's clock is at least ahead of a response's `Date`.
fn skew_s(date: &[u8], sent: Timestamp, received: Timestamp) -> Option<i64> {
    let date_s = DateTimeParser::new()
        .parse_timestamp(date)
        .ok()?
        .as_second();
    Some(date_s.max(sent.as_second()).min(received.as_second()) - date_s)
}

fn judge_skew(url: &str, skew_s: i64) -> HostFinding {
    if skew_s.abs() <= SKEW_MAX_S {
        return HostFinding::passed("clock", format!("agrees with {url}"));
    }
    let direction = if skew_s > 0 { "ahead of" } else { "behind" };
    let message = format!("{} s {direction} {url}", skew_s.abs());
    Failed.finding(
        "clock",
        message,
        "run `timedatectl set-ntp true` on both hosts",
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_slow_response_is_not_clock_skew() {
        for (sent, received, expected) in [
            (55, 65, "agrees"),
            (62, 62, "agrees"),
            (90, 95, "30 s ahead of"),
            (5, 10, "50 s behind"),
        ] {
            let [sent, received] = [sent, received].map(|it| Timestamp::from_second(it).unwrap());
            let skew = skew_s(b"Thu, 01 Jan 1970 00:01:00 GMT", sent, received).unwrap();
            let text = judge_skew("s1", skew).to_string();
            assert!(text.contains(expected), "{text}");
        }
    }
}

//! Downloads manifests for `-f https://...`, as kubectl does.

use std::path::Path;
use std::time::Duration;

use stoa_client::edge::outgoing::{OutgoingClient, ServerTrust};
use tokio::runtime::Builder;

use crate::exit::{CliError, CliResult};

/// Timeout for the whole download.
const TIMEOUT: Duration = Duration::from_secs(60);

/// Maximum download size. Manifests are far smaller.
const BYTES_MAX: usize = 64 << 20;

/// Returns the argument as a URL, if it is one.
pub(super) fn as_url(file: &Path) -> Option<&str> {
    let text = file.to_str()?;
    let is_web = text.starts_with("https://") || text.starts_with("http://");
    is_web.then_some(text)
}

/// Downloads the URL.
pub(super) fn download(address: &str) -> CliResult<Vec<u8>> {
    let reading = || -> CliResult<Vec<u8>> {
        let runtime = Builder::new_current_thread().enable_all().build()?;
        runtime.block_on(async {
            let read = tokio::time::timeout(TIMEOUT, get(address));
            let late = |_| Err(read_error_with(address, "timed out after one minute"));
            read.await.unwrap_or_else(late)
        })
    };
    // Use a separate thread, because the caller may be inside a runtime, which must not block on
    // another one.
    let read = std::thread::scope(|scope| scope.spawn(reading).join());
    read.unwrap_or_else(|_panic| Err(read_error(address)))
}

fn read_error(address: &str) -> CliError {
    CliError::new(format!("{address} cannot be read"))
}

fn read_error_with(address: &str, reason: &str) -> CliError {
    CliError::new(format!("{address} cannot be read: {reason}"))
}

async fn get(address: &str) -> CliResult<Vec<u8>> {
    let url = address
        .parse()
        .map_err(|e| read_error(address).with_cause(e))?;
    let client = OutgoingClient::new(ServerTrust::host_and(Vec::new()));
    let body = client.get(url, BYTES_MAX).await;
    Ok(body
        .map_err(|e| read_error_with(address, &e.to_string()))?
        .into())
}

#[cfg(test)]
mod tests {
    use std::io::{BufRead, BufReader, Write};
    use std::net::TcpListener;

    use super::*;

    /// Serves a few files until it receives a request for `/end`.
    fn serve(listener: &TcpListener) {
        for connection in listener.incoming() {
            let mut connection = connection.unwrap();
            let mut lines = BufReader::new(&connection).lines().map(Result::unwrap);
            let first = lines.next().unwrap_or_default();
            assert!(lines.any(|line| line.is_empty()), "a request has an end");
            let path = first.split(' ').nth(1).unwrap_or_default();
            let (head, body) = match path {
                "/d/a.yaml" => ("302 Found\r\nlocation: b.yaml?x=1", ""),
                "/d/b.yaml?x=1" => ("200 OK", "kind: Task\n"),
                "/round" => ("302 Found\r\nlocation: /round", ""),
                _ => ("404 Not Found", "no"),
            };
            let length = body.len();
            let response = format!(
                "HTTP/1.1 {head}\r\ncontent-length: {length}\r\nconnection: close\r\n\r\n{body}"
            );
            connection.write_all(response.as_bytes()).unwrap();
            if path == "/end" {
                return;
            }
        }
    }

    #[test]
    fn files_are_read_and_redirections_followed() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let server = format!("http://{}", listener.local_addr().unwrap());
        let paths = ["/d/a.yaml", "/round", "/end"];
        let [found, round, missing] = std::thread::scope(|scope| {
            scope.spawn(|| serve(&listener));
            paths.map(|path| download(&format!("{server}{path}")).map_err(|e| e.text()))
        });
        assert_eq!(found.unwrap(), b"kind: Task\n");
        assert!(round.unwrap_err().contains("too many redirects"));
        assert!(missing.unwrap_err().contains("returned 404 Not Found"));
    }

    #[test]
    fn only_http_and_https_arguments_are_urls() {
        for (file, is_web) in [
            ("https://a/b", true),
            ("http://a", true),
            ("https", false),
            ("a/http://", false),
        ] {
            assert_eq!(as_url(Path::new(file)).is_some(), is_web, "{file}");
        }
    }
}

//! Downloads manifests for `-f https://...`, as kubectl does.

use std::path::Path;
use std::time::Duration;

use client::edge::proxy::{self, from_env};
use http::header::LOCATION;
use http::{Request, Response, Uri};
use http_body_util::{BodyExt, Limited};
use kube::client::Body;
use tokio::runtime::Builder;

use crate::exit::{CliError, CliResult};

/// Maximum number of redirects, as in Go.
const REDIRECTS_MAX: usize = 10;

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
            let read = tokio::time::timeout(TIMEOUT, get_following_redirects(address));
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

async fn get_following_redirects(address: &str) -> CliResult<Vec<u8>> {
    let mut uri: Uri = address
        .parse()
        .map_err(|e| read_error(address).with_cause(e))?;
    for _ in 0..=REDIRECTS_MAX {
        let response = get(&uri)
            .await
            .map_err(|e| read_error(address).with_cause(e))?;
        let status = response.status();
        if status.is_success() {
            let body = Limited::new(response.into_body(), BYTES_MAX)
                .collect()
                .await;
            let body = body.map_err(|e| read_error(address).with_cause(e))?;
            return Ok(body.to_bytes().to_vec());
        }
        let next = response
            .headers()
            .get(LOCATION)
            .filter(|_| status.is_redirection());
        let Some(next) = next.and_then(|next| next.to_str().ok()) else {
            return Err(read_error_with(
                address,
                &format!("the server returned {status}"),
            ));
        };
        uri = resolve_redirect(&uri, next).ok_or_else(|| {
            read_error_with(
                address,
                &format!("refusing to follow the redirect to {next}"),
            )
        })?;
    }
    Err(read_error_with(address, "too many redirects"))
}

async fn get(uri: &Uri) -> Result<Response<Body>, Box<dyn std::error::Error + Send + Sync>> {
    let server = Uri::builder()
        .scheme(uri.scheme_str().unwrap_or("https"))
        .authority(uri.authority().map_or("", |host| host.as_str()))
        .path_and_query("/")
        .build()?;
    let proxy = from_env(&server);
    let mut config = kube::Config::new(server);
    config.default_retry = false;
    let path = uri.path_and_query().map_or("/", |path| path.as_str());
    let request = Request::get(path).body(Body::empty())?;
    let client = match proxy {
        None => kube::Client::try_from(config)?,
        Some(proxy) => proxy::client(config, proxy)?,
    };
    Ok(client.send(request).await?)
}

/// Resolves a redirect. Refuses to go from HTTPS to HTTP.
fn resolve_redirect(from: &Uri, location: &str) -> Option<Uri> {
    let scheme = from.scheme_str()?;
    let server = format!("{scheme}://{}", from.authority()?);
    let dir = from.path().rsplit_once('/').map_or("", |(dir, _)| dir);
    let text = match location {
        whole if whole.contains("://") => whole.to_owned(),
        other_server if other_server.starts_with("//") => format!("{scheme}:{other_server}"),
        path if path.starts_with('/') => format!("{server}{path}"),
        relative => format!("{server}{dir}/{relative}"),
    };
    let uri: Uri = text.parse().ok()?;
    let is_safe = uri.scheme_str() == Some("https") || scheme == "http";
    is_safe.then_some(uri)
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
        // Another test of this process may have installed it.
        _ = rustls::crypto::ring::default_provider().install_default();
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
    fn redirects_never_downgrade_to_http() {
        let table = [
            ("https://a/x/y", "z", Some("https://a/x/z")),
            ("https://a/x/y", "/z?q=1", Some("https://a/z?q=1")),
            ("https://a", "z", Some("https://a/z")),
            ("https://a/x", "//b/z", Some("https://b/z")),
            ("https://a/x", "https://b/z", Some("https://b/z")),
            ("https://a/x", "http://b/z", None),
            ("http://a/x", "http://b/z", Some("http://b/z")),
            ("https://a/x", "file:///etc/passwd", None),
        ];
        for (from, location, expected) in table {
            let found = resolve_redirect(&from.parse().unwrap(), location);
            assert_eq!(
                found,
                expected.map(|uri| uri.parse().unwrap()),
                "{location}"
            );
        }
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

//! Asks a process whether it does its work: by a command beside it, or over its network.

use std::io::{self, PipeWriter};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::os::fd::OwnedFd;
use std::path::PathBuf;
use std::process::Stdio;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use client::chain;
use http::header::{CONTENT_TYPE, HOST, TE, USER_AGENT};
use http::{Method, Request};
use http_body_util::{BodyExt, Empty, Full, Limited};
use hyper::client::conn::{http1, http2};
use hyper_util::rt::{TokioExecutor, TokioIo};
use rustix::process::{Pid, Signal, kill_process};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite};
use tokio::net::TcpStream;
use tokio::net::unix::pipe;
use tokio::process::{Child, Command};
use tokio::time::timeout;
use tokio_util::task::AbortOnDropHandle;

use super::{namespace, tls};
use crate::edge::files::run::RunDir;
use crate::edge::kernel::dial;
use crate::life::check::{Ask, Check};
use crate::life::grpc;
use crate::task::pod::Attached;

/// Where the processes of a run are asked.
#[derive(Clone, Debug)]
pub(super) struct Place {
    address: IpAddr,
    /// Of a network that is reached from inside alone.
    namespace: Option<PathBuf>,
}

impl Place {
    /// In this network, or in the machine's own.
    pub(super) fn of(network: Option<&Attached>) -> Self {
        let own = network.and_then(|network| network.address);
        let inside = network.filter(|network| network.address.is_none());
        Self {
            address: own.unwrap_or(IpAddr::V4(Ipv4Addr::LOCALHOST)),
            namespace: inside.map(|network| network.namespace.clone()),
        }
    }

    async fn connect(&self, port: u16, within: Duration) -> Result<TcpStream, String> {
        let address = SocketAddr::new(self.address, port);
        let connected = match &self.namespace {
            None => dial::for_task(address).await,
            Some(namespace) => namespace::connect(namespace.clone(), address, within).await,
        };
        connected.map_err(|error| format!("cannot connect to {address}: {error}"))
    }
}

/// One process to ask.
#[derive(Clone, Debug)]
pub(super) struct Asked {
    pub(super) place: Place,
    pub(super) dir: RunDir,
    pub(super) name: String,
    /// The program that enters the surroundings of a process, and its arguments.
    pub(super) supervisor: Arc<[String]>,
}

/// Kept of what a command says.
const SAID_MAX: usize = 1_024;

/// How long the last of that may take after its end.
const LAST_WORDS: Duration = Duration::from_millis(100);

/// Shown of it.
const SHOWN_MAX: usize = 200;

/// An answer of the health service has two bytes.
const ANSWER_MAX: usize = 64 * 1_024;

/// As monitoring of Kubernetes knows it: servers leave such requests out of their logs.
const AGENT: &str = concat!("kube-probe/stoa-", env!("CARGO_PKG_VERSION"));

impl Asked {
    /// Performs a check.
    ///
    /// # Errors
    /// In words, if the process does not answer well in time.
    pub(super) async fn answer(&self, check: &Check) -> Result<(), String> {
        let within = Duration::from_millis(check.timeout_ms);
        let answer = timeout(within, Box::pin(self.put(&check.ask, within))).await;
        answer.unwrap_or_else(|_elapsed| Err(format!("no answer within {} s", within.as_secs())))
    }

    async fn put(&self, ask: &Ask, within: Duration) -> Result<(), String> {
        match ask {
            Ask::Command(command) => {
                let done = self.run(command).await;
                done.unwrap_or_else(|error| Err(format!("cannot run its command: {error}")))
            }
            Ask::Tcp(port) => self.place.connect(*port, within).await.map(|_stream| ()),
            Ask::Http {
                is_secure,
                port,
                path,
                headers,
            } => {
                let stream = self.place.connect(*port, within).await?;
                let authority = SocketAddr::new(self.place.address, *port).to_string();
                if *is_secure {
                    let stream = tls::connect(stream, self.place.address).await;
                    let stream = stream.map_err(|error| format!("no TLS: {}", chain(&error)))?;
                    get(stream, "https", &authority, path, headers).await
                } else {
                    get(stream, "http", &authority, path, headers).await
                }
            }
            Ask::Grpc { port, service } => {
                let stream = self.place.connect(*port, within).await?;
                let authority = SocketAddr::new(self.place.address, *port).to_string();
                let answer = health(stream, &authority, service).await;
                answer.map_err(|why| format!("{why} (gRPC at {authority})"))
            }
            Ask::Never(why) => Err(why.clone()),
        }
    }

    /// Runs a command beside the process. It ends if nobody waits for it any more.
    pub(super) async fn run(&self, command: &[String]) -> io::Result<Result<(), String>> {
        let (out, writer) = io::pipe()?;
        let mut child = Asking(self.command(command, writer)?.spawn()?);
        let mut out = pipe::Receiver::from_owned_fd(OwnedFd::from(out))?;
        let (mut said, mut part, mut is_open) = (Vec::new(), [0_u8; SAID_MAX], true);
        let status = loop {
            tokio::select! {
                status = child.0.wait() => break status?,
                read = out.read(&mut part), if is_open => match read {
                    Ok(count) if count > 0 => keep(&mut said, &part[..count]),
                    Ok(_) | Err(_) => is_open = false,
                },
            }
        };
        if status.success() {
            return Ok(Ok(()));
        }
        // Its last words may come after its end. What it has left behind may hold the pipe open for ever.
        while is_open
            && said.len() < SAID_MAX
            && let Ok(Ok(count @ 1..)) = timeout(LAST_WORDS, out.read(&mut part)).await
        {
            keep(&mut said, &part[..count]);
        }
        let how = status.code().map_or_else(
            || "was ended by a signal".to_owned(),
            |code| format!("exited with code {code}"),
        );
        Ok(Err(format!("its command {how}{}", shown(&said))))
    }

    fn command(&self, words: &[String], output: PipeWriter) -> io::Result<Command> {
        let parts = self.supervisor.split_first();
        let (program, leading) =
            parts.ok_or_else(|| io::Error::other("no supervisor program is set"))?;
        let mut command = Command::new(program);
        command
            .args(leading)
            .args(["--enter", "--dir"])
            .arg(self.dir.path())
            .args(["--member", &self.name, "--"])
            .args(words)
            .env_clear()
            .current_dir("/")
            .stdin(Stdio::null())
            .stdout(output.try_clone()?)
            .stderr(output);
        Ok(command)
    }
}

/// A command that somebody waits for.
struct Asking(Child);

impl Drop for Asking {
    /// To kill the program that entered would end the command alone, and what that had started would pile up beside the
    /// process, check by check. Told to stop, it ends both.
    fn drop(&mut self) {
        let running = self.0.id().and_then(|id| i32::try_from(id).ok());
        if let Some(entered) = running.and_then(Pid::from_raw) {
            let _has_ended = kill_process(entered, Signal::TERM);
        }
    }
}

fn keep(said: &mut Vec<u8>, part: &[u8]) {
    let room = SAID_MAX.saturating_sub(said.len()).min(part.len());
    said.extend_from_slice(&part[..room]);
}

/// The first line of what a command said, for the end of a sentence.
fn shown(said: &[u8]) -> String {
    let said = String::from_utf8_lossy(said);
    let line = said.lines().map(str::trim).find(|line| !line.is_empty());
    line.map_or_else(String::new, |line| {
        let line: String = line.chars().take(SHOWN_MAX).collect();
        format!(": {line}")
    })
}

/// Asks for a page. Where that leads elsewhere, the process has answered, and nobody follows.
async fn get<S>(
    stream: S,
    scheme: &str,
    authority: &str,
    path: &str,
    headers: &[(String, String)],
) -> Result<(), String>
where
    S: AsyncRead + AsyncWrite + Send + Unpin + 'static,
{
    let address = format!("{scheme}://{authority}{path}");
    let broken = |error: &dyn std::fmt::Display| format!("no answer from {address}: {error}");
    let connected = http1::handshake(TokioIo::new(stream)).await;
    let (mut sender, connection) = connected.map_err(|error| broken(&chain(&error)))?;
    let _connection = AbortOnDropHandle::new(tokio::spawn(connection));
    let mut request = Request::get(path);
    for (name, value) in [(HOST, authority), (USER_AGENT, AGENT)] {
        if !headers.iter().any(|(own, _)| name == own.as_str()) {
            request = request.header(name, value);
        }
    }
    for (name, value) in headers {
        request = request.header(name.as_str(), value.as_str());
    }
    let request = request.body(Empty::<Bytes>::new());
    let request = request.map_err(|error| format!("cannot ask {address}: {error}"))?;
    let answer = sender.send_request(request).await;
    let status = answer.map_err(|error| broken(&chain(&error)))?.status();
    if status.is_success() || status.is_redirection() {
        Ok(())
    } else {
        Err(format!("HTTP {} from {address}", status.as_u16()))
    }
}

/// Asks the health service of gRPC.
async fn health(stream: TcpStream, authority: &str, service: &str) -> Result<(), String> {
    let connected = http2::handshake(TokioExecutor::new(), TokioIo::new(stream)).await;
    let (mut sender, connection) = connected.map_err(|error| chain(&error))?;
    let _connection = AbortOnDropHandle::new(tokio::spawn(connection));
    let request = Request::builder()
        .method(Method::POST)
        .uri(format!("http://{authority}{}", grpc::PATH))
        .header(CONTENT_TYPE, "application/grpc")
        .header(TE, "trailers")
        .header(USER_AGENT, AGENT)
        .body(Full::new(Bytes::from(grpc::question(service))));
    let request = request.map_err(|error| error.to_string())?;
    let answer = sender.send_request(request).await;
    let (head, body) = answer.map_err(|error| chain(&error))?.into_parts();
    let body = Limited::new(body, ANSWER_MAX).collect().await;
    let body = body.map_err(|error| error.to_string())?;
    // An answer without a message has its status in front.
    let status = body
        .trailers()
        .and_then(|trailers| trailers.get("grpc-status"));
    let status = status.or_else(|| head.headers.get("grpc-status"));
    let status = status
        .and_then(|status| status.to_str().ok())
        .map(str::to_owned);
    grpc::judge(status.as_deref(), &body.to_bytes())
}

#[cfg(test)]
mod tests {
    use std::convert::Infallible;

    use http::{Response, StatusCode};
    use hyper::body::{Frame, Incoming};
    use hyper::server::conn::{http1 as served, http2 as served2};
    use hyper::service::service_fn;
    use serde_json::{Value, json};
    use tokio::net::TcpListener;

    use super::*;
    use crate::life::check::checks;

    /// Enters nothing: it runs the command where it is.
    const HERE: [&str; 4] = [
        "/bin/sh",
        "-c",
        r#"while [ "$1" != -- ]; do shift; done; shift; exec "$@""#,
        "enter",
    ];

    async fn answer(mut probe: Value) -> Result<(), String> {
        if probe.get("timeoutSeconds").is_none() {
            // Longer than any machine needs.
            probe["timeoutSeconds"] = json!(60);
        }
        let container = json!({"name": "main", "livenessProbe": probe});
        let check = checks(&serde_json::from_value(container).unwrap(), &[], true).remove(0);
        let asked = Asked {
            place: Place::of(None),
            dir: RunDir::new("/run".into()),
            name: "main".to_owned(),
            supervisor: HERE.map(str::to_owned).into(),
        };
        asked.answer(&check).await
    }

    async fn listener() -> (TcpListener, u16) {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
        let port = listener.local_addr().unwrap().port();
        (listener, port)
    }

    #[tokio::test]
    async fn by_a_command() {
        let run = |script: &str| answer(json!({"exec": {"command": ["/bin/sh", "-c", script]}}));
        assert_eq!(run("echo fine").await, Ok(()));
        let why = "its command exited with code 3: no disk";
        assert_eq!(
            run("echo no disk >&2; echo more; exit 3").await,
            Err(why.to_owned())
        );
        assert_eq!(
            run("seq 100000; exit 1").await.unwrap_err(),
            "its command exited with code 1: 1"
        );
        let slow =
            json!({"exec": {"command": ["/bin/sh", "-c", "exec sleep 100"]}, "timeoutSeconds": 1});
        let late = "no answer within 1 s".to_owned();
        assert_eq!(answer(slow).await, Err(late));
    }

    #[tokio::test]
    async fn by_a_connection() {
        let (listener, port) = listener().await;
        let tcp = || answer(json!({"tcpSocket": {"port": port}}));
        assert_eq!(tcp().await, Ok(()));
        drop(listener);
        let why = tcp().await.unwrap_err();
        assert!(
            why.starts_with(&format!("cannot connect to 127.0.0.1:{port}: ")),
            "{why}"
        );
    }

    #[tokio::test]
    async fn by_a_page() {
        let (listener, port) = listener().await;
        let server = tokio::spawn(async move {
            loop {
                let (stream, _) = listener.accept().await.unwrap();
                let service = service_fn(|request: Request<Incoming>| async move {
                    // A page says what it is answered with, unless the host is a stranger.
                    let host = request
                        .headers()
                        .get(HOST)
                        .and_then(|host| host.to_str().ok());
                    let status = request
                        .uri()
                        .path()
                        .trim_start_matches('/')
                        .parse()
                        .unwrap();
                    let status = if host == Some("other") { 418 } else { status };
                    let mut response = Response::new(Empty::<Bytes>::new());
                    *response.status_mut() = StatusCode::from_u16(status).unwrap();
                    Ok::<_, Infallible>(response)
                });
                let served = served::Builder::new().serve_connection(TokioIo::new(stream), service);
                served.await.ok();
            }
        });
        let server = AbortOnDropHandle::new(server);
        let get = |path: &str| answer(json!({"httpGet": {"port": port, "path": path}}));
        assert_eq!(get("/200").await, Ok(()));
        assert_eq!(get("/302").await, Ok(()));
        let why = format!("HTTP 503 from http://127.0.0.1:{port}/503");
        assert_eq!(get("/503").await, Err(why));
        let named = json!([{"name": "Host", "value": "other"}]);
        let other = json!({"httpGet": {"port": port, "path": "/200", "httpHeaders": named}});
        assert!(answer(other).await.unwrap_err().starts_with("HTTP 418"));
        drop(server);
    }

    #[tokio::test]
    async fn by_the_health_service_of_grpc() {
        let (listener, port) = listener().await;
        let server = tokio::spawn(async move {
            loop {
                let (stream, _) = listener.accept().await.unwrap();
                let service = service_fn(|request: Request<Incoming>| async move {
                    assert_eq!(request.uri().path(), grpc::PATH);
                    let question = request.into_body().collect().await.unwrap().to_bytes();
                    // It serves everything but what is named.
                    let status = if question.len() > 5 { 2 } else { 1 };
                    let message = Bytes::from(vec![0, 0, 0, 0, 2, 8, status]);
                    let mut trailers = http::HeaderMap::new();
                    trailers.insert("grpc-status", http::HeaderValue::from_static("0"));
                    let frames = [Frame::data(message), Frame::trailers(trailers)];
                    let frames = frames.map(Ok::<_, Infallible>);
                    let body = http_body_util::StreamBody::new(futures::stream::iter(frames));
                    Ok::<_, Infallible>(Response::new(body))
                });
                let builder = served2::Builder::new(TokioExecutor::new());
                builder
                    .serve_connection(TokioIo::new(stream), service)
                    .await
                    .ok();
            }
        });
        let server = AbortOnDropHandle::new(server);
        let grpc = |service: &str| answer(json!({"grpc": {"port": port, "service": service}}));
        assert_eq!(grpc("").await, Ok(()));
        let why = format!("it is not serving (gRPC at 127.0.0.1:{port})");
        assert_eq!(grpc("web").await, Err(why));
        drop(server);
    }
}

//! Probe handlers: exec, HTTP, TCP and gRPC.

use std::io::{self, PipeWriter};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::os::fd::OwnedFd;
use std::path::PathBuf;
use std::process::{ExitStatus, Stdio};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::header::{CONTENT_TYPE, LOCATION, TE, USER_AGENT};
use http::{Method, Request};
use http_body_util::{BodyExt, Full, Limited};
use hyper::client::conn::http2;
use hyper_util::rt::{TokioExecutor, TokioIo};
use rustix::process::{Pid, Signal, kill_process};
use stoa_client::edge::dialler::{self, DialledStream};
use stoa_client::error_chain;
use stoa_runtime::container_spec::RunNetwork;
use stoa_runtime::edge::files::run::RunDir;
use stoa_runtime::edge::kernel::dial;
use tokio::io::AsyncReadExt;
use tokio::net::TcpStream;
use tokio::net::unix::pipe;
use tokio::process::{Child, Command};
use tokio::time::timeout;
use tokio_util::task::AbortOnDropHandle;

use super::namespace;
use crate::probe::grpc;
use crate::probe::redirect::{HttpProbeUrl, REDIRECTS_MAX};
use crate::probe::spec::{ProbeAction, ProbeSpec};

/// The address to which a run's network probes connect, and the network namespace from which they
/// connect.
#[derive(Clone, Debug)]
pub(super) struct ProbeEndpoint {
    pub(super) address: IpAddr,
    /// The network namespace to connect from. Set only if the run cannot be reached from outside
    /// that namespace.
    pub(super) namespace: Option<PathBuf>,
}

impl ProbeEndpoint {
    /// Returns the endpoint for a run's own network, or for the host network if `network` is
    /// `None`.
    pub(super) fn from_network(network: Option<&RunNetwork>) -> Self {
        let own = network.and_then(|network| network.address);
        let inside = network.filter(|network| network.address.is_none());
        Self {
            address: own.unwrap_or(IpAddr::V4(Ipv4Addr::LOCALHOST)),
            namespace: inside.map(|network| network.namespace.clone()),
        }
    }

    pub(super) async fn connect(
        &self,
        port: u16,
        time_limit: Duration,
    ) -> Result<TcpStream, String> {
        let address = SocketAddr::new(self.address, port);
        let connected = match &self.namespace {
            None => dial::connect_for_task(address).await,
            Some(namespace) => namespace::connect(namespace.clone(), address, time_limit).await,
        };
        connected.map_err(|error| format!("cannot connect to {address}: {error}"))
    }
}

/// The process to probe.
#[derive(Clone, Debug)]
pub(super) struct ProbeTarget {
    pub(super) endpoint: ProbeEndpoint,
    pub(super) dir: RunDir,
    pub(super) name: String,
    /// The executable that enters a container, with its leading arguments.
    pub(super) supervisor: Arc<[String]>,
    /// Whether HTTP probes follow redirects, as those of a Pod do.
    pub(super) follows_redirects: bool,
}

/// Maximum bytes of an exec probe's output that are captured.
const OUTPUT_BYTES_MAX: usize = 1_024;

/// How long to wait for remaining output after the command exits.
const OUTPUT_DRAIN_TIMEOUT: Duration = Duration::from_millis(100);

/// Maximum number of characters of an exec probe's output that are included in a failure message.
const MESSAGE_CHARS_MAX: usize = 200;

/// Maximum size of a gRPC health response, in bytes. A normal response has two bytes.
const GRPC_RESPONSE_MAX: usize = 64 * 1_024;

/// The User-Agent header of probes. It starts with `kube-probe`, because probed applications look
/// for that prefix to keep probes out of their logs.
const PROBE_USER_AGENT: &str = concat!("kube-probe/stoa-", env!("CARGO_PKG_VERSION"));

impl ProbeTarget {
    /// Runs a probe.
    ///
    /// # Errors
    /// Returns a message if the probe fails or times out.
    pub(super) async fn probe(&self, spec: &ProbeSpec) -> Result<(), String> {
        let time_limit = Duration::from_millis(spec.timeout_ms);
        let response = timeout(
            time_limit,
            Box::pin(self.dispatch(&spec.action, time_limit)),
        )
        .await;
        response.unwrap_or_else(|_elapsed| {
            Err(format!("no response within {} s", time_limit.as_secs()))
        })
    }

    async fn dispatch(&self, handler: &ProbeAction, time_limit: Duration) -> Result<(), String> {
        match handler {
            ProbeAction::Command(command) => {
                let done = self.exec(command).await;
                done.unwrap_or_else(|error| Err(format!("cannot run its command: {error}")))
            }
            ProbeAction::Tcp(port) => self
                .endpoint
                .connect(*port, time_limit)
                .await
                .map(|_stream| ()),
            ProbeAction::Http {
                is_secure,
                port,
                path,
                headers,
            } => {
                let first = HttpProbeUrl {
                    is_secure: *is_secure,
                    address: SocketAddr::new(self.endpoint.address, *port),
                    path: path.clone(),
                };
                match self.http(first, headers, time_limit).await? {
                    (200..400, _) => Ok(()),
                    (status, url) => Err(format!("HTTP {status} from {url}")),
                }
            }
            ProbeAction::Grpc { port, service } => {
                let stream = self.endpoint.connect(*port, time_limit).await?;
                let host_port = SocketAddr::new(self.endpoint.address, *port).to_string();
                let response = grpc_health(stream, &host_port, service).await;
                response.map_err(|reason| format!("{reason} (gRPC at {host_port})"))
            }
            ProbeAction::Invalid(reason) => Err(reason.clone()),
        }
    }

    /// Sends an HTTP GET. Returns the last status, and the URL that it is for.
    pub(super) async fn http(
        &self,
        mut url: HttpProbeUrl,
        headers: &[(String, String)],
        time_limit: Duration,
    ) -> Result<(u16, HttpProbeUrl), String> {
        let mut redirects = 0..REDIRECTS_MAX;
        loop {
            let stream = self
                .endpoint
                .connect(url.address.port(), time_limit)
                .await?;
            let mut stream: Box<dyn DialledStream> = Box::new(stream);
            if url.is_secure {
                let secured = dialler::unverified_tls(stream, self.endpoint.address, None).await;
                stream = secured
                    .map_err(|error| format!("TLS handshake failed: {}", error_chain(&error)))?;
            }
            let (status, next) = http_get(stream, &url, headers).await?;
            if self.follows_redirects
                && let Some(next) = next
                && redirects.next().is_some()
            {
                url = next;
            } else {
                return Ok((status, url));
            }
        }
    }

    /// Runs a command in the container of the probed process. Dropping the future terminates the
    /// command.
    pub(super) async fn exec(&self, command: &[String]) -> io::Result<Result<(), String>> {
        let (status, output) = self.exec_with_output(command).await?;
        if status.success() {
            return Ok(Ok(()));
        }
        let how = status.code().map_or_else(
            || "was killed by a signal".to_owned(),
            |code| format!("exited with code {code}"),
        );
        Ok(Err(format!("its command {how}{}", output_suffix(&output))))
    }

    /// Like [`Self::exec`], but returns the command's exit status and the start of its output.
    pub(super) async fn exec_with_output(
        &self,
        command: &[String],
    ) -> io::Result<(ExitStatus, Vec<u8>)> {
        let (out, writer) = io::pipe()?;
        let mut child = ExecProbeChild(self.command(command, writer)?.spawn()?);
        let mut out = pipe::Receiver::from_owned_fd(OwnedFd::from(out))?;
        let mut output = Vec::new();
        let mut part = [0_u8; OUTPUT_BYTES_MAX];
        let mut is_open = true;
        let status = loop {
            tokio::select! {
                status = child.0.wait() => break status?,
                read = out.read(&mut part), if is_open => match read {
                    Ok(count) if count > 0 => append_capped(&mut output, &part[..count]),
                    Ok(_) | Err(_) => is_open = false,
                },
            }
        };
        if status.success() {
            return Ok((status, output));
        }
        // Read the remaining output with a timeout. Output may still arrive after the command
        // exits, but background processes may hold the pipe open forever.
        while is_open
            && output.len() < OUTPUT_BYTES_MAX
            && let Ok(Ok(count @ 1..)) = timeout(OUTPUT_DRAIN_TIMEOUT, out.read(&mut part)).await
        {
            append_capped(&mut output, &part[..count]);
        }
        Ok((status, output))
    }

    fn command(&self, args: &[String], output: PipeWriter) -> io::Result<Command> {
        let parts = self.supervisor.split_first();
        let (program, leading) =
            parts.ok_or_else(|| io::Error::other("no supervisor executable is configured"))?;
        let mut command = Command::new(program);
        command
            .args(leading)
            .args(["--enter", "--dir"])
            .arg(self.dir.path())
            .args(["--member", &self.name, "--"])
            .args(args)
            .env_clear()
            .current_dir("/")
            .stdin(Stdio::null())
            .stdout(output.try_clone()?)
            .stderr(output);
        Ok(command)
    }
}

/// A running exec probe, terminated on drop.
struct ExecProbeChild(Child);

impl Drop for ExecProbeChild {
    /// Sends SIGTERM to the `--enter` helper, which then kills the command and its descendants.
    /// SIGKILL would kill only the command, and every probe would leave more child processes
    /// behind.
    fn drop(&mut self) {
        let running = self.0.id().and_then(|id| i32::try_from(id).ok());
        if let Some(entered) = running.and_then(Pid::from_raw) {
            let _has_ended = kill_process(entered, Signal::TERM);
        }
    }
}

fn append_capped(output: &mut Vec<u8>, part: &[u8]) {
    let remaining = OUTPUT_BYTES_MAX
        .saturating_sub(output.len())
        .min(part.len());
    output.extend_from_slice(&part[..remaining]);
}

/// Formats the first non-empty line of a command's output as a message suffix.
fn output_suffix(output: &[u8]) -> String {
    let output = String::from_utf8_lossy(output);
    let line = output.lines().map(str::trim).find(|line| !line.is_empty());
    line.map_or_else(String::new, |line| {
        let line: String = line.chars().take(MESSAGE_CHARS_MAX).collect();
        format!(": {line}")
    })
}

/// Sends an HTTP GET. Returns the status, and the target of a redirect to the same host.
async fn http_get(
    stream: Box<dyn DialledStream>,
    url: &HttpProbeUrl,
    headers: &[(String, String)],
) -> Result<(u16, Option<HttpProbeUrl>), String> {
    let host_port = url.address.to_string();
    let response = dialler::get(stream, (&host_port, &url.path), PROBE_USER_AGENT, headers).await;
    let response = response.map_err(|error| {
        if error.kind() == io::ErrorKind::InvalidInput {
            format!("invalid request to {url}: {error}")
        } else {
            format!("no response from {url}: {}", error_chain(&error))
        }
    })?;
    let status = response.status();
    let location = if status.is_redirection()
        && let Some(location) = response.headers().get(LOCATION)
    {
        location.to_str().ok()
    } else {
        None
    };
    let status = status.as_u16();
    Ok((
        status,
        location.and_then(|location| url.redirect(status, location)),
    ))
}

/// Calls the gRPC health service.
async fn grpc_health(stream: TcpStream, host_port: &str, service: &str) -> Result<(), String> {
    let connected = http2::handshake(TokioExecutor::new(), TokioIo::new(stream)).await;
    let (mut sender, connection) = connected.map_err(|error| error_chain(&error))?;
    let _connection = AbortOnDropHandle::new(tokio::spawn(connection));
    let request = Request::builder()
        .method(Method::POST)
        .uri(format!("http://{host_port}{}", grpc::PATH))
        .header(CONTENT_TYPE, "application/grpc")
        .header(TE, "trailers")
        .header(USER_AGENT, PROBE_USER_AGENT)
        .body(Full::new(Bytes::from(grpc::request(service))));
    let request = request.map_err(|error| error.to_string())?;
    let response = sender.send_request(request).await;
    let (head, body) = response.map_err(|error| error_chain(&error))?.into_parts();
    let body = Limited::new(body, GRPC_RESPONSE_MAX).collect().await;
    let body = body.map_err(|error| error.to_string())?;
    // A response without a body has its status in the headers instead of the trailers.
    let status = body
        .trailers()
        .and_then(|trailers| trailers.get("grpc-status"));
    let status = status.or_else(|| head.headers.get("grpc-status"));
    let status = status
        .and_then(|status| status.to_str().ok())
        .map(str::to_owned);
    grpc::check_response(status.as_deref(), &body.to_bytes())
}

#[cfg(test)]
mod tests {
    use std::convert::Infallible;

    use http::header::HOST;
    use http::{Response, StatusCode};
    use http_body_util::Empty;
    use hyper::body::{Frame, Incoming};
    use hyper::server::conn::{http1 as served, http2 as served2};
    use hyper::service::service_fn;
    use serde_json::{Value, json};
    use tokio::net::TcpListener;

    use super::*;
    use crate::probe::spec::probe_specs;

    /// A fake supervisor that runs the command without entering a container.
    const FAKE_SUPERVISOR: [&str; 4] = [
        "/bin/sh",
        "-c",
        r#"while [ "$1" != -- ]; do shift; done; shift; exec "$@""#,
        "enter",
    ];

    async fn probe_result(mut probe: Value) -> Result<(), String> {
        if probe.get("timeoutSeconds").is_none() {
            // A timeout that even a slow host does not reach.
            probe["timeoutSeconds"] = json!(60);
        }
        let container = json!({"name": "main", "livenessProbe": probe});
        let check = probe_specs(&serde_json::from_value(container).unwrap(), &[], true).remove(0);
        let requested = ProbeTarget {
            endpoint: ProbeEndpoint::from_network(None),
            dir: RunDir::new("/run".into()),
            name: "main".to_owned(),
            supervisor: FAKE_SUPERVISOR.map(str::to_owned).into(),
            follows_redirects: false,
        };
        requested.probe(&check).await
    }

    async fn listener() -> (TcpListener, u16) {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
        let port = listener.local_addr().unwrap().port();
        (listener, port)
    }

    #[tokio::test]
    async fn exec_probe() {
        let run =
            |script: &str| probe_result(json!({"exec": {"command": ["/bin/sh", "-c", script]}}));
        assert_eq!(run("echo fine").await, Ok(()));
        let reason = "its command exited with code 3: no disk";
        assert_eq!(
            run("echo no disk >&2; echo more; exit 3").await,
            Err(reason.to_owned())
        );
        assert_eq!(
            run("seq 100000; exit 1").await.unwrap_err(),
            "its command exited with code 1: 1"
        );
        let slow =
            json!({"exec": {"command": ["/bin/sh", "-c", "exec sleep 100"]}, "timeoutSeconds": 1});
        let late = "no response within 1 s".to_owned();
        assert_eq!(probe_result(slow).await, Err(late));
    }

    #[tokio::test]
    async fn tcp_probe() {
        let socket = tokio::net::TcpSocket::new_v4().unwrap();
        socket.bind(([127, 0, 0, 1], 0).into()).unwrap();
        let port = socket.local_addr().unwrap().port();
        let tcp = || probe_result(json!({"tcpSocket": {"port": port}}));
        let reason = tcp().await.unwrap_err();
        let _listener = socket.listen(1).unwrap();
        assert_eq!(tcp().await, Ok(()));
        assert!(
            reason.starts_with(&format!("cannot connect to 127.0.0.1:{port}: ")),
            "{reason}"
        );
    }

    #[tokio::test]
    async fn http_probe() {
        let (listener, port) = listener().await;
        let server = tokio::spawn(async move {
            loop {
                let (stream, _) = listener.accept().await.unwrap();
                let service = service_fn(|request: Request<Incoming>| async move {
                    // The path selects the response status, unless the Host header is unexpected.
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
        let get = |path: &str| probe_result(json!({"httpGet": {"port": port, "path": path}}));
        assert_eq!(get("/200").await, Ok(()));
        assert_eq!(get("/302").await, Ok(()));
        let reason = format!("HTTP 503 from http://127.0.0.1:{port}/503");
        assert_eq!(get("/503").await, Err(reason));
        let named = json!([{"name": "Host", "value": "other"}]);
        let other = json!({"httpGet": {"port": port, "path": "/200", "httpHeaders": named}});
        assert!(
            probe_result(other)
                .await
                .unwrap_err()
                .starts_with("HTTP 418")
        );
        drop(server);
    }

    #[tokio::test]
    async fn grpc_probe() {
        let (listener, port) = listener().await;
        let server = tokio::spawn(async move {
            loop {
                let (stream, _) = listener.accept().await.unwrap();
                let service = service_fn(|request: Request<Incoming>| async move {
                    assert_eq!(request.uri().path(), grpc::PATH);
                    let due_probe = request.into_body().collect().await.unwrap().to_bytes();
                    // Every service is healthy except the named one.
                    let status = if due_probe.len() > 5 { 2 } else { 1 };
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
        let grpc =
            |service: &str| probe_result(json!({"grpc": {"port": port, "service": service}}));
        assert_eq!(grpc("").await, Ok(()));
        let reason = format!("it is not serving (gRPC at 127.0.0.1:{port})");
        assert_eq!(grpc("web").await, Err(reason));
        drop(server);
    }
}

//! Constant HTTP load. Every request opens a new connection and is never retried, and a Pod resolves
//! the Service's name before each.

use std::io::{Read, Write};
use std::net::{Ipv4Addr, SocketAddrV4, TcpStream, UdpSocket};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use super::STEP_TIMEOUT;
use super::endpoint::{IO_TIMEOUT, NetworkEndpoint};
use crate::{TestError, TestResult, error, wait};

/// The time between two requests of a client.
const INTERVAL: Duration = Duration::from_millis(10);

/// The requests that each client must complete after a step.
const REQUESTS_PER_CHECK: u64 = 20;

/// A DNS query for the address of `web.default.svc.cluster.local`.
const QUERY: &[u8] =
    b"\0\x01\x01\0\0\x01\0\0\0\0\0\0\x03web\x07default\x03svc\x07cluster\x05local\0\0\x01\0\x01";

/// The clients. They stop at their first failure.
#[derive(Debug)]
pub(super) struct HttpTraffic {
    shared: Arc<TrafficState>,
    threads: Vec<JoinHandle<()>>,
}

#[derive(Debug, Default)]
struct TrafficState {
    is_stopped: AtomicBool,
    /// The successful requests of each client.
    counts: Vec<AtomicU64>,
    failure: OnceLock<String>,
}

impl HttpTraffic {
    pub(super) fn start(clients: Vec<(NetworkEndpoint, SocketAddrV4)>) -> Self {
        Self::start_with(clients, |client, target, _number| request(client, target))
    }

    /// Starts clients that call `request` with the numbers from 0.
    pub(super) fn start_with(
        clients: Vec<(NetworkEndpoint, SocketAddrV4)>,
        request: impl Fn(&NetworkEndpoint, SocketAddrV4, u64) -> TestResult<()>
        + Clone
        + Send
        + Sync
        + 'static,
    ) -> Self {
        let shared = Arc::new(TrafficState {
            counts: clients.iter().map(|_| AtomicU64::new(0)).collect(),
            ..TrafficState::default()
        });
        let start = |(index, (client, target)): (usize, (NetworkEndpoint, SocketAddrV4))| {
            let shared = Arc::clone(&shared);
            let request = request.clone();
            thread::spawn(move || {
                let ended = client.enter(|| {
                    while !shared.is_stopped.load(Ordering::Relaxed) {
                        request(
                            &client,
                            target,
                            shared.counts[index].load(Ordering::Relaxed),
                        )?;
                        shared.counts[index].fetch_add(1, Ordering::Relaxed);
                        thread::sleep(INTERVAL);
                    }
                    Ok(())
                });
                if let Err(error) = ended {
                    let (from, at) = (client.address, jiff::Timestamp::now());
                    let text = format!("a request from {from} to {target} failed at {at}: {error}");
                    shared.failure.get_or_init(|| text);
                }
            })
        };
        let threads = clients.into_iter().enumerate().map(start).collect();
        Self { shared, threads }
    }

    /// Waits for more requests of every client. Fails if any request has failed.
    pub(super) async fn check(&self, step: &str) -> TestResult<()> {
        let before = self.counts();
        wait::until("more requests", STEP_TIMEOUT, async || {
            let now = self.counts();
            let mut pairs = now.iter().zip(&before);
            let is_enough = pairs.all(|(now, before)| now - before >= REQUESTS_PER_CHECK);
            let has_failed = self.shared.failure.get().is_some();
            error::ensure(is_enough || has_failed, || format!("{before:?} to {now:?}"))
        })
        .await?;
        self.ensure_no_failure().map_err(|e| e.context(step))
    }

    /// Stops the clients, and returns the number of their requests.
    pub(super) fn stop(mut self) -> TestResult<u64> {
        self.shared.is_stopped.store(true, Ordering::Relaxed);
        for thread in self.threads.drain(..) {
            let ended = thread.join();
            ended.map_err(|_panic| TestError::new("a client panicked"))?;
        }
        self.ensure_no_failure()?;
        Ok(self.counts().iter().sum())
    }

    fn counts(&self) -> Vec<u64> {
        let counts = self.shared.counts.iter();
        counts.map(|count| count.load(Ordering::Relaxed)).collect()
    }

    fn ensure_no_failure(&self) -> TestResult<()> {
        let failure = self.shared.failure.get();
        failure.map_or(Ok(()), |text| Err(TestError::new(text.clone())))
    }
}

impl Drop for HttpTraffic {
    fn drop(&mut self) {
        self.shared.is_stopped.store(true, Ordering::Relaxed);
    }
}

/// Sends one request. The calling thread must be in the client's namespace.
pub(super) fn request(client: &NetworkEndpoint, target: SocketAddrV4) -> TestResult<()> {
    resolve(client, *target.ip())?;
    get(TcpStream::connect_timeout(&target.into(), IO_TIMEOUT)?)
}

/// Gets the image's `/etc/passwd`.
pub(super) fn get(stream: TcpStream) -> TestResult<()> {
    let body = fetch(stream, "web", "/passwd")?;
    error::ensure(body.contains("web:x:1000"), || {
        format!("the body is {body:?}")
    })
}

/// Returns the body of a response with the status 200.
pub(super) fn fetch(mut stream: TcpStream, host: &str, path: &str) -> TestResult<String> {
    stream.set_read_timeout(Some(IO_TIMEOUT))?;
    let request = format!("GET {path} HTTP/1.1\r\nHost: {host}\r\nConnection: close\r\n\r\n");
    stream.write_all(request.as_bytes())?;
    let mut response = String::new();
    stream.read_to_string(&mut response)?;
    let body = response
        .split_once("\r\n\r\n")
        .filter(|_| response.get(9..12) == Some("200"));
    let (_, body) = body.ok_or_else(|| TestError::new(format!("the response is {response:?}")))?;
    Ok(body.to_owned())
}

/// Checks that the client's name server, if it has one, returns this address for the Service. The
/// calling thread must be in the client's namespace.
pub(super) fn resolve(client: &NetworkEndpoint, wanted: Ipv4Addr) -> TestResult<()> {
    let Some(server) = client.name_server else {
        return Ok(());
    };
    let socket = UdpSocket::bind(client.at(0))?;
    socket.set_read_timeout(Some(IO_TIMEOUT))?;
    socket.send_to(QUERY, (server, 53))?;
    let mut response = [0; 512];
    let length = socket.recv(&mut response);
    let response = &response[..length.map_err(|e| TestError::from(e).context("DNS"))?];
    error::ensure(response.ends_with(&wanted.octets()), || {
        format!("the DNS response is {response:?}")
    })
}

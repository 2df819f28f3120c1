//! Runs a driver on three threads: one reads events, one sends calls, and one invokes callbacks.
//!
//! They share the driver under one lock, which is never held while waiting for the network or the
//! JVM.

mod calls;

use std::net::TcpStream;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::thread;
use std::time::{Duration, Instant};

use super::connection::{CallResponse, MasterConnection, SubscriptionStream, hang_up, reachable};
use super::{detect, system};
use crate::driver::{CallOutcome, Callback, DriverCall, DriverProtocol, DriverStatus, MesosDriver};
use crate::masters::{self, MasterLocation, MasterSearch, MasterSearchStep};

/// How long `stop` waits for queued calls, including TEARDOWN, to be sent.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(3);

/// How long `join` waits for the `error` callback of an aborted driver to return.
const ERROR_CALLBACK_TIMEOUT: Duration = Duration::from_secs(5);

/// How long to wait for the SUBSCRIBED event, which a server sends immediately. The timeout is
/// fixed because the heartbeat interval is only known from that event.
const FIRST_EVENT_TIMEOUT: Duration = Duration::from_secs(30);

/// A subscription that lasts this long counts as successful.
const STABLE_SUBSCRIPTION_MIN: Duration = Duration::from_secs(1);

/// The response header in which a Stoa server lists all servers that can serve a framework. Its
/// format is `host:port, host:port`.
const MASTERS_HEADER: &str = "stoa-masters";

/// The server that a driver connects to.
#[derive(Debug)]
pub(super) struct DriverTarget {
    /// The location of the masters or the agent. If this is an error, the driver aborts as soon as
    /// it is started.
    pub(super) location: Result<MasterLocation, String>,
    /// The value of the header `Authorization`.
    pub(super) authorization: Option<String>,
    /// The framework's failover timeout.
    pub(super) failover_ms: u64,
    /// Opens a connection. An executor reaches its agent over loopback, and never uses TLS.
    pub(super) connect: fn(&str) -> std::io::Result<MasterConnection>,
}

/// An open subscription.
#[derive(Debug, Clone)]
struct SubscriptionSession {
    address: String,
    /// The `Mesos-Stream-Id`, which is sent with every call.
    id: Option<String>,
    socket: Arc<TcpStream>,
}

impl SubscriptionSession {
    fn is_same(&self, other: Option<&Self>) -> bool {
        other.is_some_and(|other| Arc::ptr_eq(&self.socket, &other.socket))
    }
}

#[derive(Debug)]
struct RuntimeState<P> {
    driver: MesosDriver<P>,
    session: Option<SubscriptionSession>,
}

/// A driver and its threads.
#[derive(Debug)]
pub(super) struct DriverRuntime<P> {
    state: Mutex<RuntimeState<P>>,
    changed: Condvar,
    target: DriverTarget,
}

impl<P: DriverProtocol + Send + 'static> DriverRuntime<P> {
    /// Creates a driver that has not been started.
    pub(super) fn new(protocol: P, target: DriverTarget) -> Arc<Self> {
        let driver = MesosDriver::new(protocol);
        let session = None;
        Arc::new(Self {
            state: Mutex::new(RuntimeState { driver, session }),
            changed: Condvar::new(),
            target,
        })
    }

    /// Starts the driver's threads. `open` runs on the callback thread and returns a function that
    /// invokes one callback. That function returns false if the callback failed.
    pub(super) fn start<E: FnMut(&Callback) -> bool>(
        self: &Arc<Self>,
        open: impl FnOnce() -> E + Send + 'static,
    ) -> DriverStatus {
        let before = self.with_driver(|driver| {
            let before = driver.status();
            driver.start();
            before
        });
        if before != DriverStatus::NotStarted {
            return before;
        }
        let events = Arc::clone(self);
        let calls = Arc::clone(self);
        let callbacks = Arc::clone(self);
        let spawned = spawn("mesos-callbacks", move || callbacks.run_callbacks(open()))
            .and_then(|()| spawn("mesos-calls", move || calls.run_calls()))
            .and_then(|()| spawn("mesos-events", move || events.run_subscription()));
        if let Err(error) = spawned {
            self.with_driver(|driver| {
                driver.fail(format!("a thread could not be started: {error}"))
            });
        }
        if let Err(problem) = &self.target.location {
            self.with_driver(|driver| driver.fail(problem.clone()));
        }
        self.with_driver(|driver| driver.status())
    }

    /// Modifies the driver and wakes its threads.
    pub(super) fn with_driver<T>(&self, change: impl FnOnce(&mut MesosDriver<P>) -> T) -> T {
        self.with_state(|state| change(&mut state.driver))
    }

    /// Like `with_driver`, but also gives access to the session.
    fn with_state<T>(&self, change: impl FnOnce(&mut RuntimeState<P>) -> T) -> T {
        let mut state = self.lock();
        let result = change(&mut state);
        if (!state.driver.should_keep_stream() || state.driver.protocol.has_left_connection())
            && let Some(session) = state.session.take()
        {
            hang_up(&session.socket);
        }
        let messages = state.driver.take_log_messages();
        drop(state);
        self.changed.notify_all();
        for note in messages {
            system::log(&note);
        }
        result
    }

    /// Stops the driver. If a server is reachable, first sends the queued calls, followed by the
    /// call that `last` returns.
    pub(super) fn stop(&self, last: impl FnOnce(&P) -> Option<DriverCall>) -> DriverStatus {
        let status = self.with_driver(|driver| {
            let last = last(&driver.protocol);
            driver.stop(last)
        });
        if status != DriverStatus::NotStarted {
            self.drain();
            self.with_driver(MesosDriver::close);
        }
        status
    }

    /// Waits for the queued calls to be sent.
    pub(super) fn drain(&self) {
        drop(self.wait_while(DRAIN_TIMEOUT, |state| !state.driver.is_drained()));
    }

    /// Waits until the driver has been stopped or aborted.
    pub(super) fn join(&self) -> DriverStatus {
        let mut state = self.lock();
        while state.driver.status() == DriverStatus::Running {
            let woken = self.changed.wait(state);
            state = woken.unwrap_or_else(PoisonError::into_inner);
        }
        drop(state);
        let state = self.wait_while(ERROR_CALLBACK_TIMEOUT, |state| {
            state.driver.has_pending_error()
        });
        state.driver.status()
    }

    fn lock(&self) -> MutexGuard<'_, RuntimeState<P>> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Waits while the condition holds, up to `timeout`.
    fn wait_while(
        &self,
        timeout: Duration,
        condition: impl FnMut(&mut RuntimeState<P>) -> bool,
    ) -> MutexGuard<'_, RuntimeState<P>> {
        let woken = self
            .changed
            .wait_timeout_while(self.lock(), timeout, condition);
        woken.unwrap_or_else(PoisonError::into_inner).0
    }

    /// Waits until `find` returns a value. Returns `None` once the driver has finished.
    fn wait_for<T>(&self, mut find: impl FnMut(&mut RuntimeState<P>) -> Option<T>) -> Option<T> {
        let mut state = self.lock();
        loop {
            if let Some(found) = find(&mut state) {
                return Some(found);
            }
            if state.driver.is_finished() {
                return None;
            }
            let woken = self.changed.wait(state);
            state = woken.unwrap_or_else(PoisonError::into_inner);
        }
    }

    // The callback thread.

    fn run_callbacks(&self, mut call: impl FnMut(&Callback) -> bool) {
        while let Some(callback) = self.wait_for(|state| state.driver.next_callback()) {
            let has_thrown = !call(&callback);
            self.with_driver(|driver| driver.complete_callback(callback, has_thrown));
        }
    }

    fn headers<'a>(&'a self, stream: Option<&'a str>) -> Vec<(&'static str, &'a str)> {
        let authorization = self.target.authorization.as_deref();
        let authorization = authorization.map(|value| ("Authorization", value));
        let stream = stream.map(|id| ("Mesos-Stream-Id", id));
        let formats = ["Content-Type", "Accept"].map(|name| (name, "application/x-protobuf"));
        let optional = authorization.into_iter().chain(stream);
        formats.into_iter().chain(optional).collect()
    }

    // The thread that reads events.

    fn run_subscription(&self) {
        let mut search = MasterSearch::new(self.target.failover_ms);
        // `configured` holds the master addresses from the application. `advertised` holds those
        // listed by the most recent master.
        let mut configured = self.resolve_masters();
        let mut advertised = Vec::new();
        search.start_round(configured.clone());
        let mut lost = Instant::now();
        while self
            .wait_for(|state| state.driver.should_subscribe().then_some(()))
            .is_some()
        {
            match search.next(system::random_fraction()) {
                MasterSearchStep::Try(address) => {
                    let Some(stream) = self.subscribe(&address, &mut search) else {
                        self.with_driver(MesosDriver::on_close);
                        continue;
                    };
                    let all = advertised_masters(&stream);
                    // A server that cannot look up its peers advertises only itself.
                    if all.len() > 1 {
                        advertised = all;
                    }
                    let started = Instant::now();
                    self.read_events(stream);
                    self.with_driver(MesosDriver::on_close);
                    lost = Instant::now();
                    // A stream that breaks immediately counts as a failed attempt. Otherwise the
                    // driver would resubscribe in a loop without backoff.
                    if lost - started > STABLE_SUBSCRIPTION_MIN {
                        search.on_disconnect(&address, merge_addresses(&advertised, &configured));
                    }
                }
                MasterSearchStep::Backoff(backoff_ms) => {
                    let is_wanted = |state: &mut RuntimeState<P>| state.driver.should_subscribe();
                    drop(self.wait_while(Duration::from_millis(backoff_ms), is_wanted));
                    let found = self.resolve_masters();
                    if !found.is_empty() {
                        configured = found;
                    }
                    search.start_round(merge_addresses(&configured, &advertised));
                }
            }
            let timeout = self.lock().driver.protocol.reconnect_timeout_ms();
            if timeout.is_some_and(|ms| lost.elapsed() >= Duration::from_millis(ms)) {
                self.with_driver(MesosDriver::give_up);
                self.enforce_shutdown();
                return;
            }
        }
    }

    fn resolve_masters(&self) -> Vec<String> {
        let masters = self.target.location.as_ref().map_err(Clone::clone);
        masters
            .and_then(detect::resolve_masters)
            .unwrap_or_else(|error| {
                system::log(&error);
                Vec::new()
            })
    }

    /// Subscribes at an address. A failure is reported to `search` or to the driver.
    fn subscribe(&self, address: &str, search: &mut MasterSearch) -> Option<SubscriptionStream> {
        let stream = match (self.target.connect)(address) {
            Ok(connection) => {
                let body = self.wait_for_subscribe_call()?;
                SubscriptionStream::open(connection, P::PATH, &self.headers(None), &body)
            }
            Err(error) => Err(error),
        };
        let response = match stream {
            Ok(Ok(stream)) => return Some(stream),
            Ok(Err(response)) => response,
            Err(error) => {
                system::log(&format!("{address}: {error}"));
                return None;
            }
        };
        let redirect = response
            .location
            .as_deref()
            .and_then(masters::redirect_address)
            .map(|redirect| masters::with_scheme_of(address, redirect));
        match (response.status, redirect) {
            (307, Some(redirect)) => search.on_redirect(redirect),
            // A server that is still starting returns these status codes, and so does a proxy in
            // front of such a server.
            (307 | 404 | 500..=599, _) => search.on_busy(),
            (status, _) => {
                let reason = format!(
                    "{address} refuses the subscription: {status} {}",
                    response.text
                );
                self.with_driver(|driver| driver.on_refused(reason));
            }
        }
        None
    }

    /// Reports a new connection and returns its SUBSCRIBE call, unless the application leaves the
    /// connection first.
    fn wait_for_subscribe_call(&self) -> Option<Vec<u8>> {
        self.with_driver(MesosDriver::on_connect);
        self.wait_for(|state| {
            let protocol = &state.driver.protocol;
            let call = || (!protocol.has_left_connection()).then(|| protocol.encode_subscribe());
            (!protocol.awaits_application()).then(call)
        })?
    }

    /// Reads events until the stream ends.
    fn read_events(&self, mut stream: SubscriptionStream) {
        let id = stream.header("mesos-stream-id").map(str::to_owned);
        let session = SubscriptionSession {
            address: stream.address().to_owned(),
            id,
            socket: stream.socket(),
        };
        self.lock().session = Some(session);
        // The application may have stopped the driver during the subscription. In that case, this
        // otherwise empty call closes the stream.
        self.with_driver(|_| ());
        let mut idle_timeout = Some(FIRST_EVENT_TIMEOUT);
        let end = loop {
            match stream.next(idle_timeout) {
                Ok(Some(event)) => self.with_driver(|driver| driver.on_event(&event)),
                Ok(None) => break None,
                Err(error) => break Some(error),
            }
            self.enforce_shutdown();
            let state = self.wait_for(|state| {
                let protocol = &state.driver.protocol;
                (!state.driver.is_full()).then(|| protocol.idle_timeout_ms())
            });
            idle_timeout = state.flatten().map(Duration::from_millis);
        };
        self.lock().session = None;
        if let Some(error) = end {
            system::log(&format!("{}: {error}", stream.address()));
        }
        self.with_driver(MesosDriver::on_disconnect);
    }

    /// Kills an executor that has not exited by the end of its shutdown grace period.
    fn enforce_shutdown(&self) {
        if let Some(grace_ms) = self.lock().driver.protocol.take_shutdown_grace_ms() {
            system::kill_group_after(Duration::from_millis(grace_ms));
        }
    }
}

fn spawn(name: &str, run: impl FnOnce() + Send + 'static) -> std::io::Result<()> {
    thread::Builder::new()
        .name(name.to_owned())
        .spawn(run)
        .map(drop)
}

/// Concatenates two lists, skipping entries of the second that are in the first.
fn merge_addresses(first: &[String], second: &[String]) -> Vec<String> {
    let new = second.iter().filter(|address| !first.contains(address));
    first.iter().chain(new).cloned().collect()
}

/// Returns the addresses that a Stoa server advertises for failover.
fn advertised_masters(stream: &SubscriptionStream) -> Vec<String> {
    let list = stream.header(MASTERS_HEADER).map(MasterLocation::parse);
    match list {
        Some(Ok(MasterLocation::Hosts(mut hosts))) => {
            // Skip wildcard addresses, which cannot be connected to.
            hosts.retain(|host| !host.starts_with("0.0.0.0:") && !host.starts_with("[::]:"));
            let peer = stream.socket().peer_addr().map(|peer| peer.to_string());
            if peer.is_ok_and(|peer| !hosts.contains(&peer)) {
                // This may be a load balancer. Connect timeouts at all servers behind it would use up
                // the failover timeout.
                hosts = reachable(hosts);
            }
            let keep_scheme = |host| masters::with_scheme_of(stream.address(), host);
            hosts.into_iter().map(keep_scheme).collect()
        }
        Some(Ok(MasterLocation::ZooKeeper { .. } | MasterLocation::File(_)) | Err(_)) | None => {
            Vec::new()
        }
    }
}

fn call_outcome(response: CallResponse) -> CallOutcome {
    let contains = |text| response.text.contains(text);
    match response.status {
        200..=299 => CallOutcome::Accepted,
        307 => CallOutcome::Stale("the server no longer serves this framework".to_owned()),
        403 if contains("not subscribed") || contains("not connected") => {
            CallOutcome::Stale(response.text)
        }
        429 | 503 => CallOutcome::Busy,
        // Stoa returns 504 if the leading server died before the outcome of a write was known.
        status @ (409 | 500 | 502 | 504) => {
            CallOutcome::Failed(format!("{status} {}", response.text))
        }
        status => CallOutcome::Refused(format!("{status} {}", response.text)),
    }
}

#[cfg(test)]
mod tests;

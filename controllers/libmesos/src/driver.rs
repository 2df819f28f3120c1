//! The state machine of the scheduler and executor drivers: events in, calls and callbacks out.
//!
//! `MesosDriver` holds what both share: the status that Java sees, the queue of outgoing calls and
//! the queue of callbacks. A `DriverProtocol` adds the scheduler- or executor-specific behaviour.

use std::collections::VecDeque;

pub(crate) use call::{CallOutcome, CallType, DriverCall, LaunchedTask};
pub(crate) use callback::{Callback, CallbackArgument};

mod call;
mod callback;
pub(crate) mod executor;
pub(crate) mod scheduler;
pub(crate) mod v1;

/// Unix time in seconds.
type UnixSeconds = f64;

/// Limit on queued outgoing calls, in bytes. Further calls are dropped and logged.
const CALLS_BYTES_MAX: usize = 64 << 20;

/// Limit on queued callbacks, in bytes. Above this limit, the driver stops reading the event stream
/// (backpressure).
const CALLBACKS_BYTES_MAX: usize = 64 << 20;

/// The driver's status, numbered as in `Protos.Status`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum DriverStatus {
    /// `start` has not been called.
    NotStarted = 1,
    /// The driver sends calls and delivers callbacks.
    Running = 2,
    /// The driver failed, or the application called `abort`.
    Aborted = 3,
    /// The application called `stop`.
    Stopped = 4,
}

/// State shared by scheduler and executor drivers: the status and both queues.
#[derive(Debug)]
pub(crate) struct DriverState {
    status: DriverStatus,
    /// Whether the server has confirmed the subscription and the event stream is open.
    is_connected: bool,
    /// Whether the driver may resubscribe. False after an abort, because another instance of the
    /// application may have taken over.
    may_resubscribe: bool,
    calls: VecDeque<DriverCall>,
    calls_bytes: usize,
    is_sending: bool,
    callbacks: VecDeque<Callback>,
    callbacks_bytes: usize,
    has_pending_error: bool,
    log_messages: Vec<String>,
}

impl DriverState {
    fn new() -> Self {
        Self {
            status: DriverStatus::NotStarted,
            is_connected: false,
            may_resubscribe: true,
            calls: VecDeque::new(),
            calls_bytes: 0,
            is_sending: false,
            callbacks: VecDeque::new(),
            callbacks_bytes: 0,
            has_pending_error: false,
            log_messages: Vec::new(),
        }
    }

    /// Queues a call. If the queue is full, returns the call as the error.
    fn send(&mut self, call: DriverCall) -> Result<(), DriverCall> {
        if self.calls_bytes + call.size() > CALLS_BYTES_MAX {
            return Err(call);
        }
        self.calls_bytes += call.size();
        self.calls.push_back(call);
        Ok(())
    }

    /// Queues a call, or drops it if the queue is full.
    fn send_or_drop(&mut self, call: DriverCall) {
        if self.send(call).is_err() {
            self.log("the queue of calls to the master is full: dropping a call");
        }
    }

    fn requeue(&mut self, call: DriverCall) {
        if self.may_resubscribe || self.is_connected {
            self.calls_bytes += call.size();
            self.calls.push_front(call);
        }
    }

    fn clear_calls(&mut self) {
        self.calls.clear();
        self.calls_bytes = 0;
    }

    fn queue_callback(&mut self, callback: Callback) {
        if self.status == DriverStatus::Running {
            self.callbacks_bytes += callback.size();
            self.callbacks.push_back(callback);
        }
    }

    fn clear_callbacks(&mut self) {
        self.callbacks.clear();
        self.callbacks_bytes = 0;
    }

    fn log(&mut self, text: impl Into<String>) {
        self.log_messages.push(text.into());
    }

    /// Aborts the driver and queues `error` as the last callback.
    fn fail(&mut self, message: String) {
        if self.status != DriverStatus::Running {
            return;
        }
        self.log(&message);
        self.clear_calls();
        self.clear_callbacks();
        self.queue_callback(Callback::new(
            "error",
            vec![CallbackArgument::Text(message)],
        ));
        self.has_pending_error = true;
        self.status = DriverStatus::Aborted;
        self.may_resubscribe = false;
    }
}

/// The scheduler- or executor-specific behaviour of a driver.
pub(crate) trait DriverProtocol {
    /// URL path of the API endpoint.
    const PATH: &'static str;

    /// Encodes the SUBSCRIBE call from the current state.
    fn encode_subscribe(&self) -> Vec<u8>;

    /// Encodes `call` as a protobuf `Call` message. Returns `None` until the server has assigned
    /// the framework ID.
    fn encode_call(&self, call: &DriverCall) -> Option<Vec<u8>>;

    /// Handles a new connection, before the subscription.
    fn on_connect(&mut self, _: &mut DriverState) {}

    /// Whether the subscription must wait for the application to send it.
    fn awaits_application(&self) -> bool {
        false
    }

    /// Whether the application has given up the current connection.
    fn has_left_connection(&self) -> bool {
        false
    }

    /// Handles a subscription that the server refused.
    fn on_refused(&mut self, shared: &mut DriverState, reason: String) {
        shared.fail(reason);
    }

    /// Handles the end of a connection, whether or not it had a subscription.
    fn on_close(&mut self, _: &mut DriverState) {}

    /// Handles an event from the server.
    fn on_event(&mut self, shared: &mut DriverState, event: &[u8]);

    /// Handles the end of the event stream.
    fn on_disconnect(&mut self, shared: &mut DriverState);

    /// Handles a call that was rejected (`Some(reason)`) or whose outcome is unknown (`None`).
    fn on_call_failed(
        &mut self,
        shared: &mut DriverState,
        call: DriverCall,
        reason: Option<String>,
        now: UnixSeconds,
    );

    /// How long the stream may be idle before it counts as broken.
    fn idle_timeout_ms(&self) -> Option<u64>;

    /// How long to keep reconnecting before `give_up` is called. `None` means no limit.
    fn reconnect_timeout_ms(&self) -> Option<u64> {
        None
    }

    /// Handles the expiry of the reconnect timeout.
    fn give_up(&mut self, _: &mut DriverState) {}

    /// Returns the milliseconds that the application has left before it is killed. Returns `Some`
    /// only once, after a shutdown request.
    fn take_shutdown_grace_ms(&mut self) -> Option<u64> {
        None
    }
}

/// The state machine behind a Java scheduler or executor driver.
#[derive(Debug)]
pub(crate) struct MesosDriver<P> {
    /// The scheduler- or executor-specific state.
    pub(crate) protocol: P,
    shared: DriverState,
}

impl<P: DriverProtocol> MesosDriver<P> {
    /// Creates a driver that has not been started.
    pub(crate) fn new(protocol: P) -> Self {
        let shared = DriverState::new();
        Self { protocol, shared }
    }

    /// Returns the status that Java sees.
    pub(crate) fn status(&self) -> DriverStatus {
        self.shared.status
    }

    /// Changes the status from `NotStarted` to `Running`. Has no effect in any other status.
    pub(crate) fn start(&mut self) -> DriverStatus {
        if self.shared.status == DriverStatus::NotStarted {
            self.shared.status = DriverStatus::Running;
        }
        self.shared.status
    }

    /// Aborts a running driver. The application gets an `error` callback with `message`.
    pub(crate) fn fail(&mut self, message: String) {
        self.shared.fail(message);
    }

    /// Aborts a running driver. No more callbacks are delivered, but calls already queued are still
    /// sent.
    pub(crate) fn abort(&mut self) -> DriverStatus {
        if self.shared.status == DriverStatus::Running {
            self.shared.clear_callbacks();
            self.shared.status = DriverStatus::Aborted;
            self.shared.may_resubscribe = false;
        }
        self.shared.status
    }

    /// Stops a running or aborted driver. A running driver queues the call `last` after all other
    /// calls.
    ///
    /// An aborted driver does not send `last`, because another instance of the application may have
    /// taken over. It returns `Aborted` one final time.
    pub(crate) fn stop(&mut self, last: Option<DriverCall>) -> DriverStatus {
        let before = self.shared.status;
        match before {
            DriverStatus::NotStarted | DriverStatus::Stopped => before,
            DriverStatus::Aborted => {
                self.shared.status = DriverStatus::Stopped;
                before
            }
            DriverStatus::Running => {
                self.shared.clear_callbacks();
                self.shared.status = DriverStatus::Stopped;
                if let Some(call) = last {
                    self.shared.send_or_drop(call);
                }
                DriverStatus::Stopped
            }
        }
    }

    /// Closes the driver and discards all queued calls and callbacks.
    pub(crate) fn close(&mut self) {
        self.shared.status = DriverStatus::Stopped;
        self.shared.may_resubscribe = false;
        self.shared.is_connected = false;
        self.shared.has_pending_error = false;
        self.shared.clear_calls();
        self.shared.clear_callbacks();
    }

    /// Whether the driver should subscribe if it has no stream.
    pub(crate) fn should_subscribe(&self) -> bool {
        self.shared.may_resubscribe && self.should_keep_stream()
    }

    /// Whether the event stream should stay open. True while the driver is running or calls are
    /// queued.
    pub(crate) fn should_keep_stream(&self) -> bool {
        self.shared.status == DriverStatus::Running || !self.is_drained()
    }

    /// Whether every call has been sent and has received its response.
    pub(crate) fn is_drained(&self) -> bool {
        self.shared.calls.is_empty() && !self.shared.is_sending
    }

    /// Whether no work is left, so that the driver's threads may exit.
    pub(crate) fn is_finished(&self) -> bool {
        self.shared.status == DriverStatus::Stopped
            && self.is_drained()
            && self.shared.callbacks.is_empty()
    }

    /// Whether the `error` callback for an abort has yet to be delivered.
    pub(crate) fn has_pending_error(&self) -> bool {
        self.shared.has_pending_error
    }

    /// Whether the callback queue is full, so that no more events should be read.
    pub(crate) fn is_full(&self) -> bool {
        self.shared.callbacks_bytes > CALLBACKS_BYTES_MAX
    }

    /// Handles a new connection, before the subscription.
    pub(crate) fn on_connect(&mut self) {
        self.protocol.on_connect(&mut self.shared);
    }

    /// Handles a subscription that the server refused.
    pub(crate) fn on_refused(&mut self, reason: String) {
        self.protocol.on_refused(&mut self.shared, reason);
    }

    /// Handles the end of a connection, whether or not it had a subscription.
    pub(crate) fn on_close(&mut self) {
        self.protocol.on_close(&mut self.shared);
    }

    /// Handles an event from the server.
    pub(crate) fn on_event(&mut self, event: &[u8]) {
        self.protocol.on_event(&mut self.shared, event);
    }

    /// Handles the end of the event stream.
    pub(crate) fn on_disconnect(&mut self) {
        let was_connected = std::mem::take(&mut self.shared.is_connected);
        if !self.shared.may_resubscribe {
            self.shared.clear_calls();
        }
        if was_connected && self.shared.status == DriverStatus::Running {
            self.protocol.on_disconnect(&mut self.shared);
        }
    }

    /// Handles the expiry of the reconnect timeout.
    pub(crate) fn give_up(&mut self) {
        self.protocol.give_up(&mut self.shared);
    }

    /// Returns the next call to send and its encoding. The caller must then call `complete_call`.
    pub(crate) fn next_call(&mut self) -> Option<(DriverCall, Vec<u8>)> {
        if !self.shared.is_connected || self.shared.is_sending {
            return None;
        }
        let bytes = self.protocol.encode_call(self.shared.calls.front()?)?;
        let call = self.shared.calls.pop_front()?;
        self.shared.calls_bytes -= call.size();
        self.shared.is_sending = true;
        Some((call, bytes))
    }

    /// Records the outcome of sending a call.
    pub(crate) fn complete_call(
        &mut self,
        mut call: DriverCall,
        outcome: CallOutcome,
        now: UnixSeconds,
    ) {
        self.shared.is_sending = false;
        match outcome {
            CallOutcome::Accepted => {}
            CallOutcome::Busy => self.shared.requeue(call),
            CallOutcome::Unreachable => {
                self.shared.requeue(call);
                self.on_disconnect();
            }
            CallOutcome::Stale(_) if call.retry_after_stale() => {
                self.complete_call(call, CallOutcome::Unreachable, now);
            }
            CallOutcome::Stale(reason) | CallOutcome::Refused(reason) => {
                self.protocol
                    .on_call_failed(&mut self.shared, call, Some(reason), now);
            }
            CallOutcome::Failed(_) if call.retry_after_failure() => self.shared.requeue(call),
            CallOutcome::Failed(reason) => {
                let reason = call.is_idempotent.then_some(reason);
                self.protocol
                    .on_call_failed(&mut self.shared, call, reason, now);
            }
            CallOutcome::Unknown if call.is_idempotent => self.shared.requeue(call),
            CallOutcome::Unknown => self
                .protocol
                .on_call_failed(&mut self.shared, call, None, now),
        }
    }

    /// Returns the next callback. The caller must then call `complete_callback`.
    pub(crate) fn next_callback(&mut self) -> Option<Callback> {
        let callback = self.shared.callbacks.pop_front()?;
        self.shared.callbacks_bytes -= callback.size();
        Some(callback)
    }

    /// Records that a callback returned or threw. An exception aborts the driver.
    pub(crate) fn complete_callback(&mut self, callback: Callback, has_thrown: bool) {
        if callback.method == "error" {
            self.shared.has_pending_error = false;
        }
        if has_thrown {
            self.abort();
        }
        if let Some(call) = callback.acknowledgement
            && self.shared.status == DriverStatus::Running
        {
            self.shared.send_or_drop(call);
        }
    }

    /// Takes the pending log messages.
    pub(crate) fn take_log_messages(&mut self) -> Vec<String> {
        std::mem::take(&mut self.shared.log_messages)
    }
}

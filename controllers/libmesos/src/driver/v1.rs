//! The protocol of `V1Mesos` and `V0Mesos`: the application builds its own calls and receives
//! whole events.
//!
//! The library reports `connected` once it has a connection, and the application then sends
//! SUBSCRIBE. After `disconnected`, both steps repeat (`scheduler/scheduler.cpp` in Mesos).

use prost::Message as _;

use super::scheduler::idle_timeout_ms;
use super::{
    CallType, Callback, CallbackArgument, DriverCall, DriverProtocol, DriverState, DriverStatus,
    MesosDriver, UnixSeconds,
};
use crate::proto::scheduler::{self as api, Call, CallBody, Event};
use crate::proto::{self, FrameworkInfo, Text};

// Numbers of `Call.Type`.
const SUBSCRIBE: u64 = 1;
const TEARDOWN: u64 = 2;
const ACCEPT: u64 = 3;
const MESSAGE: u64 = 10;

/// The progress of one connection.
#[derive(Debug, PartialEq, Eq)]
enum V1Phase {
    Disconnected,
    /// The library waits for the application's SUBSCRIBE.
    Connected,
    /// The application has sent this SUBSCRIBE. It may have been confirmed since.
    Subscribing(Vec<u8>),
}

/// The state of a `V1Mesos` or `V0Mesos`.
#[derive(Debug)]
pub(crate) struct V1Protocol {
    phase: V1Phase,
    /// The `FrameworkInfo` of a `V0Mesos`, which replaces the one in SUBSCRIBE. It receives the
    /// framework's ID, so that a later subscription continues the same framework.
    v0_info: Option<Vec<u8>>,
    idle_timeout_ms: Option<u64>,
}

impl V1Protocol {
    /// Creates the state of a `V0Mesos` if there is a `FrameworkInfo`, otherwise of a `V1Mesos`.
    pub(crate) fn new(v0_info: Option<Vec<u8>>) -> Self {
        Self {
            phase: V1Phase::Disconnected,
            v0_info,
            idle_timeout_ms: None,
        }
    }

    /// Returns whether a `Call` is a TEARDOWN.
    pub(crate) fn is_teardown(call: &[u8]) -> bool {
        proto::decode::<Call>(call).kind == Some(TEARDOWN)
    }

    /// Converts the driver's `error` callback, which a v1 scheduler lacks, to an ERROR event.
    pub(crate) fn error_as_event(callback: &Callback) -> Option<Callback> {
        match (callback.method, &callback.arguments[..]) {
            ("error", [CallbackArgument::Text(message)]) => Some(error_event(message)),
            _ => None,
        }
    }

    fn on_subscribed(&mut self, shared: &mut DriverState, subscribed: &api::Subscribed) {
        self.idle_timeout_ms = idle_timeout_ms(subscribed);
        if let Some(info) = &mut self.v0_info
            && proto::decode::<FrameworkInfo>(info).id != subscribed.framework_id
        {
            *info = proto::with_framework_id(info, subscribed.framework_id.as_deref());
        }
        // A call that was in flight when the last stream broke has been queued again.
        shared.clear_calls();
        shared.is_connected = true;
    }
}

impl DriverProtocol for V1Protocol {
    const PATH: &'static str = "/api/v1/scheduler";

    fn encode_subscribe(&self) -> Vec<u8> {
        match (&self.v0_info, &self.phase) {
            (Some(info), _) => {
                let call = Call {
                    framework_id: proto::decode::<FrameworkInfo>(info).id,
                    kind: Some(SUBSCRIBE),
                    body: Some(CallBody::Subscribe(api::Subscribe {
                        framework_info: info.clone(),
                        ..Default::default()
                    })),
                };
                call.encode_to_vec()
            }
            (None, V1Phase::Subscribing(call)) => call.clone(),
            (None, V1Phase::Disconnected | V1Phase::Connected) => Vec::new(),
        }
    }

    fn encode_call(&self, call: &DriverCall) -> Option<Vec<u8>> {
        Some(call.body.clone())
    }

    fn on_connect(&mut self, shared: &mut DriverState) {
        self.phase = V1Phase::Connected;
        shared.queue_callback(Callback::new("connected", Vec::new()));
    }

    fn awaits_application(&self) -> bool {
        self.phase == V1Phase::Connected
    }

    fn has_left_connection(&self) -> bool {
        self.phase == V1Phase::Disconnected
    }

    fn on_refused(&mut self, shared: &mut DriverState, reason: String) {
        if self.v0_info.is_some() {
            return shared.fail(reason);
        }
        shared.queue_callback(error_event(&reason));
        shared.log(reason);
    }

    fn on_event(&mut self, shared: &mut DriverState, event: &[u8]) {
        if self.has_left_connection() {
            return;
        }
        let decoded: Event = proto::decode(event);
        match decoded.kind {
            api::EVENT_SUBSCRIBED => {
                self.on_subscribed(shared, &decoded.subscribed.unwrap_or_default());
            }
            // A `V0Mesos` is a driver, so an error ends it.
            api::EVENT_ERROR if self.v0_info.is_some() => {
                return shared.fail(decoded.error.unwrap_or_default().value);
            }
            _ => {}
        }
        shared.queue_callback(received(event.to_vec()));
    }

    fn on_disconnect(&mut self, shared: &mut DriverState) {
        if std::mem::replace(&mut self.phase, V1Phase::Disconnected) != V1Phase::Disconnected {
            shared.is_connected = false;
            shared.clear_calls();
            shared.queue_callback(Callback::new("disconnected", Vec::new()));
        }
    }

    fn on_close(&mut self, shared: &mut DriverState) {
        self.on_disconnect(shared);
    }

    fn on_call_failed(
        &mut self,
        shared: &mut DriverState,
        call: DriverCall,
        reason: Option<String>,
        _: UnixSeconds,
    ) {
        let reason = reason.unwrap_or_else(|| "its outcome is unknown".to_owned());
        let kind = call.kind.number;
        shared.log(format!("a call of type {kind} has failed: {reason}"));
    }

    fn idle_timeout_ms(&self) -> Option<u64> {
        self.idle_timeout_ms
    }
}

impl MesosDriver<V1Protocol> {
    /// Handles a `Call` from the application. As in Mesos, a call that does not fit the state of
    /// the connection is dropped.
    pub(crate) fn send(&mut self, call: Vec<u8>) {
        let Self { protocol, shared } = self;
        let kind = proto::decode::<Call>(&call).kind.unwrap_or_default();
        let is_running = shared.status == DriverStatus::Running;
        if is_running && kind == SUBSCRIBE && protocol.phase == V1Phase::Connected {
            protocol.phase = V1Phase::Subscribing(call);
        } else if is_running && kind != SUBSCRIBE && shared.is_connected {
            let call = DriverCall::new(CallType::new("", kind), call);
            shared.send_or_drop(match kind {
                ACCEPT | MESSAGE => call.non_idempotent(),
                _ => call,
            });
            if kind == TEARDOWN && protocol.v0_info.is_some() {
                self.stop(None);
            }
        } else {
            let state = if shared.is_connected { "" } else { "not " };
            shared.log(format!(
                "dropping a call of type {kind}: the scheduler is {state}subscribed"
            ));
        }
    }

    /// Closes the connection, if there is one. The library then connects again.
    pub(crate) fn reconnect(&mut self) {
        self.protocol.on_disconnect(&mut self.shared);
    }
}

fn received(event: Vec<u8>) -> Callback {
    Callback::new("received", vec![CallbackArgument::Message("Event", event)])
}

fn error_event(message: &str) -> Callback {
    let value = message.to_owned();
    let event = Event {
        kind: api::EVENT_ERROR,
        error: Some(Text { value }),
        ..Event::default()
    };
    received(event.encode_to_vec())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::driver::CallOutcome;
    use crate::fields::{self, ProtoBuilder};

    type V1Driver = MesosDriver<V1Protocol>;

    fn call(kind: u64) -> Vec<u8> {
        ProtoBuilder::new().number(2, kind).build()
    }

    fn subscribed() -> Vec<u8> {
        let body = ProtoBuilder::new().bytes(1, "id").build();
        ProtoBuilder::new().number(1, 1).bytes(2, body).build()
    }

    fn connected(v0_info: Option<Vec<u8>>) -> V1Driver {
        let mut driver = MesosDriver::new(V1Protocol::new(v0_info));
        driver.start();
        driver.on_connect();
        assert_eq!(methods(&mut driver), ["connected"]);
        driver
    }

    fn methods(driver: &mut V1Driver) -> Vec<&'static str> {
        let callbacks = std::iter::from_fn(|| driver.next_callback());
        callbacks.map(|callback| callback.method).collect()
    }

    #[test]
    fn calls_pass_unchanged_and_only_while_subscribed() {
        let mut driver = connected(None);
        driver.send(call(ACCEPT));
        assert!(driver.protocol.awaits_application() && driver.is_drained());
        driver.send(call(SUBSCRIBE));
        assert_eq!(driver.protocol.encode_subscribe(), call(SUBSCRIBE));
        driver.on_event(&subscribed());
        assert_eq!(driver.next_callback(), Some(received(subscribed())));
        driver.send(call(SUBSCRIBE));
        driver.send(call(ACCEPT));
        let (accept, bytes) = driver.next_call().unwrap();
        assert_eq!(bytes, call(ACCEPT));
        driver.complete_call(accept, CallOutcome::Unknown, 0.0);
        assert!(driver.is_drained(), "an ACCEPT is never sent twice");
    }

    #[test]
    fn a_reconnect_is_reported_once_and_ends_the_events() {
        let mut driver = connected(None);
        driver.send(call(SUBSCRIBE));
        driver.reconnect();
        driver.on_event(&subscribed());
        driver.on_disconnect();
        driver.on_close();
        driver.reconnect();
        assert_eq!(methods(&mut driver), ["disconnected"]);
        assert!(driver.should_subscribe());
    }

    #[test]
    fn a_refusal_is_an_error_event_that_ends_only_a_v0() {
        for v0_info in [None, Some(Vec::new())] {
            let mut driver = connected(v0_info.clone());
            driver.on_refused("401".to_owned());
            let callback = driver.next_callback().unwrap();
            let callback = V1Protocol::error_as_event(&callback).unwrap_or(callback);
            assert_eq!(callback, error_event("401"));
            assert_eq!(driver.should_subscribe(), v0_info.is_none());
        }
    }

    #[test]
    fn a_v0_keeps_its_framework_and_stops_with_a_teardown() {
        let mut driver = connected(Some(ProtoBuilder::new().bytes(2, "name").build()));
        driver.send(call(SUBSCRIBE));
        driver.on_event(&subscribed());
        let again = driver.protocol.encode_subscribe();
        let info = fields::bytes(&again, 3).and_then(|body| fields::bytes(body, 1));
        let fields = [2, 3].map(|field| fields::text(info.unwrap(), field).unwrap());
        assert_eq!(fields, ["name", "id"]);
        assert_eq!(fields::text(&again, 1).unwrap(), "id");
        driver.send(call(TEARDOWN));
        assert_eq!(driver.status(), DriverStatus::Stopped);
        assert_eq!(driver.next_call().unwrap().1, call(TEARDOWN));
    }
}

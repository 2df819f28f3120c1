//! A small Mesos framework for tests: it subscribes, accepts offers, launches tasks and receives
//! their status updates.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use serde_json::{Value, json};
use stoa_mesos_types::wire::MesosWireFormat;

use super::client::{MesosEndpoint, MesosEventStream};
use super::http::{RawHttpConnection, RawHttpResponse};
use crate::{TestError, TestResult, error, wait};

/// Timeout for an expected event. Offers may wait for an allocation cycle, and tasks for a busy
/// host.
const EVENT_TIMEOUT: Duration = Duration::from_secs(60);

/// How long the server keeps a stream open after its response to TEARDOWN.
const TEARDOWN_LINGER: Duration = Duration::from_millis(500);

/// Maximum number of buffered events.
const BUFFERED_MAX: usize = 100_000;

/// A subscribed framework.
#[derive(Debug)]
pub struct TestScheduler {
    endpoint: MesosEndpoint,
    info: Value,
    /// The body of the SUBSCRIBED event.
    pub subscribed: Value,
    stream: MesosEventStream,
    call_connection: Option<RawHttpConnection>,
    buffered: VecDeque<Value>,
}

/// Returns a `FrameworkInfo` with this name and failover timeout.
#[must_use]
pub fn framework_info(name: &str, failover_s: f64) -> Value {
    json!({"user": "root", "name": name, "failover_timeout": failover_s, "checkpoint": true})
}

impl TestScheduler {
    /// Subscribes. If `info` has an `id`, this replaces that framework's scheduler.
    ///
    /// # Errors
    /// Fails if the first event is not SUBSCRIBED.
    pub async fn start(address: &str, format: MesosWireFormat, info: Value) -> TestResult<Self> {
        Self::subscribe(address, format, json!({"framework_info": info})).await
    }

    /// Like `start`, but takes the whole `Subscribe` message.
    ///
    /// # Errors
    /// Fails if the first event is not SUBSCRIBED.
    pub async fn subscribe(
        address: &str,
        format: MesosWireFormat,
        message: Value,
    ) -> TestResult<Self> {
        let endpoint = MesosEndpoint::scheduler(address, format);
        let info = message["framework_info"].clone();
        let mut call = json!({"type": "SUBSCRIBE"});
        call["subscribe"] = message;
        if let Some(id) = info.get("id") {
            call["framework_id"] = id.clone();
        }
        let mut stream = endpoint.subscribe(&call).await?;
        let first = wait::timeout("SUBSCRIBED", EVENT_TIMEOUT, stream.next()).await??;
        if first["type"] != "SUBSCRIBED" {
            return Err(TestError::new(format!("the first event is {first}")));
        }
        let mut info = info;
        info["id"] = first["subscribed"]["framework_id"].clone();
        Ok(Self {
            endpoint,
            info,
            subscribed: first["subscribed"].clone(),
            stream,
            call_connection: None,
            buffered: VecDeque::new(),
        })
    }

    /// Resubscribes with the same ID, as after a restart. Buffered events are not carried over.
    ///
    /// # Errors
    /// Fails if the subscription is rejected.
    pub async fn resubscribe(&self, address: &str) -> TestResult<Self> {
        Self::start(address, self.endpoint.format, self.info.clone()).await
    }

    /// Returns the framework ID.
    #[must_use]
    pub fn id(&self) -> &str {
        self.info["id"]["value"].as_str().unwrap_or_default()
    }

    /// Returns the `FrameworkInfo`, including the ID.
    #[must_use]
    pub fn info(&self) -> &Value {
        &self.info
    }

    /// Returns the stream ID.
    #[must_use]
    pub fn stream_id(&self) -> &str {
        self.stream.id.as_deref().unwrap_or_default()
    }

    /// Sends a call and returns the response, whatever its status.
    ///
    /// # Errors
    /// Fails if there is no response.
    pub async fn send_call(&mut self, kind: &str, message: Value) -> TestResult<RawHttpResponse> {
        let mut call = json!({"type": kind, "framework_id": self.info["id"]});
        if !message.is_null() {
            call[kind.to_lowercase()] = message;
        }
        let request = self.endpoint.request(&call, self.stream.id.as_deref());
        let mut socket = match self.call_connection.take() {
            Some(socket) => socket,
            None => RawHttpConnection::open(&self.endpoint.address).await?,
        };
        let response = socket.round_trip(&request).await?;
        if response.head.header("connection") != Some("close") {
            self.call_connection = Some(socket);
        }
        Ok(response)
    }

    /// Sends a call that must be accepted.
    ///
    /// # Errors
    /// Fails if the status is not 202.
    pub async fn call(&mut self, kind: &str, message: Value) -> TestResult<()> {
        let response = self.send_call(kind, message).await?.expect_status(202);
        response.map_err(|e| e.context(kind)).map(drop)
    }

    /// Returns the first buffered or new event that matches. Other events stay buffered.
    ///
    /// # Errors
    /// Fails on timeout or if the stream ends.
    pub async fn wait_for_event(
        &mut self,
        what: &str,
        wanted: impl Fn(&Value) -> bool + Copy,
    ) -> TestResult<Value> {
        let received = wait::timeout(what, EVENT_TIMEOUT, self.next_matching(wanted)).await;
        received.map_err(|e| TestError::new(format!("{e}; buffered: {}", self.summary())))?
    }

    /// Like `wait_for_event`, without a timeout.
    async fn next_matching(&mut self, wanted: impl Fn(&Value) -> bool + Copy) -> TestResult<Value> {
        loop {
            if let Some(at) = self.buffered.iter().position(wanted) {
                return self
                    .buffered
                    .remove(at)
                    .ok_or_else(|| TestError::new("an event went missing"));
            }
            let event = self.stream.next().await?;
            self.buffer_event(event)?;
        }
    }

    /// Buffers an event. OFFERS is split into one event per offer, and RESCIND removes its offer.
    fn buffer_event(&mut self, event: Value) -> TestResult<()> {
        match event["type"].as_str().unwrap_or_default() {
            "HEARTBEAT" => {}
            "OFFERS" => {
                let offers = event["offers"]["offers"].as_array();
                let offers = offers.into_iter().flatten();
                self.buffered
                    .extend(offers.map(|offer| json!({"type": "OFFER", "offer": offer})));
            }
            "RESCIND" => {
                let gone = &event["rescind"]["offer_id"];
                self.buffered
                    .retain(|kept| kept["type"] != "OFFER" || &kept["offer"]["id"] != gone);
            }
            _ => self.buffered.push_back(event),
        }
        if self.buffered.len() > BUFFERED_MAX {
            return Err(TestError::new("too many unconsumed events"));
        }
        Ok(())
    }

    /// Summarises the latest buffered events, for error messages.
    fn summary(&self) -> String {
        let last = self.buffered.iter().rev().take(10);
        let words = last.map(|event| {
            let status = &event["update"]["status"];
            format!(
                "{} {} {}",
                event["type"], status["task_id"]["value"], status["state"]
            )
        });
        words.collect::<Vec<_>>().join(", ")
    }

    /// Returns an outstanding offer.
    ///
    /// # Errors
    /// Fails if none arrives in time.
    pub async fn next_offer(&mut self) -> TestResult<Value> {
        let event = self.wait_for_event("an offer", |event| event["type"] == "OFFER");
        Ok(event.await?["offer"].take())
    }

    /// Declines offers until one is wanted, and returns that one.
    ///
    /// # Errors
    /// Fails if none arrives in time.
    pub async fn offer_where(&mut self, wanted: impl Fn(&Value) -> bool) -> TestResult<Value> {
        let mut last = Value::Null;
        let search = async {
            loop {
                last = self.next_offer().await?;
                if wanted(&last) {
                    return Ok(last.take());
                }
                let filters = json!({"refuse_seconds": 0.1});
                let message = json!({"offer_ids": [last["id"]], "filters": filters});
                self.call("DECLINE", message).await?;
            }
        };
        let found = wait::timeout("a matching offer", EVENT_TIMEOUT, search).await;
        found.map_err(|e| TestError::new(format!("{e}; the last was {last}")))?
    }

    /// Sends TEARDOWN and reads the stream to its end.
    ///
    /// # Errors
    /// Fails if the stream has an ERROR event, stays open, or ends together with the response.
    pub async fn tear_down(mut self) -> TestResult<()> {
        let sent = Instant::now();
        self.call("TEARDOWN", Value::Null).await?;
        let error = self.next_matching(|event| event["type"] == "ERROR");
        match wait::timeout("the stream to end", EVENT_TIMEOUT, error).await? {
            Ok(event) => Err(TestError::new(format!("TEARDOWN was followed by {event}"))),
            Err(_) => error::ensure(sent.elapsed() >= TEARDOWN_LINGER, || {
                "the stream ended before a client could read the response".to_owned()
            }),
        }
    }

    /// Returns an offer if one arrives within `limit`.
    ///
    /// # Errors
    /// Fails if the stream ends.
    pub async fn offer_within(&mut self, limit: Duration) -> TestResult<Option<Value>> {
        let offer = self.next_matching(|event| event["type"] == "OFFER");
        match tokio::time::timeout(limit, offer).await {
            Ok(event) => Ok(Some(event?["offer"].take())),
            Err(_) => Ok(None),
        }
    }

    /// Accepts an offer with these operations.
    ///
    /// # Errors
    /// Fails if the call is rejected.
    pub async fn accept(&mut self, offer: &Value, operations: &[Value]) -> TestResult<()> {
        let filters = json!({"refuse_seconds": 0});
        let message =
            json!({"offer_ids": [offer["id"]], "operations": operations, "filters": filters});
        self.call("ACCEPT", message).await
    }

    /// Launches tasks on an offer. Their results arrive as status updates.
    ///
    /// # Errors
    /// Fails if the call is rejected.
    pub async fn launch(&mut self, offer: &Value, tasks: &[Value]) -> TestResult<()> {
        let launch = json!({"type": "LAUNCH", "launch": {"task_infos": tasks}});
        self.accept(offer, &[launch]).await
    }

    /// Returns a task's next status update without acknowledging it.
    ///
    /// # Errors
    /// Fails if none arrives in time.
    pub async fn next_update(&mut self, task: &str) -> TestResult<Value> {
        let is_ours = |event: &Value| {
            event["type"] == "UPDATE" && event["update"]["status"]["task_id"]["value"] == task
        };
        let what = format!("an update of {task}");
        let mut event = self.wait_for_event(&what, is_ours).await?;
        Ok(event["update"]["status"].take())
    }

    /// Acknowledges an update if it has a UUID.
    ///
    /// # Errors
    /// Fails if the call is rejected.
    pub async fn acknowledge(&mut self, status: &Value) -> TestResult<()> {
        if status["uuid"].is_null() {
            return Ok(());
        }
        let message = json!({
            "agent_id": status["agent_id"],
            "task_id": status["task_id"],
            "uuid": status["uuid"],
        });
        self.call("ACKNOWLEDGE", message).await
    }

    /// Acknowledges a task's updates until it reaches this state, and returns that update.
    ///
    /// # Errors
    /// Fails on timeout or if the task reaches a different terminal state.
    pub async fn wait_for_state(&mut self, task: &str, state: &str) -> TestResult<Value> {
        loop {
            let status = self.next_update(task).await?;
            self.acknowledge(&status).await?;
            if status["state"] == state {
                return Ok(status);
            }
            if is_terminal(&status) {
                return Err(TestError::new(format!(
                    "expected {task} to be {state}, got {status}"
                )));
            }
        }
    }
}

/// Returns true if the status is terminal.
#[must_use]
pub fn is_terminal(status: &Value) -> bool {
    let active = [
        "TASK_STAGING",
        "TASK_STARTING",
        "TASK_RUNNING",
        "TASK_KILLING",
        "TASK_UNREACHABLE",
    ];
    !active.iter().any(|state| status["state"] == *state)
}

/// Returns Mesos resources with these CPUs and MB of memory.
#[must_use]
pub fn resources(cpus: f64, mem: f64) -> Value {
    let scalar =
        |name, value: f64| json!({"name": name, "type": "SCALAR", "scalar": {"value": value}});
    json!([scalar("cpus", cpus), scalar("mem", mem)])
}

/// Returns a `TaskInfo` that runs a shell command on the offer's agent.
#[must_use]
pub fn command_task(id: &str, offer: &Value, command: &str) -> Value {
    let mut task = base_task(id, offer);
    task["command"] = json!({"value": command});
    task
}

/// Returns a `TaskInfo` with no command or executor.
#[must_use]
pub fn base_task(id: &str, offer: &Value) -> Value {
    json!({
        "name": id,
        "task_id": {"value": id},
        "agent_id": offer["agent_id"],
        "resources": resources(0.1, 32.0),
    })
}

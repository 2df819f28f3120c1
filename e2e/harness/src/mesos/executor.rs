//! A small Mesos executor for tests. Each task's `data` selects its behaviour.
//!
//! | data | what the executor does |
//! |---|---|
//! | `end` | reports it running, then finished |
//! | `fail` | reports it running, then failed |
//! | `stay` | reports it running, until it is killed |
//! | `table FILE` | like `end`, and sends a message with the rows of that table that fail |
//!
//! It echoes every framework message with the prefix `heard: `.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};
use stoa_mesos_types::wire::MesosWireFormat;

use super::client::{MesosEndpoint, MesosEventStream};
use super::http;
use super::table::{CallTable, TableContext};
use crate::{TestError, TestResult, wait};

/// Timeout for resubscribing after an agent restart.
const RESUBSCRIBE_TIMEOUT: Duration = Duration::from_secs(300);

/// Encodes bytes as in the API's JSON.
#[must_use]
pub fn base64(bytes: &[u8]) -> String {
    STANDARD.encode(bytes)
}

/// Decodes a bytes field as text. Returns an empty string if it is invalid.
#[must_use]
pub fn decode_text(field: &Value) -> String {
    let bytes = STANDARD
        .decode(field.as_str().unwrap_or_default())
        .unwrap_or_default();
    String::from_utf8_lossy(&bytes).into_owned()
}

/// State of the running executor.
#[derive(Debug)]
struct TestExecutor {
    endpoint: MesosEndpoint,
    framework: String,
    id: String,
    /// Unacknowledged tasks by ID, which are resent on resubscription.
    tasks: BTreeMap<String, Value>,
    updates: Vec<Value>,
}

/// Whether to continue after an event.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ExecutorFlow {
    Continue,
    Stop,
}

/// Runs until the agent sends SHUTDOWN.
///
/// # Errors
/// Fails if the executor environment is missing, or the agent rejects a call or does not come back.
pub async fn run(format: MesosWireFormat) -> TestResult<()> {
    let mut executor = TestExecutor {
        endpoint: MesosEndpoint::executor(&env_var("MESOS_AGENT_ENDPOINT")?, format),
        framework: env_var("MESOS_FRAMEWORK_ID")?,
        id: env_var("MESOS_EXECUTOR_ID")?,
        tasks: BTreeMap::new(),
        updates: Vec::new(),
    };
    loop {
        let mut stream = wait::until(
            "the agent to accept the subscription",
            RESUBSCRIBE_TIMEOUT,
            async || executor.subscribe().await,
        )
        .await?;
        // The stream ends when the agent restarts. The tasks keep running.
        while let Ok(event) = stream.next().await {
            if executor.handle(&event).await? == ExecutorFlow::Stop {
                return Ok(());
            }
        }
    }
}

fn env_var(name: &str) -> TestResult<String> {
    std::env::var(name).map_err(|e| TestError::from(e).context(name))
}

impl TestExecutor {
    fn build_call(&self, kind: &str, message: &Value) -> Value {
        let mut call = json!({
            "type": kind,
            "framework_id": {"value": self.framework},
            "executor_id": {"value": self.id},
        });
        call[kind.to_lowercase()] = message.clone();
        call
    }

    async fn subscribe(&self) -> TestResult<MesosEventStream> {
        let tasks: Vec<_> = self.tasks.values().collect();
        let updates: Vec<_> = self
            .updates
            .iter()
            .map(|status| json!({"status": status}))
            .collect();
        let message = json!({"unacknowledged_tasks": tasks, "unacknowledged_updates": updates});
        self.endpoint
            .subscribe(&self.build_call("SUBSCRIBE", &message))
            .await
    }

    /// Sends a call on a new connection, like a client without keep-alive. If the agent is down,
    /// updates are resent later and messages are lost, as in Mesos.
    async fn call(&self, kind: &str, message: &Value) -> TestResult<()> {
        let request = self.endpoint.request(&self.build_call(kind, message), None);
        match http::round_trip(&self.endpoint.address, &request).await {
            Ok(response) => response.expect_status(202).map(drop),
            Err(_) => Ok(()),
        }
    }

    async fn handle(&mut self, event: &Value) -> TestResult<ExecutorFlow> {
        match event["type"].as_str().unwrap_or_default() {
            "LAUNCH" => self.launch(&event["launch"]["task"]).await?,
            "KILL" => {
                let task = event["kill"]["task_id"]["value"].clone();
                self.send_update(&task, "TASK_KILLED").await?;
            }
            "MESSAGE" => {
                let echo = format!("heard: {}", decode_text(&event["message"]["data"]));
                self.send_message(&echo).await?;
            }
            "ACKNOWLEDGED" => {
                let acknowledged = &event["acknowledged"];
                self.updates
                    .retain(|status| status["uuid"] != acknowledged["uuid"]);
                self.tasks.remove(
                    acknowledged["task_id"]["value"]
                        .as_str()
                        .unwrap_or_default(),
                );
            }
            "SHUTDOWN" => return Ok(ExecutorFlow::Stop),
            "HEARTBEAT" if self.endpoint.format == MesosWireFormat::Protobuf => {
                return Err(TestError::new(
                    "like mesos-go's, this executor knows no HEARTBEAT",
                ));
            }
            // SUBSCRIBED and heartbeats need no action.
            _ => {}
        }
        Ok(ExecutorFlow::Continue)
    }

    async fn launch(&mut self, task: &Value) -> TestResult<()> {
        let id = task["task_id"]["value"].clone();
        let name = id.as_str().unwrap_or_default().to_owned();
        self.tasks.insert(name, task.clone());
        self.send_update(&id, "TASK_RUNNING").await?;
        let data = decode_text(&task["data"]);
        match data.split_once(' ').unwrap_or((&data, "")) {
            ("end", _) => self.send_update(&id, "TASK_FINISHED").await,
            ("table", file) => {
                let failures = self.check_table(Path::new(file)).await?;
                self.send_message(&failures.join("\n")).await?;
                self.send_update(&id, "TASK_FINISHED").await
            }
            ("stay", _) => Ok(()),
            (_, _) => self.send_update(&id, "TASK_FAILED").await,
        }
    }

    /// Runs a table against the executor API and returns the rows that fail.
    async fn check_table(&self, file: &Path) -> TestResult<Vec<String>> {
        let context = TableContext::new(&self.endpoint.address, "/api/v1/executor")
            .with_variable("framework", &self.framework)
            .with_variable("executor", &self.id);
        CallTable::read(file)?.run(&context).await
    }

    async fn send_message(&self, message_text: &str) -> TestResult<()> {
        let message = json!({"data": base64(message_text.as_bytes())});
        self.call("MESSAGE", &message).await
    }

    /// Sends a status update and keeps it until it is acknowledged.
    async fn send_update(&mut self, task: &Value, state: &str) -> TestResult<()> {
        let status = json!({
            "task_id": {"value": task},
            "state": state,
            "source": "SOURCE_EXECUTOR",
            "uuid": base64(&rand::random::<u128>().to_be_bytes()),
            "timestamp": jiff::Timestamp::now().as_second(),
        });
        self.updates.push(status.clone());
        self.call("UPDATE", &json!({"status": status})).await
    }
}

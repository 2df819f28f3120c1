//! Mesos executors against a real agent. The agent starts this test binary as the executor.

use std::fs;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::process::ExitCode;
use std::thread;
use std::time::Duration;

use serde_json::{Value, json};

use super::image_host::extended;
use super::test_host::TestHost;
use super::wait;

/// The name of a task that writes the file `out/result`, and finishes.
pub(crate) const WRITER: &str = "writer";

/// Whether an agent has started this binary as an executor.
pub(crate) fn is_executor_process() -> bool {
    std::env::var_os("MESOS_EXECUTOR_ID").is_some()
}

fn variable(name: &str) -> String {
    std::env::var(name).unwrap()
}

/// Runs each task until it is killed, echoes framework messages, and logs the events that it
/// receives.
pub(crate) fn run() -> ExitCode {
    let mut executor = SelfExecExecutor::default();
    loop {
        match executor.handle_events() {
            Ok(true) => return ExitCode::SUCCESS,
            // The agent is down.
            Ok(false) | Err(_) => thread::sleep(Duration::from_millis(20)),
        }
    }
}

#[derive(Default)]
struct SelfExecExecutor {
    /// Unacknowledged tasks, which are resent when subscribing again.
    tasks: Vec<Value>,
    output: u64,
}

impl SelfExecExecutor {
    /// Subscribes and handles events until the stream ends. Returns true on SHUTDOWN.
    fn handle_events(&mut self) -> std::io::Result<bool> {
        let subscribe = json!({"unacknowledged_tasks": self.tasks, "unacknowledged_updates": []});
        let stream = send(&call("SUBSCRIBE", "subscribe", &subscribe), "")?;
        let mut stream = BufReader::new(stream);
        let head = read_head(&mut stream)?;
        assert!(head.starts_with("HTTP/1.1 200"), "{head}");
        while let Some(event) = next_event(&mut stream)? {
            let kind = event["type"].as_str().unwrap().to_owned();
            writeln!(std::io::stdout(), "{kind}")?;
            match kind.as_str() {
                "LAUNCH" => {
                    let task = event["launch"]["task"].clone();
                    self.send_update(&task["task_id"], "TASK_RUNNING");
                    if task["name"] == WRITER {
                        fs::write("out/result", "42\n")?;
                        self.send_update(&task["task_id"], "TASK_FINISHED");
                    }
                    self.tasks.push(task);
                }
                "KILL" => self.send_update(&event["kill"]["task_id"], "TASK_KILLED"),
                "ACKNOWLEDGED" => {
                    let id = &event["acknowledged"]["task_id"];
                    self.tasks.retain(|task| task["task_id"] != *id);
                }
                "MESSAGE" => {
                    let data = json!({"data": event["message"]["data"]});
                    assert_eq!(round_trip(&call("MESSAGE", "message", &data), "").0, 202);
                }
                "SHUTDOWN" => return Ok(true),
                _ => {}
            }
        }
        Ok(false)
    }

    fn send_update(&mut self, task: &Value, state: &str) {
        self.output += 1;
        let uuid = format!("AAAAAAAAAAAAAAA{:05}AA==", self.output);
        let status =
            json!({"task_id": task, "state": state, "uuid": uuid, "source": "SOURCE_EXECUTOR"});
        let update = call("UPDATE", "update", &json!({"status": status}));
        assert_eq!(round_trip(&update, "").0, 202);
    }
}

fn call(kind: &str, field: &str, body: &Value) -> Value {
    json!({
        "type": kind, field: body, "framework_id": {"value": variable("MESOS_FRAMEWORK_ID")},
        "executor_id": {"value": variable("MESOS_EXECUTOR_ID")},
    })
}

/// Posts a call to this executor's agent.
fn send(call: &Value, headers: &str) -> std::io::Result<TcpStream> {
    let headers = format!("Content-Type: application/json\r\n{headers}");
    let address = variable("MESOS_AGENT_ENDPOINT");
    request(
        &address,
        "POST /api/v1/executor",
        &headers,
        &call.to_string(),
    )
}

fn round_trip(call: &Value, headers: &str) -> (u16, String) {
    read_response(send(call, headers).unwrap())
}

fn request(address: &str, line: &str, headers: &str, body: &str) -> std::io::Result<TcpStream> {
    let mut stream = TcpStream::connect(address)?;
    let length = body.len();
    let text = format!(
        "{line} HTTP/1.1\r\nHost: {address}\r\nConnection: close\r\nContent-Length: {length}\r\n{headers}\r\n{body}"
    );
    stream.write_all(text.as_bytes())?;
    Ok(stream)
}

/// Reads the status and body of a non-streaming response.
fn read_response(mut stream: TcpStream) -> (u16, String) {
    let mut text = String::new();
    stream.read_to_string(&mut text).unwrap();
    let (head, body) = text.split_once("\r\n\r\n").unwrap();
    let code = head.split(' ').nth(1).unwrap().parse().unwrap();
    (code, body.to_owned())
}

fn read_head(stream: &mut impl BufRead) -> std::io::Result<String> {
    let mut head = String::new();
    while !head.ends_with("\r\n\r\n") {
        if stream.read_line(&mut head)? == 0 {
            break;
        }
    }
    Ok(head)
}

/// Reads the next event. Each chunk is one record.
fn next_event(stream: &mut impl BufRead) -> std::io::Result<Option<Value>> {
    let mut length = String::new();
    if stream.read_line(&mut length)? == 0 {
        return Ok(None);
    }
    let length = usize::from_str_radix(length.trim(), 16).unwrap();
    let mut chunk = vec![0; length + 2];
    stream.read_exact(&mut chunk)?;
    if length == 0 {
        return Ok(None);
    }
    let chunk = std::str::from_utf8(&chunk[..length]).unwrap();
    let (size, record) = chunk.split_once('\n').unwrap();
    assert_eq!(size.parse::<usize>().unwrap(), record.len());
    Ok(Some(serde_json::from_str(record).unwrap()))
}

/// Creates an executor task, as the Mesos API server would.
fn launch_executor(host: &TestHost) {
    launch_executor_with(host, json!({}));
}

/// `fields` are added to the executor's spec.
pub(crate) fn launch_executor_with(host: &TestHost, fields: Value) {
    let info =
        json!({"executor_id": {"value": "E"}, "framework_id": {"value": "f"}, "type": "CUSTOM"});
    let program = std::env::current_exe().unwrap();
    let spec = json!({"command": [program], "mesos": {"executor": info}});
    host.cluster
        .put("host", &json!({"spec": extended(spec, fields)}));
}

pub(crate) fn launch(host: &TestHost, name: &str) {
    let info = json!({"name": name, "task_id": {"value": name}, "agent_id": {"value": "a1"}});
    let spec = json!({"executor": "host", "mesos": {"task": info}});
    host.cluster.put(name, &json!({"spec": spec}));
}

/// Waits until the executor has received this many events of a type.
fn until_received(host: &TestHost, kind: &str, count: usize) {
    let path = host.sandbox("host", 0).join("stdout");
    wait::until(|| {
        let received = fs::read_to_string(&path).unwrap_or_default();
        if received.lines().filter(|line| *line == kind).count() >= count {
            Ok(())
        } else {
            Err(format!("{kind} is missing: {received}"))
        }
    });
}

fn endpoint(host: &TestHost) -> String {
    let port = fs::read_to_string(host.data.path().join("executors/port")).unwrap();
    format!("127.0.0.1:{port}")
}

pub(crate) fn an_executor_runs_its_tasks_and_outlives_its_agent() {
    let mut host = TestHost::started();
    launch_executor(&host);
    launch(&host, "one");
    let status = host.until_state("one", "Running");
    let update = &status["updates"][0];
    assert_eq!(update["state"], "TASK_RUNNING");
    assert_eq!(update["agent_id"], json!({"value": "a1"}));
    assert_eq!(update["executor_id"], json!({"value": "E"}));
    assert!(update["timestamp"].as_f64().unwrap() > 1.0e9);
    host.cluster.put("one", &json!({"status": {"updates": []}}));
    until_received(&host, "ACKNOWLEDGED", 1);
    host.kill();
    host.start();
    until_received(&host, "SUBSCRIBED", 2);
    launch(&host, "two");
    host.until_state("two", "Running");
    host.cluster.put("one", &json!({"spec": {"killed": true}}));
    host.until_state("one", "Killed");
    let letter = json!({"id": "1", "data": "aGVsbG8="});
    host.cluster
        .put("host", &json!({"status": {"inbox": [letter]}}));
    wait::until(|| {
        let status = host.cluster.task("host")["status"].clone();
        let is_back = status["outbox"][0]["data"] == "aGVsbG8=" && status["inbox"] == json!([]);
        if is_back {
            Ok(())
        } else {
            Err(status.to_string())
        }
    });
    assert_eq!(host.cluster.states("one"), ["Staging", "Running", "Killed"]);
    until_received(&host, "MESSAGE", 1);
    let received = fs::read_to_string(host.sandbox("host", 0).join("stdout")).unwrap();
    assert_eq!(
        received.lines().filter(|line| *line == "LAUNCH").count(),
        2,
        "{received}"
    );
}

pub(crate) fn an_executor_that_is_stopped_shuts_down_and_its_tasks_end() {
    let host = TestHost::started();
    launch_executor(&host);
    launch(&host, "one");
    host.until_state("one", "Running");
    host.cluster.put("host", &json!({"spec": {"killed": true}}));
    let status = host.until_state("host", "Finished");
    assert_eq!(status["exitCode"], 0, "it had the time to end by itself");
    until_received(&host, "SHUTDOWN", 1);
    let status = host.until_state("one", "Failed");
    assert_eq!(status["reason"], "ExecutorTerminated");
}

pub(crate) fn a_shutdown_reports_the_tasks_of_executors() {
    let host = TestHost::started();
    launch_executor(&host);
    launch(&host, "one");
    host.until_state("one", "Running");
    stoa_agent::stop_tasks(host.data.path(), stoa_agent::GRACE_MAX_DEFAULT).unwrap();
    assert_eq!(host.cluster.task("host")["status"]["state"], "Killed");
    assert_eq!(host.cluster.task("one")["status"]["state"], "Failed");
}

pub(crate) fn other_processes_cannot_impersonate_an_executor() {
    let host = TestHost::started();
    launch_executor(&host);
    until_received(&host, "SUBSCRIBED", 1);
    let address = endpoint(&host);
    let message = json!({
        "type": "MESSAGE", "message": {"data": "aGVsbG8="}, "framework_id": {"value": "f"},
        "executor_id": {"value": "E"},
    });
    let post = |headers: &str| {
        let headers = format!("Content-Type: application/json\r\n{headers}");
        read_response(
            request(
                &address,
                "POST /api/v1/executor",
                &headers,
                &message.to_string(),
            )
            .unwrap(),
        )
    };
    let (code, reason) = post("");
    assert_eq!(code, 403, "{reason}");
    assert!(
        reason.contains("MESOS_EXECUTOR_AUTHENTICATION_TOKEN"),
        "{reason}"
    );
    assert_eq!(post("Authorization: Bearer wrong\r\n").0, 401);
    let spec = host.records("host").spec().unwrap().unwrap();
    let token = &spec.env["MESOS_EXECUTOR_AUTHENTICATION_TOKEN"];
    assert_eq!(post(&format!("Authorization: Bearer {token}\r\n")).0, 202);
    // Tools that run as the same user may read the sandbox.
    let (code, state) = read_response(request(&address, "GET /slave(1)/state", "", "").unwrap());
    let state: Value = serde_json::from_str(&state).unwrap();
    assert_eq!(
        (code, &state["frameworks"][0]["executors"][0]["id"]),
        (200, &json!("E"))
    );
    let dir = state["frameworks"][0]["executors"][0]["directory"]
        .as_str()
        .unwrap();
    let read = format!("GET /files/read?path={dir}/stdout&offset=0");
    let (code, text) = read_response(request(&address, &read, "", "").unwrap());
    assert!(code == 200 && text.contains("SUBSCRIBED"), "{code} {text}");
}

pub(crate) fn bad_calls_get_the_same_responses_as_in_mesos() {
    let host = TestHost::started();
    launch_executor(&host);
    until_received(&host, "SUBSCRIBED", 1);
    let address = endpoint(&host);
    let json = "Content-Type: application/json\r\n";
    let named = |kind: &str, framework: &str, executor: &str| {
        json!({"type": kind, "framework_id": {"value": framework}, "executor_id": {"value": executor},
            "subscribe": {}, "message": {"data": ""}})
        .to_string()
    };
    for (line, headers, body, code) in [
        ("GET /api/v1/executor", json, String::new(), 405),
        (
            "POST /api/v1/executor",
            "",
            named("HEARTBEAT", "f", "E"),
            400,
        ),
        ("POST /api/v1/executor", json, "{".to_owned(), 400),
        (
            "POST /api/v1/executor",
            "Content-Type: text/plain\r\n",
            named("HEARTBEAT", "f", "E"),
            415,
        ),
        (
            "POST /api/v1/executor",
            json,
            json!({"type": "HEARTBEAT"}).to_string(),
            400,
        ),
        (
            "POST /api/v1/executor",
            json,
            named("HEARTBEAT", "no", "no"),
            202,
        ),
        (
            "POST /api/v1/executor",
            json,
            named("MESSAGE", "no", "E"),
            400,
        ),
        (
            "POST /api/v1/executor",
            json,
            named("MESSAGE", "f", "no"),
            400,
        ),
        (
            "POST /api/v1/executor",
            "Content-Type: application/json\r\nAccept: text/html\r\n",
            named("SUBSCRIBE", "f", "E"),
            406,
        ),
        (
            "POST /api/v1",
            json,
            json!({"type": "GET_HEALTH"}).to_string(),
            200,
        ),
        (
            "POST /api/v1/operator",
            json,
            json!({"type": "GET_STATE"}).to_string(),
            200,
        ),
        (
            "POST /api/v1",
            json,
            json!({"type": "PRUNE_IMAGES"}).to_string(),
            501,
        ),
        ("GET /version", "", String::new(), 200),
        ("GET /files/browse", "", String::new(), 400),
        ("GET /files/browse?path=/etc", "", String::new(), 403),
        ("GET /nothing", "", String::new(), 404),
    ] {
        let (responded, text) = read_response(request(&address, line, headers, &body).unwrap());
        assert_eq!(responded, code, "{line} {headers} {body}: {text}");
    }
}

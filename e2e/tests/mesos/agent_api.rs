//! The agent's HTTP API at the address in offers: its pages, and the calls that `mesos task exec` and
//! `mesos task attach` send.

use std::time::Duration;

use k8s_openapi::ByteString;
use serde_json::{Value, json};
use stoa_harness::cluster::{ClusterConfig, TestCluster};
use stoa_harness::mesos::http::{RawHttpConnection, RawHttpRequest, RawHttpResponse, round_trip};
use stoa_harness::mesos::scheduler::{self, TestScheduler};
use stoa_harness::{TestResult, connect, error, host, wait};
use stoa_mesos_types::wire::{self, MesosWireFormat, RecordIoDecoder};

use crate::lifecycle::start_small_cluster;

const TIMEOUT: Duration = Duration::from_secs(60);

/// A client of one agent, and the container of a task there.
struct AgentUnderTest {
    address: String,
    container: Value,
}

pub(crate) fn serves_tools_where_offers_say() {
    host::run_test(async || {
        let (cluster, master) = start_small_cluster().await?;
        let info = scheduler::framework_info("tools", 600.0);
        let mut framework = TestScheduler::start(&master, MesosWireFormat::Json, info).await?;
        let offer = framework.next_offer().await?;
        let script = "echo here > file; until test -e stop; do echo tick; sleep 0.1; done; exit 3";
        let task = scheduler::command_task("web", &offer, script);
        framework.launch(&offer, &[task]).await?;
        let running = framework.wait_for_state("web", "TASK_RUNNING").await?;
        let at = &offer["url"]["address"];
        let agent = AgentUnderTest {
            address: format!("{}:{}", at["ip"].as_str().unwrap(), at["port"]),
            container: running["container_status"]["container_id"].clone(),
        };
        agent.check_pages().await?;
        agent.check_strangers().await?;
        agent.check_exec().await?;
        agent.check_kill().await?;
        agent.check_attach().await?;
        cluster.finish();
        Ok(())
    });
}

pub(crate) fn is_closed_without_the_mesos_api() {
    host::run_test(async || {
        let cluster = TestCluster::start(ClusterConfig::new(1, 1)).await?;
        let client = cluster.client("s1").await?;
        let agent = connect::get_json(&client, "/apis/stoa.dev/v1/agents/a1").await?;
        let address = agent["status"]["address"].as_str().unwrap();
        let mut socket = RawHttpConnection::open(address).await?;
        let response = socket.round_trip(&get("/health")).await;
        assert!(response.is_err(), "{response:?}");
        cluster.finish();
        Ok(())
    });
}

fn get(path: &str) -> RawHttpRequest {
    RawHttpRequest::new("GET", path, Vec::new())
}

fn call(kind: &str, arguments: &Value) -> RawHttpRequest {
    let body = json!({"type": kind, kind.to_lowercase(): arguments});
    RawHttpRequest::new("POST", "/api/v1", body.to_string().into())
        .with_header("Content-Type", "application/json")
}

fn stdin(text: &str) -> Value {
    json!({"type": "DATA", "data": {"type": "STDIN", "data": ByteString(text.into())}})
}

/// The response of a call that streams a container's output.
struct OutputStream(RawHttpConnection, RecordIoDecoder);

impl OutputStream {
    /// Reads until the stream ends or stdout contains `until`. Returns stdout and stderr.
    async fn read(&mut self, until: Option<&str>) -> TestResult<[String; 2]> {
        let mut texts = [String::new(), String::new()];
        while until.is_none_or(|text| !texts[0].contains(text))
            && let Some(chunk) = wait::timeout("output", TIMEOUT, self.0.read_chunk()).await??
        {
            for record in self.1.push(&chunk).unwrap() {
                let data = serde_json::from_slice::<Value>(&record)?["data"].take();
                let bytes: ByteString = serde_json::from_value(data["data"].clone())?;
                texts[usize::from(data["type"] == "STDERR")] += &String::from_utf8_lossy(&bytes.0);
            }
        }
        Ok(texts)
    }
}

impl AgentUnderTest {
    async fn send(&self, request: &RawHttpRequest, status: u16) -> TestResult<RawHttpResponse> {
        let response = round_trip(&self.address, request).await?;
        response.expect_status(status)
    }

    async fn json(&self, request: &RawHttpRequest) -> TestResult<Value> {
        Ok(serde_json::from_slice(
            &self.send(request, 200).await?.body,
        )?)
    }

    async fn stream(&self, request: RawHttpRequest) -> TestResult<OutputStream> {
        let mut request = request
            .with_header("Accept", "application/json")
            .with_header("Message-Accept", "application/json");
        // A second header, as from mesos-go.
        let second = ("Accept".to_owned(), "application/recordio".to_owned());
        request.headers.push(second);
        let mut socket = RawHttpConnection::open(&self.address).await?;
        socket.send(&request.to_bytes()).await?;
        let head = socket.read_head().await?;
        assert_eq!(
            head.header("content-type"),
            Some("application/recordio"),
            "{head}"
        );
        Ok(OutputStream(socket, RecordIoDecoder::new(1 << 20)))
    }

    /// Starts a nested container, and returns its id as the argument of further calls.
    async fn exec(&self, name: &str, script: &str, tty: bool) -> TestResult<(Value, OutputStream)> {
        let id = json!({"value": name, "parent": self.container});
        let command = json!({"value": "sh", "arguments": ["sh", "-c", script], "shell": false});
        let mut launch = json!({"container_id": id, "command": command});
        if tty {
            launch["container"] = json!({"type": "MESOS", "tty_info": {}});
        }
        let output = self.stream(call("LAUNCH_NESTED_CONTAINER_SESSION", &launch));
        Ok((json!({"container_id": id}), output.await?))
    }

    /// Opens an input stream with these messages, and leaves it open.
    async fn input(&self, target: &Value, messages: &[Value]) -> TestResult<RawHttpConnection> {
        let mut socket = RawHttpConnection::open(&self.address).await?;
        let head = "POST /api/v1 HTTP/1.1\r\nHost: localhost\r\nTransfer-Encoding: chunked\r\n\
                    Content-Type: application/recordio\r\nMessage-Content-Type: application/json\r\n\r\n";
        socket.send(head.as_bytes()).await?;
        let first = json!({"type": "CONTAINER_ID", "container_id": target["container_id"]});
        let rest = messages
            .iter()
            .map(|one| json!({"type": "PROCESS_IO", "process_io": one}));
        for input in [first].into_iter().chain(rest) {
            let body = json!({"type": "ATTACH_CONTAINER_INPUT", "attach_container_input": input});
            let record = String::from_utf8(wire::record(body.to_string().as_bytes())).unwrap();
            socket
                .send(format!("{:x}\r\n{record}\r\n", record.len()).as_bytes())
                .await?;
        }
        Ok(socket)
    }

    async fn exit_code(&self, target: &Value) -> TestResult<Option<i64>> {
        let response = self.json(&call("WAIT_CONTAINER", target)).await?;
        Ok(response["wait_container"]["exit_status"]
            .as_i64()
            .map(|status| status >> 8))
    }

    async fn check_pages(&self) -> TestResult<()> {
        let state = wait::until("the agent to show the task", TIMEOUT, async || {
            let state = self.json(&get("/slave(1)/state.json")).await?;
            let task = &state["frameworks"][0]["executors"][0]["tasks"][0];
            error::ensure(task["state"] == "TASK_RUNNING", || state.to_string()).map(|()| state)
        })
        .await?;
        assert_eq!(state["pid"], format!("slave(1)@{}", self.address));
        let sandbox = state["frameworks"][0]["executors"][0]["directory"]
            .as_str()
            .unwrap();
        wait::until("the task's file", TIMEOUT, async || {
            let file = self
                .json(&get(&format!("/files/read?path={sandbox}/file&offset=0")))
                .await?;
            error::ensure(file["data"] == "here\n", || file.to_string())
        })
        .await?;
        let framework = state["frameworks"][0]["id"].as_str().unwrap();
        let latest = format!("/files/read?path=/frameworks/{framework}/executors/web/runs/latest");
        let file = self.json(&get(&format!("{latest}/file&offset=0"))).await?;
        assert_eq!(file["data"], "here\n");
        self.send(&get(&format!("{latest}/../../../../../../etc/passwd")), 403)
            .await?;
        let listed = self
            .json(&call("LIST_FILES", &json!({"path": sandbox})))
            .await?;
        assert!(listed.to_string().contains("/stdout"), "{listed}");
        self.send(&get(&format!("/files/browse?path={sandbox}/../..")), 403)
            .await?;
        let usage = self.json(&get("/monitor/statistics")).await?;
        assert_eq!(usage[0]["executor_id"], "web", "{usage}");
        for field in [
            "cpus_limit",
            "mem_limit_bytes",
            "mem_rss_bytes",
            "timestamp",
        ] {
            assert!(
                usage[0]["statistics"][field].as_f64() > Some(0.0),
                "{field}: {usage}"
            );
        }
        let metrics = self.json(&get("/metrics/snapshot")).await?;
        assert_eq!(metrics["slave/tasks_running"], 1.0, "{metrics}");
        assert_eq!(
            metrics["slave/cpus_used"],
            usage[0]["statistics"]["cpus_limit"]
        );
        for (kind, pointer) in [
            (
                "GET_CONTAINERS",
                "/get_containers/containers/0/resource_statistics/mem_rss_bytes",
            ),
            ("GET_METRICS", "/get_metrics/metrics/0/value"),
            ("GET_FLAGS", "/get_flags/flags/0/name"),
            ("GET_AGENT", "/get_agent/agent_info/resources/0"),
            ("GET_TASKS", "/get_tasks/launched_tasks/0"),
        ] {
            let response = self.json(&call(kind, &json!({}))).await?;
            assert!(response.pointer(pointer).is_some(), "{response}");
        }
        Ok(())
    }

    async fn check_strangers(&self) -> TestResult<()> {
        for (name, value) in [
            ("Authorization", "Bearer wrong"),
            ("X-Forwarded-For", "192.0.2.1"),
            ("Origin", "https://example.com"),
        ] {
            let refused = self
                .send(&get("/state").with_header(name, value), 401)
                .await?;
            assert!(refused.head.header("www-authenticate").is_some());
        }
        let port = self.address.replace(':', "/");
        let script = format!(
            r#"bash -c 'exec 3<>/dev/tcp/{port}; printf "GET /state HTTP/1.0\r\n\r\n" >&3; cat <&3'"#
        );
        let [response, _] = self
            .exec("client", &script, false)
            .await?
            .1
            .read(None)
            .await?;
        assert!(response.contains(" 401 "), "{response}");
        Ok(())
    }

    async fn check_exec(&self) -> TestResult<()> {
        let (target, mut output) = self
            .exec("pipes", "cat file -; echo err >&2; exit 7", false)
            .await?;
        // The command line first sends a stream without input, to see whether it may attach.
        let mut trial = self.input(&target, &[]).await?;
        trial.send(b"0\r\n\r\n").await?;
        trial.response().await?.expect_status(200)?;
        let _open = self.input(&target, &[stdin("in\n"), stdin("")]).await?;
        assert_eq!(output.read(None).await?, ["here\nin\n", "err\n"]);
        assert_eq!(self.exit_code(&target).await?, Some(7));
        self.send(&call("REMOVE_NESTED_CONTAINER", &target), 200)
            .await?;
        self.send(&call("WAIT_NESTED_CONTAINER", &target), 404)
            .await?;

        let (target, mut output) = self.exec("terminal", "read line; stty size", true).await?;
        let size = json!({"window_size": {"rows": 31, "columns": 97}});
        let resize = json!({"type": "CONTROL", "control": {"type": "TTY_INFO", "tty_info": size}});
        let _open = self.input(&target, &[resize, stdin("\n")]).await?;
        let [text, _] = output.read(None).await?;
        assert!(text.contains("31 97"), "{text}");
        Ok(())
    }

    async fn check_kill(&self) -> TestResult<()> {
        let script = "trap 'exit 5' HUP; echo up; while :; do sleep 0.1; done";
        for (name, signal, expected) in [
            ("hup", Some(1), 5),
            ("kill", Some(9), 137),
            ("gone", None, 137),
        ] {
            let (target, mut output) = self.exec(name, script, false).await?;
            output.read(Some("up")).await?;
            self.send(&call("REMOVE_CONTAINER", &target), 409).await?;
            if let Some(signal) = signal {
                let kill = json!({"container_id": target["container_id"], "signal": signal});
                self.send(&call("KILL_NESTED_CONTAINER", &kill), 200)
                    .await?;
                output.read(None).await?;
            }
            drop(output);
            assert_eq!(self.exit_code(&target).await?, Some(expected), "{name}");
        }
        let task = json!({"container_id": self.container});
        self.send(&call("KILL_CONTAINER", &task), 400)
            .await
            .map(drop)
    }

    async fn check_attach(&self) -> TestResult<()> {
        let task = json!({"container_id": self.container});
        let mut output = self.stream(call("ATTACH_CONTAINER_OUTPUT", &task)).await?;
        let [text, _] = output.read(Some("tick")).await?;
        assert!(text.contains("tick"), "{text}");
        let _session = self.exec("stop", "touch stop", false).await?;
        output.read(None).await?;
        assert_eq!(self.exit_code(&task).await?, Some(3));
        Ok(())
    }
}

//! Waits for the last step of a chain, at a fake server whose controllers never clear a condition.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use serde_json::json;
use stoa_client::edge::failover::ServerEndpoint;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::Instant;

use super::*;
use crate::exit::CliExitCode;
use crate::kinds::Kinds;
use crate::progress::{ProgressDisplay, ProgressTarget, TrackedKey};
use crate::target::TargetObject;
use crate::wait::until;

/// The states of `task/first` and `job/second`, and whether `third` can no longer start. `second`
/// needs the success of `first`, and `third` has recorded that `second` can no longer succeed.
const CHAINS: &str = "
    Failed    NeverMet          true
    Changed   NeverMet          false
    Running   NeverMet          false
    Finished  NeverMet          false
    Missing   NeverMet          true
    Forbidden NeverMet          true
    Running   WaitingForParent  false
    Running   Failed            true
    Failed    Complete          true
    Running   Complete          false
    Finished  Complete          false
    Missing   Complete          false
";

/// Returns a Task or Job that is in this state, or has recorded this about its parent.
fn step(kind: &str, name: &str, parent: Option<&str>, state: &str) -> Value {
    let condition = match (state, parent) {
        ("NeverMet" | "WaitingForParent", Some(parent)) => {
            json!({"type": format!("AfterSuccess:{parent}"), "status": "False", "reason": state})
        }
        _ => json!({"type": state, "status": "True"}),
    };
    let mut metadata = json!({"name": name, "namespace": "default", "uid": name});
    if kind == "Job" {
        metadata["annotations"] = json!({"stoa.dev/after-success": parent});
        return json!({
            "apiVersion": "batch/v1", "kind": kind, "metadata": metadata,
            "spec": {"template": {}}, "status": {"conditions": [condition]},
        });
    }
    let status = match state {
        "NeverMet" => json!({"state": "Pending", "conditions": [condition]}),
        "Changed" => json!({"state": "Failed", "process": {"digest": "of an earlier spec"}}),
        _ => json!({"state": state}),
    };
    let spec = json!({"framework": "f", "after": {"success": Vec::from_iter(parent)}});
    json!({"apiVersion": "stoa.dev/v1", "kind": kind, "metadata": metadata, "spec": spec, "status": status})
}

struct FakeChain {
    /// The state of `first` at each read. The last one stays.
    first: Vec<&'static str>,
    reads: AtomicUsize,
    second: &'static str,
    third: Value,
}

impl FakeChain {
    async fn start(
        first: &[&'static str],
        second: &'static str,
        third: &Value,
    ) -> ClusterConnection {
        let chain = Arc::new(Self {
            first: first.to_vec(),
            reads: AtomicUsize::new(0),
            second,
            third: third.clone(),
        });
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                tokio::spawn(Arc::clone(&chain).serve(stream));
            }
        });
        let endpoint = ServerEndpoint {
            config: kube::Config::new(url.parse().unwrap()),
            proxy: None,
        };
        ClusterConnection::new(vec![endpoint], "a test".to_owned()).unwrap()
    }

    async fn serve(self: Arc<Self>, mut stream: TcpStream) -> Option<()> {
        let mut lines = BufReader::new(&mut stream).lines();
        let request = lines.next_line().await.ok()??;
        while !lines.next_line().await.ok()??.is_empty() {}
        if request.contains("watch=") {
            std::future::pending::<()>().await;
        }
        let (code, body) = self.respond(request.split([' ', '/']).nth_back(2)?);
        let body = body.to_string();
        let head = format!("HTTP/1.1 {code} X\r\nconnection: close\r\ncontent-length: ");
        let text = format!("{head}{}\r\n\r\n{body}", body.len());
        stream.write_all(text.as_bytes()).await.ok()
    }

    /// `name` is the last segment of the path.
    fn respond(&self, name: &str) -> (u16, Value) {
        let refusal = |code, reason| {
            (
                code,
                json!({"code": code, "reason": reason, "message": "no"}),
            )
        };
        match name {
            "first" => {
                let read = self.reads.fetch_add(1, Ordering::Relaxed);
                match self.first[read.min(self.first.len() - 1)] {
                    "Missing" => refusal(404, "NotFound"),
                    "Forbidden" => refusal(403, "Forbidden"),
                    state => (200, step("Task", name, None, state)),
                }
            }
            "second" => (200, step("Job", name, Some("task/first"), self.second)),
            "third" => (200, self.third.clone()),
            _list => (
                200,
                json!({"metadata": {"resourceVersion": "1"}, "items": [self.third]}),
            ),
        }
    }
}

fn third(kind: &str) -> Value {
    step(kind, "third", Some("job/second"), "NeverMet")
}

/// Returns the exit code of `stoa wait` for the last step.
async fn wait(cluster: &ClusterConnection, kind: &str, timeout: Duration) -> CliExitCode {
    let target = TargetObject {
        kind: Kinds::built_in().resolve(kind).unwrap().clone(),
        namespace: "default".to_owned(),
        name: "third".parse().unwrap(),
    };
    let goal = "condition=Complete".parse().unwrap();
    let waited = until(cluster, &target, &goal, Instant::now() + timeout);
    Box::pin(waited).await.unwrap_err().code()
}

/// Whether `apply --wait` and `up` stop following the last step.
async fn is_done(cluster: ClusterConnection, third: &Value) -> bool {
    let key = TrackedKey {
        namespace: "default".to_owned(),
        name: "third".to_owned(),
    };
    let task = (third["kind"] == "Task").then_some(ProgressTarget::Task(key));
    let mut progress = ProgressDisplay::start(vec![cluster], Vec::from_iter(task));
    progress.observe_write(third);
    progress.follow_workloads(std::iter::once(third));
    progress.is_done().await
}

#[tokio::test]
async fn a_step_is_blocked_only_while_an_ancestor_has_failed() {
    for line in CHAINS.trim().lines() {
        let [first, second, is_blocked] = Vec::from_iter(line.split_whitespace())[..] else {
            panic!("{line}");
        };
        let is_blocked: bool = is_blocked.parse().unwrap();
        for kind in ["Task", "Job"] {
            let third = third(kind);
            let cluster = FakeChain::start(&[first], second, &third).await;
            let code = wait(&cluster, &kind.to_lowercase(), Duration::ZERO).await;
            let expected = if is_blocked { 1 } else { 124 };
            assert_eq!(code as u8, expected, "{kind}: {line}");
            assert_eq!(is_done(cluster, &third).await, is_blocked, "{kind}: {line}");
        }
    }
}

#[tokio::test]
async fn a_wait_ends_if_the_rerun_fails_before_any_condition_has_changed() {
    let first = ["Changed", "Running", "Failed"];
    let cluster = FakeChain::start(&first, "NeverMet", &third("Task")).await;
    assert_eq!(
        wait(&cluster, "task", Duration::from_secs(60)).await as u8,
        1
    );
}

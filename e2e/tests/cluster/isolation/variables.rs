//! A submitter's stored variables. B has their ciphertext, as a colleague would, and still cannot get them.

use std::time::Duration;

use serde_json::{Value, json};
use stoa_harness::{TestResult, connect, error, wait};

use super::tenant::create;
use super::transport::{IsolationClient, IsolationRequest};
use super::{A, B, MARKER, MARKER_OF_B, check_no_marker};

const SEAL: &str = "/apis/stoa.dev/v1/sealedvariables";

fn tasks() -> String {
    format!("/apis/stoa.dev/v1/namespaces/{B}/tasks")
}

fn task(name: &str, script: &str, variables: &Value) -> Value {
    json!({"metadata": {"name": name}, "spec": {
        "framework": "x", "command": ["sh", "-c", script], "resources": {"cpus": "0.1", "mem": "32Mi"},
        "submission": {"variables": variables},
    }})
}

fn seal_request(namespace: &str, value: &str) -> Value {
    json!({"namespace": namespace, "variables": {"TOKEN": value}})
}

pub(super) async fn check(admin: &kube::Client, b: &IsolationClient) -> TestResult<()> {
    let send = async |method, path: String, body: &Value, expected: u16| {
        let request = IsolationRequest::new(method, path, body);
        let (code, response) = b.send(&request).await?;
        check_no_marker(&request, &response)?;
        error::ensure(code == expected, || {
            format!("{request:?}: {code} {response}")
        })?;
        TestResult::Ok(response)
    };
    let print = async |name: &str, variables: &Value| {
        send("POST", tasks(), &task(name, "echo $TOKEN", variables), 201).await?;
        wait_for_end(admin, name).await
    };

    let own = send("POST", SEAL.to_owned(), &seal_request(B, MARKER_OF_B), 201).await?;
    // The headers are printed in braces too.
    let body = own.find("}{").map_or("", |end| &own[end + 1..]);
    let own: Value = serde_json::from_str(body)?;
    print("own", &own).await?;
    let log = send("GET", format!("{}/own/log", tasks()), &Value::Null, 200).await?;
    error::ensure(log.contains(MARKER_OF_B), || log.clone())?;

    // Another user's variables, for A and for B's own namespace.
    for (name, namespace) in [("of-a", A), ("of-colleague", B)] {
        let mut sealed = create(admin, SEAL, &seal_request(namespace, MARKER)).await?;
        send("POST", tasks(), &task(name, "env", &sealed), 403).await?;
        sealed["user"] = own["user"].clone();
        let status = print(name, &sealed).await?;
        error::ensure(
            status["message"]
                .as_str()
                .is_some_and(|text| text.contains("cannot decrypt")),
            || status.to_string(),
        )?;
    }

    let sealed = create(admin, SEAL, &seal_request(B, MARKER)).await?;
    create(admin, &tasks(), &task("theirs", "true", &sealed)).await?;
    wait_for_end(admin, "theirs").await?;
    let path = format!("{}/theirs", tasks());
    send("GET", path.clone(), &Value::Null, 200).await?;
    send("PATCH", path, &json!({"spec": {"command": ["env"]}}), 403)
        .await
        .map(drop)
}

/// Returns the status of one of B's tasks, once it has ended.
async fn wait_for_end(admin: &kube::Client, name: &str) -> TestResult<Value> {
    wait::until("the task's end", Duration::from_secs(60), async || {
        let mut task = connect::get_json(admin, &format!("{}/{name}", tasks())).await?;
        error::ensure(task["status"]["finishedAt"].is_string(), || {
            task.to_string()
        })?;
        Ok(task["status"].take())
    })
    .await
}

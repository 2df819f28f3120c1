//! The logs and files of rows: a RunHistory of B does not lead to a run of A, even if it names that run.

use kube::Client;
use serde_json::json;
use stoa_harness::{TestResult, connect, error};

use super::tenant::create;
use super::transport::{IsolationClient, IsolationRequest};
use super::{A, B, MARKER_OF_B, check_no_marker};

pub(super) async fn check(admin: &Client, client: &IsolationClient) -> TestResult<()> {
    let histories = format!("/apis/stoa.dev/v1/namespaces/{B}/runhistories");
    let history = |name: &str, sources| {
        let metadata = json!({"name": name});
        let spec = json!({"runs": {"sources": sources}});
        json!({"apiVersion": "stoa.dev/v1", "kind": "RunHistory", "metadata": metadata, "spec": spec})
    };
    let own = IsolationRequest::new("POST", histories.clone(), &history("own", json!([])));
    let (code, response) = client.send(&own).await?;
    error::ensure(code == 403, || format!("B wrote a history: {response}"))?;

    for (namespace, expected) in [(B, 200), (A, 404)] {
        let path = format!("/apis/stoa.dev/v1/namespaces/{namespace}/tasks/x");
        let task = connect::get_json(admin, &path).await?;
        let uid = task["metadata"]["uid"].as_str().unwrap();
        let sources = json!([{"task": "x", "uid": uid, "agent": task["spec"]["agent"]}]);
        create(admin, &histories, &history(namespace, sources.clone())).await?;

        for page in [
            "log?",
            "archive?path=stdout&",
            "files/download?path=stdout&",
        ] {
            // The history `x` does not name the task, and the task is no pilot.
            for (name, expected) in [(namespace, expected), ("x", 404)] {
                let path = format!("{histories}/{name}/{page}uid={uid}&attempt=0&task=x");
                let request = IsolationRequest::get(path);
                let (code, response) = client.send(&request).await?;
                check_no_marker(&request, &response)?;
                let is_right = code == expected && (code != 200 || response.contains(MARKER_OF_B));
                error::ensure(is_right, || format!("{request:?}: {code} {response}"))?;
            }
        }

        // As the head of an array, also for a run that is private to another user.
        for (suffix, users, expected) in
            [("all", json!([]), expected), ("own", json!(["eve"]), 403)]
        {
            let name = format!("{namespace}-{suffix}");
            let mut head = history(&name, sources.clone());
            head["spec"]["progress"] = json!({});
            let runs = &mut head["spec"]["runs"];
            runs["sources"][0]["privateTo"] = users;
            runs["results"] = json!([{"state": "Finished"}]);
            runs["rows"] = json!("1,0,0,0,0,1,,\n");
            create(admin, &histories, &head).await?;

            let request = IsolationRequest::get(format!("{histories}/{name}/archive?path=."));
            let (code, response) = client.send(&request).await?;
            check_no_marker(&request, &response)?;
            error::ensure(code == expected, || {
                format!("{request:?}: {code} {response}")
            })?;
        }
    }
    Ok(())
}

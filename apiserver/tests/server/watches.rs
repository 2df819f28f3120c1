//! Watches over the wire: start points, resuming, selector transitions, isolation, tables, and
//! termination.

use futures::{AsyncBufReadExt, StreamExt, TryStreamExt};
use kube::api::{Api, PostParams};
use serde_json::{Value, json};
use stoa_manifests::kinds::Framework;

use crate::rig::{JSON, MERGE, TIMEOUT, TestApiServer, framework, raw, task};

const TASKS: &str = "/apis/stoa.dev/v1/namespaces/default/tasks";

pub(crate) struct WatchLineReader(
    std::pin::Pin<Box<dyn futures::Stream<Item = std::io::Result<String>> + Send>>,
);

impl WatchLineReader {
    pub(crate) async fn open(client: &kube::Client, path: &str) -> Self {
        Self::open_with(client, path, &[]).await
    }

    pub(crate) async fn open_with(
        client: &kube::Client,
        path: &str,
        headers: &[(&str, &str)],
    ) -> Self {
        let mut request = http::Request::get(path);
        for (key, value) in headers {
            request = request.header(*key, *value);
        }
        let request = request.body(kube::client::Body::empty()).unwrap();
        let response = client.send(request).await.unwrap();
        assert_eq!(response.status(), 200, "{path}");
        let body = http_body_util::BodyStream::new(response.into_body());
        let chunks = body.map_ok(|frame| frame.into_data().unwrap_or_default());
        let chunks = chunks.map_err(|error| std::io::Error::other(error.to_string()));
        Self(Box::pin(chunks.into_async_read().lines()))
    }

    async fn table(client: &kube::Client, path: &str) -> Self {
        let request = http::Request::get(path)
            .header("accept", "application/json;as=Table;v=v1;g=meta.k8s.io")
            .body(kube::client::Body::empty());
        let response = client.send(request.unwrap()).await.unwrap();
        let body = http_body_util::BodyStream::new(response.into_body());
        let chunks = body.map_ok(|frame| frame.into_data().unwrap_or_default());
        let chunks = chunks.map_err(|error| std::io::Error::other(error.to_string()));
        Self(Box::pin(chunks.into_async_read().lines()))
    }

    pub(crate) async fn next(&mut self) -> Option<Value> {
        let line = tokio::time::timeout(TIMEOUT, self.0.next())
            .await
            .expect("a line in time");
        line.map(|line| serde_json::from_str(&line.unwrap()).unwrap())
    }

    /// `TYPE name`.
    async fn next_summary(&mut self) -> String {
        match self.next().await {
            Some(event) => format!(
                "{} {}",
                event["type"].as_str().unwrap(),
                event["object"]["metadata"]["name"].as_str().unwrap_or("-")
            ),
            None => "end".to_owned(),
        }
    }
}

async fn ready() -> (TestApiServer, kube::Client) {
    let server = TestApiServer::start().await;
    let client = server.admin().await;
    let frameworks: Api<Framework> = Api::namespaced(client.clone(), "default");
    let framework = serde_json::from_value(framework()).unwrap();
    frameworks
        .create(&PostParams::default(), &framework)
        .await
        .unwrap();
    (server, client)
}

async fn create(client: &kube::Client, name: &str) -> Value {
    let (code, object) = raw(client, "POST", TASKS, &[JSON], task(name).to_string()).await;
    assert_eq!(code, 201, "{object}");
    object
}

async fn patch(client: &kube::Client, name: &str, patch: Value) -> Value {
    let path = format!("{TASKS}/{name}");
    let (code, object) = raw(client, "PATCH", &path, &[MERGE], patch.to_string()).await;
    assert_eq!(code, 200, "{object}");
    object
}

fn revision(object: &Value) -> u64 {
    object["metadata"]["resourceVersion"]
        .as_str()
        .unwrap()
        .parse()
        .unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn start_points_and_resuming() {
    let (server, client) = ready().await;
    let first = create(&client, "a").await;
    let mut from_state = WatchLineReader::open(&client, &format!("{TASKS}?watch=true")).await;
    assert_eq!(from_state.next_summary().await, "ADDED a");
    create(&client, "b").await;
    assert_eq!(from_state.next_summary().await, "ADDED b");
    patch(&client, "a", json!({"spec": {"priority": 3}})).await;
    assert_eq!(from_state.next_summary().await, "MODIFIED a");
    raw(&client, "DELETE", &format!("{TASKS}/b"), &[], "").await;
    let gone = from_state.next().await.unwrap();
    assert_eq!(gone["type"], "DELETED");

    let path = format!("{TASKS}?watch=true&resourceVersion={}", revision(&first));
    let mut resumed = WatchLineReader::open(&client, &path).await;
    for expected in ["ADDED b", "MODIFIED a"] {
        assert_eq!(resumed.next_summary().await, expected);
    }
    assert_eq!(
        resumed.next().await.unwrap(),
        gone,
        "same event, same revision"
    );
    let mut later = WatchLineReader::open(
        &client,
        &format!(
            "{TASKS}?watch=1&resourceVersion={}",
            revision(&gone["object"])
        ),
    )
    .await;
    create(&client, "c").await;
    assert_eq!(later.next_summary().await, "ADDED c");

    let path = format!(
        "{TASKS}?watch=true&sendInitialEvents=true&resourceVersionMatch=NotOlderThan&allowWatchBookmarks=true"
    );
    let mut list = WatchLineReader::open(&client, &path).await;
    assert_eq!(
        (list.next_summary().await, list.next_summary().await),
        ("ADDED a".into(), "ADDED c".into())
    );
    let mark = list.next().await.unwrap();
    assert_eq!(mark["type"], "BOOKMARK");
    assert_eq!(
        mark["object"]["metadata"]["annotations"]["k8s.io/initial-events-end"],
        "true"
    );
    assert_eq!(mark["object"]["kind"], "Task");
    server.stop().await;
    assert_eq!(list.next_summary().await, "BOOKMARK -");
    assert_eq!(
        list.next_summary().await,
        "end",
        "watches end with the server, cleanly"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_quiet_watch_resumes_from_the_revision_of_the_shutdown() {
    let (server, client) = ready().await;
    let since = revision(&create(&client, "a").await);
    let all = format!("{TASKS}?watch=true&resourceVersion={since}");
    let selected = "watch=true&allowWatchBookmarks=true&fieldSelector=metadata.name%3Dq";
    let path =
        format!("{TASKS}?{selected}&sendInitialEvents=true&resourceVersionMatch=NotOlderThan");
    let mut quiet = WatchLineReader::open(&client, &path).await;
    assert_eq!(quiet.next_summary().await, "BOOKMARK -");
    let mut plain = WatchLineReader::open(&client, &all).await;
    let last = revision(&create(&client, "b").await);
    assert_eq!(plain.next_summary().await, "ADDED b");

    let dir = server.stop().await;
    assert_eq!(plain.next_summary().await, "end", "it allows no bookmarks");
    let bookmark = quiet.next().await.unwrap();
    assert_eq!(bookmark["type"], "BOOKMARK");
    let stopped_at = revision(&bookmark["object"]);
    assert!(stopped_at >= last, "{stopped_at} < {last}");

    let server = TestApiServer::with_options(dir, |_| {}).await;
    let client = server.admin().await;
    create(&client, "q").await;
    let path = format!("{TASKS}?{selected}&resourceVersion={stopped_at}");
    let mut resumed = WatchLineReader::open(&client, &path).await;
    assert_eq!(resumed.next_summary().await, "ADDED q");
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn selectors_tables_and_ends() {
    let (server, client) = ready().await;
    create(&client, "a").await;
    let path = format!("{TASKS}?watch=true&labelSelector=app%3Dother");
    let mut labels = WatchLineReader::open(&client, &path).await;
    patch(
        &client,
        "a",
        json!({"metadata": {"labels": {"app": "other"}}}),
    )
    .await;
    assert_eq!(labels.next_summary().await, "ADDED a");
    let changed = patch(
        &client,
        "a",
        json!({"metadata": {"labels": {"app": "demo"}}}),
    )
    .await;
    let left = labels.next().await.unwrap();
    assert_eq!(
        (&left["type"], revision(&left["object"])),
        (&json!("DELETED"), revision(&changed))
    );
    assert_eq!(
        left["object"]["metadata"]["labels"]["app"], "other",
        "the state that matched"
    );

    let mut name = WatchLineReader::open(
        &client,
        &format!("{TASKS}?watch=true&fieldSelector=metadata.name%3Db&timeoutSeconds=3"),
    )
    .await;
    create(&client, "c").await;
    create(&client, "b").await;
    assert_eq!(name.next_summary().await, "ADDED b");
    assert_eq!(name.next_summary().await, "end", "at the deadline");

    let mut table = WatchLineReader::table(&client, &format!("{TASKS}?watch=true")).await;
    let first = table.next().await.unwrap();
    assert_eq!(first["object"]["kind"], "Table");
    assert!(
        !first["object"]["columnDefinitions"]
            .as_array()
            .unwrap()
            .is_empty()
    );
    let second = table.next().await.unwrap();
    assert_eq!(second["object"]["columnDefinitions"], json!(null));

    for (query, code) in [
        ("resourceVersion=x", 400),
        ("sendInitialEvents=true", 422),
        ("labelSelector=%3D", 400),
    ] {
        let (found, response) = raw(
            &client,
            "GET",
            &format!("{TASKS}?watch=true&{query}"),
            &[],
            "",
        )
        .await;
        assert_eq!(found, code, "{query}: {response}");
    }
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_future_revision_is_an_error_in_the_stream() {
    let (server, client) = ready().await;
    let path = format!(
        "{TASKS}?watch=true&sendInitialEvents=true&resourceVersionMatch=NotOlderThan&resourceVersion=999999"
    );
    let mut lines = WatchLineReader::open(&client, &path).await;
    let event = lines.next().await.unwrap();
    assert_eq!(
        (&event["type"], &event["object"]["code"]),
        (&json!("ERROR"), &json!(504))
    );
    assert_eq!(lines.next_summary().await, "end");
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_compacted_revision_is_expired_in_the_stream() {
    let (server, client) = ready().await;
    create(&client, "a").await;
    let server = TestApiServer::with_history(server.stop().await, 1).await;
    let client = server.admin().await;
    let mut lines =
        WatchLineReader::open(&client, &format!("{TASKS}?watch=true&resourceVersion=1")).await;
    let event = lines.next().await.unwrap();
    assert_eq!(event["type"], "ERROR");
    assert_eq!(
        (&event["object"]["code"], &event["object"]["reason"]),
        (&json!(410), &json!("Expired"))
    );
    assert_eq!(lines.next_summary().await, "end");
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_plain_watch_waits_for_a_future_revision() {
    let (server, client) = ready().await;
    let made = create(&client, "a").await;
    let now: u64 = made["metadata"]["resourceVersion"]
        .as_str()
        .unwrap()
        .parse()
        .unwrap();
    // The server's own first writes count, too.
    let ahead = now + 50;
    let path = format!("{TASKS}?watch=true&resourceVersion={ahead}");
    let mut lines = WatchLineReader::open(&client, &path).await;
    let mut last = now;
    let mut n = 0;
    while last <= ahead {
        let made = create(&client, &format!("b{n}")).await;
        last = made["metadata"]["resourceVersion"]
            .as_str()
            .unwrap()
            .parse()
            .unwrap();
        n += 1;
    }
    assert!(n > 1, "some came before its future began");
    let first = lines.next().await.unwrap();
    assert_eq!(
        (&first["type"], &first["object"]["metadata"]["name"]),
        (&json!("ADDED"), &json!(format!("b{}", n - 1)))
    );
    let path = format!("{TASKS}?watch=true&resourceVersion=999999999&timeoutSeconds=1");
    assert_eq!(
        WatchLineReader::open(&client, &path)
            .await
            .next_summary()
            .await,
        "end"
    );
    server.stop().await;
}

/// With more objects than one batch, of which a watch selects some, the initial state contains
/// exactly those, in order and once, and later events follow.
#[tokio::test(flavor = "multi_thread")]
async fn initial_state_with_a_field_selector() {
    const EACH: usize = 600;
    let (server, client) = ready().await;
    let body = |name: &str, framework: &str| {
        let mut body = task(name);
        body["spec"]["framework"] = json!(framework);
        body
    };
    let mut other = framework();
    other["metadata"]["name"] = json!("g");
    let path = "/apis/stoa.dev/v1/namespaces/default/frameworks";
    assert_eq!(
        raw(&client, "POST", path, &[JSON], other.to_string())
            .await
            .0,
        201
    );
    for framework in ["f", "g"] {
        let create = |n: usize| {
            let body = body(&format!("{n:03}-{framework}"), framework);
            json!({"apiVersion": "stoa.dev/v1", "resource": "tasks", "namespace": "default", "verb": "create", "body": body})
        };
        let operations: Vec<Value> = (0..EACH).map(create).collect();
        let bundle =
            json!({"apiVersion": "stoa.dev/v1", "kind": "Transaction", "operations": operations});
        let path = "/apis/stoa.dev/v1/transactions";
        let (code, response) = raw(&client, "POST", path, &[JSON], bundle.to_string()).await;
        assert_eq!(code, 200, "{response}");
    }
    let path = format!(
        "{TASKS}?watch=true&fieldSelector=spec.framework%3Dg&sendInitialEvents=true\
         &resourceVersionMatch=NotOlderThan&allowWatchBookmarks=true"
    );
    let mut watch = WatchLineReader::open(&client, &path).await;
    for n in 0..EACH {
        assert_eq!(watch.next_summary().await, format!("ADDED {n:03}-g"));
    }
    let mark = watch.next().await.unwrap();
    assert_eq!(mark["type"], "BOOKMARK");
    assert_eq!(
        mark["object"]["metadata"]["annotations"]["k8s.io/initial-events-end"],
        "true"
    );
    for (name, framework) in [("new-f", "f"), ("new-g", "g")] {
        let made = raw(
            &client,
            "POST",
            TASKS,
            &[JSON],
            body(name, framework).to_string(),
        )
        .await;
        assert_eq!(made.0, 201, "{}", made.1);
    }
    assert_eq!(watch.next_summary().await, "ADDED new-g");
    server.stop().await;
}

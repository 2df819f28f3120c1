//! Serving the console and signing in, with the real binary and without a browser.

use serde_json::{Value, json};
use stoa_harness::cluster::{ClusterConfig, TestCluster};
use stoa_harness::mesos::http::{self, RawHttpConnection, RawHttpRequest, RawHttpResponse};
use stoa_harness::{TestResult, connect, host};

pub(crate) const FLAGS: [&str; 2] = ["--console-listen", "127.0.0.1:0"];

/// The headers that present a session.
pub(crate) type SessionHeaders = [(&'static str, String); 2];

/// Returns the address of a server's plain HTTP listener.
pub(crate) async fn console_address(cluster: &TestCluster, server: &str) -> TestResult<String> {
    let request = ::http::Request::post("/apis/stoa.dev/v1/consolelinks").body(Vec::new())?;
    let link = connect::send(&cluster.client(server).await?, request).await?;
    Ok(link.json()["loopbackAddress"].as_str().unwrap().to_owned())
}

pub(crate) async fn sign_in(address: &str, body: &Value) -> TestResult<SessionHeaders> {
    let request = RawHttpRequest::new("POST", "/console/session", body.to_string().into());
    let response = send(address, &request).await?.expect_status(201)?;
    let cookie = response.head.header("set-cookie").unwrap();
    let body: Value = serde_json::from_slice(&response.body)?;
    Ok([
        ("cookie", cookie.split(';').next().unwrap().to_owned()),
        ("stoa-session-key", body["key"].as_str().unwrap().to_owned()),
    ])
}

/// Sends a request with a `Host` that the listener serves.
async fn send(address: &str, request: &RawHttpRequest) -> TestResult<RawHttpResponse> {
    let text = String::from_utf8_lossy(&request.to_bytes()).replacen("stoa\r", "localhost\r", 1);
    let mut connection = RawHttpConnection::open(address).await?;
    connection.send(text.as_bytes()).await?;
    connection.response().await
}

fn get(path: &str, headers: &[(&str, impl AsRef<str>)]) -> RawHttpRequest {
    let request = RawHttpRequest::new("GET", path, Vec::new());
    let add = |request: RawHttpRequest, (name, value): &(&str, _)| {
        request.with_header(name, AsRef::as_ref(value))
    };
    headers.iter().fold(request, add)
}

async fn check_pages(cluster: &TestCluster, address: &str) -> TestResult<()> {
    let (browser, tool) = ([("Accept", "text/html,*/*")], [("Accept", "*/*")]);
    let page = send(address, &get("/console/", &browser)).await?;
    let policy = page.head.header("content-security-policy").unwrap();
    assert!(policy.starts_with("default-src 'none'"), "{policy}");
    assert!(page.expect_status(200)?.text().contains("<script"));
    for path in ["/", "/console"] {
        let moved = send(address, &get(path, &browser)).await?;
        assert_eq!(moved.head.header("location"), Some("/console/"));
    }
    send(address, &get("/", &tool)).await?.expect_status(401)?;
    let by_other_name = http::round_trip(address, &get("/console/", &browser)).await?;
    by_other_name.expect_status(403)?;

    let mesos = cluster.mesos_address("s1")?;
    let moved = send(&mesos, &get("/", &browser)).await?;
    let location = format!("http://{address}/console/");
    assert_eq!(moved.head.header("location"), Some(&*location));
    let index = send(&mesos, &get("/", &tool)).await?.expect_status(200)?;
    assert!(index.text().contains("/api/v1/scheduler"));
    Ok(())
}

#[test]
fn a_link_and_its_session_work_on_every_replica() {
    host::run_test(async || {
        let config = ClusterConfig::new(3, 0)
            .with_stable_leader()
            .with_mesos()
            .server_flags(&FLAGS);
        let mut cluster = TestCluster::start(config).await?;
        let first = console_address(&cluster, "s1").await?;
        check_pages(&cluster, &first).await?;
        let link = cluster.stoa(&["console", "--no-open"]).await?.ok()?;
        let code = link.strip_prefix(&format!("http://{first}/console/#/login?code="));
        let second = console_address(&cluster, "s2").await?;
        let session = sign_in(&second, &json!({"code": code.unwrap().trim()})).await?;

        cluster.kill("s2").await?;
        cluster.restart("s2")?;
        cluster.wait_servers_ready().await?;
        let namespaces = get("/api/v1/namespaces", &session);
        for server in cluster.server_names() {
            let address = console_address(&cluster, &server).await?;
            send(&address, &namespaces).await?.expect_status(200)?;
        }
        let token = cluster.stoa(&["auth", "token", "default"]).await?.ok()?;
        let bearer = [("Authorization", format!("Bearer {}", token.trim()))];
        let with_token = send(&first, &get("/api", &bearer)).await?;
        with_token.expect_status(401)?;

        let listed = cluster.stoa(&["console", "--list"]).await?.ok()?;
        let name = session[1].1.split('.').next().unwrap();
        assert!(listed.contains(name), "{listed}");
        let revoke = ["auth", "revoke", "--session", name];
        cluster.stoa(&revoke).await?.ok()?;
        // A list waits until its replica has applied the deletion.
        let listed = cluster.stoa(&["console", "--list"]).await?.ok()?;
        assert!(!listed.contains(name), "{listed}");
        send(&first, &namespaces).await?.expect_status(401)?;
        cluster.finish();
        Ok(())
    });
}

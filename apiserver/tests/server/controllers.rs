//! A leader whose controllers do not run says so.

use std::time::Duration;

use crate::rig::{TestApiServer, raw, wait_until};

#[tokio::test(flavor = "multi_thread")]
async fn failing_controllers_show_in_readiness_and_metrics() {
    let server = TestApiServer::with_options(tempfile::tempdir().unwrap(), |options| {
        options.limits.controller_timeout = Duration::from_secs(1);
    })
    .await;
    let client = server.admin().await;
    let has = |text: &'static str| {
        move |response: &serde_json::Value| response.as_str().is_some_and(|it| it.contains(text))
    };
    let mut leadership = server.handle.leadership();
    leadership.wait_for(|now| now.local).await.unwrap();
    let monitor = server.handle.monitor_controllers("the allocator");
    wait_until(&client, "/readyz", has("the allocator: still starting")).await;
    wait_until(&client, "/metrics", has("stoa_controllers_running 0")).await;
    assert_eq!(raw(&client, "GET", "/livez", &[], "").await.0, 200);

    monitor.record_step();
    wait_until(&client, "/metrics", has("stoa_controllers_running 1")).await;
    assert_eq!(raw(&client, "GET", "/readyz", &[], "").await.0, 200);

    monitor.record_failure("a panic".to_owned());
    wait_until(&client, "/readyz", has("the allocator: a panic")).await;
    server.stop().await;
}

//! The subresources `why` and `whatif`, on a follower: what they return, and that they read with the
//! caller's permissions.

use std::time::Duration;

use kube::{Client, ResourceExt};
use serde_json::{Value, json};
use stoa_harness::connect::{self, RawResponse};
use stoa_harness::{ClusterConfig, TestCluster, TestResult, error, host, objects, wait};
use stoa_manifests::lifecycle::TaskState::Running;

const TIMEOUT: Duration = Duration::from_secs(60);

const TASKS: &str = "/apis/stoa.dev/v1/namespaces/default/tasks";
const POOL: &str = "/apis/stoa.dev/v1/resourcepools/b";

/// The user `ann` may get the task `b-1`, pools and namespaces, and list agents.
const MANIFESTS: &str = "
{apiVersion: rbac.authorization.k8s.io/v1, kind: ClusterRole, metadata: {name: ann}, rules: [
  {apiGroups: [stoa.dev], resources: [tasks], resourceNames: [b-1], verbs: [get]},
  {apiGroups: [stoa.dev, ''], resources: [resourcepools, namespaces], verbs: [get]},
  {apiGroups: [stoa.dev], resources: [agents], verbs: [list]}]}
---
{apiVersion: rbac.authorization.k8s.io/v1, kind: ClusterRoleBinding, metadata: {name: ann},
 roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: ann},
 subjects: [{apiGroup: rbac.authorization.k8s.io, kind: User, name: ann}]}
---
{apiVersion: stoa.dev/v1, kind: ResourcePool, metadata: {name: b}, spec: {fairSharePreemption: true}}
---
{apiVersion: stoa.dev/v1, kind: Framework, metadata: {name: b}, spec: {pool: b}}
";

#[test]
fn a_follower_explains_objects_and_previews_weights() {
    host::run_test(async || {
        let config = ClusterConfig::new(3, 1)
            .with_stable_leader()
            .resources("cpus=4;mem=8Gi");
        let cluster = TestCluster::start(config).await?;
        let leader = cluster.leader().await?;
        let mut servers = cluster.server_names().into_iter();
        let follower = servers.find(|name| *name != leader).unwrap();
        let client = cluster.client(&follower).await?;
        let apply = cluster.stoa_with_stdin(&["apply", "-f", "-"], MANIFESTS);
        apply.await?.ok()?;
        objects::create_tenant(&client, "a", 3.0).await?;
        // Pool a runs three tasks and pool b one, as their weights say. Three more of b wait.
        for (pool, numbers) in [("a", 0..3), ("b", 0..4)] {
            for name in numbers.map(|number| format!("{pool}-{number}")) {
                objects::create(&client, &objects::task(&name, pool, "exec sleep 600", "1"))
                    .await?;
            }
        }
        for name in ["a-0", "a-1", "a-2", "b-0"] {
            objects::wait_for_state(&client, name, Running, TIMEOUT).await?;
        }
        check_why(&cluster, &client).await?;
        check_permissions(&client).await?;
        check_bad_requests(&client).await?;
        check_what_if(&cluster, &client).await?;
        cluster.finish();
        Ok(())
    });
}

async fn check_why(cluster: &TestCluster, client: &Client) -> TestResult<()> {
    let why = wait::until("the scheduler's explanation", TIMEOUT, async || {
        let why = connect::get_json(client, &format!("{TASKS}/b-1/why")).await?;
        let lines = why["lines"].as_array().into_iter().flatten();
        let lines = lines.map(|line| format!("  {}\n", line.as_str().unwrap()));
        let summary = why["summary"].as_str().unwrap();
        let text = format!("{summary}\n{}", lines.collect::<String>());
        let printed = cluster.stoa(&["why", "task/b-1"]).await?.ok()?;
        error::ensure(text.contains("(a1)") && text == printed, || {
            format!("{text}\n{printed}")
        })?;
        Ok(why)
    });
    let why = why.await?;
    assert_eq!(why["kind"], "Why");
    assert_eq!(
        column(&why["references"], "text"),
        ["a1", "framework b", "pool b"]
    );
    assert_eq!(
        column(&why["references"], "resource"),
        ["agents", "frameworks", "resourcepools"]
    );
    let problems = connect::get_json(client, "/apis/stoa.dev/v1/problems").await?;
    assert!(
        column(&problems["items"], "reason").contains(&"Unschedulable"),
        "{problems}"
    );
    let node = connect::get_json(client, "/api/v1/nodes/a1/why").await?;
    assert_eq!(node["summary"], "agent/a1 is Ready");
    Ok(())
}

async fn check_permissions(client: &Client) -> TestResult<()> {
    let get = async |path: &str| -> TestResult<RawResponse> {
        let request = http::Request::get(path).header("Impersonate-User", "ann");
        connect::send(client, request.body(Vec::new())?).await
    };
    // The queue position needs the framework and the other tasks, which she may not read.
    let why = get(&format!("{TASKS}/b-1/why")).await?.text();
    assert!(
        why.contains("task/b-1 is pending") && !why.contains("in the queue of"),
        "{why}"
    );
    let namespace = get("/api/v1/namespaces/default/why").await?.json();
    assert_eq!(namespace["summary"], "namespace/default is Active");
    assert_eq!(get(&format!("{TASKS}/b-2/why")).await?.status, 403);
    // Three tasks wait, but she may list none.
    let problems = get("/apis/stoa.dev/v1/problems").await?.json();
    assert_eq!(problems["items"], json!([]));
    assert!(
        problems["unchecked"].to_string().contains("tasks"),
        "{problems}"
    );
    assert_eq!(
        get("/apis/stoa.dev/v1/problems?namespace=default")
            .await?
            .status,
        403
    );
    assert_eq!(get(&format!("{TASKS}/b-0/sockets")).await?.status, 403);
    let preview = get(&format!("{POOL}/whatif?weight=2")).await?;
    let text = preview.text();
    assert_eq!(preview.status, 403);
    assert!(
        text.contains("list resourcepools, frameworks, tasks") && !text.contains("agents"),
        "{text}"
    );
    Ok(())
}

async fn check_bad_requests(client: &Client) -> TestResult<()> {
    for (method, path, code) in [
        ("GET", format!("{TASKS}/none/why"), 404),
        ("GET", format!("{TASKS}/b-1%3Fx/why"), 404),
        ("GET", format!("{TASKS}/b-1/why?limit=1"), 400),
        ("GET", format!("{TASKS}/b-1/why?watch=true"), 405),
        ("DELETE", format!("{TASKS}/b-1/why"), 405),
        ("GET", format!("{TASKS}/b-1/whatif?weight=2"), 404),
        ("GET", format!("{POOL}-none/whatif?weight=2"), 404),
        ("GET", "/apis/stoa.dev/v1/problems?limit=1".to_owned(), 400),
        (
            "GET",
            "/apis/stoa.dev/v1/problems?resource=events".to_owned(),
            400,
        ),
        ("GET", "/apis/stoa.dev/v1/queue?timeline=1".to_owned(), 400),
        ("GET", format!("{POOL}/whatif"), 400),
        ("GET", format!("{POOL}/whatif?weight=NaN"), 400),
        ("GET", format!("{POOL}/whatif?weight=2&priority=1"), 400),
    ] {
        let response = connect::send_body(client, method, &path, "application/json", "").await?;
        assert_eq!(response.status, code, "{path}: {}", response.text());
    }
    Ok(())
}

/// The preview changes nothing, agrees with `stoa simulate`, and comes true.
async fn check_what_if(cluster: &TestCluster, client: &Client) -> TestResult<()> {
    let expected = json!({
        "name": "b",
        "before": {"weight": 1.0, "share": 0.25, "fairShare": 0.25, "entitlement": 0.25},
        "after": {"weight": 9.0, "share": 0.75, "fairShare": 0.75, "entitlement": 0.75},
    });
    // Entitlements follow the pools' statuses, which are written later than those of the tasks.
    let preview = wait::until("the preview", TIMEOUT, async || {
        let preview = connect::get_json(client, &format!("{POOL}/whatif?weight=9")).await?;
        let is_expected = preview["pools"].as_array().unwrap().contains(&expected);
        error::ensure(is_expected, || preview.to_string())?;
        Ok(preview)
    });
    let preview = preview.await?;
    assert_eq!(column(&preview["started"]["tasks"], "name"), ["b-1", "b-2"]);
    assert_eq!(
        connect::get_json(client, POOL).await?["spec"]["weight"].as_f64(),
        Some(1.0)
    );

    let export = ["get", "agents,pools,frameworks,tasks", "-A", "-o", "yaml"];
    let export = cluster.stoa(&export).await?.ok()?;
    let offline = cluster.stoa_with_stdin(&["simulate", "-", "--weight", "b=9"], &export);
    let offline = offline.await?.ok()?;
    assert!(
        offline.contains("2 tasks would start\n  default/b-1 of pool b on a1"),
        "{offline}"
    );

    let patch = json!({"spec": {"weight": 9}}).to_string();
    connect::send_body(client, "PATCH", POOL, "application/merge-patch+json", patch).await?;
    objects::wait_for_state(client, "b-2", Running, TIMEOUT).await?;
    let mut tasks = objects::list_tasks(client).await?;
    tasks.retain(|task| {
        task.status
            .as_ref()
            .is_some_and(|status| status.eviction.is_some())
    });
    let evicted: Vec<_> = tasks.iter().map(ResourceExt::name_any).collect();
    assert_eq!(column(&preview["preempted"]["tasks"], "name"), evicted);
    Ok(())
}

fn column<'a>(rows: &'a Value, field: &str) -> Vec<&'a str> {
    let rows = rows.as_array().into_iter().flatten();
    rows.filter_map(|row| row[field].as_str()).collect()
}

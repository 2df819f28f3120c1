//! Every replica records the usage history, keeps it when it is killed, and discards it if damaged.

use std::time::Duration;

use kube::Client;
use kube::api::{Api, DeleteParams, PostParams};
use serde_json::json;
use stoa_harness::{
    ClusterConfig, TestCluster, TestResult, command, connect, error, host, objects, wait,
};
use stoa_manifests::kinds::RestartPolicy;
use stoa_usage_history::{UsageHistory, UsageSample};

const TIMEOUT: Duration = Duration::from_secs(90);

const TEAM_TASKS: &str = "namespaces/team/usage/tasks";
const TEAM_USERS: &str = "namespaces/team/usage/users";

#[test]
fn usage_is_recorded_by_every_replica() {
    host::run_test(async || {
        let plan = ClusterConfig::new(3, 1).resources("cpus=4;mem=4Gi");
        let mut cluster = TestCluster::start(plan).await?;
        let leader = cluster.leader().await?;
        start_tasks(&cluster.client(&leader).await?).await?;
        for client in cluster.clients().await? {
            let short = wait_for(&client, TEAM_TASKS, |sum| sum.active_seconds > 0.0).await?;
            assert!((short.totals.cpu_allocated - 2.0 * short.active_seconds).abs() < 0.1);
            wait_for(&client, TEAM_USERS, |sum| sum.measured_seconds > 0.0).await?;
            for route in ["usage/agents?name=a1", "usage/pools?name=steady"] {
                wait_for(&client, route, |sum| sum.measured_seconds > 0.0).await?;
            }
        }
        check_cli(&cluster).await?;

        let client = cluster.client(&leader).await?;
        let before = wait_for(&client, "usage/pools?name=steady", |_| true).await?;
        cluster.kill(&leader).await?;
        cluster.restart(&leader)?;
        let after = wait_for(&client, "usage/pools?name=steady", |_| true).await?;
        assert!(after.totals.cpu_allocated >= before.totals.cpu_allocated);
        assert_eq!(history(&client, "usage/pools").await?.warnings, [""; 0]);

        cluster.wait_servers_ready().await?;
        check_recreated_namespace(&client).await?;

        cluster.kill(&leader).await?;
        std::fs::write(cluster.data_dir(&leader).join("usage/db-0/db"), "damaged")?;
        cluster.restart(&leader)?;
        cluster.wait_servers_ready().await?;
        let warnings = history(&client, "usage/pools").await?.warnings;
        assert!(warnings[0].contains("damaged"), "{warnings:?}");
        cluster.finish();
        Ok(())
    });
}

#[test]
fn a_killed_or_damaged_history_is_whole_or_empty() {
    host::run_test(async || {
        let args = [
            "usage",
            "campaign",
            "--kills=6",
            "--damage-one-in=2",
            "--run-ms=200",
        ];
        let directory = tempfile::tempdir()?;
        command::run(&host::e2e_binary()?, &args, &[], directory.path(), "")
            .await?
            .ok()?;
        Ok(())
    });
}

/// Starts a task that stays, and in the namespace `team` one whose runs are far shorter than an interval.
async fn start_tasks(client: &Client) -> TestResult<()> {
    objects::create_tenant(client, "steady", 1.0).await?;
    objects::create(
        client,
        &objects::task("web", "steady", "exec sleep 600", "1"),
    )
    .await?;
    create_namespace(client).await?;
    objects::create_pool(client, "brief", 1.0).await?;
    let (framework, options) = (objects::framework("brief", "brief"), PostParams::default());
    Api::namespaced(client.clone(), "team")
        .create(&options, &framework)
        .await?;
    let mut task = objects::task("short", "brief", "sleep 0.2", "2");
    task.spec.restart_policy = RestartPolicy::Always;
    Api::namespaced(client.clone(), "team")
        .create(&options, &task)
        .await?;
    Ok(())
}

async fn create_namespace(client: &Client) -> TestResult<()> {
    let body = json!({"metadata": {"name": "team"}}).to_string();
    let response = connect::send_body(
        client,
        "POST",
        "/api/v1/namespaces",
        "application/json",
        body,
    )
    .await?;
    error::ensure(response.status == 201, || response.text())
}

async fn check_cli(cluster: &TestCluster) -> TestResult<()> {
    let top = async |args: &str| {
        let args: Vec<_> = ["top"].into_iter().chain(args.split(' ')).collect();
        cluster.stoa(&args).await
    };
    let bill = top("pools --since 30d -o csv").await?.ok()?;
    let pools: Vec<_> = bill
        .split_terminator("\r\n")
        .map(|row| row.split(',').next().unwrap())
        .collect();
    assert_eq!(pools, ["pool", "brief", "steady"]);
    let bill = top("users --since 30d -o csv").await?.ok()?;
    let users = bill
        .lines()
        .map(|row| Vec::from_iter(row.split(',').take(2)));
    let expected = [
        ["namespace", "user"],
        ["default", "admin"],
        ["team", "admin"],
    ];
    assert_eq!(Vec::from_iter(users), expected);
    let chart = top("tasks web --since 2h").await?.ok()?;
    assert!(chart.contains("1000m ┤") && chart.contains('┄'), "{chart}");
    let table = top("tasks -A --since 5m").await?.ok()?;
    assert!(
        table.contains("short") && table.contains("2000m"),
        "{table}"
    );
    let agents: UsageHistory =
        serde_json::from_str(&top("agents --since 1m -o json").await?.ok()?)?;
    assert_eq!((agents.step, &*agents.series[0].name), (10, "a1"));
    let failure = top("tasks --since soon").await?.expect_failure()?;
    assert!(failure.contains("is not a time"), "{failure}");
    Ok(())
}

/// The new owner of a name sees nothing of the old one's past, and an administrator still does.
async fn check_recreated_namespace(client: &Client) -> TestResult<()> {
    let namespaces = Api::<k8s_openapi::api::core::v1::Namespace>::all(client.clone());
    wait::until("the namespace to be gone", TIMEOUT, async || {
        let deleted = namespaces.delete("team", &DeleteParams::default()).await;
        error::ensure(namespaces.get_opt("team").await?.is_none(), || {
            format!("{deleted:?}")
        })
    })
    .await?;
    create_namespace(client).await?;
    assert_eq!(history(client, TEAM_TASKS).await?.series, []);
    assert_eq!(history(client, TEAM_USERS).await?.series, []);
    let all = history(client, "usage/tasks").await?.series;
    assert!(all.iter().any(|one| one.name == "short"), "{all:?}");
    Ok(())
}

async fn history(client: &Client, route: &str) -> TestResult<UsageHistory> {
    let text = connect::get_text(client, &format!("/apis/stoa.dev/v1/{route}")).await?;
    Ok(serde_json::from_str(&text)?)
}

/// Waits until the first series has such a sum, and returns that.
async fn wait_for(
    client: &Client,
    route: &str,
    is_met: fn(&UsageSample) -> bool,
) -> TestResult<UsageSample> {
    wait::until(route, TIMEOUT, async || {
        let sum = history(client, route)
            .await?
            .series
            .first()
            .map(|one| one.sum);
        sum.filter(is_met)
            .ok_or_else(|| stoa_harness::TestError::new(format!("{sum:?}")))
    })
    .await
}

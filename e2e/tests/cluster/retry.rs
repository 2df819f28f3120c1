//! A failed task is retried according to its restart policy, and its attempts are distinguishable.

use std::time::Duration;

use stoa_harness::{ClusterConfig, TestCluster, TestResult, host, objects};
use stoa_manifests::duration::Span;
use stoa_manifests::kinds::{RestartPolicy, Retry};
use stoa_manifests::lifecycle::TaskState::{Failed, Finished};

const TIMEOUT: Duration = Duration::from_secs(60);

/// One search finds the last attempt of a task in the logs of the server and of the agent.
fn check_logs(cluster: &TestCluster, uid: &str) -> TestResult<()> {
    let fields = format!("task=default/third-time uid={uid} attempt=2");
    for (process, message) in [
        ("s1", "task bound"),
        ("a1", "writing the checkpoint"),
        ("a1", "starting the supervisor"),
        ("a1", "Ended"),
    ] {
        let log = std::fs::read_to_string(cluster.root().join(format!("logs/{process}.log")))?;
        let mut lines = log.lines().filter(|line| line.contains(&fields));
        assert!(
            lines.any(|line| line.contains(message)),
            "{process}: {message}"
        );
    }
    Ok(())
}

#[test]
fn failing_task_is_retried_up_to_its_limit() {
    host::run_test(async || {
        let config = ClusterConfig::new(1, 1)
            .resources("cpus=4;mem=4Gi")
            .server_flags(&["--log-level=info,stoa_controllers=debug"])
            .agent_flags(&["--log-level=info,stoa_agent=debug"]);
        let cluster = TestCluster::start(config).await?;
        let client = cluster.client("s1").await?;
        objects::create_tenant(&client, "stubborn", 1.0).await?;
        let file = cluster.root().join("ran.txt");
        let script = |wanted: u32| {
            format!(
                "echo $STOA_TASK $STOA_ATTEMPT >> {}; test $STOA_ATTEMPT = {wanted}",
                file.display()
            )
        };
        let retry = Retry {
            max_attempts: Some(3),
            backoff: Some(Span::from_ms(100)),
            max_backoff: Some(Span::from_ms(200)),
        };
        for (name, wanted) in [("third-time", 2), ("never", 9)] {
            let mut task = objects::task(name, "stubborn", &script(wanted), "0.1");
            task.spec.restart_policy = RestartPolicy::OnFailure;
            task.spec.retry = Some(retry.clone());
            objects::create(&client, &task).await?;
        }
        let mut once = objects::task("once", "stubborn", &script(9), "0.1");
        once.spec.restart_policy = RestartPolicy::Never;
        objects::create(&client, &once).await?;

        let third = objects::wait_for_state(&client, "third-time", Finished, TIMEOUT).await?;
        assert_eq!(third.status.unwrap_or_default().attempt, 2);
        check_logs(&cluster, &third.metadata.uid.unwrap_or_default())?;
        // `stoa wait` waits for the last attempt, not for one that will be retried.
        let lines = || std::fs::read_to_string(&file).unwrap_or_default();
        let all_ran = stoa_harness::wait::until("three runs of `never`", TIMEOUT, async || {
            let runs = lines()
                .lines()
                .filter(|line| line.starts_with("never "))
                .count();
            stoa_harness::error::ensure(runs >= 3, lines)
        });
        all_ran.await?;
        let never = objects::wait_for_state(&client, "never", Failed, TIMEOUT).await?;
        let status = never.status.unwrap_or_default();
        assert_eq!((status.attempt, status.exit_code), (2, Some(1)));
        objects::wait_for_state(&client, "once", Failed, TIMEOUT).await?;

        let mut ran: Vec<_> = lines().lines().map(str::to_owned).collect();
        ran.sort();
        let expected = [
            "never 0",
            "never 1",
            "never 2",
            "once 0",
            "third-time 0",
            "third-time 1",
            "third-time 2",
        ];
        assert_eq!(ran, expected);
        cluster.finish();
        Ok(())
    });
}

#[test]
fn retry_example_eventually_succeeds() {
    host::run_test(async || {
        let cluster =
            TestCluster::start(ClusterConfig::new(1, 1).resources("cpus=4;mem=4Gi")).await?;
        let example = host::repository_root().join("manifests/examples/retry.yaml");
        let example = example.display().to_string();
        cluster
            .stoa(&["apply", "-f", &example, "--wait", "--timeout", "60s"])
            .await?
            .ok()?;
        let tasks = objects::list_tasks(&cluster.client("s1").await?).await?;
        assert!(!tasks.is_empty());
        for task in &tasks {
            assert_eq!(objects::state(task), Finished, "{:?}", task.status);
        }
        cluster.finish();
        Ok(())
    });
}

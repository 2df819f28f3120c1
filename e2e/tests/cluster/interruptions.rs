//! Crosses every way to stop a run with every way to launch it, and with every reaction of its
//! program. No interrupted run may count as a success, and one that had ended keeps its result.

mod case;
mod checks;
mod launch;
mod stop;

use std::time::Duration;

use stoa_harness::{ClusterConfig, TestCluster, TestResult, host};

use self::case::InterruptionCase;
use self::stop::StopMethod;

const TIMEOUT: Duration = Duration::from_secs(120);

const TASKS: &str = "/apis/stoa.dev/v1/namespaces/default/tasks";

#[test]
fn no_stopped_run_counts_as_a_success() {
    host::run_test(async || {
        for stop in StopMethod::all() {
            let result = Box::pin(run_cases(stop)).await;
            result.map_err(|error| error.context(&format!("{stop:?}")))?;
        }
        Ok(())
    });
}

#[test]
#[ignore = "system tier: needs root"]
fn an_oom_kill_fails_a_run_that_does_not_expect_it() {
    host::run_test(async || {
        Box::pin(run_cases(StopMethod::OomKill)).await?;
        Box::pin(run_cases(StopMethod::ExpectedOomKill)).await
    });
}

async fn run_cases(stop: StopMethod) -> TestResult<()> {
    let config = ClusterConfig::new(1, 1)
        .with_mesos()
        .resources("cpus=16;mem=16Gi;disk=1Gi");
    let mut cluster = TestCluster::start(config.agent_flags(&["--kill-tasks-on-exit"])).await?;
    let cases = InterruptionCase::all(stop, cluster.root());

    let mut clients = launch::all(&cluster, &cases).await?;
    stop.apply(&mut cluster, &cases).await?;
    checks::all(&cluster, &cases, &mut clients).await?;
    cluster.finish();
    Ok(())
}

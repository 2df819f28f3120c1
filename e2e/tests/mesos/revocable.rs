//! CPUs that a Pod requests and leaves idle go to a Job and to a framework that have opted in.

use std::time::Duration;

use libtest_mimic::Trial;
use serde_json::json;
use stoa_harness::mesos::scheduler::{self, TestScheduler};
use stoa_harness::prerequisite::Prerequisite;
use stoa_harness::{ClusterConfig, TestCluster, error, host, wait};
use stoa_mesos_types::wire::MesosWireFormat::Protobuf;

const TIMEOUT: Duration = Duration::from_secs(90);

/// Idle priority needs cgroups, and so root.
pub(crate) fn trial() -> Trial {
    Prerequisite::nemesis().trial(
        "revocable::idle_cpus_are_offered_to_those_that_opt_in",
        |_| run(),
    )
}

fn run() {
    host::run_test(async || {
        let config = ClusterConfig::new(1, 1)
            .with_mesos()
            .resources("cpus=2;mem=2Gi");
        let cluster = TestCluster::start(
            config.agent_flags(&["--oversubscribe", "--oversubscribe-window=2s"]),
        )
        .await?;
        let prints = async |line: &str, wanted: &str| {
            wait::until(wanted, TIMEOUT, async || {
                let text = cluster
                    .stoa(&line.split(' ').collect::<Vec<_>>())
                    .await?
                    .ok()?;
                error::ensure(text.contains(wanted), || text.clone())
            })
            .await
        };
        let example = host::repository_root().join("manifests/examples/capacity/idle-cpus.yaml");
        let manifests = std::fs::read_to_string(example)?.replace("1000000000", "1000");
        cluster
            .stoa_with_stdin(&["apply", "-f", "-"], &manifests)
            .await?
            .ok()?;
        prints("get job/batch", "1/1").await?;
        prints("get pod/service", "Running").await?;

        let address = cluster.mesos_address("s1")?;
        let mut plain =
            TestScheduler::start(&address, Protobuf, scheduler::framework_info("plain", 0.0))
                .await?;
        let mut info = scheduler::framework_info("eager", 0.0);
        info["capabilities"] = json!([{"type": "REVOCABLE_RESOURCES"}]);
        let mut eager = TestScheduler::start(&address, Protobuf, info).await?;
        let is_revocable = |offer: &serde_json::Value| {
            let mut all = offer["resources"].as_array().into_iter().flatten();
            all.any(|one| one["name"] == "cpus" && one["revocable"].is_object())
        };
        let unwanted = plain.offer_within(Duration::from_secs(1)).await?;
        assert!(!unwanted.as_ref().is_some_and(is_revocable), "{unwanted:?}");
        plain.tear_down().await?;
        let offer = eager.offer_where(is_revocable).await?;
        let mut task = scheduler::command_task("t", &offer, "exec sleep 600");
        task["resources"][0]["revocable"] = json!({});
        eager.launch(&offer, &[task]).await?;
        eager.wait_for_state("t", "TASK_RUNNING").await?;
        prints("why agent/a1", "revocable tasks have cpus 0.1 of that").await?;
        cluster.finish();
        Ok(())
    });
}

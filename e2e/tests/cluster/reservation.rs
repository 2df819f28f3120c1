//! A reservation keeps its resources free for its pool while other tasks are pending, and `stoa
//! why` explains this.

use std::time::Duration;

use kube::{Api, ResourceExt};
use stoa_harness::{ClusterConfig, TestCluster, TestError, error, host, objects, wait};
use stoa_manifests::explain::Cause;
use stoa_manifests::kinds::{Agent, Reservation};
use stoa_manifests::lifecycle::TaskState::Running;

const TIMEOUT: Duration = Duration::from_secs(60);

#[test]
fn a_reservation_keeps_its_resources_for_its_pool() {
    host::run_test(async || {
        let mut cluster =
            TestCluster::start(ClusterConfig::new(1, 0).resources("cpus=4;mem=8Gi")).await?;
        // An attribute that only administrators may set costs the agent none of its others.
        cluster.add_agent("a1", &["--attribute=rack=r1", "--attribute=k8s.io/a=b"])?;
        cluster.add_agent("a2", &["--attribute", "rack=r2"])?;
        cluster.wait_agents_ready().await?;
        let client = cluster.client("s1").await?;
        let agent = Api::<Agent>::all(client.clone()).get("a1").await?;
        assert_eq!(agent.status.unwrap().ignored_attributes, ["k8s.io/a"]);
        objects::create_tenant(&client, "kept", 1.0).await?;
        objects::create_tenant(&client, "others", 1.0).await?;

        let mut wanted = objects::reservation("held", "kept", 1, "cpus=3;mem=2Gi");
        wanted
            .spec
            .agent_selector
            .match_attributes
            .insert("rack".into(), "r1".into());
        objects::create(&client, &wanted).await?;
        let reservations: Api<Reservation> = Api::namespaced(client.clone(), objects::NAMESPACE);
        let bound = wait::until("the reservation to be bound", TIMEOUT, async || {
            let status = reservations.get("held").await?.status.unwrap_or_default();
            error::ensure(status.phase.as_deref() == Some("Bound"), || {
                format!("{status:?}")
            })?;
            Ok(status.agents)
        });
        assert_eq!(bound.await?, ["a1"]);

        // Of eight CPUs, three are reserved: five of the eight tasks run, and the others report why
        // they are pending.
        for number in 0..8 {
            let task = objects::task(&format!("other-{number}"), "others", "sleep 600", "1");
            objects::create(&client, &task).await?;
        }
        let waiting = wait::until(
            "three tasks to wait for the reservation",
            TIMEOUT,
            async || {
                let tasks = objects::list_tasks(&client).await?;
                let running = objects::count(&tasks, "others", Running);
                let blocked: Vec<_> = tasks.iter().filter(|t| mentions_reservation(t)).collect();
                error::ensure(running == 5 && blocked.len() == 3, || {
                    let states: Vec<_> = tasks.iter().map(|t| &t.status).collect();
                    format!("{running} run, {} are blocked: {states:?}", blocked.len())
                })?;
                blocked
                    .first()
                    .map(|t| t.name_any())
                    .ok_or_else(|| TestError::new("none waits"))
            },
        );
        let waiting = waiting.await?;
        let why = cluster
            .stoa(&["why", &format!("task/{waiting}")])
            .await?
            .ok()?;
        assert!(why.contains("held") && why.contains("kept"), "{why}");

        // A task of the reservation's pool is placed immediately, on the reserved resources.
        for number in 0..3 {
            let task = objects::task(&format!("kept-{number}"), "kept", "sleep 600", "1");
            objects::create(&client, &task).await?;
        }
        for number in 0..3 {
            let name = format!("kept-{number}");
            let task = objects::wait_for_state(&client, &name, Running, TIMEOUT).await?;
            assert_eq!(task.spec.agent.as_deref(), Some("a1"));
            let from = task.spec.reservation.unwrap_or_default();
            assert!(from.ends_with("held"), "reservation {from:?}");
        }
        let tasks = objects::list_tasks(&client).await?;
        assert_eq!(objects::count(&tasks, "others", Running), 5);
        cluster.finish();
        Ok(())
    });
}

fn mentions_reservation(task: &stoa_manifests::kinds::Task) -> bool {
    let waiting = task
        .status
        .as_ref()
        .and_then(|status| status.waiting.as_ref());
    waiting.is_some_and(|explanation| {
        let reserved = explanation
            .refusals
            .iter()
            .filter(|r| r.cause.category() == Cause::Reserved);
        reserved
            .into_iter()
            .any(|refused| refused.detail.contains("held"))
    })
}

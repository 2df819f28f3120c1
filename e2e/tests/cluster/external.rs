//! Frameworks with an external scheduler, tested through the API. `tests/compat` has one in Python.

use std::time::Duration;

use kube::api::ListParams;
use kube::{Api, Client, ResourceExt};
use serde_json::{Value, json};
use stoa_harness::{
    ClusterConfig, TestCluster, TestError, TestResult, connect, error, host, objects, wait,
};
use stoa_manifests::kinds::{Demand, Offer, OfferPhase};
use stoa_manifests::lifecycle::TaskState::Running;

const TIMEOUT: Duration = Duration::from_secs(60);

#[test]
fn only_one_concurrent_accept_of_an_offer_succeeds() {
    host::run_test(async || {
        let cluster = TestCluster::start(
            ClusterConfig::new(3, 1)
                .with_stable_leader()
                .resources("cpus=2;mem=4Gi"),
        )
        .await?;
        let clients = cluster.clients().await?;
        objects::create_pool(&clients[0], "racers", 1.0).await?;
        objects::create(
            &clients[0],
            &objects::external_framework("racers", "racers"),
        )
        .await?;
        let offer = open_offer(&clients[0]).await?.name_any();

        // Accept concurrently through different replicas, each with a task that uses the whole
        // offer.
        let (left, right) = tokio::join!(
            accept(&clients[1], &offer, "left", "2"),
            accept(&clients[2], &offer, "right", "2"),
        );
        let mut codes = [left?.0, right?.0];
        codes.sort_unstable();
        // The loser finds the offer already accepted, or already deleted.
        assert!(matches!(codes, [200, 404 | 409]), "{codes:?}");
        let tasks = objects::list_tasks(&clients[0]).await?;
        assert_eq!(tasks.len(), 1, "{tasks:?}");
        objects::wait_for_state(&clients[0], &tasks[0].name_any(), Running, TIMEOUT).await?;

        // Accepting more than was offered, or an unknown offer, is rejected and changes nothing.
        let (code, response) = accept(&clients[1], "offer-that-never-was", "ghost", "1").await?;
        assert_eq!(code, 404, "{response}");
        cluster.finish();
        Ok(())
    });
}

#[test]
fn concurrent_accepts_through_different_servers_keep_an_anti_affinity() {
    host::run_test(async || {
        let config = ClusterConfig::new(3, 2).with_stable_leader();
        let cluster = TestCluster::start(config.resources("cpus=2;mem=4Gi")).await?;
        let clients = cluster.clients().await?;
        cluster
            .stoa(&["label", "agents", "a1", "a2", "rack=r1"])
            .await?
            .ok()?;
        objects::create_pool(&clients[0], "racers", 1.0).await?;
        objects::create(
            &clients[0],
            &objects::external_framework("racers", "racers"),
        )
        .await?;
        let api: Api<Offer> = Api::namespaced(clients[0].clone(), objects::NAMESPACE);
        let offers: [Offer; 2] = wait::until("an offer of each agent", TIMEOUT, async || {
            let list = api.list(&ListParams::default()).await?.items;
            list.try_into()
                .map_err(|list| TestError::new(format!("{list:?}")))
        })
        .await?;

        let labels = json!({"app": "db"});
        let term = json!({"topologyKey": "rack", "labelSelector": {"matchLabels": labels}});
        let rule = json!({"requiredDuringSchedulingIgnoredDuringExecution": [term]});
        let launch = async |at: usize| {
            let mut task = sleeping_task(&format!("db-{at}"), "1");
            task["metadata"]["labels"] = labels.clone();
            task["spec"]["affinity"] = json!({"podAntiAffinity": rule});
            send_accept(
                &clients[at + 1],
                &offers[at].name_any(),
                json!({"tasks": [task]}),
            )
            .await
        };
        let (left, right) = tokio::join!(launch(0), launch(1));
        let mut responses = [left?, right?];
        responses.sort_by_key(|(code, _)| *code);
        let [(code, _), (_, refusal)] = &responses;
        assert_eq!(*code, 200, "{responses:?}");
        assert_eq!(
            refusal["details"]["causes"][0]["reason"], "AffinityViolated",
            "{refusal}"
        );
        assert_eq!(objects::list_tasks(&clients[0]).await?.len(), 1);
        cluster.finish();
        Ok(())
    });
}

#[test]
fn accepting_more_than_offered_is_rejected() {
    host::run_test(async || {
        let cluster =
            TestCluster::start(ClusterConfig::new(1, 1).resources("cpus=2;mem=4Gi")).await?;
        let client = cluster.client("s1").await?;
        objects::create_pool(&client, "racers", 1.0).await?;
        objects::create(&client, &objects::external_framework("racers", "racers")).await?;
        let offer = open_offer(&client).await?.name_any();
        let (code, response) = accept(&client, &offer, "greedy", "3").await?;
        assert!((400..500).contains(&code), "{code} {response}");
        assert!(
            response["message"]
                .as_str()
                .unwrap_or_default()
                .contains("cpus"),
            "{response}"
        );
        assert!(objects::list_tasks(&client).await?.is_empty());
        let (code, response) = accept(&client, &offer, "fits", "2").await?;
        assert_eq!(code, 200, "{response}");
        objects::wait_for_state(&client, "fits", Running, TIMEOUT).await?;
        cluster.finish();
        Ok(())
    });
}

#[test]
fn only_one_framework_can_accept_a_shared_offer() {
    host::run_test(async || {
        let cluster =
            TestCluster::start(ClusterConfig::new(1, 1).resources("cpus=2;mem=4Gi")).await?;
        let client = cluster.client("s1").await?;
        cluster.stoa(&["cordon", "a1"]).await?.ok()?;
        objects::create_pool(&client, "racers", 1.0).await?;
        for name in ["first", "second"] {
            let mut framework = objects::external_framework(name, "racers");
            framework.spec.demand = Some(Demand {
                shared: true,
                ..Demand::default()
            });
            objects::create(&client, &framework).await?;
        }
        cluster.stoa(&["uncordon", "a1"]).await?.ok()?;
        // The shares are equal, so the offer can be made to either framework.
        let open = open_offer(&client).await?;
        let (offer, owner) = (open.name_any(), open.spec.framework.as_str());
        let sharer = if owner == "first" { "second" } else { "first" };
        assert_eq!(open.spec.shared_with, [sharer]);

        let (code, response) = accept_as(&client, &offer, Some("stranger"), "forged", "2").await?;
        assert_eq!(code, 422, "{response}");
        assert!(
            response.to_string().contains("not shared with"),
            "{response}"
        );
        let (code, response) = accept_as(&client, &offer, Some(sharer), "won", "2").await?;
        assert_eq!(code, 200, "{response}");
        assert_eq!(response["status"]["acceptedBy"], sharer);
        let (code, response) = accept_as(&client, &offer, Some(owner), "late", "2").await?;
        assert!(matches!(code, 404 | 409), "{code} {response}");

        let task = objects::wait_for_state(&client, "won", Running, TIMEOUT).await?;
        assert_eq!(task.spec.framework, sharer);
        assert_eq!(objects::list_tasks(&client).await?.len(), 1);
        cluster.finish();
        Ok(())
    });
}

async fn open_offer(client: &Client) -> TestResult<Offer> {
    let offers: Api<Offer> = Api::namespaced(client.clone(), objects::NAMESPACE);
    wait::until("an open offer", TIMEOUT, async || {
        let list = offers.list(&ListParams::default()).await?.items;
        let phase = |o: &Offer| o.status.clone().unwrap_or_default().phase;
        let offer = list.iter().find(|o| phase(o) == OfferPhase::Open);
        let offer = offer.ok_or_else(|| TestError::new(format!("{} offers", list.len())))?;
        error::ensure(!offer.spec.resources.is_empty(), || {
            "an empty offer".to_owned()
        })?;
        Ok(offer.clone())
    })
    .await
}

async fn accept(client: &Client, offer: &str, task: &str, cpus: &str) -> TestResult<(u16, Value)> {
    accept_as(client, offer, None, task, cpus).await
}

async fn accept_as(
    client: &Client,
    offer: &str,
    framework: Option<&str>,
    task: &str,
    cpus: &str,
) -> TestResult<(u16, Value)> {
    let body = json!({"framework": framework, "tasks": [sleeping_task(task, cpus)]});
    send_accept(client, offer, body).await
}

fn sleeping_task(name: &str, cpus: &str) -> Value {
    let resources = json!({"cpus": cpus, "mem": "64Mi"});
    let spec = json!({"command": ["/bin/sleep", "600"], "resources": resources});
    json!({"metadata": {"name": name}, "spec": spec})
}

async fn send_accept(client: &Client, offer: &str, body: Value) -> TestResult<(u16, Value)> {
    let path = format!("/apis/stoa.dev/v1/namespaces/default/offers/{offer}/accept");
    let body = body.to_string();
    let response = connect::send_body(client, "POST", &path, "application/json", body).await?;
    Ok((response.status.as_u16(), response.json()))
}

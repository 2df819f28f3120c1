//! A scheduler and a controller on `kube`, `stoa-manifests` and `stoa-client`.

use std::error::Error;

use client::rate_limit::{EventRate, EventTokens};
use client::transaction::{PATH, WrittenObjects};
use client::{Backoff, TransactionOutcome};
use k8s_openapi::serde::de::DeserializeOwned;
use kube::{Api, Client, ResourceExt};
use manifests::bundle::Transaction;
use manifests::kinds::{Offer, OfferPhase, Task, TaskSpec};
use manifests::lifecycle::TaskState;
use manifests::resources::Resources;

#[test]
fn events_are_limited() {
    let rate = EventRate {
        burst: 1_u64,
        interval_ms: 10,
    };
    let mut tokens = EventTokens::default();
    let taken = [500, 509, 510].map(|now_ms| tokens.take(rate, now_ms));
    assert_eq!(taken, [true, false, true]);
}

#[expect(dead_code, reason = "it only has to compile")]
async fn schedule(client: Client) -> Result<Option<String>, Box<dyn Error>> {
    let offers: Api<Offer> = Api::namespaced(client.clone(), "default");
    let tasks: Api<Task> = Api::namespaced(client, "default");
    let spec = TaskSpec {
        framework: "mine".to_owned(),
        command: vec!["true".to_owned()],
        resources: "cpus=0.1;mem=16Mi".parse().unwrap(),
        ..TaskSpec::default()
    };
    let task = tasks
        .create(&Default::default(), &Task::new("t", spec))
        .await?;
    let offer = offers.get(&task.name_any()).await?;
    let needed: Resources = task.spec.resources.exact().unwrap_or_default();
    let offered = offer.spec.resources.exact().unwrap_or_default();
    let can_launch = offered.checked_sub(&needed).is_ok()
        && offer.status.iter().all(|it| it.phase == OfferPhase::Open)
        && task.status.iter().all(|it| it.state == TaskState::Pending);
    Ok(can_launch.then_some(offer.spec.agent))
}

#[expect(dead_code, reason = "it only has to compile")]
async fn write<R: DeserializeOwned>(client: &Client, next: fn() -> Transaction) -> Result<R, u16> {
    let backoff = || Backoff::exponential(10, 1_000);
    let _ = client::submit(client, PATH, next(), backoff(), |_| true).await;
    let _ = client::submit_as::<WrittenObjects>(client, PATH, next(), backoff(), |_| true).await;
    match client::submit_as::<R>(client, PATH, next(), backoff(), |_| false).await {
        TransactionOutcome::Applied(result) => Ok(result),
        TransactionOutcome::Rejected(status) => Err(status.code),
        TransactionOutcome::Unknown(_) => Err(504),
    }
}

//! A scheduler: launches the pending tasks of a framework, the largest first, and exits when none is
//! left. It uses only kube-rs and the kinds, and launches no gangs. `stoa-framework` does much more.
//!
//! `cargo run -p stoa-client --example scheduler FRAMEWORK`
#![allow(clippy::print_stdout, reason = "an example prints what it does")]

use std::cmp::Reverse;
use std::error::Error;

use futures::TryStreamExt;
use kube::api::{ListParams, PostParams};
use kube::runtime::{WatchStreamExt, watcher};
use kube::{Api, Client, ResourceExt};
use serde_json::{Value, json};
use stoa_manifests::accept::{GangId, check_pending};
use stoa_manifests::kinds::{Offer, OfferPhase, Task};
use stoa_manifests::resources::Resources;

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn Error>> {
    let framework = std::env::args()
        .nth(1)
        .ok_or("usage: scheduler FRAMEWORK")?;
    let client = Client::try_default().await?;
    let offers: Api<Offer> = Api::namespaced(client.clone(), "default");
    let tasks: Api<Task> = Api::namespaced(client, "default");
    let own = format!("spec.framework={framework}");
    let pending = ListParams::default().fields(&format!("{own},status.state=Pending"));
    let changes = watcher(offers.clone(), watcher::Config::default().fields(&own));
    let mut changes = Box::pin(changes.applied_objects());
    while let Some(offer) = changes.try_next().await? {
        if offer.status.iter().all(|it| it.phase == OfferPhase::Open) {
            let names = choose(&offer, tasks.list(&pending).await?.items);
            respond(&offers, &offer, &names).await?;
            if tasks.list(&pending).await?.items.is_empty() {
                break;
            }
        }
    }
    Ok(())
}

fn needs(task: &Task) -> Resources {
    task.spec.resources.exact().unwrap_or_default()
}

/// Uses the time of the offer, which is on the server's clock.
fn can_start(offer: &Offer, task: &Task) -> bool {
    let now = offer
        .creation_timestamp()
        .map(|it| it.0)
        .unwrap_or_default();
    let status = task.status.clone().unwrap_or_default();
    let is_deleting = task.metadata.deletion_timestamp.is_some();
    GangId::of(&task.spec).is_none()
        && check_pending(&task.name_any(), is_deleting, &task.spec, &status, now).is_ok()
}

/// Returns the names of the tasks to launch: the largest first, as many as fit.
fn choose(offer: &Offer, mut pending: Vec<Task>) -> Vec<String> {
    let mut left = offer.spec.resources.exact().unwrap_or_default();
    let mut chosen = Vec::new();
    // An accept is refused as a whole, for example if one of its tasks waits for a retry.
    pending.retain(|task| can_start(offer, task));
    pending.sort_by_key(|task| Reverse(needs(task).get("cpus")));
    for task in pending {
        if let Ok(rest) = left.checked_sub(&needs(&task)) {
            left = rest;
            chosen.push(task.name_any());
        }
    }
    chosen
}

/// Accepts the offer with these tasks, or declines it if there are none.
async fn respond(offers: &Api<Offer>, offer: &Offer, names: &[String]) -> kube::Result<()> {
    let tasks: Vec<_> = names.iter().map(|name| json!({"name": name})).collect();
    let (verb, body) = match names {
        [] => ("decline", json!({"refuseSeconds": 1})),
        _ => ("accept", json!({"refuseSeconds": 1, "tasks": tasks})),
    };
    let (name, params) = (offer.name_any(), PostParams::default());
    match offers
        .create_subresource::<_, Value>(verb, &name, &params, &body)
        .await
    {
        Ok(_) => {
            for name in names {
                println!("launched {name} on {}", offer.spec.agent);
            }
            Ok(())
        }
        // The offer has ended, and another will follow.
        Err(kube::Error::Api(status)) if matches!(status.code, 404 | 409) => Ok(()),
        Err(error) => Err(error),
    }
}

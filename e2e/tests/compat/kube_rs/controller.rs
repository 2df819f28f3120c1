//! Tests reflectors with list and streaming list, a reconciler with a finalizer, and its events.

use std::sync::Arc;

use futures::StreamExt;
use k8s_openapi::api::core::v1::Event as CoreEvent;
use kube::api::{DeleteParams, ListParams, Patch, PatchParams, PostParams};
use kube::runtime::controller::Action;
use kube::runtime::events::{Event, EventType, Recorder, Reporter};
use kube::runtime::finalizer::{Event as Finalizer, finalizer};
use kube::runtime::wait::{await_condition, conditions};
use kube::runtime::{Controller, WatchStreamExt, reflector, watcher};
use kube::{Api, Client, Resource, ResourceExt};
use serde_json::json;
use stoa_harness::{TestError, TestResult, error, wait};

use super::{Ship, ShipSpec, TIMEOUT};

const FINALIZER: &str = "kuberust.example.com/anchor";

/// A reconcile error.
#[derive(Debug, thiserror::Error)]
#[error(transparent)]
struct ShipReconcileError(#[from] kube::Error);

/// The reconciler's context.
struct ShipContext {
    client: Client,
    recorder: Recorder,
}

/// Creates a Ship. The controller reconciles it through one replica while the test observes it
/// through another.
pub(super) async fn lifecycle(client: &Client, other: &Client) -> TestResult<()> {
    let controller = tokio::spawn(run(other.clone()));
    let listed = ShipReflector::start(client, watcher::Config::default());
    let streamed = ShipReflector::start(client, watcher::Config::default().streaming_lists());
    let ships: Api<Ship> = Api::default_namespaced(client.clone());
    let ship = Ship::new("beagle", ShipSpec { size: 3 });
    let made = ships.create(&PostParams::default(), &ship).await?;
    for mirror in [&listed, &streamed] {
        mirror.wait_for_size("beagle", Some(3)).await?;
    }
    let merge = Patch::Merge(json!({"spec": {"size": 5}}));
    ships
        .patch("beagle", &PatchParams::default(), &merge)
        .await?;
    for mirror in [&listed, &streamed] {
        mirror.wait_for_size("beagle", Some(5)).await?;
    }
    ships.delete("beagle", &DeleteParams::default()).await?;
    let uid = made.uid().unwrap_or_default();
    let gone = await_condition(ships, "beagle", conditions::is_deleted(&uid));
    wait::timeout("the ship to be gone", TIMEOUT, gone).await??;
    for mirror in [&listed, &streamed] {
        mirror.wait_for_size("beagle", None).await?;
    }
    check_events(client, &uid).await?;
    controller.abort();
    Ok(())
}

async fn run(client: Client) {
    let ships: Api<Ship> = Api::default_namespaced(client.clone());
    let recorder = Recorder::new(client.clone(), Reporter::from("admiral"));
    Controller::new(ships, watcher::Config::default())
        .run(
            reconcile,
            |_, _, _| Action::requeue(std::time::Duration::from_millis(100)),
            Arc::new(ShipContext { client, recorder }),
        )
        .for_each(async |outcome| {
            if let Err(error) = outcome {
                eprintln!("the controller: {error:?}");
            }
        })
        .await;
}

async fn reconcile(
    ship: Arc<Ship>,
    bridge: Arc<ShipContext>,
) -> Result<Action, kube::runtime::finalizer::Error<ShipReconcileError>> {
    let ships: Api<Ship> = Api::default_namespaced(bridge.client.clone());
    finalizer(&ships, FINALIZER, ship, async |event| match event {
        Finalizer::Apply(ship) => apply_ship(&ships, &ship, &bridge).await,
        Finalizer::Cleanup(ship) => record_event(&bridge, &ship, "Scuttled").await,
    })
    .await
}

async fn apply_ship(
    ships: &Api<Ship>,
    ship: &Ship,
    context: &ShipContext,
) -> Result<Action, ShipReconcileError> {
    let status = Patch::Merge(json!({"status": {"aboard": ship.spec.size}}));
    ships
        .patch_status(&ship.name_any(), &PatchParams::default(), &status)
        .await?;
    record_event(context, ship, "Fitted").await
}

/// Records an event. A repeated event becomes a series.
async fn record_event(
    context: &ShipContext,
    ship: &Ship,
    reason: &str,
) -> Result<Action, ShipReconcileError> {
    let event = Event {
        type_: EventType::Normal,
        reason: reason.to_owned(),
        note: Some(format!("a size of {}", ship.spec.size)),
        action: "Fitting".to_owned(),
        secondary: None,
    };
    context
        .recorder
        .publish(&event, &ship.object_ref(&()))
        .await?;
    Ok(Action::await_change())
}

/// Checks that the controller's events are visible in the core `v1` Events API.
async fn check_events(client: &Client, uid: &str) -> TestResult<()> {
    let events: Api<CoreEvent> = Api::default_namespaced(client.clone());
    let about = ListParams::default().fields(&format!("involvedObject.uid={uid}"));
    wait::until("the controller's events", TIMEOUT, async || {
        let found = events.list(&about).await?.items;
        let has = |reason| found.iter().any(|e| e.reason.as_deref() == Some(reason));
        error::ensure(has("Fitted") && has("Scuttled"), || format!("{found:?}"))
    })
    .await
}

/// A reflector store that a watch keeps up to date.
struct ShipReflector {
    store: reflector::Store<Ship>,
    task: tokio::task::JoinHandle<()>,
}

impl ShipReflector {
    fn start(client: &Client, config: watcher::Config) -> Self {
        let ships: Api<Ship> = Api::default_namespaced(client.clone());
        let (store, writer) = reflector::store();
        let stream = watcher(ships, config).default_backoff();
        let task = reflector(writer, stream).for_each(async |_| ());
        Self {
            store,
            task: tokio::spawn(task),
        }
    }

    /// Waits until the Ship's spec and status both have this value, or, for `None`, until it is
    /// gone.
    async fn wait_for_size(&self, name: &str, size: Option<i64>) -> TestResult<()> {
        wait::timeout("the reflector", TIMEOUT, self.store.wait_until_ready()).await??;
        wait::until("the reflector's store", TIMEOUT, async || {
            let found = self.store.find(|ship| ship.name_any() == name);
            let aboard = found
                .as_ref()
                .map(|ship| ship.status.as_ref().map_or(0, |status| status.aboard));
            if aboard == size {
                Ok(())
            } else {
                Err(TestError::new(format!("{found:?}")))
            }
        })
        .await
    }
}

impl Drop for ShipReflector {
    fn drop(&mut self) {
        self.task.abort();
    }
}

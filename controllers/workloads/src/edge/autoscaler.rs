//! The loop of the autoscalers. It reads scales, Pods and metrics on demand, beside the main loop,
//! because a measurement takes half a second.

mod adapters;

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::time::Duration;

use futures::StreamExt;
use k8s_openapi::api::autoscaling::v1::Scale;
use k8s_openapi::api::autoscaling::v2::{HorizontalPodAutoscaler, HorizontalPodAutoscalerSpec};
use k8s_openapi::api::core::v1::Pod;
use kube::Client;
use kube::api::{ApiResource, DynamicObject, ListParams};
use kube::core::GroupVersionKind;
use serde::Deserialize;
use serde_json::json;
use stoa_client::Api;
use stoa_client::recorder::EventReport;
use stoa_client::transaction::PATH;
use stoa_client::{Backoff, ListWatchUpdate, ObjectWatcher, Reflector, TransactionOutcome};
use stoa_manifests::bundle::{
    Transaction, TransactionGuard, TransactionOperation, TransactionTarget, TransactionVerb,
};
use stoa_manifests::names;
use tokio::sync::mpsc;
use tokio::time::{MissedTickBehavior, interval, timeout};

use super::service::now;
use crate::autoscaler::{PodMetrics, ScaleDecision, ScaleHistory, ScaleTarget, ScalingProblem};
use crate::cached_pod::CachedPod;
use crate::object::ApiObject;
use crate::recorder::WorkloadRecorder;

/// How often each autoscaler is evaluated, as in Kubernetes.
const PERIOD: Duration = Duration::from_secs(15);

/// How long the metrics of a namespace may take, so that a silent agent delays other namespaces
/// little.
const METRICS_TIMEOUT: Duration = Duration::from_secs(10);

/// Most namespaces that are evaluated at once.
const CONCURRENCY: usize = 32;

/// Attempts of one write. The next evaluation repeats what has failed.
const RESPONSES_MAX: u32 = 3;

/// What is remembered about the autoscalers of one namespace.
#[derive(Default)]
struct NamespaceAutoscalers {
    /// By uid.
    histories: BTreeMap<String, ScaleHistory>,
    /// The Pods that they have selected, since all were last evaluated.
    selected_pods: BTreeSet<String>,
}

/// The namespaces to evaluate, each with the names of its changed autoscalers, or `None` for all.
type DueAutoscalers = BTreeMap<String, Option<BTreeSet<String>>>;

/// Autoscalers, and the target of each with its address.
#[derive(Default)]
struct TargetedAutoscalers {
    autoscalers: Vec<HorizontalPodAutoscaler>,
    addresses: Vec<Option<TransactionTarget>>,
    targets: Vec<Result<ScaleTarget, String>>,
}

impl TargetedAutoscalers {
    fn pod_names(&self) -> impl Iterator<Item = &str> {
        let targets = self.targets.iter().flatten();
        let pods = targets.flat_map(|target| target.pods.iter().flatten());
        pods.map(ApiObject::name)
    }
}

#[derive(Deserialize)]
struct PodMetricsList {
    items: Vec<PodMetrics>,
}

struct AutoscalerClient {
    client: Client,
    epoch: u64,
}

/// Evaluates the autoscalers until the task is dropped. `epoch` fences every write.
pub(super) async fn run(client: Client, epoch: u64) {
    // The channel holds one wake-up, and the set says which namespaces are due.
    let (wake, mut woken) = mpsc::channel(1);
    let known = std::sync::Mutex::new(KnownAutoscalers::default());
    let lock = || {
        known
            .lock()
            .unwrap_or_else(std::sync::PoisonError::into_inner)
    };
    let mut watcher = ObjectWatcher::all(&client, Backoff::exponential(100, 5_000));
    let watch = async {
        loop {
            let update = watcher.next_retrying().await;
            lock().observe(&update);
            wake.try_send(()).ok();
        }
    };
    let evaluate = async {
        let api = AutoscalerClient { client, epoch };
        let mut histories = BTreeMap::new();
        let mut recorder = WorkloadRecorder::default();
        let mut period = interval(PERIOD);
        period.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            let is_periodic = tokio::select! {
                _ = period.tick() => true,
                _ = woken.recv() => false,
            };
            let due = lock().take_due(is_periodic);
            if is_periodic {
                histories.retain(|namespace, _| due.contains_key(namespace));
            }
            api.evaluate_all(due, &mut histories, &mut recorder).await;
        }
    };
    tokio::select! {
        () = watch => {}
        () = evaluate => {}
    }
}

/// The specs of the autoscalers that exist, and those that are new or have changed.
#[derive(Default)]
struct KnownAutoscalers {
    all: Reflector<HorizontalPodAutoscalerSpec>,
    changed: DueAutoscalers,
}

impl KnownAutoscalers {
    fn observe(&mut self, update: &ListWatchUpdate<HorizontalPodAutoscaler>) {
        for (key, _) in self.all.apply(update, |new| Some(new.spec.clone())) {
            if self.all.records().contains_key(&key) {
                let names = self.changed.entry(key.0).or_default();
                names.get_or_insert_default().insert(key.1);
            }
        }
    }

    fn take_due(&mut self, is_periodic: bool) -> DueAutoscalers {
        let changed = std::mem::take(&mut self.changed);
        if is_periodic {
            self.all
                .records()
                .keys()
                .map(|(namespace, _)| (namespace.clone(), None))
                .collect()
        } else {
            changed
        }
    }
}

impl AutoscalerClient {
    async fn evaluate_all(
        &self,
        due: DueAutoscalers,
        histories: &mut BTreeMap<String, NamespaceAutoscalers>,
        recorder: &mut WorkloadRecorder,
    ) {
        let mut evaluations = Vec::new();
        for (namespace, changed) in due {
            let mut own = histories.remove(&namespace).unwrap_or_default();
            evaluations.push(async move {
                let events = self.evaluate_namespace(&namespace, changed, &mut own).await;
                (namespace, own, events)
            });
        }
        let results = futures::stream::iter(evaluations).buffer_unordered(CONCURRENCY);
        for (namespace, own, events) in results.collect::<Vec<_>>().await {
            histories.insert(namespace, own);
            recorder.record("horizontal-pod-autoscaler", events, now());
        }
        for operations in recorder.take() {
            self.submit(operations).await.ok();
        }
    }

    /// Evaluates the autoscalers of a namespace from one measurement. Returns their Events.
    async fn evaluate_namespace(
        &self,
        namespace: &str,
        changed: Option<BTreeSet<String>>,
        known: &mut NamespaceAutoscalers,
    ) -> Vec<EventReport> {
        let metrics = self.read_metrics(namespace).await;
        let Ok(due) = Box::pin(self.read_due(namespace, changed, known)).await else {
            return Vec::new();
        };
        known
            .selected_pods
            .extend(due.pod_names().map(str::to_owned));
        let TargetedAutoscalers {
            autoscalers,
            addresses,
            mut targets,
        } = due;
        crate::autoscaler::reject_shared_pods(&autoscalers, &mut targets);
        let mut events = Vec::new();
        for ((autoscaler, target), address) in autoscalers.iter().zip(targets).zip(addresses) {
            let history = known
                .histories
                .entry(autoscaler.uid().to_owned())
                .or_default();
            let mut decision = ScaleDecision::new(autoscaler, &target, &metrics, history, now());
            if let Some((replicas, target)) = decision.new_replicas().zip(address) {
                let scale = TransactionOperation {
                    target,
                    subresource: Some("scale".to_owned()),
                    verb: TransactionVerb::Patch,
                    body: json!({ "spec": { "replicas": replicas } }),
                };
                decision.on_scaled(self.submit(vec![scale]).await, history);
            }
            let plan = decision.into_plan();
            if !plan.is_empty()
                && let Err(error) = self.submit(plan.operations).await
            {
                tracing::debug!(namespace, error, "cannot write the status of an autoscaler");
            }
            events.extend(plan.events);
        }
        events
    }

    /// Reads the changed autoscalers, or all if another one may select the same Pods.
    async fn read_due(
        &self,
        namespace: &str,
        changed: Option<BTreeSet<String>>,
        known: &mut NamespaceAutoscalers,
    ) -> kube::Result<TargetedAutoscalers> {
        let api: Api<HorizontalPodAutoscaler> = Api::namespaced(self.client.clone(), namespace);
        // A new leader does not know yet what the others select.
        if !known.histories.is_empty()
            && let Some(names) = changed
        {
            let mut autoscalers = Vec::new();
            for name in names {
                autoscalers.extend(api.get_opt(&name).await?);
            }
            let found = self.read_targets(autoscalers).await;
            if !found
                .pod_names()
                .any(|pod| known.selected_pods.contains(pod))
            {
                return Ok(found);
            }
        }
        let autoscalers = api.list(&ListParams::default()).await?.items;
        let uids: BTreeSet<&str> = autoscalers.iter().map(ApiObject::uid).collect();
        known.histories.retain(|uid, _| uids.contains(uid.as_str()));
        known.selected_pods.clear();
        Ok(self.read_targets(autoscalers).await)
    }

    async fn read_targets(&self, autoscalers: Vec<HorizontalPodAutoscaler>) -> TargetedAutoscalers {
        let mut all = TargetedAutoscalers::default();
        let mut resources = HashMap::new();
        for autoscaler in autoscalers {
            let found = Box::pin(self.read_target(&autoscaler, &mut resources)).await;
            all.addresses
                .push(found.as_ref().ok().map(|(address, _)| address.clone()));
            all.targets.push(found.map(|(_, target)| target));
            all.autoscalers.push(autoscaler);
        }
        all
    }

    async fn read_metrics(&self, namespace: &str) -> Result<Vec<PodMetrics>, String> {
        let path = format!("/apis/metrics.k8s.io/v1beta1/namespaces/{namespace}/pods");
        let request = http::Request::get(path).body(Vec::new());
        let request = request.map_err(|error| error.to_string())?;
        let response = stoa_client::request::<PodMetricsList>(&self.client, request);
        let response = timeout(METRICS_TIMEOUT, response).await;
        let list = response.map_err(|error| error.to_string())?;
        Ok(list.map_err(describe)?.items)
    }

    /// `resources` caches the discovery of kinds.
    async fn read_target(
        &self,
        autoscaler: &HorizontalPodAutoscaler,
        resources: &mut HashMap<GroupVersionKind, ApiResource>,
    ) -> Result<(TransactionTarget, ScaleTarget), String> {
        let reference = &autoscaler.spec.scale_target_ref;
        let namespace = autoscaler.namespace();
        let api_version = reference.api_version.as_deref().unwrap_or("v1");
        let (group, version) = api_version.split_once('/').unwrap_or(("", api_version));
        // These become parts of a URL.
        let group_part = Some(group).filter(|group| !group.is_empty());
        for part in [version, &reference.name].into_iter().chain(group_part) {
            if let Some(problem) = names::dns_subdomain(part) {
                return Err(format!("{part:?} in scaleTargetRef: {problem}"));
            }
        }
        let kind = GroupVersionKind::gvk(group, version, &reference.kind);
        if !resources.contains_key(&kind) {
            let discovered = kube::discovery::pinned_kind(&self.client, &kind).await;
            resources.insert(kind.clone(), discovered.map_err(describe)?.0);
        }
        let resource = &resources[&kind];
        let api =
            kube::Api::<DynamicObject>::namespaced_with(self.client.clone(), namespace, resource);
        let scale: Scale = api.get_scale(&reference.name).await.map_err(describe)?;
        let address = TransactionTarget {
            api_version: api_version.to_owned(),
            resource: resource.plural.clone(),
            namespace: Some(namespace.to_owned()),
            name: reference.name.clone(),
        };
        let status = scale.status.unwrap_or_default();
        let selector = status.selector;
        let target = ScaleTarget {
            replicas: scale.spec.and_then(|spec| spec.replicas).unwrap_or(0),
            existing_replicas: status.replicas,
            pods: self.read_pods(namespace, selector.as_deref()).await,
            custom: Box::pin(adapters::read(
                &self.client,
                autoscaler,
                selector.as_deref().unwrap_or_default(),
            ))
            .await,
        };
        Ok((address, target))
    }

    async fn read_pods(
        &self,
        namespace: &str,
        selector: Option<&str>,
    ) -> Result<Vec<CachedPod>, ScalingProblem> {
        let missing = "the scale of the target has no status.selector";
        let selector = selector.filter(|selector| !selector.is_empty());
        let selector = selector.ok_or(("InvalidSelector", missing.to_owned()))?;
        let api: Api<Pod> = Api::namespaced(self.client.clone(), namespace);
        let pods = api.list(&ListParams::default().labels(selector)).await;
        let pods = pods.map_err(|it| ("InvalidSelector", describe(it)))?;
        Ok(pods.into_iter().map(CachedPod::from).collect())
    }

    async fn submit(&self, operations: Vec<TransactionOperation>) -> Result<(), String> {
        let transaction = Transaction::new(vec![TransactionGuard::Epoch(self.epoch)], operations);
        let backoff = Backoff::exponential(20, 1_000);
        let outcome = stoa_client::submit(&self.client, PATH, transaction, backoff, |unresolved| {
            unresolved.responses < RESPONSES_MAX
        });
        match outcome.await {
            TransactionOutcome::Applied(_) => Ok(()),
            TransactionOutcome::Rejected(status) => Err(status.message),
            TransactionOutcome::Unknown(unresolved) => Err(unresolved.last_error.to_string()),
        }
    }
}

/// Returns the server's own message, if there is one.
fn describe(error: kube::Error) -> String {
    if let kube::Error::Api(status) = error {
        return status.message;
    }
    stoa_client::error_chain(&error)
}

//! Follows a workload, Service, Ingress or claim down to the root cause of its state. The functions in
//! `explain` make the findings; this module reads the objects, and omits what the user may not read.
//!
//! The number of requests grows with the number of causes, not with the number of Pods.

mod arrays;
mod claim_binding;
mod default_certificate;
mod errors;
mod network;
mod owned;
mod pods;
mod storage;
mod tasks;
mod webhooks;

use std::collections::BTreeSet;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use futures::future::OptionFuture;
use jiff::Timestamp;
use k8s_openapi::api::apps::v1::ReplicaSet;
use k8s_openapi::api::autoscaling::v2::HorizontalPodAutoscaler;
use k8s_openapi::api::batch::v1::CronJob;
use k8s_openapi::api::core::v1::{Event, Pod};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use kube::Client;
use serde::de::DeserializeOwned;
use serde_json::Value;
use stoa_manifests::codec;
use stoa_manifests::kinds::API_VERSION;

use super::read::{self, ReadResult, error_text};
use crate::explain::webhook::ADMISSION_VERSION;
use crate::explain::{self, autoscaler, cronjob, log, pod, workload};
use crate::finding::{Finding, ObjectName, finding};
use crate::outline::ObjectOutline;
use crate::url::{path_segment, with_query};
use crate::workload::{PodOwnerKind, WorkloadPhase, WorkloadView, is_controlled_by};

/// Causes that are shown with details. The rest is counted.
const CAUSES_MAX: usize = 5;

/// Objects that are searched for the users of a claim, or for those of one owner. No selector finds them.
const SEARCH_MAX: usize = 5_000;

/// Logs and sockets come from an agent, which may be unreachable.
const AGENT_TIMEOUT: Duration = Duration::from_secs(2);

/// Reads the objects of one namespace that explain another.
#[derive(Clone, Copy)]
#[expect(missing_debug_implementations, reason = "`kube::Client` has none")]
pub struct Diagnosis<'a> {
    client: &'a Client,
    namespace: &'a str,
    missing: Option<&'a Mutex<BTreeSet<String>>>,
    now: Timestamp,
}

impl<'a> Diagnosis<'a> {
    /// Creates a reader with the permissions of the client's user. It does not know the time, so no
    /// restart is recent.
    pub const fn new(client: &'a Client, namespace: &'a str) -> Self {
        Self {
            client,
            namespace,
            missing: None,
            now: Timestamp::MAX,
        }
    }

    /// Sets the present time.
    #[must_use]
    pub const fn at(mut self, now: Timestamp) -> Self {
        self.now = now;
        self
    }

    /// Collects the API paths for which the server returns `NotFound`.
    pub(super) const fn recording_missing(mut self, paths: &'a Mutex<BTreeSet<String>>) -> Self {
        self.missing = Some(paths);
        self
    }

    /// Returns the object at an API path, or `None` if it does not exist.
    pub(super) async fn find_at<K: DeserializeOwned>(self, path: &str) -> ReadResult<Option<K>> {
        let found = read::find(self.client, path).await?;
        if found.is_none()
            && let Some(missing) = self.missing
        {
            let mut missing = missing.lock().unwrap_or_else(PoisonError::into_inner);
            missing.insert(path.to_owned());
        }
        Ok(found)
    }

    /// Explains an object, starting with a one-line summary. Returns `None` for other kinds.
    pub async fn object(mut self, object: &Value, now: Timestamp) -> Option<Vec<Finding>> {
        self.now = now;
        if let Some(workload) = WorkloadView::read(object) {
            let mut findings = self.workload(&workload).await;
            if workload.is_array() {
                findings.extend(Box::pin(self.unsuccessful_rows(&workload)).await);
                return Some(findings);
            }
            if workload.kind == PodOwnerKind::Job {
                findings.extend(Box::pin(self.stopped_runs(&workload)).await);
            }
            // The rollout is done, yet the user suspects a fault. Look for what no status shows: Services
            // that cannot reach the Pods, and errors in their logs.
            if workload.phase() == WorkloadPhase::Done {
                let reads_logs =
                    workload.kind != PodOwnerKind::Job && !workload.health(now).is_problem();
                let errors = reads_logs.then(|| Box::pin(self.explained_errors(&workload)));
                // Each may wait for an agent that does not respond.
                let (services, errors) = tokio::join!(
                    Box::pin(self.unreachable_services(&workload)),
                    OptionFuture::from(errors)
                );
                findings.extend(services);
                findings.extend(errors.unwrap_or_default());
            }
            return Some(findings);
        }

        let outline = ObjectOutline::read(object);
        Some(match outline.type_() {
            (ADMISSION_VERSION, kind) if kind.ends_with("WebhookConfiguration") => {
                let label = ObjectName::new(&kind.to_lowercase(), &outline.metadata.name);
                Box::pin(self.webhooks(&label, &decode(object)?)).await
            }
            ("batch/v1", "CronJob") => self.cronjob(&decode(object)?).await,
            ("autoscaling/v2", "HorizontalPodAutoscaler") => {
                self.autoscaler(&decode(object)?).await
            }
            ("v1", "Service") => self.service(&decode(object)?).await,
            ("networking.k8s.io/v1", "Ingress") => self.ingress(&decode(object)?).await,
            ("v1", "PersistentVolumeClaim") => Box::pin(self.claim(&decode(object)?)).await,
            ("v1", "PersistentVolume") => Box::pin(self.persistent_volume(&decode(object)?)).await,
            (API_VERSION, "Volume") => Box::pin(self.volume(&decode(object)?)).await,
            _ => return None,
        })
    }

    pub(super) async fn workload(self, workload: &WorkloadView) -> Vec<Finding> {
        let mut findings = vec![finding!(
            WorkloadState,
            "{subject} {state}",
            subject = ObjectName::of_workload(workload),
            state = workload.state()
        )];
        if workload.phase() == WorkloadPhase::Done {
            findings[0].append(explain::health_suffix(&workload.health(self.now)));
        }
        findings.extend(self.causes(workload).await);
        findings
    }

    /// Returns what keeps a workload from reaching its spec.
    pub async fn causes(self, workload: &WorkloadView) -> Vec<Finding> {
        if workload.phase() == WorkloadPhase::Done && !workload.health(self.now).is_problem() {
            return workload::controller_notes(workload, Vec::new());
        }
        if workload.is_array() {
            let pilots = Box::pin(self.pilot_causes(workload));
            let (warnings, pilots) = tokio::join!(self.warnings(&workload.metadata), pilots);
            return [workload::controller_notes(workload, warnings), pilots].concat();
        }
        let (warnings, pods) = tokio::join!(self.warnings(&workload.metadata), self.pods(workload));
        let mut findings = workload::controller_notes(workload, warnings);
        match pods {
            Ok(pods) => {
                findings.extend(self.pod_causes(&pods).await);
                findings.extend(workload::blocked_update(workload, &pods));
            }
            Err(error) => findings.push(finding!(
                Unreadable,
                "cannot list its Pods: {error}",
                error = error_text(&error)
            )),
        }

        if workload.spec.volume_claim_templates.is_some() {
            findings.extend(Box::pin(self.terminating_claims(workload)).await);
        }
        findings
    }

    /// Lists the Pods that a workload owns, directly or through its ReplicaSets.
    pub async fn pods(self, workload: &WorkloadView) -> ReadResult<Vec<Pod>> {
        let selector = workload.selector();
        let mut pods: Vec<Pod> = self.list("api/v1", "pods", &selector).await?;
        let mut owners = Vec::from_iter(workload.metadata.uid.clone());
        if workload.kind == PodOwnerKind::Deployment {
            let sets: Vec<ReplicaSet> = self.list("apis/apps/v1", "replicasets", &selector).await?;
            let sets = sets
                .into_iter()
                .map(|set| set.metadata)
                .filter(|set| is_controlled_by(set, &owners));
            owners = sets.filter_map(|set| set.uid).collect();
        }
        pods.retain(|pod| is_controlled_by(&pod.metadata, &owners));
        Ok(pods)
    }

    pub(super) async fn cronjob(self, cron_job: &CronJob) -> Vec<Finding> {
        let mut findings = cronjob::describe(cron_job, self.now);
        let warnings = self.warnings(&cron_job.metadata).await;
        findings.extend(pod::latest_warnings(warnings, |_| true));
        let owner = Vec::from_iter(cron_job.metadata.uid.clone());
        let jobs = self
            .workloads(PodOwnerKind::Job)
            .await
            .into_iter()
            .filter(|job| is_controlled_by(&job.metadata, &owner));
        if let Some(latest) = jobs.max_by_key(|job| job.metadata.creation_timestamp.clone()) {
            findings.extend(nested(self.workload(&latest).await));
        }
        findings
    }

    async fn autoscaler(self, scaler: &HorizontalPodAutoscaler) -> Vec<Finding> {
        let to = &scaler.spec.scale_target_ref;
        let Some(kind) = decode::<PodOwnerKind>(&to.kind.as_str().into()) else {
            return autoscaler::describe(scaler, None);
        };

        let path = kind.collection_path(path_segment(self.namespace));
        let path = format!("{path}/{}", path_segment(&to.name));
        let found = self.find_at::<Value>(&path).await;
        let is_missing = matches!(found, Ok(None));
        let target = found.ok().flatten().as_ref().and_then(WorkloadView::read);
        let mut findings = autoscaler::describe(scaler, target.as_ref());
        if is_missing {
            findings.push(finding!(
                ObjectMissing,
                "{subject} does not exist",
                subject = ObjectName::new(&kind.singular(), &to.name)
            ));
        }
        if let Some(target) = target.filter(|target| target.phase() != WorkloadPhase::Done) {
            findings.extend(nested(self.workload(&target).await));
        }
        findings
    }

    /// Returns the object's events of type Warning.
    pub(super) async fn warnings(self, about: &ObjectMeta) -> Vec<Event> {
        self.events(about, ",type=Warning").await
    }

    /// Returns the object's events. `more_fields` continues their field selector.
    async fn events(self, about: &ObjectMeta, more_fields: &str) -> Vec<Event> {
        let uid = about.uid.as_deref().unwrap_or_default();
        let fields = format!("involvedObject.uid={uid}{more_fields}");
        let path = with_query(
            &self.path("api/v1", "events"),
            &[("fieldSelector", &fields)],
        );
        read::list(self.client, &path).await.unwrap_or_default()
    }

    /// Returns the error in the log of a Pod or a Task. If the latest run has just begun and has
    /// written nothing, the one before is read.
    async fn log_excerpt(self, path: &str, container: &str, previous: bool) -> Vec<String> {
        let runs: &[&str] = if previous {
            &["true"]
        } else {
            &["false", "true"]
        };
        for &previous in runs {
            let pairs = [
                ("container", container),
                ("tailLines", log::TAIL_LINES),
                ("previous", previous),
            ];
            let Some(text) = self
                .agent_text(&with_query(&format!("{path}/log"), &pairs))
                .await
            else {
                break;
            };
            if !text.is_empty() {
                return log::excerpt(&text);
            }
        }
        Vec::new()
    }

    /// Returns the subresource `sockets` of a Task, or of the Task of a Pod.
    async fn sockets(self, name: &str) -> Option<String> {
        let task = read::stoa_object(Some(self.namespace), "tasks", name);
        self.agent_text(&format!("{task}/sockets")).await
    }

    async fn agent_text(self, path: &str) -> Option<String> {
        let text = tokio::time::timeout(AGENT_TIMEOUT, read::text(self.client, path));
        text.await.ok()?.ok()
    }

    async fn workloads(self, kind: PodOwnerKind) -> Vec<WorkloadView> {
        let path = kind.collection_path(path_segment(self.namespace));
        read::list(self.client, &path).await.unwrap_or_default()
    }

    /// Lists objects by label selector. `api` is the path of their group and version.
    pub async fn list<K: DeserializeOwned>(
        self,
        api: &str,
        plural: &str,
        selector: &str,
    ) -> ReadResult<Vec<K>> {
        let path = with_query(&self.path(api, plural), &[("labelSelector", selector)]);
        read::list(self.client, &path).await
    }

    /// Returns an object, or `None` if it does not exist.
    async fn get<K: DeserializeOwned>(
        self,
        api: &str,
        plural: &str,
        name: &str,
    ) -> ReadResult<Option<K>> {
        let path = format!("{}/{}", self.path(api, plural), path_segment(name));
        self.find_at(&path).await
    }

    fn path(self, api: &str, plural: &str) -> String {
        let namespace = path_segment(self.namespace);
        format!("/{api}/namespaces/{namespace}/{plural}")
    }
}

fn decode<K: DeserializeOwned>(object: &Value) -> Option<K> {
    codec::from_value(object).ok()
}

/// Makes the other findings children of the first, so that a whole explanation can be part of another.
fn nested(findings: Vec<Finding>) -> Vec<Finding> {
    Vec::from_iter(Finding::tree(findings))
}

//! The workloads, and the evidence of their restarts: the Tasks in the API, and journals that the
//! processes themselves write outside the cluster.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;
use std::time::Duration;

use k8s_openapi::api::core::v1::Pod;
use kube::api::ListParams;
use kube::{Api, ResourceExt};
use serde_json::json;
use stoa_manifests::kinds::Task;

use super::load_balancer::ApiLoadBalancer;
use super::{OutageTimes, poll, webhook};
use crate::multi_host::cluster::MultiHostCluster;
use crate::multi_host::services::{STEP_TIMEOUT, deployment};
use crate::{TestResult, error};

/// One for each agent.
const REPLICAS: usize = 6;

/// The tasks and journals that are meant to come and go start with these.
const SHORT_LIVED: [&str; 2] = ["cron", "probe-"];

const DATABASE: &str = "db-0";

#[derive(Debug)]
pub(super) struct OutageWorkloads {
    runs_dir: PathBuf,
    /// The state of each Task and journal when the restarts were last taken.
    known: BTreeMap<String, String>,
}

impl OutageWorkloads {
    /// Starts the webhook, and then the workloads, whose Pods it admits.
    pub(super) async fn create(
        cluster: &MultiHostCluster,
        balancer: &ApiLoadBalancer,
        times: OutageTimes,
    ) -> TestResult<Self> {
        let workloads = Self {
            runs_dir: cluster.runs_dir(),
            known: BTreeMap::new(),
        };
        // The Mesos task does not run as root.
        fs::set_permissions(&workloads.runs_dir, Permissions::from_mode(0o777))?;
        let values = placeholders(cluster, times).await?;
        apply(cluster, include_str!("webhook.yaml"), &values).await?;
        webhook::wait_until_called(balancer).await?;
        apply(cluster, include_str!("workloads.yaml"), &values).await?;
        wait_for_web(balancer, &[], STEP_TIMEOUT).await?;
        poll("the StatefulSet", STEP_TIMEOUT, async || {
            let ready = ready_agents(balancer, "db").await?;
            error::ensure(!ready.is_empty(), || "no Pod is ready".to_owned())
        })
        .await?;
        workloads.wait_for_cron_run(0).await?;
        Ok(workloads)
    }

    /// Describes each long-running task that has started, ended or changed since the previous call.
    pub(super) async fn take_restarts(
        &mut self,
        balancer: &ApiLoadBalancer,
    ) -> TestResult<Vec<String>> {
        let now = poll("the tasks", STEP_TIMEOUT, async || {
            self.states(balancer).await
        })
        .await?;
        let before = std::mem::replace(&mut self.known, now);
        let names: BTreeSet<&String> = before.keys().chain(self.known.keys()).collect();
        let change = |name: &String| {
            let old = before.get(name);
            let new = self.known.get(name);
            (old != new).then(|| format!("{name} was {old:?}, and is {new:?}"))
        };
        Ok(names.into_iter().filter_map(change).collect())
    }

    async fn states(&self, balancer: &ApiLoadBalancer) -> TestResult<BTreeMap<String, String>> {
        let is_long_lived = |name: &str| !SHORT_LIVED.iter().any(|it| name.starts_with(it));
        let mut states = BTreeMap::new();
        let tasks: Api<Task> = Api::all(balancer.client().await?);
        for task in tasks.list(&ListParams::default()).await? {
            let name = task.name_any();
            let uid = task.uid().unwrap_or_default();
            let status = task.status.unwrap_or_default();
            let state = format!("{} in attempt {} of {uid}", status.state, status.attempt);
            states.extend(is_long_lived(&name).then(|| (format!("task {name}"), state)));
        }
        for entry in fs::read_dir(&self.runs_dir)? {
            let name = entry?.file_name().to_string_lossy().into_owned();
            let journal = || (format!("journal {name}"), self.journal(&name));
            states.extend(is_long_lived(&name).then(journal));
        }
        Ok(states)
    }

    pub(super) fn cron_runs(&self) -> usize {
        self.starts("cron")
    }

    /// Waits until the CronJob has run more often than this.
    pub(super) async fn wait_for_cron_run(&self, before: usize) -> TestResult<()> {
        poll("the CronJob", STEP_TIMEOUT, async || {
            error::ensure(self.cron_runs() > before, || format!("{before} runs"))
        })
        .await
    }

    pub(super) fn database_starts(&self) -> usize {
        self.starts(DATABASE)
    }

    /// Describes each start of the StatefulSet's Pod before which the previous one had not stopped.
    pub(super) fn overlaps(&self) -> Vec<String> {
        let journal = self.journal(DATABASE);
        let records: Vec<&str> = journal.lines().collect();
        let overlaps = records.windows(2).filter(|pair| *pair == ["start"; 2]);
        overlaps
            .map(|_| format!("{DATABASE}: {records:?}"))
            .collect()
    }

    fn starts(&self, name: &str) -> usize {
        self.journal(name).matches("start").count()
    }

    fn journal(&self, name: &str) -> String {
        fs::read_to_string(self.runs_dir.join(name)).unwrap_or_default()
    }
}

/// Waits until all replicas of the Deployment are ready on agents other than the lost ones.
pub(super) async fn wait_for_web(
    balancer: &ApiLoadBalancer,
    lost: &[&str],
    limit: Duration,
) -> TestResult<()> {
    poll("the Deployment", limit, async || {
        let mut agents = ready_agents(balancer, "web").await?;
        agents.retain(|agent| !lost.contains(&agent.as_str()));
        error::ensure(agents.len() == REPLICAS, || {
            format!("its ready Pods are on {agents:?}")
        })
    })
    .await
}

/// Checks that the loss of these agents would hit the Deployment, the StatefulSet and the webhook.
pub(super) async fn ensure_each_has_a_pod_on(
    balancer: &ApiLoadBalancer,
    agents: &[&str],
) -> TestResult<()> {
    for app in ["web", "db", "guard"] {
        let found = ready_agents(balancer, app).await?;
        let is_hit = found.iter().any(|agent| agents.contains(&agent.as_str()));
        error::ensure(is_hit, || format!("{app} runs only on {found:?}"))?;
    }
    Ok(())
}

/// Returns the agent of each ready Pod with this label `app`.
async fn ready_agents(balancer: &ApiLoadBalancer, app: &str) -> TestResult<Vec<String>> {
    let params = ListParams::default().labels(&format!("app={app}"));
    let pods: Api<Pod> = Api::all(balancer.client().await?);
    let agent = |pod: Pod| {
        let conditions = pod.status?.conditions?;
        let ready = conditions.iter().find(|it| it.type_ == "Ready")?;
        pod.spec?.node_name.filter(|_| ready.status == "True")
    };
    let pods = pods.list(&params).await?;
    Ok(pods.into_iter().filter_map(agent).collect())
}

/// Prepares the image and the webhook's files. Returns the values of the manifests' `@NAME@`s.
async fn placeholders(
    cluster: &MultiHostCluster,
    times: OutageTimes,
) -> TestResult<Vec<(&'static str, String)>> {
    let image = deployment::build_image(cluster).await?;
    let webhook_dir = cluster.shared_path("webhook");
    let toleration = times.toleration_s.map(|seconds| {
        json!({
            "key": "node.kubernetes.io/unreachable", "operator": "Exists", "effect": "NoExecute",
            "tolerationSeconds": seconds,
        })
    });
    let zone = json!({"key": "zone", "operator": "In", "values": ["c"]});
    let preferred = json!([{"weight": 100, "preference": {"matchExpressions": [zone]}}]);
    let affinity = json!({"preferredDuringSchedulingIgnoredDuringExecution": preferred});
    Ok(vec![
        ("IMAGE", format!("oci:{image}")),
        ("REPLICAS", REPLICAS.to_string()),
        ("RUNS", cluster.runs_dir().display().to_string()),
        ("CA_BUNDLE", webhook::write_files(&webhook_dir)?),
        ("WEBHOOK_DIR", webhook_dir.display().to_string()),
        ("TOLERATIONS", json!(toleration.as_slice()).to_string()),
        ("PREFER_ZONE", json!({"nodeAffinity": affinity}).to_string()),
    ])
}

async fn apply(
    cluster: &MultiHostCluster,
    template: &str,
    values: &[(&str, String)],
) -> TestResult<()> {
    let fill =
        |text: String, (name, value): &(_, String)| text.replace(&format!("@{name}@"), value);
    deployment::apply_text(cluster, &values.iter().fold(template.to_owned(), fill)).await
}

//! Publishes the names of Mesos-DNS: those of Mesos tasks, and of the Pods of converted Marathon apps.
//!
//! Each name has EndpointSlices, as if `TASK.FRAMEWORK.mesos` were the name of a Service. No Service can
//! have such a name.

use std::collections::{BTreeMap, BTreeSet};

use jiff::SignedDuration;
use k8s_openapi::api::core::v1::ServicePort;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use stoa_manifests::lifecycle::TaskState;
use stoa_manifests::mesos_dns::{DOMAIN, NAME_LABEL, task_name};
use stoa_manifests::names;

use super::selected::{self, EndpointGroups, ResolvedPort};
use super::slices::{self, MANAGER_LABEL, SERVICE_LABEL};
use crate::cache::{ObjectChange, WorkloadCache};
use crate::cached_pod::CachedPod;
use crate::controller::{SyncContext, WorkloadController};
use crate::endpoint_task::EndpointTask;
use crate::object::{ApiObject, ObjectKey};
use crate::plan::WritePlan;

const MANAGER: &str = "mesos-dns.stoa.dev";

/// How long a Mesos task runs before it gets its name. Every agent receives each slice, and the short
/// tasks of batch frameworks need none.
const RUNNING_MIN: SignedDuration = SignedDuration::from_secs(3);

/// Reconciles the slices of the name in the key.
#[derive(Debug, Default)]
pub(crate) struct MesosNameController {
    /// The name of each running Mesos task.
    names: BTreeMap<ObjectKey, ObjectKey>,
    /// The tasks of each name.
    tasks: BTreeMap<ObjectKey, BTreeSet<ObjectKey>>,
}

impl MesosNameController {
    fn index(&mut self, key: ObjectKey, cache: &WorkloadCache, queue: &mut Vec<ObjectKey>) {
        if let Some(name) = self.names.remove(&key) {
            self.tasks.entry(name.clone()).or_default().remove(&key);
            queue.push(name);
        }
        if let Some(name) = cache
            .tasks
            .object(&key)
            .and_then(|task| name_of(task, cache))
        {
            self.tasks
                .entry(name.clone())
                .or_default()
                .insert(key.clone());
            self.names.insert(key, name.clone());
            queue.push(name);
        }
    }
}

impl WorkloadController for MesosNameController {
    fn name(&self) -> &'static str {
        "mesos-dns-controller"
    }

    fn observe(
        &mut self,
        change: &ObjectChange,
        cache: &WorkloadCache,
        queue: &mut Vec<ObjectKey>,
    ) {
        slices::observe(change, MANAGER, queue);
        if let ObjectChange::Pod(pod) = change {
            queue.extend(pod.both().filter_map(name_of_pod));
        } else if let ObjectChange::EndpointTask(task) = change {
            // The Task of a Pod has its host ports.
            queue.extend(
                cache
                    .pods
                    .object(&task.latest().key())
                    .and_then(name_of_pod),
            );
            self.index(task.latest().key(), cache, queue);
        } else if let ObjectChange::Framework(framework) = change
            && framework.differs(|own| own.spec.mesos.as_ref().map(|info| &info["name"]))
        {
            let own = framework.latest();
            for task in cache
                .tasks
                .in_namespace(own.namespace())
                .filter(|task| task.spec.framework == own.name())
            {
                self.index(task.key(), cache, queue);
            }
        }
    }

    fn reconcile(&mut self, key: &ObjectKey, context: &SyncContext<'_>) -> WritePlan {
        let cache = context.cache;
        let mut groups = EndpointGroups::new();
        let mut due = None;
        if context.failure.is_some() {
            return WritePlan::default();
        }
        let label = key
            .name
            .strip_suffix(DOMAIN)
            .unwrap_or_default()
            .trim_end_matches('.');
        for pod in cache.pods.with_label(&key.namespace, NAME_LABEL, label) {
            let endpoint = selected::pod_target(pod, &key.name, cache)
                .map(|it| selected::to_endpoint(it, false, cache));
            groups
                .entry(pod_ports(pod, cache))
                .or_default()
                .extend(endpoint);
        }
        let tasks = self.tasks.remove(key).filter(|tasks| !tasks.is_empty());
        for task in tasks
            .iter()
            .flatten()
            .filter_map(|task| cache.tasks.object(task))
        {
            let named_at = task
                .status
                .started_at
                .as_ref()
                .and_then(|at| at.0.checked_add(RUNNING_MIN).ok());
            if named_at.is_some_and(|at| at > context.now) {
                due = due.into_iter().chain(named_at).min();
                continue;
            }
            let ports = task
                .discovery_ports()
                .into_iter()
                .map(|(name, number)| (name, number.into()));
            let endpoint = selected::task_target(task, cache)
                .map(|it| selected::to_endpoint(it, false, cache));
            groups
                .entry(slice_ports(ports))
                .or_default()
                .extend(endpoint);
        }
        self.tasks.extend(tasks.map(|tasks| (key.clone(), tasks)));
        groups.retain(|_, endpoints| !endpoints.is_empty());
        let labels = [(SERVICE_LABEL, &*key.name), (MANAGER_LABEL, MANAGER)];
        let metadata = ObjectMeta {
            namespace: Some(key.namespace.to_string()),
            labels: Some(
                labels
                    .map(|(key, value)| (key.to_owned(), value.to_owned()))
                    .into(),
            ),
            ..ObjectMeta::default()
        };
        let mut plan = slices::sync((key, MANAGER), &metadata, groups, context);
        due.into_iter().for_each(|at| plan.requeue(at));
        plan
    }
}

fn name_of(task: &EndpointTask, cache: &WorkloadCache) -> Option<ObjectKey> {
    if task.status.state != TaskState::Running {
        return None;
    }

    let name = task.discovery_name()?;
    let framework = cache
        .frameworks
        .object(&task.key().sibling(&task.spec.framework))?;
    let name = task_name(name, framework.spec.mesos.as_ref()?["name"].as_str()?)?;
    Some(task.key().sibling(&format!("{name}.{DOMAIN}")))
}

fn name_of_pod(pod: &CachedPod) -> Option<ObjectKey> {
    let label = pod.label(NAME_LABEL)?;
    let (task, framework) = label.split_once('.')?;
    (task_name(task, framework)? == label).then(|| pod.key().sibling(&format!("{label}.{DOMAIN}")))
}

fn pod_ports(pod: &CachedPod, cache: &WorkloadCache) -> Vec<ResolvedPort> {
    let containers = pod.spec.iter().flat_map(|spec| &spec.containers);
    let declared = containers.flat_map(|container| container.ports.iter().flatten());
    slice_ports(declared.filter_map(|own| {
        let port = ServicePort {
            port: own.container_port,
            protocol: own.protocol.clone(),
            ..ServicePort::default()
        };
        Some((
            own.name.as_deref().unwrap_or_default(),
            selected::pod_port(pod, &port, cache)?,
        ))
    }))
}

/// Gives each port a valid name of its own. As in Mesos-DNS, its protocol does not matter.
fn slice_ports<'a>(ports: impl Iterator<Item = (&'a str, i32)>) -> Vec<ResolvedPort> {
    let named = ports.map(|(name, number)| match names::dns_label(name) {
        None => (name.to_owned(), number),
        Some(_) => (format!("port-{number}"), number),
    });
    let port = |(name, number)| ResolvedPort {
        name,
        number,
        protocol: "TCP".to_owned(),
        app_protocol: None,
    };
    BTreeMap::from_iter(named).into_iter().map(port).collect()
}

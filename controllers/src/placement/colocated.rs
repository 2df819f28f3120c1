//! `ColocatedRequest`: tasks that must share an agent, and what they request together.

use std::borrow::Cow;
use std::sync::Arc;

use stoa_manifests::kinds::Scheduler;
use stoa_manifests::ports::HostPortRequest;
use stoa_manifests::resources::Resources;

use super::{HoldBypass, PlacementRequest, TopologyDomain};
use crate::model::{CachedPool, CachedTask, ObjectName, ReservedParts, TaskShape};
use crate::object_cache::ObjectCache;
use crate::select::repels;

/// Tasks that must share an agent, usually one.
#[derive(Clone, Debug)]
pub(crate) struct ColocatedRequest<'a> {
    /// The tasks. There is at least one.
    pub tasks: Vec<&'a Arc<CachedTask>>,
    /// Their total resources.
    pub resources: Cow<'a, Resources>,
    ports: Cow<'a, HostPortRequest>,
    pinned_agent: Option<&'a ObjectName>,
    pub(super) domain: Option<Arc<TopologyDomain>>,
}

impl<'a> ColocatedRequest<'a> {
    /// Returns `None` if the tasks can never share an agent, because they need the same port, or their
    /// scheduler has chosen different agents.
    pub(crate) fn new(
        tasks: Vec<&'a Arc<CachedTask>>,
        pinned_agent: Option<&'a ObjectName>,
    ) -> Option<Self> {
        let first: &'a TaskShape = &tasks.first()?.shape;
        let mut resources = Cow::Borrowed(&first.resources);
        let mut ports = Cow::Borrowed(&first.ports);
        let mut chosen = tasks.iter().filter_map(|task| task.choice.as_ref());
        if let Some(one) = chosen.next()
            && chosen.any(|other| other.agent != one.agent)
        {
            return None;
        }
        for task in tasks.iter().skip(1) {
            resources = Cow::Owned(resources.checked_add(&task.shape.resources).ok()?);
            let twice = ports.fixed.intersection(&task.shape.ports.fixed);
            ports = Cow::Owned(twice.is_empty().then(|| ports.combine(&task.shape.ports))?);
        }
        Some(Self {
            tasks,
            resources,
            ports,
            pinned_agent,
            domain: None,
        })
    }

    /// Returns the request to place these tasks for a pool.
    pub(crate) fn placement<'p>(
        &'p self,
        cache: &'p ObjectCache,
        pool: &'p CachedPool,
        bypass: &'p HoldBypass,
    ) -> PlacementRequest<'p> {
        let framework = self
            .tasks
            .first()
            .and_then(|task| cache.queued_framework(&task.framework));
        // A choice is void once the framework has changed to the built-in scheduler.
        let is_external =
            framework.is_some_and(|framework| framework.scheduler == Scheduler::External);
        PlacementRequest {
            chosen_agent: if is_external {
                self.chosen_agent()
            } else {
                None
            },
            accepted_parts: self.accepted_parts(),
            framework: framework.map(Arc::as_ref),
            pool_tolerations: &pool.tolerations,
            shapes: self.shapes().collect(),
            resources: &self.resources,
            ports: &self.ports,
            pool: &pool.name,
            pinned_agent: self.pinned_agent,
            domain: self.domain.as_deref(),
            failures: self.tasks.iter().find_map(|task| cache.failures_of(task)),
            is_in_gang: self.pinned_agent.is_none()
                && matches!(self.tasks[..], [task] if task.group.is_some()),
            strategy: pool.placement,
            expected_duration: self
                .tasks
                .iter()
                .filter_map(|task| task.expected_duration)
                .max(),
            bypass,
            is_placeholder: self.tasks.iter().any(|task| task.is_placeholder()),
            offered: None,
        }
    }

    /// Returns the resources with the static ports. Dynamic ports are assigned later.
    pub(crate) fn with_static_ports(&self) -> Resources {
        let mut capacity = self.resources.clone().into_owned();
        capacity.set_ports(capacity.ports().union(&self.ports.fixed));
        capacity
    }

    /// Whether `capacity` has the resources and all the ports.
    pub(crate) fn is_within(&self, capacity: &Resources) -> bool {
        capacity.contains(&self.resources)
            && capacity.ports().contains(&self.ports.fixed)
            && self.ports.pick(capacity.ports()).is_some()
    }

    /// Whether the two requests are interchangeable in placement.
    pub(crate) fn is_like(&self, other: &Self) -> bool {
        self.shapes()
            .map(|shape| shape.id)
            .eq(other.shapes().map(|shape| shape.id))
            && self.chosen_agent() == other.chosen_agent()
    }

    /// Whether a static port or an anti-affinity keeps the two requests on different agents.
    pub(crate) fn excludes(&self, other: &Self) -> bool {
        let own = self.with_static_ports();
        let theirs = other.with_static_ports();
        !own.ports().intersection(theirs.ports()).is_empty()
            || self.tasks.iter().any(|task| {
                let mut theirs = other.tasks.iter();
                theirs.any(|theirs| repels(task, theirs) || repels(theirs, task))
            })
    }

    /// Formats the request, e.g. `cpus 1, 2 free ports`.
    pub(crate) fn describe(&self) -> String {
        let resources = self.with_static_ports();
        let any = match self.ports.dynamic {
            0 => return resources.to_string(),
            1 => "a free port".to_owned(),
            any => format!("{any} free ports"),
        };
        if resources.is_zero() {
            any
        } else {
            format!("{resources}, {any}")
        }
    }

    /// Returns the agent that an external scheduler has chosen for the tasks.
    pub(crate) fn chosen_agent(&self) -> Option<&ObjectName> {
        let mut choices = self.tasks.iter().filter_map(|task| task.choice.as_ref());
        Some(&choices.next()?.agent)
    }

    fn accepted_parts(&self) -> Option<ReservedParts> {
        self.tasks.first()?.waiting_launch.as_ref()?;
        let mut sums = ReservedParts::new();
        for (key, part) in self.tasks.iter().flat_map(|task| &task.reserved) {
            let sum = sums.entry(key.clone()).or_default();
            *sum = sum.saturating_add(part);
        }
        Some(sums)
    }

    fn shapes(&self) -> impl Iterator<Item = &TaskShape> {
        self.tasks.iter().map(|task| &*task.shape)
    }
}

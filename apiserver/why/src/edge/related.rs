//! Context from related objects: pools, the queue and the agent. Omits what the user may not read.

use jiff::Timestamp;
use kube::Client;
use serde::de::DeserializeOwned;
use stoa_health::UnmetDependency;
use stoa_manifests::kinds::{Agent, Framework, QueuePolicy, Reservation, ResourcePool, Task};
use stoa_manifests::lifecycle::TaskState;
use stoa_manifests::resources::Resources;

use super::diagnose::Diagnosis;
use super::read::{self, ReadResult};
use crate::explain::queue::{self, ExplainedQueueOrder, Price};
use crate::explain::{agent, framework, pool};
use crate::finding::{Finding, ObjectName, finding, phrase};
use crate::response::WhyReference;
use crate::url::with_query;

/// If a framework has more pending tasks than this, they are not listed to compute a queue
/// position.
const TASKS_MAX: i64 = 5_000;

/// Additional pools of a framework that are shown.
const POOLS_MAX: usize = 8;

/// Reads the objects related to the one being explained.
pub(super) struct RelatedObjects<'a> {
    client: &'a Client,
    namespace: &'a str,
    diagnosis: Diagnosis<'a>,
    now: Timestamp,
    /// The objects that the findings so far may name.
    pub(super) references: Vec<WhyReference>,
}

impl<'a> RelatedObjects<'a> {
    pub(super) fn new(
        client: &'a Client,
        namespace: &'a str,
        diagnosis: Diagnosis<'a>,
        now: Timestamp,
    ) -> Self {
        Self {
            client,
            namespace,
            diagnosis,
            now,
            references: Vec::new(),
        }
    }

    /// Explains a pending task's queue position, and the usage and quota of its pools.
    pub(super) async fn explain_task(&mut self, task: &Task) -> Vec<Finding> {
        let status = task.status.as_ref();
        if status.is_some_and(|status| status.state != TaskState::Pending)
            || !UnmetDependency::of_task(task).is_empty()
        {
            return Vec::new();
        }

        let path = read::stoa_object(Some(self.namespace), "frameworks", &task.spec.framework);
        let Ok(Some(framework)) = self.diagnosis.find_at::<Framework>(&path).await else {
            return Vec::new();
        };
        let levels = self.pool_chain(&framework).await;
        let Some(primary_pool) = levels.first() else {
            return Vec::new();
        };

        let bids = queue::policy(&framework, primary_pool) == QueuePolicy::LimitedPrice;
        let total = if bids {
            self.total_resources().await
        } else {
            Resources::default()
        };
        let mut findings = Vec::new();
        findings.extend(
            self.queue_position(task, &framework, primary_pool, &total)
                .await,
        );

        if bids {
            findings.extend(self.explain_bid(task, &framework, &total).await);
            findings.extend(pool::budget_line(
                primary_pool,
                Some(self.namespace),
                self.now,
            ));
        }
        findings.extend(levels.iter().map(pool::usage_line));
        findings
    }

    async fn queue_position(
        &self,
        task: &Task,
        framework: &Framework,
        primary_pool: &ResourcePool,
        total: &Resources,
    ) -> Option<Finding> {
        let name = &task.spec.framework;
        let count = framework.status.as_ref().map_or(0, |status| status.waiting);
        if count > TASKS_MAX {
            return Some(finding!(
                QueuePosition,
                "one of {count} in the queue of {framework}",
                count,
                framework = ObjectName::framework(name)
            ));
        }
        let fields = format!("spec.framework={name},status.state=Pending");
        let waiting = self.list("tasks", Some(self.namespace), &fields);
        let mut waiting: Vec<Task> = waiting.await.ok()?;
        waiting.retain(|other| UnmetDependency::of_task(other).is_empty());
        ExplainedQueueOrder::new(framework, primary_pool, total.clone())
            .with_bid_limit(pool::bid_limit(primary_pool, self.namespace, self.now))
            .position(task, &waiting)
    }

    /// Explains the task's bid, and the capacity and price of each pool that its framework may use.
    async fn explain_bid(
        &mut self,
        task: &Task,
        framework: &Framework,
        total: &Resources,
    ) -> Vec<Finding> {
        // A tenant may get its pool but not list the agents, without which the price is unknown.
        if total.is_zero() {
            return Vec::new();
        }
        let primary = self.pool(&framework.spec.pool).await;
        let bid_limit = primary.and_then(|pool| pool::bid_limit(&pool, self.namespace, self.now));
        let price = Price::new(task, total, bid_limit);
        let mut findings = vec![price.describe()];
        let Some((resource, _)) = &price.dominant else {
            return findings;
        };
        let spec = &framework.spec;
        for name in std::iter::once(&spec.pool).chain(&spec.pools) {
            let found = self.pool(name).await;
            findings.extend(found.and_then(|found| pool::price_line(&found, total, resource)));
        }
        findings
    }

    /// Explains a pool's share and quota, its ancestors, and which pools are scheduled before it.
    pub(super) async fn explain_pool(&mut self, resource_pool: &ResourcePool) -> Vec<Finding> {
        let mut findings = vec![pool::usage_line(resource_pool)];
        for name in pool::with_ancestors(pool::name(resource_pool)).skip(1) {
            let above = self.pool(name).await;
            findings.extend(above.as_ref().map(pool::usage_line));
        }

        if let Some(status) = resource_pool.status.as_ref() {
            let running = status.running;
            let waiting = status.waiting;
            findings.push(finding!(
                Usage,
                "{running} of its tasks are placed, {waiting} pending",
                running,
                waiting
            ));
        }
        findings.extend(pool::rule_lines(resource_pool));
        findings.extend(pool::budget_line(resource_pool, None, self.now));

        let total = self.total_resources().await;
        findings.extend(pool::past_usage_line(resource_pool, &total));
        if let Ok(all) = self.list::<ResourcePool>("resourcepools", None, "").await {
            findings.extend(pool::entitlement_line(
                pool::name(resource_pool),
                &all,
                &total,
            ));
            findings.extend(pool::siblings_ahead(resource_pool, &all, &total));
        }
        findings
    }

    /// Explains a framework's tasks, its share, and the usage and quota of its pools.
    pub(super) async fn explain_framework(&mut self, framework: &Framework) -> Vec<Finding> {
        let mut findings = Vec::new();
        if let Some(status) = framework.status.as_ref() {
            let since = status.waiting_since.as_ref();
            let since = since.map(|since| phrase!(", the oldest since {since}", since = since.0));
            findings.push(finding!(
                Usage,
                "{running} of its tasks are placed and use {used}; {waiting} pending{since}",
                running = status.running,
                used = pool::format_resources(&status.used),
                waiting = status.waiting,
                since
            ));
        }

        let mut pools = self.pool_chain(framework).await;
        let primary = pools
            .iter()
            .find(|pool| pool::name(pool) == framework.spec.pool);
        findings.extend(primary.and_then(|primary| framework::share_line(framework, primary)));

        for name in framework
            .spec
            .pools
            .iter()
            .filter(|name| **name != framework.spec.pool)
            .take(POOLS_MAX)
        {
            pools.extend(self.pool(name).await);
        }
        findings.extend(pools.iter().map(pool::usage_line));

        if let Ok(all) = self.list::<ResourcePool>("resourcepools", None, "").await {
            let total = self.total_resources().await;
            findings.extend(pool::entitlement_line(&framework.spec.pool, &all, &total));
        }
        findings
    }

    /// Explains an agent's tasks and reservations, and why it accepts no new tasks.
    pub(super) async fn explain_agent(&mut self, agent: &Agent) -> Vec<Finding> {
        let name = agent.metadata.name.as_deref().unwrap_or_default();
        let fields = format!("spec.agent={name}");
        let tasks = self.list::<Task>("tasks", None, &fields).await;
        let reservations = self.list::<Reservation>("reservations", None, "").await;
        let (Ok(mut tasks), Ok(reservations)) = (tasks, reservations) else {
            return vec![finding!(
                Unreadable,
                "cannot show its tasks and reservations: listing them across all namespaces failed"
            )];
        };
        tasks.retain(|task| {
            let status = task.status.as_ref();
            status.is_some_and(|status| status.state.is_active())
        });
        self.references.extend(tasks.iter().map(|task| {
            let namespace = task.metadata.namespace.as_deref();
            let prefix = format!("framework {}/", namespace.unwrap_or_default());
            WhyReference::new(&prefix, "frameworks", namespace, &task.spec.framework)
        }));
        agent::describe(agent, &tasks, &reservations, self.now)
    }

    /// Returns the framework's primary pool and its ancestors.
    async fn pool_chain(&mut self, framework: &Framework) -> Vec<ResourcePool> {
        let mut levels = Vec::new();
        for name in pool::with_ancestors(&framework.spec.pool) {
            levels.extend(self.pool(name).await);
        }
        levels
    }

    /// Returns the total resources of all agents.
    async fn total_resources(&self) -> Resources {
        let agents = self.list::<Agent>("agents", None, "").await;
        pool::total_allocatable(&agents.unwrap_or_default())
    }

    async fn pool(&mut self, name: &str) -> Option<ResourcePool> {
        self.references.push(WhyReference::pool(name));
        let path = read::stoa_object(None, "resourcepools", name);
        self.diagnosis.find_at(&path).await.ok()?
    }

    /// Lists objects by field selector, in all namespaces if `namespace` is `None`.
    async fn list<K: DeserializeOwned>(
        &self,
        plural: &str,
        namespace: Option<&str>,
        fields: &str,
    ) -> ReadResult<Vec<K>> {
        let mut path = read::stoa_collection(namespace, plural);
        if !fields.is_empty() {
            path = with_query(&path, &[("fieldSelector", fields)]);
        }
        read::list(self.client, &path).await
    }
}

//! Finds the disruption budgets that keep work on a cordoned agent.
//!
//! `kubectl drain` stores nothing but the cordon, so that stands for a drain of either client.

use k8s_openapi::api::policy::v1::PodDisruptionBudget;
use kube::core::Selector;
use kube::{Client, ResourceExt};
use stoa_health::Health;
use stoa_manifests::kinds::Task;

use crate::edge::read::{self, ReadResult};
use crate::explain::{self, count};
use crate::finding::{Finding, ObjectName, finding};
use crate::problems::{ProblemExample, ProblemGroups};
use crate::url::with_query;

/// The budgets whose tasks are read.
const BUDGETS_MAX: usize = 100;

/// Call it after adding all kinds.
pub(in crate::edge) async fn add_blocked_drains(client: &Client, groups: &mut ProblemGroups) {
    if groups.cordoned.is_empty() {
        return;
    }
    let budgets = std::mem::take(&mut groups.exhausted_budgets);
    let mut unknown = budgets.len().saturating_sub(BUDGETS_MAX);
    for budget in budgets.iter().take(BUDGETS_MAX) {
        match blocked_task(client, budget, groups).await {
            Ok(Some((task, agent))) => {
                let subject = ObjectName::new("poddisruptionbudget", &budget.name_any());
                let example = ProblemExample::Findings(describe(budget, &subject, &task, &agent));
                let key = (budget.namespace().unwrap_or_default(), subject.to_string());
                groups.add(key, subject, Health::problem("DrainBlocked"), example);
            }
            Ok(None) => {}
            Err(_) => unknown += 1,
        }
    }
    if unknown > 0 {
        let note = format!(
            "whether a drain waits for {}",
            count(unknown, "disruption budget")
        );
        groups.unchecked.insert(note);
    }
}

/// Returns one of the budget's tasks that runs on a cordoned agent, and that agent.
async fn blocked_task(
    client: &Client,
    budget: &PodDisruptionBudget,
    groups: &ProblemGroups,
) -> ReadResult<Option<(ObjectName, String)>> {
    let selector = budget.spec.as_ref().and_then(|spec| spec.selector.clone());
    let Some(selector) = selector.and_then(|selector| Selector::try_from(selector).ok()) else {
        return Ok(None);
    };
    let query = [
        ("labelSelector", &*selector.to_string()),
        ("fieldSelector", "status.state=Running"),
    ];
    let tasks = read::stoa_collection(budget.metadata.namespace.as_deref(), "tasks");
    let mut found = None;
    read::for_each(client, &with_query(&tasks, &query), |task: Task| {
        let agent = task.status.as_ref().and_then(|status| status.agent.clone());
        if let Some(agent) = agent.filter(|agent| groups.cordoned.contains(agent)) {
            found.get_or_insert((explain::label(&task), agent));
        }
    })
    .await?;
    Ok(found)
}

fn describe(
    budget: &PodDisruptionBudget,
    subject: &ObjectName,
    task: &ObjectName,
    agent: &str,
) -> Vec<Finding> {
    let status = budget.status.clone().unwrap_or_default();
    vec![
        finding!(
            DrainBlocked,
            "{agent} is cordoned, but {subject} lets no drain evict {task}: it must keep \
             {desired} healthy, and has {healthy}",
            agent = ObjectName::new("agent", agent),
            subject,
            task,
            desired = status.desired_healthy.unwrap_or(0),
            healthy = status.current_healthy.unwrap_or(0)
        ),
        finding!(
            Advice,
            "add a replica or repair an unhealthy one, lower the budget, or `stoa uncordon {agent}`",
            agent
        ),
    ]
}

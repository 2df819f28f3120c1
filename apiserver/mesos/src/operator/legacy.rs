//! The legacy JSON endpoints of the Mesos master, read by `mesos-dns`, load balancers and user
//! interfaces.

mod item;

use std::cmp::Ordering;

use serde_json::{Value, json};
use stoa_manifests::kinds::{Agent, AgentPhase};
use stoa_mesos_types::names;

use super::master_details::MasterDetails;
use super::message;
use super::query::Query;
use super::read::{OperatorView, pool_names};
use super::task_summary::{MesosTaskList, charged};
use super::totals::UsageTotals;
use super::writer::ResponseWriter;

/// Default `limit` of `/tasks`.
const DEFAULT_TASK_LIMIT: usize = 100;

/// Renders an endpoint.
pub(crate) type WriteEndpointFn =
    fn(&OperatorView<'_>, &MasterDetails, &Query, &mut ResponseWriter);

/// `/state`.
pub(crate) fn state(
    view: &OperatorView<'_>,
    details: &MasterDetails,
    query: &Query,
    writer: &mut ResponseWriter,
) {
    let phases = view
        .snapshot
        .agents
        .values()
        .map(|agent| (message::phase(agent), agent.spec.unschedulable));
    let count = |wanted: fn(&(AgentPhase, bool)) -> bool| phases.clone().filter(wanted).count();
    writer.fields(&details.state_fields());
    writer.fields(&json!({
        "activated_slaves": count(|(phase, cordoned)| *phase == AgentPhase::Ready && !cordoned),
        "deactivated_slaves": count(|(phase, cordoned)| *phase == AgentPhase::Ready && *cordoned),
        "unreachable_slaves": count(|(phase, _)| *phase == AgentPhase::Unreachable),
        "flags": details.flags(),
    }));
    agents(view, query, writer, |_, _, _, _| {});
    frameworks(view, details, query, writer);
    writer.list("orphan_tasks", std::iter::empty());
}

/// `/state-summary`.
pub(crate) fn summary(
    view: &OperatorView<'_>,
    details: &MasterDetails,
    query: &Query,
    writer: &mut ResponseWriter,
) {
    writer.fields(&json!({"hostname": details.host(), "cluster": details.cluster_name()}));
    agents(view, query, writer, |_, _, sum, writer| {
        writer.fields(&item::state_counts(sum));
        writer.fields(&json!({"framework_ids": sum.peers}));
    });
    let empty = UsageTotals::default();
    let all = view.snapshot.frameworks.iter();
    let live = all.filter(|(_, framework)| !message::has_ended(framework));
    writer.object_list("frameworks", live, |writer, (key, framework)| {
        let sum = view
            .totals
            .frameworks
            .get(&(key.0.as_str(), key.1.as_str()));
        let sum = sum.unwrap_or(&empty);
        writer.fields(&item::framework(key, framework, sum));
        writer.fields(&item::state_counts(sum));
        writer.fields(&json!({"slave_ids": sum.peers}));
    });
}

/// `/slaves`.
pub(crate) fn slaves(
    view: &OperatorView<'_>,
    _: &MasterDetails,
    query: &Query,
    writer: &mut ResponseWriter,
) {
    agents(view, query, writer, |_, agent, sum, writer| {
        writer.fields(&item::full_resources(agent, sum));
    });
}

/// Writes the agents to the response. The callback `more` writes additional fields for each ready
/// agent.
fn agents(
    view: &OperatorView<'_>,
    query: &Query,
    writer: &mut ResponseWriter,
    more: fn(&str, &Agent, &UsageTotals<'_>, &mut ResponseWriter),
) {
    let empty = UsageTotals::default();
    let wanted = query.get("slave_id");
    let all = || {
        let all = view
            .snapshot
            .agents
            .iter()
            .map(|((_, name), agent)| (name.as_str(), &**agent));
        all.filter(move |(name, _)| wanted.is_none_or(|wanted| wanted == *name))
    };
    let ready = |(_, agent): &(&str, &Agent)| message::phase(agent) == AgentPhase::Ready;
    writer.object_list("slaves", all().filter(ready), |writer, (name, agent)| {
        let sum = view.totals.agents.get(name).unwrap_or(&empty);
        writer.fields(&item::agent(name, agent, sum));
        more(name, agent, sum, writer);
    });
    let not_ready = all().filter(|one| !ready(one));
    writer.list(
        "recovered_slaves",
        not_ready.map(|(name, agent)| item::agent_identity(name, agent)),
    );
}

/// `/frameworks`.
pub(crate) fn frameworks(
    view: &OperatorView<'_>,
    _: &MasterDetails,
    query: &Query,
    writer: &mut ResponseWriter,
) {
    let empty = UsageTotals::default();
    let wanted = query.get("framework_id");
    // Sort by framework id, so that each framework's tasks can be found by binary search.
    let mut tasks: Vec<_> = view.summaries().collect();
    tasks.sort_by(|(_, a), (_, b)| a.framework_id.cmp(&b.framework_id));
    for (name, ended) in [("frameworks", false), ("completed_frameworks", true)] {
        let all = view
            .snapshot
            .frameworks
            .iter()
            .filter_map(|(key, framework)| {
                let id = super::snapshot::mesos_framework_id(key, framework);
                let is_requested = wanted.is_none_or(|wanted| wanted == id);
                let is_in_list = message::has_ended(framework) == ended;
                (is_requested && is_in_list).then_some((id, key, framework))
            });
        writer.object_list(name, all, |writer, (id, key, framework)| {
            let sum = view
                .totals
                .frameworks
                .get(&(key.0.as_str(), key.1.as_str()));
            let sum = sum.unwrap_or(&empty);
            writer.fields(&item::framework(key, framework, sum));
            writer.fields(&item::framework_details(key, framework, sum));
            let first = tasks.partition_point(|(_, summary)| summary.framework_id < id);
            let own = tasks
                .iter()
                .skip(first)
                .take_while(|(_, summary)| summary.framework_id == id)
                // Another namespace may have a framework with the same id.
                .filter(|(task, _)| task.0 == key.0);
            for (name, stage) in [
                ("tasks", MesosTaskList::Live),
                ("unreachable_tasks", MesosTaskList::Unreachable),
                ("completed_tasks", MesosTaskList::Completed),
            ] {
                let staged = own.clone().filter(|(_, summary)| {
                    summary.is_task() && view.totals.task_list(&key.0, summary) == stage
                });
                writer.list(
                    name,
                    staged.map(|(key, summary)| item::task(summary, &view.role(key, summary))),
                );
            }
            let executors =
                own.filter(|(_, summary)| !summary.is_task() && !summary.state.is_terminal());
            let executors =
                executors.map(|(key, summary)| item::executor(summary, &view.role(key, summary)));
            writer.list("executors", executors);
            let offers = sum.offers.iter().map(|(name, offer)| {
                let role = names::role(&offer.spec.pool);
                let exact = charged(&offer.spec.resources, offer.spec.revocable);
                json!({
                    "id": name, "framework_id": id, "allocation_info": {"role": role},
                    "slave_id": offer.spec.agent, "resources": item::resources(&exact),
                })
            });
            writer.list("offers", offers);
        });
    }
    writer.list("unregistered_frameworks", std::iter::empty());
}

/// `/tasks`: newest first, unless `order=asc`.
pub(crate) fn tasks(
    view: &OperatorView<'_>,
    _: &MasterDetails,
    query: &Query,
    writer: &mut ResponseWriter,
) {
    let framework = query.get("framework_id");
    let id = query.get("task_id");
    let all = view.summaries().filter(|(_, summary)| {
        summary.is_task()
            && framework.is_none_or(|framework| framework == summary.framework_id)
            && id.is_none_or(|id| id == summary.id)
    });
    let mut all: Vec<_> = all.collect();
    let by_time: fn(f64, f64) -> Ordering = match query.get("order") {
        Some("asc") => |a, b| a.total_cmp(&b),
        Some(_) | None => |a, b| b.total_cmp(&a),
    };
    all.sort_by(|(_, a), (_, b)| by_time(a.timestamp_s, b.timestamp_s));
    // A value of -1 means no limit. The Mesos CLI uses the same convention.
    let number = |name: &str, default: usize| match query.get(name).map(str::parse::<i64>) {
        Some(Ok(number)) => usize::try_from(number).unwrap_or(usize::MAX),
        Some(Err(_)) | None => default,
    };
    let offset = number("offset", 0);
    let limit = number("limit", DEFAULT_TASK_LIMIT);
    let some = all.into_iter().skip(offset).take(limit);
    writer.list(
        "tasks",
        some.map(|(key, summary)| item::task(summary, &view.role(key, summary))),
    );
}

/// `/roles`.
pub(crate) fn roles(
    view: &OperatorView<'_>,
    _: &MasterDetails,
    _: &Query,
    writer: &mut ResponseWriter,
) {
    let empty = UsageTotals::default();
    let roles = pool_names(view).into_iter().map(|name| {
        let role = names::role(name);
        let pool = view.snapshot.pools.get(&(String::new(), name.to_owned()));
        let sum = view.totals.pools.get(name).unwrap_or(&empty);
        let quota = pool
            .and_then(|pool| pool.spec.quota.clone())
            .unwrap_or_default();
        let exact = |list: &stoa_manifests::resources::ResourceList| list.exact().unwrap_or_default();
        let mut taken = sum.used.clone();
        super::totals::add(&mut taken, &sum.offered);
        let reserved = sum.reserved.get(name).cloned().unwrap_or_default();
        json!({
            "name": role, "weight": pool.map_or(1.0, |pool| pool.spec.weight),
            "quota": {
                "role": role, "guarantee": amounts(&exact(&quota.guarantees)),
                "limit": amounts(&exact(&quota.limits)), "consumed": amounts(&sum.used.clone().without_revocable()),
            },
            "resources": item::resources(&taken), "allocated": item::resources(&sum.used),
            "offered": item::resources(&sum.offered), "reserved": item::resources(&reserved),
            "frameworks": sum.framework_ids,
        })
    });
    writer.list("roles", roles);
}

/// Formats the scalar resources that are present in `exact`. Absent resources are omitted instead
/// of being reported as 0.
fn amounts(exact: &stoa_manifests::resources::Resources) -> Value {
    let scalars = exact.scalars();
    let scalars = scalars.map(|(name, n)| {
        (
            name.to_owned(),
            json!(stoa_mesos_types::amounts::to_scalar(name, n)),
        )
    });
    scalars.collect::<serde_json::Map<_, _>>().into()
}

//! The pages of Mesos's master that tools read: `mesos-dns`, load balancers, user interfaces.

mod item;

use std::cmp::Ordering;

use manifests::kinds::{Agent, AgentPhase};
use mesos::names;
use serde_json::{Value, json};

use super::card::Stage;
use super::facts::Facts;
use super::message;
use super::query::Query;
use super::read::{View, pools};
use super::sheet::Sheet;
use super::tally::Sum;

/// Tasks on a page, unless it is asked for more.
const TASKS: usize = 100;

/// Writes a page.
pub(crate) type Write = fn(&View<'_>, &Facts, &Query, &mut Sheet);

/// `/state`.
pub(crate) fn state(view: &View<'_>, facts: &Facts, query: &Query, sheet: &mut Sheet) {
    let phases = view
        .board
        .agents
        .values()
        .map(|agent| (message::phase(agent), agent.spec.unschedulable));
    let count = |wanted: fn(&(AgentPhase, bool)) -> bool| phases.clone().filter(wanted).count();
    sheet.fields(&facts.master());
    sheet.fields(&json!({
        "activated_slaves": count(|(phase, cordoned)| *phase == AgentPhase::Ready && !cordoned),
        "deactivated_slaves": count(|(phase, cordoned)| *phase == AgentPhase::Ready && *cordoned),
        "unreachable_slaves": count(|(phase, _)| *phase == AgentPhase::Unreachable),
        "flags": facts.flags(),
    }));
    agents(view, query, sheet, |_, _, _, _| {});
    frameworks(view, facts, query, sheet);
    sheet.list("orphan_tasks", std::iter::empty());
}

/// `/state-summary`.
pub(crate) fn summary(view: &View<'_>, facts: &Facts, query: &Query, sheet: &mut Sheet) {
    sheet.fields(&json!({"hostname": facts.host(), "cluster": facts.name()}));
    agents(view, query, sheet, |_, _, sum, sheet| {
        sheet.fields(&item::counts(sum));
        sheet.fields(&json!({"framework_ids": sum.peers}));
    });
    let nothing = Sum::default();
    let all = view.board.frameworks.iter();
    let live = all.filter(|(_, framework)| !message::is_over(framework));
    sheet.rows("frameworks", live, |sheet, (key, framework)| {
        let sum = view.tally.frameworks.get(&(key.0.as_str(), key.1.as_str()));
        let sum = sum.unwrap_or(&nothing);
        sheet.fields(&item::framework(key, framework, sum));
        sheet.fields(&item::counts(sum));
        sheet.fields(&json!({"slave_ids": sum.peers}));
    });
}

/// `/slaves`.
pub(crate) fn slaves(view: &View<'_>, _: &Facts, query: &Query, sheet: &mut Sheet) {
    agents(view, query, sheet, |_, agent, sum, sheet| {
        sheet.fields(&item::full_resources(agent, sum));
    });
}

/// Agents, and what `more` writes of each that is heard from.
fn agents(
    view: &View<'_>,
    query: &Query,
    sheet: &mut Sheet,
    more: fn(&str, &Agent, &Sum<'_>, &mut Sheet),
) {
    let nothing = Sum::default();
    let wanted = query.get("slave_id");
    let all = || {
        let all = view
            .board
            .agents
            .iter()
            .map(|((_, name), agent)| (name.as_str(), &**agent));
        all.filter(move |(name, _)| wanted.is_none_or(|wanted| wanted == *name))
    };
    let ready = |(_, agent): &(&str, &Agent)| message::phase(agent) == AgentPhase::Ready;
    sheet.rows("slaves", all().filter(ready), |sheet, (name, agent)| {
        let sum = view.tally.agents.get(name).unwrap_or(&nothing);
        sheet.fields(&item::agent(name, agent, sum));
        more(name, agent, sum, sheet);
    });
    let silent = all().filter(|one| !ready(one));
    sheet.list(
        "recovered_slaves",
        silent.map(|(name, agent)| item::machine(name, agent)),
    );
}

/// `/frameworks`.
pub(crate) fn frameworks(view: &View<'_>, _: &Facts, query: &Query, sheet: &mut Sheet) {
    let nothing = Sum::default();
    let wanted = query.get("framework_id");
    // By framework, so that each finds its own.
    let mut tasks: Vec<_> = view.cards().collect();
    tasks.sort_by(|(_, a), (_, b)| a.framework_id.cmp(&b.framework_id));
    for (name, over) in [("frameworks", false), ("completed_frameworks", true)] {
        let all = view.board.frameworks.iter().filter_map(|(key, framework)| {
            let id = super::board::id_of(key, framework);
            let is_asked = wanted.is_none_or(|wanted| wanted == id);
            let is_seen = message::is_over(framework) == over;
            (is_asked && is_seen).then_some((id, key, framework))
        });
        sheet.rows(name, all, |sheet, (id, key, framework)| {
            let sum = view.tally.frameworks.get(&(key.0.as_str(), key.1.as_str()));
            let sum = sum.unwrap_or(&nothing);
            sheet.fields(&item::framework(key, framework, sum));
            sheet.fields(&item::framework_details(key, framework, sum));
            let first = tasks.partition_point(|(_, card)| card.framework_id < id);
            let own = tasks
                .iter()
                .skip(first)
                .take_while(|(_, card)| card.framework_id == id)
                // Another namespace may have a framework of the same id.
                .filter(|(task, _)| task.0 == key.0);
            for (name, stage) in [
                ("tasks", Stage::Live),
                ("unreachable_tasks", Stage::Unreachable),
                ("completed_tasks", Stage::Completed),
            ] {
                let staged = own
                    .clone()
                    .filter(|(_, card)| card.is_task() && card.stage(over) == stage);
                sheet.list(
                    name,
                    staged.map(|(key, card)| item::task(card, &view.role(key, card))),
                );
            }
            let executors = own.filter(|(_, card)| !card.is_task() && !card.state.is_terminal());
            let executors =
                executors.map(|(key, card)| item::executor(card, &view.role(key, card)));
            sheet.list("executors", executors);
            let offers = sum.offers.iter().map(|(name, offer)| {
                let role = names::role(&offer.spec.pool);
                let exact = offer.spec.resources.exact().unwrap_or_default();
                json!({
                    "id": name, "framework_id": id, "allocation_info": {"role": role},
                    "slave_id": offer.spec.agent, "resources": item::resources(&exact),
                })
            });
            sheet.list("offers", offers);
        });
    }
    sheet.list("unregistered_frameworks", std::iter::empty());
}

/// `/tasks`: the newest first, unless asked otherwise.
pub(crate) fn tasks(view: &View<'_>, _: &Facts, query: &Query, sheet: &mut Sheet) {
    let (framework, id) = (query.get("framework_id"), query.get("task_id"));
    let all = view.cards().filter(|(_, card)| {
        card.is_task()
            && framework.is_none_or(|framework| framework == card.framework_id)
            && id.is_none_or(|id| id == card.id)
    });
    let mut all: Vec<_> = all.collect();
    let by_time: fn(f64, f64) -> Ordering = match query.get("order") {
        Some("asc") => |a, b| a.total_cmp(&b),
        Some(_) | None => |a, b| b.total_cmp(&a),
    };
    all.sort_by(|(_, a), (_, b)| by_time(a.at_s, b.at_s));
    // -1 is no limit, as Mesos's own command line has it.
    let number = |name: &str, usual: usize| match query.get(name).map(str::parse::<i64>) {
        Some(Ok(number)) => usize::try_from(number).unwrap_or(usize::MAX),
        Some(Err(_)) | None => usual,
    };
    let (offset, limit) = (number("offset", 0), number("limit", TASKS));
    let some = all.into_iter().skip(offset).take(limit);
    sheet.list(
        "tasks",
        some.map(|(key, card)| item::task(card, &view.role(key, card))),
    );
}

/// `/roles`.
pub(crate) fn roles(view: &View<'_>, _: &Facts, _: &Query, sheet: &mut Sheet) {
    let nothing = Sum::default();
    let roles = pools(view).into_iter().map(|name| {
        let role = names::role(name);
        let pool = view.board.pools.get(&(String::new(), name.to_owned()));
        let sum = view.tally.pools.get(name).unwrap_or(&nothing);
        let quota = pool
            .and_then(|pool| pool.spec.quota.clone())
            .unwrap_or_default();
        let exact = |list: &manifests::resources::ResourceList| list.exact().unwrap_or_default();
        let mut taken = sum.used.clone();
        super::tally::add(&mut taken, &sum.offered);
        let reserved = sum.reserved.get(name).cloned().unwrap_or_default();
        json!({
            "name": role, "weight": pool.map_or(1.0, |pool| pool.spec.weight),
            "quota": {
                "role": role, "guarantee": amounts(&exact(&quota.guarantees)),
                "limit": amounts(&exact(&quota.limits)), "consumed": amounts(&sum.used),
            },
            "resources": item::resources(&taken), "allocated": item::resources(&sum.used),
            "offered": item::resources(&sum.offered), "reserved": item::resources(&reserved),
            "frameworks": sum.members,
        })
    });
    sheet.list("roles", roles);
}

/// Amounts alone: nothing is named that is not there.
fn amounts(exact: &manifests::resources::Resources) -> Value {
    let scalars = exact.scalars();
    let scalars =
        scalars.map(|(name, n)| (name.to_owned(), json!(mesos::amounts::number(name, n))));
    scalars.collect::<serde_json::Map<_, _>>().into()
}

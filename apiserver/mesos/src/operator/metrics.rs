//! The metrics of `/metrics/snapshot`, under Mesos's names. Metrics that Stoa does not have are
//! omitted.

use std::collections::BTreeMap;

use stoa_manifests::kinds::AgentPhase;
use stoa_manifests::lifecycle::TaskState;
use stoa_manifests::resources::{CPUS, DISK, GPUS, MEM, REVOCABLE_CPUS, Resources};
use stoa_mesos_types::message::MesosTaskStatus;
use stoa_mesos_types::status::state;
use stoa_mesos_types::{amounts, names};

use super::master_details::MasterDetails;
use super::message;
use super::quota::capacity;
use super::read::OperatorView;
use super::snapshot::mesos_framework_id;
use super::totals::{UsageTotals, add};

/// Metric values by name.
pub(crate) type MesosMetricValues = BTreeMap<String, f64>;

/// Returns all metrics.
pub(crate) fn collect(view: &OperatorView<'_>, details: &MasterDetails) -> MesosMetricValues {
    let mut values = MesosMetricValues::new();
    let mut set = |name: &str, value: f64| {
        values.insert(name.to_owned(), value);
    };
    set("master/elected", 1.0);
    set("master/uptime_secs", details.uptime_s());
    set(
        "master/operator_event_stream_subscribers",
        usize_to_f64(details.subscribers),
    );
    set(
        "master/outstanding_offers",
        usize_to_f64(view.totals.all.offers.len()),
    );
    for known in TaskState::ALL
        .into_iter()
        .filter(|known| *known != TaskState::Pending)
    {
        let name = state_label(known);
        set(
            &format!("master/tasks_{name}"),
            u64_to_f64(view.totals.all.in_state(known)),
        );
    }
    // A server responds only after it has recovered its store.
    set("registrar/log/recovered", 1.0);
    let counted = details.counters.values(view.snapshot);
    for (name, count) in counted.into_iter().chain(failures(view)) {
        set(&name, u64_to_f64(count));
    }
    resources(view, &mut set);
    agents(view, &mut set);
    frameworks(view, &mut set);
    pools(view, &mut set);
    values
}

/// Counts the tasks that did not succeed by state, source and reason.
fn failures(view: &OperatorView<'_>) -> BTreeMap<String, u64> {
    let mut counts = BTreeMap::new();
    for task in view.snapshot.tasks.values() {
        if !task.is_task() || !task.state.is_terminal() || task.state == TaskState::Finished {
            continue;
        }
        let status = MesosTaskStatus::from(message::parse_json(&task.status));
        if let Some(reason) = status.reason {
            let source = status.source;
            // The metrics have the names of the v0 API.
            let name = format!("master/{}/{source}/{reason}", state(task.state));
            let name = name.replace("AGENT", "SLAVE").to_ascii_lowercase();
            *counts.entry(name).or_default() += 1;
        }
    }
    counts
}

/// Converts `TASK_RUNNING` to `running`.
fn state_label(task_state: TaskState) -> String {
    state(task_state)
        .trim_start_matches("TASK_")
        .to_ascii_lowercase()
}

fn u64_to_f64(n: u64) -> f64 {
    #[expect(
        clippy::cast_precision_loss,
        reason = "no cluster has 2^53 of anything"
    )]
    let float = n as f64;
    float
}

fn usize_to_f64(n: usize) -> f64 {
    u64_to_f64(u64::try_from(n).unwrap_or(u64::MAX))
}

fn resources(view: &OperatorView<'_>, set: &mut impl FnMut(&str, f64)) {
    let total = capacity(view.snapshot);
    let mut revocable = Resources::default();
    for agent in view.snapshot.agents.values() {
        add(&mut revocable, &message::revocable(agent));
    }

    let sum = &view.totals.all;
    let amount = |of: &Resources, name: &str| amounts::to_scalar(name, of.get(name));
    for name in [CPUS, MEM, DISK, GPUS] {
        let all = amount(&total, name);
        let used = amount(&sum.used, name);
        let taken = used + amount(&sum.offered, name);
        usage(name, all, used, set);
        let prefix = format!("{name}_revocable");
        if name == CPUS {
            let idle = amount(&revocable, REVOCABLE_CPUS);
            usage(&prefix, idle, amount(&sum.used, REVOCABLE_CPUS), set);
        } else {
            usage(&prefix, 0.0, 0.0, set);
        }
        set(&format!("allocator/mesos/resources/{name}/total"), all);
        set(
            &format!("allocator/mesos/resources/{name}/offered_or_allocated"),
            taken,
        );
    }
}

fn usage(prefix: &str, total: f64, used: f64, set: &mut impl FnMut(&str, f64)) {
    let share = if total > 0.0 { used / total } else { 0.0 };
    set(&format!("master/{prefix}_total"), total);
    set(&format!("master/{prefix}_used"), used);
    set(&format!("master/{prefix}_percent"), share);
}

fn agents(view: &OperatorView<'_>, set: &mut impl FnMut(&str, f64)) {
    let mut active = 0;
    let mut inactive = 0;
    let mut unreachable = 0;
    for agent in view.snapshot.agents.values() {
        match message::phase(agent) {
            AgentPhase::Ready if agent.spec.unschedulable => inactive += 1,
            AgentPhase::Ready => active += 1,
            AgentPhase::Unreachable => unreachable += 1,
            AgentPhase::Registering => {}
        }
    }
    set("master/slaves_active", u64_to_f64(active));
    set("master/slaves_inactive", u64_to_f64(inactive));
    set("master/slaves_connected", u64_to_f64(active + inactive));
    set("master/slaves_disconnected", 0.0);
    set("master/slaves_unreachable", u64_to_f64(unreachable));
}

fn frameworks(view: &OperatorView<'_>, set: &mut impl FnMut(&str, f64)) {
    let mut connected = 0;
    let mut disconnected = 0;
    let empty = UsageTotals::default();
    for (key, framework) in view.snapshot.frameworks.iter() {
        if message::has_ended(framework) {
            continue;
        }
        let is_connected = message::is_connected(framework);
        if is_connected {
            connected += 1;
        } else {
            disconnected += 1;
        }
        let name = message::framework_info(key, framework).name;
        // Escape slashes, which separate the parts of a metric name.
        let prefix = format!(
            "master/frameworks/{}/{}",
            name.replace('/', "%2F"),
            mesos_framework_id(key, framework)
        );
        set(
            &format!("{prefix}/subscribed"),
            f64::from(u8::from(is_connected)),
        );
        let sum = view
            .totals
            .frameworks
            .get(&(key.0.as_str(), key.1.as_str()));
        let sum = sum.unwrap_or(&empty);
        set(
            &format!("{prefix}/offers/outstanding"),
            usize_to_f64(sum.offers.len()),
        );
        for (known, n) in &sum.states {
            let category = if known.is_terminal() {
                "terminal"
            } else {
                "active"
            };
            set(
                &format!("{prefix}/tasks/{category}/{}", state_label(*known)),
                u64_to_f64(*n),
            );
        }
    }
    set("master/frameworks_active", u64_to_f64(connected));
    set("master/frameworks_inactive", u64_to_f64(disconnected));
    set("master/frameworks_connected", u64_to_f64(connected));
    set("master/frameworks_disconnected", u64_to_f64(disconnected));
}

fn pools(view: &OperatorView<'_>, set: &mut impl FnMut(&str, f64)) {
    let total = capacity(view.snapshot);
    for (pool, sum) in &view.totals.pools {
        let role = names::role(pool);
        let share = sum.used.dominant_share(&total);
        let share = share.map_or(0.0, |(_, share)| share.to_f64());
        set(
            &format!("allocator/mesos/roles/{role}/shares/dominant"),
            share,
        );
    }
    for ((_, name), pool) in view.snapshot.pools.iter() {
        let Some(quota) = &pool.spec.quota else {
            continue;
        };
        let prefix = format!(
            "allocator/mesos/quota/roles/{}/resources",
            names::role(name)
        );
        let mut taken = Resources::default();
        if let Some(sum) = view.totals.pools.get(name.as_str()) {
            add(&mut taken, &sum.used);
            add(&mut taken, &sum.offered);
        }
        for (suffix, list) in [("guarantee", &quota.guarantees), ("limit", &quota.limits)] {
            let exact = list.exact().unwrap_or_default();
            for (resource, amount) in exact.scalars() {
                let amount = amounts::to_scalar(resource, amount);
                set(&format!("{prefix}/{resource}/{suffix}"), amount);
                let taken = amounts::to_scalar(resource, taken.get(resource));
                set(&format!("{prefix}/{resource}/offered_or_allocated"), taken);
            }
        }
    }
}

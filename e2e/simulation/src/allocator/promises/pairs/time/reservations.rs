//! Reservations with a start, among two kinds of workload.

use jiff::Timestamp;
use serde_json::{Value, json};
use stoa_controllers::txn;

use crate::allocator::promises::cluster::{GRACE_S, PromiseResult, ensure};
use crate::allocator::promises::pairs::scenario::{MARGIN_S, OCCUPIER, PairScenario};
use crate::allocator::promises::pairs::workload::PairWorkload;
use crate::allocator::server::{parse_resources, state};

const BOOKED: &str = "booked";

const AGENT_CPUS: u64 = 4;

/// What is reserved.
#[derive(Clone, Copy)]
struct WantedCapacity {
    count: u64,
    cpus: u64,
    is_exclusive: bool,
}

/// The occupier runs before the reservation is made, and the waiter comes after it. Both would run for
/// ever. If the reservation is confirmed, or made again for its earliest start, its resources are
/// free at its start.
pub(super) fn has_its_capacity(scenario: &mut PairScenario) -> PromiseResult {
    let agents = scenario.rng.between(1, 3);
    scenario.add_agents(agents, AGENT_CPUS)?;
    scenario.set_pool(BOOKED, &json!({}))?;
    let count = scenario.rng.between(1, agents);
    let occupier = scenario.occupier(2, count);
    let occupier = with_random_times(scenario, occupier);
    scenario.start(occupier)?;
    scenario.pass(15)?;
    let wanted = WantedCapacity {
        count: scenario.rng.between(1, agents),
        cpus: scenario.rng.one_of(&[2, AGENT_CPUS]),
        is_exclusive: scenario.rng.one_in(4),
    };
    let start_s = scenario.cluster.now_s + scenario.rng.between(45, 150);
    let Some(start_s) = book(scenario, wanted, start_s)? else {
        return Ok(());
    };
    let waiter = scenario.waiter(2, 2 * agents);
    let waiter = with_random_times(scenario, waiter);
    scenario.submit(waiter)?;
    scenario.get_mut(OCCUPIER).count += 1;
    scenario.pass_with_faults(start_s - GRACE_S - MARGIN_S)?;
    if scenario.rng.one_in(3) {
        scenario.cluster.change_leader();
    }
    while scenario.cluster.now_s < start_s {
        scenario.pass(1)?;
    }
    check_bound(scenario, wanted)?;
    scenario.pass_with_faults(start_s + 30)?;
    check_bound(scenario, wanted)
}

/// Gives a workload an enforced limit, an estimate that it may overrun, or neither.
fn with_random_times(scenario: &mut PairScenario, mut workload: PairWorkload) -> PairWorkload {
    let (rng, kind) = (&mut scenario.rng, workload.kind);
    let seconds = Some(rng.between(20, 200));
    match rng.below(4) {
        0 | 1 if !kind.is_service() => (workload.run_s, workload.limit_s) = (seconds, seconds),
        2 => workload.expected_s = seconds,
        _ => workload.is_revocable = rng.one_in(2),
    }
    workload
}

/// Makes the reservation, and returns its confirmed start.
fn book(
    scenario: &mut PairScenario,
    wanted: WantedCapacity,
    start_s: u64,
) -> PromiseResult<Option<u64>> {
    let status = request(scenario, wanted, start_s)?;
    if status["phase"] == "Confirmed" {
        return Ok(Some(start_s));
    }
    ensure(status["phase"] == "Unconfirmed", || format!("{status}"))?;
    let earliest = status["earliestStart"].as_str();
    let Some(earliest) = earliest.and_then(|text| text.parse::<Timestamp>().ok()) else {
        return Ok(None);
    };
    let requested_s = scenario.cluster.time_ms(start_s) / 1_000;
    let start_s = start_s + earliest.as_second().unsigned_abs() - requested_s;
    scenario.cluster.delete("reservations", BOOKED);
    scenario.pass(0)?;
    let status = request(scenario, wanted, start_s)?;
    ensure(status["phase"] == "Confirmed", || {
        format!("the earliest start is not confirmed: {status}")
    })?;
    Ok(Some(start_s))
}

fn request(
    scenario: &mut PairScenario,
    wanted: WantedCapacity,
    start_s: u64,
) -> PromiseResult<Value> {
    let [start, end] =
        [start_s, start_s + 60].map(|s| txn::format_time(scenario.cluster.time_ms(s)));
    let spec = json!({
        "pool": BOOKED, "count": wanted.count, "exclusive": wanted.is_exclusive,
        "resources": { "cpus": wanted.cpus.to_string() }, "startsAt": start, "expiresAt": end,
    });
    scenario
        .cluster
        .log(&format!("reservation from {start_s} s: {spec}"));
    let object = json!({ "metadata": { "name": BOOKED }, "spec": spec });
    scenario.cluster.put("Reservation", object)?;
    scenario.pass(0)?;
    let status = scenario.cluster.get("reservations", BOOKED)["status"].clone();
    scenario.cluster.log(&format!("its status: {status}"));
    Ok(status)
}

/// Checks that the reservation is bound, and that no task or other reservation has its CPUs.
fn check_bound(scenario: &PairScenario, wanted: WantedCapacity) -> PromiseResult {
    let server = &scenario.cluster.sim.server;
    let status = &scenario.cluster.get("reservations", BOOKED)["status"];
    let agents = status["agents"].as_array().map_or(&[][..], Vec::as_slice);
    let is_whole = status["phase"] == "Bound" && agents.len() as u64 == wanted.count;
    ensure(is_whole, || format!("it lacks its capacity: {status}"))?;
    for agent in agents {
        let tasks = server.all("tasks");
        let tasks = tasks.filter(|it| state(it).is_active() && it["spec"]["agent"] == *agent);
        let holds = |it: &&Value| {
            it["status"]["agents"]
                .as_array()
                .is_some_and(|all| all.contains(agent))
        };
        let users = tasks.chain(server.all("reservations").filter(holds));
        let amounts = users.filter_map(|it| parse_resources(&it["spec"]["resources"]).ok());
        let milli: u64 = amounts.map(|it| it.get("cpus").get().unsigned_abs()).sum();
        let most = if wanted.is_exclusive {
            wanted.cpus
        } else {
            AGENT_CPUS
        };
        ensure(milli <= most * 1_000, || {
            format!("{milli} thousandths of CPUs of {agent} are taken or reserved")
        })?;
    }
    Ok(())
}

//! `stoa defrag --dry-run`: shows which tasks would have to move so that larger ones fit. Runs the
//! controllers' planner on objects listed from the API.

use std::collections::BTreeSet;

use serde_json::Value;
use stoa_controllers::core::{ControllerCore, CoreSettings};
use stoa_controllers::defrag::{DefragPlan, DefragSearch};
use stoa_controllers::event::Event;
use stoa_controllers::model::{CachedTask, ResourceType};
use stoa_controllers::object_cache::{ListWatchEvent, RESOURCE_TYPES, WatchedEvent};

use crate::ambient;
use crate::cluster::ClusterConnection;
use crate::connect::ConnectionFlags;
use crate::exit::{CliError, CliResult};
use crate::output::{self, Grid};

/// Flags of `defrag`.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Print the plan and change nothing. The servers move tasks automatically in pools with
    /// `defragment: true`
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    connect: ConnectionFlags,
}

/// Runs `defrag`.
pub(crate) async fn run(args: Args, outer: &ConnectionFlags) -> CliResult {
    if !args.dry_run {
        let what = "this command only shows the plan; the servers move the tasks";
        let hint = "pass --dry-run; to let the servers move a pool's tasks, set `defragment: true` on the pool";
        return Err(CliError::usage(what).hint(hint));
    }
    let cluster = args.connect.or(outer).cluster().await?;
    let now_ms = ambient::now_ms();
    let mut core = ControllerCore::new(CoreSettings {
        epoch: 0,
        run: 0,
        agent_timeout_ms: 0,
        offer_timeout_ms: 0,
    });
    for resource_type in RESOURCE_TYPES.iter() {
        let mut handle = |event: ListWatchEvent<&Value>| {
            // Skip objects that fail to decode, such as those from a newer release.
            if let Some(Ok(watched)) = WatchedEvent::read(&resource_type.plural, event) {
                core.handle(Event::Watched(watched), now_ms);
            }
        };
        handle(ListWatchEvent::Reset);
        let visit = |item: Value| handle(ListWatchEvent::Item(Box::new(&item)));
        list(&cluster, resource_type, visit).await?;
        handle(ListWatchEvent::Synced(0));
    }
    let ledger = core.allocator.ledger();
    let shares = core.allocator.shares();
    let search = DefragSearch::new(&core.cache, ledger, shares, true, now_ms.into());
    let plans: Vec<DefragPlan> = search.plans().collect();
    output::line(&format_plans(&plans))
}

/// Visits all objects of a kind that affects free capacity, and none of other kinds.
async fn list(
    cluster: &ClusterConnection,
    resource_type: &ResourceType,
    visit: impl FnMut(Value),
) -> CliResult {
    let plural = resource_type.plural.as_str();
    // Ignore offers: offered resources may be returned, and only the leader knows which offers are
    // valid.
    let is_irrelevant =
        ["csidrivers", "csistoragecapacities", "leases", "namespaces"].contains(&plural);
    if is_irrelevant || plural == "offers" {
        return Ok(());
    }
    let root = if resource_type.api_version.contains('/') {
        "apis"
    } else {
        "api"
    };
    let path = format!("/{root}/{}/{plural}", resource_type.api_version);
    // A role may lack these kinds. Without them, no task with a volume is moved.
    let is_optional =
        plural.contains("volume") || resource_type.api_version.starts_with("storage.");
    match cluster.for_each_item(&path, visit).await {
        Err(error) if is_optional && error.code() == Some(403) => Ok(()),
        listed => listed.map_err(|error| cluster.to_cli_error(error)),
    }
}

/// Formats the plans for display.
fn format_plans(plans: &[DefragPlan]) -> String {
    if plans.is_empty() {
        return "no pending task would fit if other tasks moved".to_owned();
    }
    let mut parts = Vec::new();
    let mut not_allowed = BTreeSet::new();
    for plan in plans {
        let waiting = &plan.pending;
        let agent = &plan.agent;
        let mut grid = Grid::new(&["MOVES", "ASKS FOR", "FROM", "TO"]);
        for one in &plan.moves {
            let from = one.task.agent.as_deref().unwrap_or_default();
            grid.add_row(vec![
                one.task.key.to_string(),
                format_resources(&one.task),
                from.to_owned(),
                one.destination.to_string(),
            ]);
            if !one.is_allowed {
                not_allowed.insert(one.task.key.to_string());
            }
        }
        let needs = format_resources(waiting);
        parts.push(format!(
            "task {} ({needs}) would fit on agent {agent}:\n{}",
            waiting.key,
            grid.render()
        ));
    }
    parts.push(match not_allowed.first() {
        None => "the servers will move these tasks, one plan at a time".to_owned(),
        Some(first) => format!(
            "the servers do not move {} of these tasks, such as {first}: their pools do not set \
             `defragment: true`",
            not_allowed.len()
        ),
    });
    parts.join("\n\n")
}

fn format_resources(task: &CachedTask) -> String {
    task.shape.resources.to_string()
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use stoa_controllers::defrag::DefragMove;
    use stoa_simulation::allocator::{ControllerSimulation, SimScenario};

    use super::*;

    #[test]
    fn plan_lists_moves_and_tasks_whose_pools_forbid_them() {
        let script = "pool p
            framework f pool=p
            agent n1 cpus=4
            agent n2 cpus=4
            task a count=2 framework=f cpus=1 restart=Always
            pass 1
            run a-1
            run a-2
            task big framework=f cpus=4
            pass 1000";
        let mut simulation = ControllerSimulation::default();
        for (_, command) in &script.parse::<SimScenario>().unwrap().commands {
            simulation.execute(command).unwrap();
        }
        let core = &simulation.core;
        let ledger = core.allocator.ledger();
        let shares = core.allocator.shares();
        let now_ms = simulation.now_ms();
        let plans = |all| {
            let search = DefragSearch::new(&core.cache, ledger, shares, all, now_ms.into());
            search.plans().collect::<Vec<DefragPlan>>()
        };
        assert!(plans(false).is_empty(), "no pool allows it");
        let mut found = plans(true);
        let reported = format_plans(&found);
        assert!(reported.starts_with("task default/big (cpus 4) would fit on agent n1:"));
        assert!(
            reported.contains("default/a-1   cpus 1     n1     n2"),
            "{reported}"
        );
        assert!(reported.contains("do not move 1 of these"), "{reported}");
        let willing = found[0].moves.iter().map(|one| DefragMove {
            task: Arc::clone(&one.task),
            destination: one.destination.clone(),
            is_allowed: true,
        });
        found[0].moves = willing.collect();
        assert!(format_plans(&found).ends_with("one plan at a time"));
        assert!(format_plans(&[]).starts_with("no pending task"));
    }
}

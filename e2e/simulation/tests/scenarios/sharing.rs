//! The rules of `docs/reference/scheduling.md`, in situations that users of other schedulers have
//! reported.

use serde_json::json;
use stoa_controllers::model::ObjectKey;
use stoa_simulation::allocator::{ControllerSimulation, ScenarioBackend, SimScenario};

use crate::check;

#[test]
fn a_task_that_straddles_its_guarantee_is_reclaimed() {
    check(
        "pool a guarantees=cpus:1 lend
         pool b guarantees=cpus:3 lend
         framework a pool=a
         framework b pool=b
         agent n1 cpus=4
         task large framework=a cpus=4 restart=OnFailure
         pass 1000
         task own framework=b cpus=1
         pass 1000
         killed large
         pass 3000
         show tasks
         show details name=large",
        "large Pending -
         own Staging n1
         the only agent cannot take it now: needs 4 cpus, 3 free
         waits for cpus 4 to become free
         it does not fit within the guarantee of pool a (cpus 1), of which cpus 1 is unused
         no task is preempted for it: it fits within no guarantee, and pool a has `preemption: Never` and no `fairSharePreemption`
         its start time is unknown: task default/own has no `expectedDuration` or `maxRunTime`, or has overrun",
    );
}

#[test]
fn a_sibling_returns_a_guarantee_when_the_agents_or_the_parents_limit_are_full() {
    for (limit, cpus) in [("", 4), ("limits=cpus:4", 64)] {
        check(
            &format!(
                "pool org guarantees=cpus:4 lend {limit}
                 pool org.a guarantees=cpus:2 lend
                 pool org.b guarantees=cpus:2 lend
                 framework a pool=org.a
                 framework b pool=org.b
                 agent n1 cpus={cpus}
                 task b count=4 framework=b cpus=1 restart=OnFailure
                 pass 1000
                 task a count=3 framework=a cpus=1
                 pass 1000
                 killed b-1
                 killed b-2
                 pass 3000
                 show shares
                 show why"
            ),
            &format!(
                "a 2
                 b 2
                 a-3: {0}
                 b-1: {0}
                 b-2: {0}",
                if limit.is_empty() {
                    "the only agent cannot take it now: needs 1 cpus, 0 free"
                } else {
                    "pool org uses 4 of at most 4 cpus, and this requests 1 more"
                }
            ),
        );
    }
}

#[test]
fn a_pool_under_its_guarantee_of_memory_returns_cpus_and_does_not_preempt_back() {
    check(
        "pool a guarantees=cpus:2 lend
         pool b guarantees=mem:6Gi lend
         framework a pool=a
         framework b pool=b
         agent n1 cpus=4 mem=8Gi
         task b framework=b cpus=4 mem=6Gi restart=OnFailure
         pass 1000
         task a framework=a cpus=2 mem=6Gi
         pass 1000
         killed b
         pass 20000
         show tasks
         show status kind=tasks name=a fields=eviction",
        "a Staging n1
         b Pending -
         null",
    );
}

#[test]
fn a_small_guarantee_preempts_nobody_for_a_large_task() {
    check(
        "pool a guarantees=cpus:0.1 lend
         pool b
         framework a pool=a
         framework b pool=b
         agent n1 cpus=4
         task b count=4 framework=b cpus=1
         pass 1000
         task a framework=a cpus=4
         pass 20000
         show why",
        "a: the only agent cannot take it now: needs 4 cpus, 0 free",
    );
}

#[test]
fn a_guarantee_that_is_kept_free_moves_for_a_task_that_needs_its_agent() {
    check(
        "pool a guarantees=cpus:4
         pool b
         framework b pool=b
         agent n1 cpus=4 rack=r1
         agent n2 cpus=4 rack=r2
         pass 1000
         task bound framework=b cpus=1 constraint=rack:r2
         task free count=4 framework=b cpus=1
         show tasks",
        "bound Staging n2
         free-1 Staging n2
         free-2 Staging n2
         free-3 Staging n2
         free-4 Pending -",
    );
}

#[test]
fn the_guaranteed_condition_is_judged_per_resource() {
    for (request, status) in [
        ("gpus=1", "False"),
        ("cpus=1 gpus=1", "True"),
        ("gpus=3", "True"),
    ] {
        let shown = crate::run(&format!(
            "pool p guarantees=cpus:2,gpus:2
             framework f pool=p
             agent n1 cpus=2
             task runs framework=f cpus=2
             pass 1000
             task waits framework=f {request}
             pass 3000
             show status kind=resourcepools name=p fields=conditions"
        ));
        let shown = shown.unwrap();
        assert!(
            shown.contains(&format!(r#""status":"{status}""#)),
            "{request}: {shown}"
        );
    }
}

/// The example of Bhattacharya et al., "Hierarchical Scheduling for Diverse Datacenter Workloads".
#[test]
fn a_sibling_that_saturates_the_cpus_does_not_cost_a_pool_its_gpus() {
    check(
        "pool n1
         pool n2
         pool n2.c
         pool n2.g
         framework n1 pool=n1
         framework c pool=n2.c
         framework g pool=n2.g
         task c count=20 framework=c cpus=1
         task one count=20 framework=n1 gpus=1
         task two count=20 framework=g gpus=1
         agent a cpus=10 gpus=10
         show shares
         finish two-1
         finish two-2
         finish c-1
         show shares",
        "c 10
         g 5
         n1 5
         c 10
         g 5
         n1 5",
    );
}

#[test]
fn teams_take_turns_across_a_change_of_leader() {
    check(
        "pool adam
         pool zoe
         framework adam pool=adam
         framework zoe pool=zoe
         task zoe count=3 framework=zoe cpus=4
         task adam count=3 framework=adam cpus=4
         agent n1 cpus=4
         pass 3000
         show shares
         leader 2
         pass 1000
         finish zoe-1
         pass 9000
         show shares
         finish adam-1
         pass 1000
         show shares
         show details name=adam-2",
        "zoe 1
         adam 1
         zoe 1
         the only agent cannot take it now: needs 4 cpus, 0 free
         waits for cpus 4 to become free
         no task is preempted for it: it fits within no guarantee, and pool adam has `preemption: Never` and no `fairSharePreemption`
         its start time is unknown: task default/zoe-2 has no `expectedDuration` or `maxRunTime`, or has overrun",
    );
}

#[test]
fn capacity_is_held_for_a_large_task_and_only_short_tasks_backfill() {
    check(
        "pool p ageing=1m
         framework f pool=p
         agent n1 cpus=4
         task first framework=f cpus=1 lasts=10m
         pass 1000
         run first
         task large framework=f cpus=4
         pass 60000
         task long framework=f cpus=1 lasts=20m
         task short framework=f cpus=1 lasts=5m
         task unknown framework=f cpus=1
         pass 12000
         show shares
         show details name=large
         show details name=long
         finish short
         finish first
         show tasks",
        "f 2
         the only agent cannot take it now: needs 4 cpus, 2 free
         waits for cpus 4 to become free
         starts at 1970-01-01T00:26:41Z
         no task is preempted for it: it fits within no guarantee, and pool p has `preemption: Never` and no `fairSharePreemption`
         capacity on n1 is held for task default/large as it frees up
         the only agent cannot take it now: holds capacity for task default/large, which has waited long; only tasks that end by 1970-01-01T00:26:41Z may use it
         waits for that task to start, and cpus 1 to become free
         no task is preempted for it: it fits within no guarantee, and pool p has `preemption: Never` and no `fairSharePreemption`
         first Finished n1
         large Staging n1
         long Pending -
         short Finished n1
         unknown Pending -",
    );
}

#[test]
fn nothing_is_held_behind_a_task_that_never_ends() {
    check(
        "pool p ageing=1m
         framework f pool=p
         agent n1 cpus=4
         task service framework=f cpus=1 restart=Always
         task large framework=f cpus=4
         pass 120000
         task small framework=f cpus=1
         show shares",
        "f 2",
    );
}

#[test]
fn a_hold_overrides_fair_shares_only_once_it_is_overdue() {
    check(
        "pool a ageing=1m
         pool b
         framework a pool=a
         framework b pool=b
         agent n1 cpus=8
         task own framework=a cpus=4 restart=Always
         task first framework=b cpus=1
         pass 1000
         task large framework=a cpus=4
         pass 120000
         task second framework=b cpus=1
         show shares
         pass 300000
         task third framework=b cpus=1
         show shares",
        "a 1
         b 2
         a 1
         b 2",
    );
}

#[test]
fn a_gang_of_unequal_tasks_is_placed() {
    check(
        "pool p
         framework f pool=p
         agent n1 cpus=4
         agent n2 cpus=4
         group job framework=f size=3 cpus=1 last=4
         show tasks",
        "job-1 Staging n2
         job-2 Staging n2
         job-3 Staging n1",
    );
}

#[test]
fn a_drain_evicts_a_gang_whole_and_it_returns_whole() {
    check(
        "pool p
         framework f pool=p
         agent n1 cpus=2
         agent n2 cpus=2
         group g framework=f size=2 cpus=2 restart=OnFailure
         pass 1000
         agent n1 cpus=2 drain
         pass 1000
         killed g-2
         pass 1000
         show why
         killed g-1
         pass 1000
         show shares
         agent n3 cpus=2
         show tasks",
        "g-2: waiting for the other tasks of its group to stop, so that all start again together
         g-1 Staging n3
         g-2 Staging n2",
    );
}

#[test]
fn two_unimportant_tasks_are_preempted_rather_than_one_important() {
    check(
        "pool p preempts
         framework f pool=p
         agent n1 cpus=4
         task important framework=f cpus=4 priority=90
         pass 1000
         agent n2 cpus=4
         task low count=2 framework=f cpus=2 priority=1
         pass 1000
         task urgent framework=f cpus=4 priority=100
         pass 1000
         show why",
        "urgent: preempting task default/low-1, task default/low-2",
    );
}

#[test]
fn an_urgent_task_preempts_at_the_pools_limit_from_behind_in_the_queue() {
    check(
        "pool p preempts limits=cpus:2
         framework f pool=p
         agent n1 cpus=8
         task low count=3 framework=f cpus=1 restart=OnFailure
         pass 1000
         task urgent framework=f cpus=1 priority=100
         pass 1000
         killed low-1
         pass 1000
         show tasks",
        "low-1 Pending -
         low-2 Staging n1
         low-3 Pending -
         urgent Staging n1",
    );
}

#[test]
fn why_starts_with_the_agent_that_comes_closest() {
    check(
        "pool p
         framework f pool=p
         agent n1 cpus=4
         agent n2 cpus=4
         agent n3 cpus=4 gpus=1
         task first framework=f cpus=1 gpus=1
         task next framework=f cpus=1 gpus=1
         pass 1000
         show why",
        "next: none of 3 agents can take it now: needs 1 gpus, 0 free (closest: n3)",
    );
}

#[test]
fn why_says_never_for_a_gang_that_does_not_fit_on_empty_agents() {
    check(
        "pool p
         framework f pool=p
         agent n1 cpus=5
         agent n2 cpus=5
         group g framework=f size=3 cpus=3
         pass 1000
         show details name=g-2",
        "it can never start: the 3 tasks of its group do not fit on the agents together, even when those are empty
         waits for more agents, or a smaller group",
    );
}

#[test]
fn why_names_the_borrower_and_the_budget_that_protects_it() {
    check(
        "pool a guarantees=cpus:2 lend
         pool b
         framework a pool=a
         framework b pool=b
         agent n1 cpus=2
         budget web min=1 select=app:web
         task web framework=b cpus=2 label=app:web restart=Always
         task more framework=b cpus=1
         pass 1000
         run web
         task own framework=a cpus=1
         pass 12000
         show details name=own
         show details name=more",
        "the only agent cannot take it now: needs 1 cpus, 0 free
         waits for cpus 1 to become free
         it fits within the guarantee of pool a (cpus 2); borrowed by pool b (2 cpus)
         no task is preempted for it: disruption budget default/web does not allow as many evictions as are needed
         its start time is unknown: task default/web has `restartPolicy: Always`, and does not end by itself
         the only agent cannot take it now: needs 1 cpus, 0 free
         waits for cpus 1 to become free
         served first: pool a (within its guarantee)
         no task is preempted for it: it fits within no guarantee, and pool b has `preemption: Never` and no `fairSharePreemption`
         its start time is unknown: task default/web has `restartPolicy: Always`, and does not end by itself",
    );
}

#[test]
fn a_task_keeps_its_turn_if_its_binding_meets_a_conflict() {
    let mut sim = ControllerSimulation::new(ScenarioBackend::Verbs);
    let script = "pool p
        framework f pool=p
        task t count=2 framework=f cpus=1
        pass 1000
        agent n1 cpus=1";
    for (_, command) in &script.parse::<SimScenario>().unwrap().commands {
        sim.execute(command).unwrap();
    }
    while sim.deliver("agents") {}
    sim.step().unwrap();
    assert_eq!(sim.core.queue.claimed(), 1);
    let first = ObjectKey::new("default", "t-1");
    let note = json!({ "status": { "message": "changed meanwhile" } });
    sim.server.patch("tasks", &first, &note).unwrap();
    sim.run_until_idle().unwrap();
    assert_eq!(
        sim.server.get("tasks", &first).unwrap()["spec"]["agent"],
        "n1"
    );
}

#[test]
fn a_child_does_not_preempt_for_its_share_a_task_that_would_preempt_back() {
    check(
        "pool o preempts
         pool o.a fair
         framework o pool=o
         framework a pool=o.a
         agent n1 cpus=4
         task high count=2 framework=o cpus=2 priority=9
         pass 1000
         task low framework=a cpus=1
         pass 3000
         show why",
        "low: the only agent cannot take it now: needs 1 cpus, 0 free",
    );
}

#[test]
fn the_start_of_a_gang_does_not_wait_for_tasks_that_it_fits_beside() {
    check(
        "pool p
         framework f pool=p
         agent n1 cpus=4 rack=r1
         agent n2 cpus=4 rack=r2
         task harmless framework=f cpus=1 constraint=rack:r1
         task blocker framework=f cpus=4 lasts=1h constraint=rack:r2
         pass 1000
         run blocker
         group g framework=f size=2 cpus=3
         pass 2000
         show details name=g-1",
        "none of 2 agents can take it now: all 2 tasks of the group have to fit at the same time
         waits for cpus 6 for its 2 tasks to become free
         starts at 1970-01-01T01:16:41Z
         no task is preempted for it: it fits within no guarantee, and pool p has `preemption: Never` and no `fairSharePreemption`",
    );
}

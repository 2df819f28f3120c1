//! Tasks and groups that wait for others to end.

use super::check;

const CLUSTER: &str = "
    pool a
    agent n1 cpus=8
    framework f pool=a";

#[test]
fn each_dependant_starts_after_the_end_that_it_names() {
    check(
        &format!(
            "{CLUSTER}
             task parent framework=f cpus=1
             task good framework=f cpus=1 success=parent
             task bad framework=f cpus=1 failure=parent
             group any framework=f size=2 cpus=1 end=task/parent
             task last framework=f cpus=1 success=good
             show shares
             fail parent
             show tasks
             show why"
        ),
        "f 1
         any-1 Staging n1
         any-2 Staging n1
         bad Staging n1
         good Pending -
         last Pending -
         parent Failed n1
         good: it needs task/parent to succeed, but that has failed
         last: it needs task/good to succeed, but that has a dependency that can no longer be met",
    );
}

#[test]
fn a_skipped_parent_has_ended_but_has_not_failed() {
    check(
        &format!(
            "{CLUSTER}
             task first framework=f cpus=1
             task skipped framework=f cpus=1 success=first
             task cleanup framework=f cpus=1 end=skipped
             task handler framework=f cpus=1 failure=skipped
             pass 1
             fail first
             show tasks"
        ),
        "cleanup Staging n1
         first Failed n1
         handler Pending -
         skipped Pending -",
    );
}

#[test]
fn a_parent_that_will_restart_has_not_failed() {
    check(
        &format!(
            "{CLUSTER}
             task parent framework=f cpus=1 restart=OnFailure
             task child framework=f cpus=1 end=parent
             pass 1
             fail parent
             pass 60000
             show status kind=tasks name=child fields=conditions.0.reason
             finish parent
             show status kind=tasks name=child fields=state"
        ),
        "\"WaitingForParent\"
         \"Staging\"",
    );
}

#[test]
fn a_missing_parent_is_named_and_may_still_come() {
    check(
        &format!(
            "{CLUSTER}
             task child framework=f cpus=1 success=taskgroup/g
             show why
             group g framework=f size=2 cpus=1
             pass 1
             finish g-1
             show status kind=tasks name=child fields=conditions.0.reason
             finish g-2
             show status kind=tasks name=child fields=state"
        ),
        "child: it needs taskgroup/g to succeed, but that does not exist
         \"WaitingForParent\"
         \"Staging\"",
    );
}

#[test]
fn a_parent_may_be_deleted_before_any_leader_has_seen_its_end() {
    check(
        &format!(
            "{CLUSTER}
             task parent framework=f cpus=1
             task child framework=f cpus=1 success=parent
             pass 1
             finish parent
             delete parent
             leader 2
             show tasks"
        ),
        "child Staging n1",
    );
}

#[test]
fn a_dependant_starts_no_host_and_evicts_nothing() {
    check(
        "pool a guarantees=cpus:4 lend
         pool b
         agentgroup g cpus=4 max=3
         provision g
         agent n1 cpus=4
         framework f pool=a
         framework other pool=b
         task user framework=other cpus=4 restart=OnFailure
         pass 1
         run user
         task child framework=f cpus=4 success=parent
         pass 4000
         show status kind=agentgroups name=g fields=starting
         show status kind=tasks name=user fields=eviction",
        "0
         null",
    );
}

#[test]
fn a_dependant_that_has_started_restarts_without_its_parent() {
    check(
        &format!(
            "{CLUSTER}
             task parent framework=f cpus=1
             task child framework=f cpus=1 success=parent restart=OnFailure
             pass 1
             finish parent
             pass 1
             delete parent
             fail child
             leader 2
             pass 60000
             show tasks"
        ),
        "child Staging n1",
    );
}

#[test]
fn no_dependant_runs_on_an_outdated_result() {
    for seed in 0..4 {
        let checked = stoa_simulation::allocator::promises::check_pipeline(seed);
        checked.unwrap_or_else(|failure| panic!("seed {seed}: {failure}"));
    }
}

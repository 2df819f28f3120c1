//! Draining agents: on request, for maintenance, and by taints.

use super::check;

#[test]
fn a_drain_evicts_restartable_tasks_and_reports_the_rest() {
    check(
        "pool p
         agent n1 cpus=4
         framework f pool=p
         task a framework=f cpus=1 restart=Always
         task b framework=f cpus=1
         pass 1
         run a
         pass 1
         run b
         agent n2 cpus=4
         agent n1 cpus=4 drain
         show status kind=agents name=n1 fields=conditions
         pass 1
         killed a
         show tasks
         pass 1
         finish b
         pass 2000
         show events",
        "[{\"lastTransitionTime\":\"1970-01-01T00:16:40Z\",\"message\":\"2 tasks are left: default/b runs until it ends, because its restartPolicy is Never; default/a is stopping\",\"reason\":\"Draining\",\"status\":\"False\",\"type\":\"Drained\"}]
         a Staging n2
         b Running n1
         a Scheduled x2: run 2 bound to agent n2
         b Scheduled x1: run 1 bound to agent n1
         a Started x1: run 1 started on agent n1
         n1 AgentDraining x1: the agent is being drained
         b Started x1: run 1 started on agent n1
         a Drained x1: agent n1 is drained
         a Killed x1: run 1 ended: SpecChanged
         a Retried x1: run 1 ended as Killed; run 2 follows
         n1 AgentDrained x1: no task is left
         b Finished x1: run 1 succeeded on agent n1",
    );
}

#[test]
fn after_the_deadline_everything_is_stopped() {
    check(
        "pool p
         agent n1 cpus=4
         framework f pool=p
         task b framework=f cpus=1
         pass 1
         run b
         agent n1 cpus=4 drain deadline=10s
         pass 9000
         show status kind=tasks name=b fields=eviction
         pass 2000
         pass 1
         killed b
         show tasks",
        "null
         b Killed n1",
    );
}

#[test]
fn an_agent_is_drained_for_maintenance_and_returns_afterwards() {
    check(
        "pool p
         agent n1 cpus=4 away=1010..1060
         framework f pool=p
         task a framework=f cpus=1 restart=Always
         pass 1
         run a
         show tasks
         pass 11000
         pass 1
         killed a
         show tasks
         pass 40000
         show tasks
         pass 10000
         show tasks",
        "a Running n1
         a Pending -
         a Pending -
         a Staging n1",
    );
}

#[test]
fn a_taint_evicts_tasks_that_do_not_tolerate_it() {
    check(
        "pool p
         agent n1 cpus=4
         framework f pool=p
         task a framework=f cpus=1 restart=Always
         pass 1
         run a
         agent n1 cpus=4 taint=gpu:NoExecute
         pass 1
         killed a
         agent n2 cpus=4
         show tasks
         pass 2000
         show events",
        "a Staging n2
         a Scheduled x2: run 2 bound to agent n2
         a Started x1: run 1 started on agent n1
         a Drained x1: agent n1 has the taint gpu:NoExecute, which the task does not tolerate
         a Killed x1: run 1 ended: SpecChanged
         a Retried x1: run 1 ended as Killed; run 2 follows",
    );
}

#[test]
fn the_next_leader_continues_a_drain() {
    check(
        "pool p
         agent n1 cpus=4
         framework f pool=p
         task a framework=f cpus=1 restart=Always
         pass 1
         run a
         agent n1 cpus=4 drain
         leader 2
         agent n2 cpus=4
         pass 1
         killed a
         show tasks",
        "a Staging n2",
    );
}

#[test]
fn a_budget_blocks_a_drain_until_the_deadline() {
    check(
        "pool p
         agent n1 cpus=4
         framework f pool=p
         budget b min=1
         task a framework=f cpus=1 restart=Always
         pass 1
         run a
         agent n1 cpus=4 drain deadline=1m
         pass 30000
         show status kind=tasks name=a fields=eviction
         pass 31000
         pass 1
         killed a
         agent n2 cpus=4
         show tasks",
        "null
         a Staging n2",
    );
}

#[test]
fn a_cordoned_agent_takes_only_tasks_that_name_it_and_tolerate_the_cordon() {
    check(
        "pool p
         agent n1 cpus=1 cordoned
         framework f pool=p
         task a framework=f cpus=1 constraint=agent:n1
         task b framework=f cpus=1 constraint=agent:n1 tolerates=node.kubernetes.io/unschedulable
         task c framework=f cpus=1 constraint=agent:n1 tolerates=node.kubernetes.io/unschedulable
         show tasks
         finish b
         pass 1000
         show tasks",
        "a Pending -
         b Staging n1
         c Pending -
         a Pending -
         b Finished n1
         c Staging n1",
    );
}

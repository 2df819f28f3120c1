//! Explanations of pending tasks: one scenario for each cause.

use crate::check;

#[test]
fn the_best_of_the_full_agents_is_reported() {
    check(
        "pool p
         agent n1 cpus=4
         agent n2 cpus=4
         framework f pool=p
         task a framework=f cpus=1
         task b framework=f cpus=2
         pass 1000
         task c framework=f cpus=4
         pass 1000
         show why",
        "c: none of 2 agents can take it now: needs 4 cpus, at most 3 free (closest: n1)",
    );
}

#[test]
fn a_task_larger_than_the_limit_is_explained_by_the_limit() {
    check(
        "pool p limits=cpus:2
         agent n1 cpus=8
         framework f pool=p
         task one framework=f cpus=1
         task two framework=f cpus=2
         task big framework=f cpus=3
         pass 4000
         show events",
        "one Scheduled x1: run 1 bound to agent n1
         big Waiting x1: it can never start: it requests 3 cpus, and pool p may use at most 2; waits for the limit of pool p to be raised: nothing else can help
         two Waiting x1: pool p uses 1 of at most 2 cpus, and this requests 2 more; waits for tasks of pool p to end, or its limit to be raised",
    );
}

#[test]
fn the_reason_changes_with_the_cluster() {
    check(
        "pool p
         framework f pool=p
         task t framework=f cpus=2
         pass 1000
         show why
         agent n1 cpus=1
         pass 3000
         show why
         agent n1 cpus=2 cordoned
         pass 3000
         show why
         agent n1 cpus=2
         pass 1000
         show tasks",
        "t: there is no agent
         t: it can never start on the only agent: needs 2 cpus, 1 in total
         t: the only agent cannot take it now: is cordoned
         t Staging n1",
    );
}

#[test]
fn a_group_reports_that_all_members_must_fit() {
    check(
        "pool p
         agent n1 cpus=5
         framework f pool=p
         task t framework=f cpus=1
         show shares
         group g framework=f size=5 cpus=1
         pass 2000
         show why",
        "f 1
         g-1: the only agent cannot take it now: all 5 tasks of the group have to fit at the same time
         g-2: the only agent cannot take it now: all 5 tasks of the group have to fit at the same time
         g-3: the only agent cannot take it now: all 5 tasks of the group have to fit at the same time
         g-4: the only agent cannot take it now: all 5 tasks of the group have to fit at the same time
         g-5: the only agent cannot take it now: all 5 tasks of the group have to fit at the same time",
    );
}

#[test]
fn guarantees_of_other_pools_are_reported() {
    check(
        "pool big
         pool small guarantees=cpus:3
         agent n1 cpus=4
         framework f pool=big
         task t count=2 framework=f cpus=1
         pass 1000
         show why",
        "t-2: the only agent cannot take it now: free resources are guaranteed to pool small",
    );
}

#[test]
fn a_pool_reports_whether_its_guarantee_is_met() {
    check(
        "pool p guarantees=cpus:4
         agent n1 cpus=2
         framework f pool=p
         task t count=4 framework=f cpus=1
         pass 3000
         show status kind=resourcepools name=p fields=running,waiting,conditions
         finish t-1
         finish t-2
         pass 3000
         show status kind=resourcepools name=p fields=running,waiting,dominantShare",
        r#"2 2 [{"lastTransitionTime":"1970-01-01T00:16:40Z","message":"it is guaranteed cpus 4, and lacks cpus 2 of that while 2 of its tasks wait","reason":"Unmet","status":"False","type":"Guaranteed"}]
         2 0 "1.000""#,
    );
}

#[test]
fn ancestor_pools_count_their_descendants_after_each_change() {
    check(
        "pool eng
         pool eng.batch
         agent n1 cpus=4
         framework f pool=eng.batch
         task t count=2 framework=f cpus=1
         pass 2000
         show status kind=resourcepools name=eng fields=running,waiting,dominantShare
         agent n2 cpus=4
         pass 2000
         show status kind=resourcepools name=eng fields=dominantShare
         finish t-1
         pass 2000
         show status kind=resourcepools name=eng.batch fields=running,allocated",
        "2 0 \"0.500\"
         \"0.250\"
         1 {\"cpus\":\"1\"}",
    );
}

#[test]
fn the_victims_are_named() {
    check(
        "pool p preempts
         agent n1 cpus=2
         framework f pool=p
         task low framework=f cpus=2 restart=OnFailure
         pass 100
         run low
         task high framework=f cpus=2 priority=5
         pass 2000
         show why",
        "high: preempting task default/low",
    );
}

#[test]
fn a_group_larger_than_the_cluster_shows_the_sum() {
    check(
        "pool p
         agent n1 cpus=4
         framework f pool=p
         group g framework=f size=2 cpus=3
         pass 2000
         show why",
        "g-1: it can never start: the 2 tasks of its group need 6 cpus at the same time, and all agents together have 4
         g-2: it can never start: the 2 tasks of its group need 6 cpus at the same time, and all agents together have 4",
    );
}

#[test]
fn a_gang_that_does_not_fit_names_the_agents_that_it_cannot_use() {
    check(
        "pool p
         agent n1 cpus=2
         agent n2 cpus=2 taint=x
         framework f pool=p
         group g framework=f size=3 cpus=1
         pass 2000
         show status kind=tasks name=g-1 fields=waiting.summary",
        r#""it can never start: the 3 tasks of its group do not fit on the agents together, even when those are empty; it cannot use n2: has the taint x:NoSchedule, which it does not tolerate""#,
    );
}

#[test]
fn a_volume_that_waits_for_disk_is_not_hopeless() {
    check(
        "pool p
         agent n1 cpus=4 disk=10Gi can=Mounts
         framework f pool=p
         task filler framework=f disk=8Gi
         pass 1000
         volume v agent=n1 pool=p size=4Gi
         volume vast agent=n1 pool=p size=40Gi
         task t framework=f cpus=1 mounts=v
         task u framework=f cpus=1 mounts=vast
         pass 3000
         show why
         finish filler
         pass 3000
         show tasks",
        "t: its volume v waits for 4Gi of disk on agent n1
         u: it can never start: its volume vast needs 40Gi of disk, and agent n1 has 10Gi in total
         filler Finished n1
         t Staging n1
         u Pending -",
    );
}

//! One scenario for each placement rule.

use crate::check;

#[test]
fn work_is_spread_or_packed_as_the_pool_says() {
    let story = |placement: &str| {
        format!(
            "pool p placement={placement}
             agent n1 cpus=4
             agent n2 cpus=4
             framework f pool=p
             task a framework=f cpus=2
             task b framework=f cpus=2
             task c framework=f cpus=2
             show tasks"
        )
    };
    check(
        &story("Spread"),
        "a Staging n1
         b Staging n2
         c Staging n1",
    );
    check(
        &story("Pack"),
        "a Staging n1
         b Staging n1
         c Staging n2",
    );
}

#[test]
fn a_taint_repels_tasks_that_do_not_tolerate_it() {
    check(
        "pool p
         agent n1 cpus=4 taint=gpu
         framework f pool=p
         task a framework=f cpus=1
         task b framework=f cpus=1 tolerates=gpu
         show tasks
         agent n1 cpus=4
         show tasks",
        "a Pending -
         b Staging n1
         a Staging n1
         b Staging n1",
    );
}

#[test]
fn a_soft_taint_repels_tasks_that_fit_elsewhere() {
    check(
        "pool p
         agent n1 cpus=2 taint=old:PreferNoSchedule
         agent n2 cpus=2
         framework f pool=p
         task a framework=f cpus=1
         task b framework=f cpus=1
         task c framework=f cpus=1
         show tasks",
        "a Staging n2
         b Staging n2
         c Staging n1",
    );
}

#[test]
fn topology_spread_respects_max_skew() {
    check(
        "pool p
         agent n1 cpus=9 rack=r1
         agent n2 cpus=1 rack=r2
         framework f pool=p
         task a count=4 framework=f cpus=1 label=app:db spread=rack:1
         show tasks",
        "a-1 Staging n1
         a-2 Staging n2
         a-3 Staging n1
         a-4 Pending -",
    );
}

#[test]
fn anti_affinity_is_symmetric() {
    check(
        "pool p
         agent n1 cpus=9 rack=r1
         agent n2 cpus=9 rack=r1
         agent n3 cpus=9 rack=r2
         framework f pool=p
         task a count=3 framework=f cpus=1 label=app:db apart=app:db@rack
         show tasks
         finish a-1
         show tasks",
        "a-1 Staging n1
         a-2 Staging n3
         a-3 Pending -
         a-1 Finished n1
         a-2 Staging n3
         a-3 Staging n1",
    );
}

#[test]
fn a_task_waits_until_its_affinity_is_met() {
    check(
        "pool p
         agent n1 cpus=9
         agent n2 cpus=9
         framework f pool=p
         task web framework=f cpus=1 label=app:web near=app:db
         show tasks
         task x framework=f cpus=1
         task db framework=f cpus=1 label=app:db
         show tasks",
        "web Pending -
         db Staging n2
         web Staging n2
         x Staging n1",
    );
}

#[test]
fn the_anti_affinity_of_running_tasks_is_honoured() {
    check(
        "pool p
         agent n1 cpus=9
         framework f pool=p
         task cache framework=f cpus=1 apart=app:db
         task web framework=f cpus=1 label=app:web
         task db framework=f cpus=1 label=app:db
         show tasks
         finish cache
         show tasks",
        "cache Staging n1
         db Pending -
         web Staging n1
         cache Finished n1
         db Staging n1
         web Staging n1",
    );
}

#[test]
fn a_task_with_an_image_waits_for_an_agent_that_can_run_it() {
    check(
        "pool p
         framework f pool=p
         agent n1 cpus=8 can=Users
         task boxed framework=f cpus=1 image=app
         task plain framework=f cpus=1
         pass 1000
         show tasks
         show why
         agent n1 cpus=8 can=Images
         show tasks",
        "boxed Pending -
         plain Staging n1
         boxed: it can never start on the only agent: cannot run images, which needs Linux 5.12 or later, and root or `stoa up` with user namespaces; see `stoa doctor` on its host, or run host processes (in a Pod, with runtimeClassName: process)
         boxed Staging n1
         plain Staging n1",
    );
}

#[test]
fn tasks_without_gpus_use_agents_with_gpus_last() {
    for (placement, gpus) in [
        ("Spread", "gpus"),
        ("Pack", "gpus"),
        ("Spread", "nvidia.com/gpu"),
    ] {
        check(
            &format!(
                "pool p placement={placement}
                 agent g1 cpus=8 {gpus}=2
                 agent n1 cpus=2
                 framework f pool=p
                 task a framework=f cpus=1 {gpus}=1
                 task b count=3 framework=f cpus=1
                 show tasks"
            ),
            "a Staging g1
             b-1 Staging n1
             b-2 Staging n1
             b-3 Staging g1",
        );
    }
}

#[test]
fn many_agents_with_gpus_do_not_hide_one_without() {
    let with_gpus = (0..300).map(|n| format!("agent g{n} cpus=8 gpus=1\n"));
    let with_gpus: String = with_gpus.collect();
    for placement in ["Spread", "Pack"] {
        check(
            &format!(
                "pool p placement={placement}
                 {with_gpus}
                 agent n1 cpus=8
                 framework f pool=p
                 pass 1
                 task a count=2 framework=f cpus=1
                 show tasks"
            ),
            "a-1 Staging n1
             a-2 Staging n1",
        );
    }
}

#[test]
fn a_stated_preference_outweighs_avoiding_gpus() {
    check(
        "pool p
         agent g1 cpus=8 gpus=1
         agent n1 cpus=8 taint=old:PreferNoSchedule
         framework f pool=p
         task a framework=f cpus=1
         show tasks",
        "a Staging g1",
    );
}

#[test]
fn a_volume_and_a_task_do_not_get_the_same_disk_space() {
    check(
        "pool p
         agent n1 cpus=4 disk=10Gi
         framework f pool=p
         volume v agent=n1 pool=p size=6Gi
         task t framework=f cpus=1 disk=5Gi
         show tasks
         show status kind=volumes name=v fields=allocated",
        "t Staging n1
         null",
    );
}

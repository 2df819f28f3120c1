//! CPUs that are requested and idle go only to work that opts in, and back nothing.

use crate::check;

/// A service has all CPUs of an agent, and leaves three of them idle.
const FULL: &str = "agent n1 cpus=4 mem=4Gi idle=3
    pool p
    framework f pool=p
    task service framework=f cpus=4
    pass 1";

#[test]
fn a_task_or_its_pool_opts_in() {
    check(
        &format!(
            "{FULL}
             pool batch revocable
             framework b pool=batch
             task plain framework=f cpus=1
             task own framework=f cpus=1 revocable
             pass 1
             task t count=3 framework=b cpus=1
             show tasks
             show status kind=tasks name=own fields=process.revocable"
        ),
        "own Staging n1
         plain Pending -
         service Staging n1
         t-1 Staging n1
         t-2 Staging n1
         t-3 Pending -
         true",
    );
}

#[test]
fn a_falling_estimate_stops_no_task_and_delays_no_regular_one() {
    check(
        &format!(
            "{FULL}
             task own framework=f cpus=3 revocable
             pass 1
             agent n1 cpus=4 mem=4Gi
             task next framework=f cpus=1 revocable
             pass 1000
             delete next
             run service
             finish service
             task plain framework=f cpus=4
             show tasks"
        ),
        "own Staging n1
         plain Staging n1
         service Finished n1",
    );
}

#[test]
fn a_reservation_gets_none() {
    check(
        &format!(
            "{FULL}
             pool batch revocable
             reservation r pool=batch cpus=1
             pass 2000
             show status kind=reservations name=r fields=agents.0"
        ),
        "null",
    );
}

#[test]
fn only_a_framework_with_the_capability_gets_an_offer() {
    check(
        &format!(
            "{FULL}
             framework plain pool=p external mesos=MULTI_ROLE
             connect plain
             pass 1000
             show offers
             decline n1 refuse=600
             framework eager pool=p external mesos=REVOCABLE_RESOURCES
             connect eager
             pass 1000
             show offers
             accept n1 tasks=t cpus=2
             show status kind=tasks name=t fields=process.revocable"
        ),
        "plain on n1: mem 4Gi Open
         eager on n1: cpus 3, mem 4Gi Open
         true",
    );
}

//! Cases in which defragmentation moves nothing. `changes.rs` has a case in which it does.

use crate::check;

/// Two tasks on two agents in a pool with `defragment`, and a larger task that arrives later.
#[track_caller]
fn assert_nothing_moves(more: &str, small: &str, large: &str) {
    let script = format!(
        "pool p defrag
         {more}
         framework f pool=p
         agent n1 cpus=4
         agent n2 cpus=4
         task a framework=f cpus=1 {small}
         task b framework=f cpus=1 {small}
         show tasks
         run a
         run b
         task large {large}
         pass 60000
         show tasks
         show status kind=tasks name=a fields=eviction
         show status kind=tasks name=b fields=eviction"
    );
    check(
        &script,
        "a Staging n1
         b Staging n2
         a Running n1
         b Running n2
         large Pending -
         null
         null",
    );
}

#[test]
fn tasks_that_would_not_run_again_stay() {
    assert_nothing_moves("", "restart=Never", "framework=f cpus=4");
}

#[test]
fn disruption_budgets_are_respected() {
    assert_nothing_moves("budget all min=2", "restart=Always", "framework=f cpus=4");
}

#[test]
fn nothing_moves_for_a_task_that_lacks_more_than_capacity() {
    assert_nothing_moves(
        "pool q limits=cpus:3
         framework g pool=q",
        "restart=Always",
        "framework=g cpus=4",
    );
    assert_nothing_moves("", "restart=Always", "framework=f cpus=5");
}

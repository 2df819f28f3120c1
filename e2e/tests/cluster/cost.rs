//! No change makes the life of a Pod or a task allocate much more than is recorded in `e2e/src/cli/cost.rs`.

use harness::{command, host};

#[test]
fn the_allocations_of_a_life_stay_near_their_recorded_count() {
    host::run_test(async || {
        let directory = tempfile::tempdir()?;
        for life in ["pod", "task", "mesos-task"] {
            let args = ["cost", "--only", life];
            let output =
                command::run(&host::e2e_binary()?, &args, &[], directory.path(), "").await?;
            output.ok()?;
        }
        Ok(())
    });
}

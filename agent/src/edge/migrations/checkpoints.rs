//! Completes the checkpoints of unfinished runs. Release 59ace76 wrote no isolation steps, and
//! releases before 224d170 no resource requests.

use std::io;

use stoa_runtime::edge::files::data_dir::AgentDataDir;
use stoa_runtime::edge::files::unless_corrupt;
use stoa_runtime::edge::kernel::{clock, host};
use stoa_runtime::isolate::command_steps;
use stoa_runtime::{ExitCause, RunRequests};

use super::{Step, runs_with_file};

pub(super) const STEP: Step = Step {
    name: "checkpoints",
    migrate,
};

fn migrate(data_dir: &AgentDataDir) -> io::Result<()> {
    for run in runs_with_file(data_dir, "spec.json")? {
        if run.has_exit()? {
            continue;
        }
        let Some(mut spec) = unless_corrupt(run.spec())?.flatten() else {
            continue;
        };
        let will_not_start = spec.command.is_empty() && spec.container_spec.is_none();
        if will_not_start || (spec.requests.is_some() && !spec.steps.is_empty()) {
            continue;
        }

        // The limits of its cgroups are all that the checkpoint has kept of the requests.
        spec.requests.get_or_insert_with(|| RunRequests {
            pool: spec.pool.clone(),
            cpu: spec.limits.cpu_request,
            memory: spec.limits.memory_bytes.unwrap_or(0),
            ..RunRequests::default()
        });
        if spec.steps.is_empty() {
            match command_steps(&spec, &host::features()) {
                Ok(steps) => spec.steps = steps,
                // Without the steps, its command would start outside its cgroups.
                Err(message) => {
                    let cause = ExitCause::NotPrepared { message };
                    run.abort_before_start(&spec, cause, clock::now_us())?;
                    continue;
                }
            }
        }
        run.replace_spec(&spec)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use stoa_runtime::IsolationStep;

    use super::super::testing::OldDataDir;
    use super::*;

    #[test]
    fn a_checkpoint_gets_its_steps_and_requests() {
        let old = OldDataDir::new();
        let run = old.add_run("u.0", &json!({}));
        old.write("tasks/corrupt.0/spec.json", "{");
        old.migrate(&STEP);

        let spec = run.spec().unwrap().unwrap();
        assert_eq!(spec.steps[0], IsolationStep::Session);
        let requests = spec.requests.unwrap();
        assert_eq!((requests.cpu, requests.memory), (100, 4096));
    }

    #[test]
    fn a_run_that_the_host_cannot_confine_ends() {
        let old = OldDataDir::new();
        let run = old.add_run("u.0", &json!({"openFiles": u64::MAX}));
        old.migrate(&STEP);

        let cause = run.exit().unwrap().unwrap().cause;
        assert!(matches!(cause, ExitCause::NotPrepared { .. }), "{cause:?}");
    }
}

//! Converts the `killing` records of release 59ace76, which held only the time of the SIGKILL, in
//! Unix milliseconds.

use std::{fs, io};

use stoa_runtime::edge::files::data_dir::AgentDataDir;
use stoa_runtime::edge::files::write_atomic;
use stoa_runtime::edge::kernel::clock;
use stoa_runtime::{Kill, StopReason};

use super::{Step, runs_with_file};

pub(super) const STEP: Step = Step {
    name: "kill records",
    migrate,
};

fn migrate(data_dir: &AgentDataDir) -> io::Result<()> {
    for run in runs_with_file(data_dir, "killing")? {
        let path = run.path().join("killing");
        let Ok(at_ms) = serde_json::from_slice::<i64>(&fs::read(&path)?) else {
            continue;
        };
        let rest_ms = at_ms.saturating_sub(clock::now_us() / 1_000);
        let kill = Kill {
            deadline_ms: clock::now_ms().saturating_add(u64::try_from(rest_ms).unwrap_or(0)),
            stop: StopReason::Requested,
        };
        write_atomic(&path, &serde_json::to_vec(&kill)?)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::super::testing::OldDataDir;
    use super::*;

    #[test]
    fn a_kill_keeps_the_rest_of_its_grace_period() {
        const HOUR_MS: u64 = 3_600_000;
        let old = OldDataDir::new();
        let run = old.add_run("u.0", &json!({}));
        let at_ms = clock::now_us() / 1_000 + HOUR_MS.cast_signed();
        old.write("tasks/u.0/killing", &at_ms);
        old.write("tasks/corrupt.0/killing", "{");
        old.migrate(&STEP);

        let kill = run.kill_record().unwrap().unwrap();
        assert_eq!(kill.stop, StopReason::Requested);
        assert!(kill.deadline_ms.abs_diff(clock::now_ms() + HOUR_MS) < HOUR_MS / 10);
    }
}

//! Completes the container records of Stoa 0.1's supervisors, which lack the key `isDirected`. For
//! a Task they wrote no history, and for a Pod they did not record that a shutdown interrupted it.

use std::{fs, io};

use serde_json::Value;
use stoa_runtime::container_spec::{ContainerHistory, ProcessRecord, RestartRules};
use stoa_runtime::edge::files::data_dir::AgentDataDir;
use stoa_runtime::edge::files::{unless_corrupt, write_atomic};
use stoa_runtime::edge::process::follow;

use super::{Step, runs_with_file};

pub(super) const STEP: Step = Step {
    name: "container histories",
    migrate,
};

fn migrate(data_dir: &AgentDataDir) -> io::Result<()> {
    for run in runs_with_file(data_dir, "spec.json")? {
        // A live supervisor is of a later release, and writes these records itself.
        if let Some(claim) = unless_corrupt(run.read_claim())?.flatten()
            && follow::is_supervised(&claim)?
        {
            continue;
        }
        let spec = run.spec_or_default()?;
        let Some(containers) = &spec.container_spec else {
            continue;
        };
        for container in &containers.containers {
            let name = &container.spec.name;
            let path = run.path().join(format!("members/{name}.json"));
            let json = match fs::read(&path) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
                read => read?,
            };
            let Some(before) = decode_undirected(&json) else {
                continue;
            };

            let mut record = before.clone();
            let restart = containers.restart_rules(container);
            if spec.pod().is_none() {
                infer_history(&mut record, &restart);
            } else if spec.is_resumable() && !run.has_exit()? {
                mark_interrupted(&mut record.history, &restart);
            }
            if record != before {
                write_atomic(&path, &serde_json::to_vec(&record)?)?;
            }
        }
    }
    Ok(())
}

/// Returns `None` for a corrupt record, and for that of a later supervisor.
fn decode_undirected(json: &[u8]) -> Option<ProcessRecord> {
    let record: Value = serde_json::from_slice(json).ok()?;
    if record["isDirected"] == true {
        return None;
    }
    serde_json::from_value(record).ok()
}

/// The length of a backoff is unknown.
fn infer_history(record: &mut ProcessRecord, restart: &RestartRules) {
    if record.history != ContainerHistory::default() {
        return;
    }
    let Some(exit) = record.last_exit() else {
        return;
    };
    let ended = ContainerHistory {
        backoff_ms: restart.after_exit(exit.code).map(|_| 0),
        exit: Some(exit),
        ..ContainerHistory::default()
    };
    match record.running {
        Some(_) => record.history.previous = Some(Box::new(ended)),
        None => record.history = ended,
    }
}

fn mark_interrupted(history: &mut ContainerHistory, restart: &RestartRules) {
    if history.is_stopping
        && history.backoff_ms.is_none()
        && let Some(exit) = &mut history.exit
    {
        exit.interrupt(restart);
        history.backoff_ms = restart.after_exit(exit.code).map(|_| 0);
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::super::testing::OldDataDir;
    use super::*;

    /// Returns the history of a container with the restart policy `OnFailure`.
    fn migrated(pod: &Value, record: &Value) -> ContainerHistory {
        let old = OldDataDir::new();
        let container = json!({"name": "main", "restartPolicy": "OnFailure"});
        let members = json!([{"role": "main", "container": container}]);
        let run = old.add_run("u.0", &json!({"pod": {"members": members, "pod": pod}}));
        old.write("tasks/u.0/members/main.json", record);
        old.migrate(&STEP);
        run.process_record("main").unwrap().unwrap().history
    }

    #[test]
    fn a_tasks_last_exit_becomes_its_history() {
        let mut record = json!({"startedUs": 1, "ended": [3, 2]});
        let waiting = migrated(&Value::Null, &record);
        assert_eq!(waiting.exit.as_ref().unwrap().code, 3);
        assert_eq!(waiting.backoff_ms, Some(0));

        record["running"] = json!([7, 70]);
        let restarted = migrated(&Value::Null, &record);
        assert_eq!(restarted.previous, Some(Box::new(waiting)));
    }

    #[test]
    fn a_container_that_a_shutdown_stopped_has_not_completed() {
        let pod = json!({"uid": "p", "restartPolicy": "OnFailure"});
        let mut record = json!({"history": {"isStopping": true, "exit": {"code": 0}}});
        let history = migrated(&pod, &record);
        assert_eq!(history.exit.unwrap().code, 143);
        assert_eq!(history.backoff_ms, Some(0));

        record["isDirected"] = json!(true);
        assert_eq!(migrated(&pod, &record).exit.unwrap().code, 0);
    }
}

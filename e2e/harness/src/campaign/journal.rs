//! Checks the journal that tasks write. Each line is `start`, `stop` (on SIGTERM) or `end`,
//! followed by task, agent and CPUs.
//!
//! All tasks append to one file, so it gives the true order of events. The check does not rely on
//! any server.

use std::collections::BTreeMap;

use crate::{TestError, TestResult, error};

/// Checks that no task ran twice concurrently, no agent used more than `cpus`, and each of `jobs`
/// ran to completion once. Returns the number of runs.
pub(super) fn check(lines: &[String], cpus: u32, jobs: &[String]) -> TestResult<usize> {
    let mut running: BTreeMap<&str, (&str, u32)> = BTreeMap::new();
    let mut histories: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    for (number, line) in (1..).zip(lines) {
        let wrong =
            |what: &str| TestError::new(format!("line {number} of the journal, `{line}`: {what}"));
        let [word, task, agent, size] = line.split(' ').collect::<Vec<_>>()[..] else {
            return Err(wrong("malformed line"));
        };
        histories.entry(task).or_default().push(word);
        if word != "start" {
            running.remove(task);
            continue;
        }
        if running.insert(task, (agent, size.parse()?)).is_some() {
            return Err(wrong("the task runs twice"));
        }
        let here = running.values().filter(|(on, _)| *on == agent);
        if here.map(|(_, size)| size).sum::<u32>() > cpus {
            return Err(wrong("the agent is overcommitted"));
        }
    }
    for job in jobs {
        let history = histories.get(job.as_str()).cloned().unwrap_or_default();
        error::ensure(history == ["start", "end"], || {
            format!("{job}: {history:?}")
        })?;
    }
    let words = histories.values().flatten();
    Ok(words.filter(|word| **word == "start").count())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn duplicate_runs_overcommit_and_lost_jobs_are_detected() {
        for (journal, expected) in [
            ("start s a1 1,stop s a1 1,start j a1 2,end j a1 2", "2"),
            ("start s a1 1,start s a2 1", "runs twice"),
            ("start s a1 1,start j a1 2", "is overcommitted"),
            ("start s a1 1", "j: []"),
            ("start j a1 2,stop j a1 2", r#"j: ["start", "stop"]"#),
        ] {
            let lines: Vec<String> = journal.split(',').map(str::to_owned).collect();
            let verdict = check(&lines, 2, &["j".to_owned()]);
            let verdict = verdict.map_or_else(|fault| fault.to_string(), |runs| runs.to_string());
            assert!(verdict.ends_with(expected), "{journal}: {verdict}");
        }
    }
}

//! Judges the journal that tasks keep: `start`, `stop` (on request) or `end`, then task, agent and cpus.
//!
//! All tasks append to one file, so its order is the order in which things happened. The judge asks no server.

use std::collections::BTreeMap;

use crate::{Fault, Outcome, fault};

/// Checks that no task ran twice at a time, no agent ran more than `cpus`, and each of `jobs` ran once and to its end.
/// Answers with the number of runs.
pub(super) fn judge(lines: &[String], cpus: u32, jobs: &[String]) -> Outcome<usize> {
    let mut running: BTreeMap<&str, (&str, u32)> = BTreeMap::new();
    let mut stories: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    for (number, line) in (1..).zip(lines) {
        let wrong =
            |what: &str| Fault::new(format!("line {number} of the journal, `{line}`: {what}"));
        let [word, task, agent, size] = line.split(' ').collect::<Vec<_>>()[..] else {
            return Err(wrong("it cannot be read"));
        };
        stories.entry(task).or_default().push(word);
        if word != "start" {
            running.remove(task);
            continue;
        }
        if running.insert(task, (agent, size.parse()?)).is_some() {
            return Err(wrong("the task runs twice"));
        }
        let here = running.values().filter(|(on, _)| *on == agent);
        if here.map(|(_, size)| size).sum::<u32>() > cpus {
            return Err(wrong("the agent runs more than it has"));
        }
    }
    for job in jobs {
        let story = stories.get(job.as_str()).cloned().unwrap_or_default();
        fault::ensure(story == ["start", "end"], || format!("{job}: {story:?}"))?;
    }
    let words = stories.values().flatten();
    Ok(words.filter(|word| **word == "start").count())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_doubled_over_committed_or_lost_is_noticed() {
        for (journal, expected) in [
            ("start s a1 1,stop s a1 1,start j a1 2,end j a1 2", "2"),
            ("start s a1 1,start s a2 1", "runs twice"),
            ("start s a1 1,start j a1 2", "more than it has"),
            ("start s a1 1", "j: []"),
            ("start j a1 2,stop j a1 2", r#"j: ["start", "stop"]"#),
        ] {
            let lines: Vec<String> = journal.split(',').map(str::to_owned).collect();
            let verdict = judge(&lines, 2, &["j".to_owned()]);
            let verdict = verdict.map_or_else(|fault| fault.to_string(), |runs| runs.to_string());
            assert!(verdict.ends_with(expected), "{journal}: {verdict}");
        }
    }
}

//! The names that Mesos-DNS gives to tasks: `TASK.FRAMEWORK.mesos`.

/// The label of a Pod that has such a name. Its value is `TASK.FRAMEWORK`.
pub const NAME_LABEL: &str = "stoa.dev/mesos-dns";

/// The last label of every name.
pub const DOMAIN: &str = "mesos";

/// Returns `TASK.FRAMEWORK` for a task's and a framework's name. Returns `None` if nothing is left of
/// either, or if the whole name would be too long for the value of a label.
#[must_use]
pub fn task_name(task: &str, framework: &str) -> Option<String> {
    let labels = std::iter::once(task).chain(framework.split('.')).map(label);
    let name = labels.collect::<Option<Vec<_>>>()?.join(".");
    (name.len() + 1 + DOMAIN.len() <= 63).then_some(name)
}

/// Turns dots and underscores into hyphens, and drops whatever else a DNS label cannot have.
fn label(text: &str) -> Option<String> {
    let kept = text.chars().filter_map(|one| match one {
        '-' | '.' | '_' => Some('-'),
        _ => one
            .is_ascii_alphanumeric()
            .then(|| one.to_ascii_lowercase()),
    });
    let kept: String = kept.collect();
    Some(kept.trim_matches('-').to_owned()).filter(|label| !label.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_become_labels() {
        for (task, framework, wanted) in [
            ("db.prod", "marathon", Some("db-prod.marathon")),
            ("_Task 7", "kafka.team_a", Some("task7.kafka.team-a")),
            ("é", "marathon", None),
            (&"a".repeat(50), "marathon", None),
        ] {
            assert_eq!(task_name(task, framework).as_deref(), wanted);
        }
    }
}

//! Maps Mesos ids and roles to object names and pools.

mod roles;

use sha2::{Digest, Sha256};
use stoa_manifests::kinds::Task;

pub use stoa_manifests::kinds::pool::DEFAULT_POOL;

pub use self::roles::{pool, role};

/// Maximum length of an object name.
const NAME_MAX: usize = 253;

/// Maximum length of an id, as in Mesos (`NAME_MAX` of most file systems).
const ID_MAX: usize = 255;

/// Maximum length of the readable part of a generated name, before its hash suffix.
const SLUG_MAX: usize = 40;

/// Returns the Task name for a framework's task id.
#[must_use]
pub fn task(framework: &str, task_id: &str) -> String {
    qualified_name(framework, task_id)
}

/// Returns the Task name for an executor on an agent. `run` is a counter that starts at 0. It
/// distinguishes this executor from earlier ones with the same id on that agent.
#[must_use]
pub fn executor(framework: &str, agent: &str, executor_id: &str, run: u32) -> String {
    let id = format!("{executor_id}.on-{agent}");
    match run {
        0 => qualified_name(framework, &id),
        again => qualified_name(framework, &format!("{id}.run-{again}")),
    }
}

/// Returns a readable id for a new framework. `random` distinguishes frameworks with the same name.
#[must_use]
pub fn framework(name: &str, random: u64) -> String {
    let words = slug(name, 30);
    let prefix = if words.is_empty() {
        "framework"
    } else {
        words.as_str()
    };
    format!("{prefix}-{:010x}", random & 0xff_ffff_ffff)
}

/// Returns the Framework name for a framework id: the id itself if that is a valid object name.
#[must_use]
pub fn framework_name(id: &str) -> String {
    if is_object_name(id) {
        id.to_owned()
    } else {
        hashed(id)
    }
}

/// Returns the Mesos id of a task's framework.
#[must_use]
pub fn framework_id(task: &Task) -> &str {
    let mesos = task.spec.mesos.as_ref();
    let own = mesos.and_then(|mesos| mesos.framework_id.as_deref());
    own.unwrap_or(&task.spec.framework)
}

/// Returns true for a valid object name.
#[must_use]
pub fn is_object_name(name: &str) -> bool {
    let part = |part: &str| {
        let inner = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'-';
        !part.is_empty()
            && part.bytes().all(inner)
            && !part.starts_with('-')
            && !part.ends_with('-')
    };
    name.len() <= NAME_MAX && name.split('.').all(part)
}

/// Returns the object name `FRAMEWORK.ID`, which no other pair of framework and id has. A part that
/// cannot be used as it is gets replaced by its hashed form.
fn qualified_name(framework: &str, id: &str) -> String {
    // With a dot in the first part, `a.b` and `c` would get the same name as `a` and `b.c`.
    let framework = if framework.contains('.') {
        hashed(framework)
    } else {
        framework.to_owned()
    };
    let plain = format!("{framework}.{id}");
    if is_object_name(&plain) {
        return plain;
    }
    let id = hashed(id);
    if framework.len() + id.len() < NAME_MAX {
        format!("{framework}.{id}")
    } else {
        format!("{}.{id}", hashed(&framework))
    }
}

/// Returns a DNS label made of the readable part of a text and its hash.
fn hashed(text: &str) -> String {
    let digest = digest(text);
    match slug(text, SLUG_MAX) {
        words if words.is_empty() => format!("x-{digest}"),
        words => format!("{words}-{digest}"),
    }
}

/// Returns the label value that identifies a task group: a hash of the group's first task id and
/// its launch time. The time is included because task ids can be reused.
#[must_use]
pub fn group(first_task_id: &str, launched_s: f64) -> String {
    digest(&format!("{launched_s} {first_task_id}"))
}

fn digest(text: &str) -> String {
    base16ct::lower::encode_string(&Sha256::digest(text)[..8])
}

/// Returns the text in lower case, with each sequence of non-alphanumeric characters replaced by
/// one dash.
fn slug(text: &str, length_max: usize) -> String {
    let mut words = String::new();
    for c in text.chars() {
        if words.len() >= length_max {
            break;
        }
        if c.is_ascii_alphanumeric() {
            words.push(c.to_ascii_lowercase());
        } else if !words.is_empty() && !words.ends_with('-') {
            words.push('-');
        }
    }
    words.trim_end_matches('-').to_owned()
}

/// Validates a task, executor, framework or agent id by Mesos's rules. Returns the problem, if any.
#[must_use]
pub fn id_problem(id: &str) -> Option<&'static str> {
    if id.is_empty() {
        return Some("must not be empty");
    }
    if id.len() > ID_MAX {
        return Some("must not be longer than 255 characters");
    }
    if matches!(id, "." | "..") {
        return Some("must not be '.' or '..'");
    }
    let bad = |c: char| c.is_control() || c == '/' || c == '\\';
    id.contains(bad)
        .then_some("must not contain slashes or control characters")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tasks_have_readable_names_and_no_two_ids_share_one() {
        assert_eq!(task("spark-1", "0"), "spark-1.0");
        assert_eq!(task("f", "web.3f0c"), "f.web.3f0c");
        let odd = task("f", "Ünï Task_7");
        assert!(odd.starts_with("f.n-task-7-"), "{odd}");
        let names = ["A", "a", "a_", "a-", "-", "ä", "_"].map(|id| task("f", id));
        for (n, name) in names.iter().enumerate() {
            assert!(is_object_name(name), "{name}");
            assert!(!names[..n].contains(name), "{name}");
        }
        assert!(is_object_name(&task("f", &"Long ".repeat(51))));
    }

    #[test]
    fn executor_names_differ_by_agent_and_run() {
        assert_eq!(executor("f", "a1", "default", 0), "f.default.on-a1");
        assert_eq!(executor("f", "a1", "default", 2), "f.default.on-a1.run-2");
        assert_ne!(executor("f", "a1", "E", 2), executor("f", "a1-2", "E", 0));
        assert_ne!(executor("f", "a1", "E", 0), executor("f", "a2", "E", 0));
    }

    #[test]
    fn new_framework_ids_start_with_the_framework_name() {
        assert_eq!(framework("Spark Pi!", 1), "spark-pi-0000000001");
        assert_eq!(framework("", 0xabc), "framework-0000000abc");
    }

    #[test]
    fn every_framework_id_has_its_own_name_and_task_names() {
        let long = "a".repeat(253);
        let longest = "a".repeat(255);
        let ids = ["a", "A", "a.b", "a_b", "ä", "a b", &long, &longest];
        let frameworks = ids.map(framework_name);
        assert_eq!((&*frameworks[0], &*frameworks[2]), ("a", "a.b"));
        let tasks = frameworks
            .iter()
            .flat_map(|name| ["c", "b.c", "C"].map(|id| task(name, id)));
        let all: Vec<String> = tasks.chain(frameworks.clone()).collect();
        for (n, name) in all.iter().enumerate() {
            assert!(is_object_name(name), "{name}");
            assert!(!all[..n].contains(name), "{name}");
        }
    }

    #[test]
    fn ids() {
        for valid in ["0", "a b", "ä", "x:y"] {
            assert_eq!(id_problem(valid), None, "{valid}");
        }
        for bad in ["", ".", "..", "a/b", "a\\b", "a\n", &"x".repeat(256)] {
            assert!(id_problem(bad).is_some(), "{bad:?}");
        }
    }
}

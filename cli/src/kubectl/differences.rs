//! Recognises command lines that kubectl accepts too, but with another meaning.

use super::{command_name, contains};

/// Flags whose value kubectl takes only after `=`, and their values.
const OPTIONAL_VALUES: [(&str, &str); 3] = [
    ("--cascade", "background foreground orphan"),
    ("--dry-run", "none client server"),
    ("--wait", "true false"),
];

/// The flags that `run` has in both programs.
const SHARED_RUN_FLAGS: &str = "--as --command --context --dry-run --env --image --kubeconfig \
    --namespace --output --port --privileged --restart --rm --stdin --tty -i -it -n -o -t -ti";

/// Returns the difference, if there is one. `words` are those between the program and `--`.
pub(crate) fn difference(words: &[&str]) -> Option<String> {
    match command_name(words)? {
        "run" => of_run(words),
        "apply" | "delete" => words.windows(2).find_map(|pair| of_flag(pair[0], pair[1])),
        _ => None,
    }
}

fn of_flag(flag: &str, value: &str) -> Option<String> {
    let mut known = OPTIONAL_VALUES.iter();
    let takes_value = known.any(|(name, values)| *name == flag && contains(values, value));
    takes_value.then(|| format!("kubectl would take {value:?} for a name; write {flag}={value}"))
}

fn of_run(words: &[&str]) -> Option<String> {
    let flags = words.iter().filter(|word| word.starts_with('-'));
    let flags: Vec<_> = flags.filter_map(|word| word.split('=').next()).collect();
    let is_shared =
        flags.contains(&"--image") && flags.iter().all(|it| contains(SHARED_RUN_FLAGS, it));
    is_shared.then(|| {
        "unlike `kubectl run`, this runs a Task and waits for it; --network bridge gives it a \
         Pod's network and DNS"
            .to_owned()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_line_that_kubectl_reads_differently_has_a_difference() {
        for (line, expected) in [
            ("-n a delete sts db --cascade orphan", true),
            ("delete sts db --cascade=orphan", false),
            ("run t --rm -i --image=busybox", true),
            ("run t --image busybox --network bridge", false),
            ("run t", false),
            ("exec p tool --wait true", false),
        ] {
            let words: Vec<_> = line.split(' ').collect();
            assert_eq!(difference(&words).is_some(), expected, "{line}");
        }
    }
}

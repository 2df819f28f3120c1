//! Parses a process's view of its environment in `/proc` into comparable properties, and lists the
//! intended differences between a task and a runc container.

use std::collections::{BTreeMap, BTreeSet};

/// Prints the environment, using only programs that every image has.
pub(super) const SCRIPT: &str = "echo '== status'; cat /proc/self/status
echo '== mounts'; cat /proc/self/mountinfo
echo '== limits'; cat /proc/self/limits
echo '== namespaces'; ls -l /proc/self/ns
echo '== groups'; cat /proc/self/cgroup
echo '== devices'; ls /dev";

/// The fields of `/proc/self/status` with IDs, capabilities and seccomp state.
const STATUS_FIELDS: [&str; 11] = [
    "CapAmb",
    "CapBnd",
    "CapEff",
    "CapInh",
    "CapPrm",
    "Gid",
    "Groups",
    "NoNewPrivs",
    "Seccomp",
    "Seccomp_filters",
    "Uid",
];

/// Why the mount of a masked file differs.
const READ_ONLY_REASON: &str = "the mount that masks a file is also read-only";

/// Intended differences and their reasons. A trailing `*` matches any suffix.
const INTENDED_DIFFERENCES: [(&str, &str); 11] = [
    (
        "mount /",
        "the root is nodev, since images should not contain devices",
    ),
    (
        "mount /etc/*",
        "the task's network configuration files; runc leaves them to its caller",
    ),
    ("mount /mnt/stoa/sandbox", "only tasks have a sandbox"),
    (
        "mount /proc/1/*",
        "the command's files replace those of init",
    ),
    (
        "mount /proc/acpi",
        "the empty directory that masks it is noexec and nodev",
    ),
    ("mount /proc/interrupts", READ_ONLY_REASON),
    ("mount /proc/keys", READ_ONLY_REASON),
    ("mount /proc/timer_list", READ_ONLY_REASON),
    (
        "mount /proc/scsi",
        "the empty directory that masks it is noexec and nodev",
    ),
    (
        "mount /sys/firmware",
        "the empty directory that masks it is noexec and nodev",
    ),
    (
        "mount /sys/fs/cgroup/*",
        "a task sees neither the freezer nor hierarchies without a controller",
    ),
];

/// Properties by name.
pub(super) type ProcessEnvironment = BTreeMap<String, String>;

/// A property that differs.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct EnvironmentDifference {
    pub(super) description: String,
    /// The reason if the difference is intended.
    pub(super) reason: Option<&'static str>,
}

/// Parses the script's output. `host` holds the host's namespaces.
pub(super) fn parse(output: &str, host: &BTreeMap<String, String>) -> ProcessEnvironment {
    let mut view = ProcessEnvironment::new();
    for part in output.split("== ") {
        let (title, text) = part.split_once('\n').unwrap_or_default();
        match title {
            "status" => view.extend(parse_status(text)),
            "mounts" => view.extend(text.lines().filter_map(parse_mount)),
            "limits" => view.extend(text.lines().skip(1).filter_map(parse_limit)),
            "namespaces" => view.extend(parse_namespaces(text).into_iter().map(|(name, id)| {
                let whose = if host.get(&name) == Some(&id) {
                    "the host's"
                } else {
                    "its own"
                };
                (format!("namespace {name}"), whose.to_owned())
            })),
            "groups" | "devices" => view.extend([(title.to_owned(), collapse_whitespace(text))]),
            _ => {}
        }
    }
    view
}

fn parse_status(text: &str) -> impl Iterator<Item = (String, String)> {
    let lines = text.lines().filter_map(|line| line.split_once(':'));
    let known = lines.filter(|(name, _)| STATUS_FIELDS.contains(name));
    known.map(|(name, value)| (name.to_owned(), collapse_whitespace(value)))
}

/// Parses the per-mount options. The superblock options depend on the host.
fn parse_mount(line: &str) -> Option<(String, String)> {
    let mut fields = line.split(' ').skip(4);
    let (target, options) = (fields.next()?, fields.next()?);
    Some((format!("mount {target}"), options.to_owned()))
}

/// Columns are separated by at least two spaces.
fn parse_limit(line: &str) -> Option<(String, String)> {
    let (name, values) = line.split_once("  ")?;
    Some((name.trim().to_owned(), collapse_whitespace(values)))
}

/// Parses namespace IDs by name from lines that end in `net -> net:[4026531840]`.
pub(super) fn parse_namespaces(text: &str) -> BTreeMap<String, String> {
    let lines = text.lines().filter_map(|line| line.split_once(" -> "));
    lines
        .filter_map(|(before, id)| Some((before.split(' ').next_back()?.to_owned(), id.to_owned())))
        .collect()
}

fn collapse_whitespace(text: &str) -> String {
    text.split_whitespace().collect::<Vec<_>>().join(" ")
}

/// Returns all properties that differ.
pub(super) fn differences(
    ours: &ProcessEnvironment,
    theirs: &ProcessEnvironment,
) -> Vec<EnvironmentDifference> {
    let names: BTreeSet<_> = ours.keys().chain(theirs.keys()).collect();
    let differ = names
        .into_iter()
        .filter(|name| ours.get(*name) != theirs.get(*name));
    differ
        .map(|name| {
            let [ours, theirs] =
                [ours, theirs].map(|view| view.get(name).map_or("none", String::as_str));
            EnvironmentDifference {
                description: format!("{name} is {ours}, and {theirs} under runc"),
                reason: intended_reason(name),
            }
        })
        .collect()
}

fn intended_reason(name: &str) -> Option<&'static str> {
    let fits = |pattern: &str| match pattern.strip_suffix('*') {
        Some(start) => name.starts_with(start),
        None => name == pattern,
    };
    let meant = INTENDED_DIFFERENCES
        .iter()
        .find(|(pattern, _)| fits(pattern));
    meant.map(|(_, reason)| *reason)
}

#[cfg(test)]
mod tests {
    use super::*;

    const OUTPUT: &str = "== status\nName:\tcat\nUid:\t7\t7\t7\t7\nCapEff:\t00\n\
        == mounts\n105 74 0:44 / / ro,nodev,relatime - overlay overlay rw\n\
        == limits\nLimit  Soft Limit  Hard Limit  Units\nMax open files            20    30     files\n\
        == namespaces\ntotal 0\nlrwx 1 web web 0 Dec 21 13:58 net -> net:[2]\nlrwx 1 w w 0 user -> user:[1]\n";

    #[test]
    fn differences_are_reported_and_intended_ones_have_a_reason() {
        let here = BTreeMap::from([
            ("net".to_owned(), "net:[1]".to_owned()),
            ("user".to_owned(), "user:[1]".to_owned()),
        ]);
        let ours = parse(OUTPUT, &here);
        let all: Vec<_> = ours
            .iter()
            .map(|(name, value)| format!("{name}={value}"))
            .collect();
        let expected = [
            "CapEff=00",
            "Max open files=20 30 files",
            "Uid=7 7 7 7",
            "mount /=ro,nodev,relatime",
            "namespace net=its own",
            "namespace user=the host's",
        ];
        assert_eq!(all, expected);
        let theirs = parse(&OUTPUT.replace(",nodev", "").replace("20 ", "21 "), &here);
        let found = differences(&ours, &theirs);
        let words: Vec<_> = found
            .iter()
            .map(|one| (one.description.as_str(), one.reason.is_some()))
            .collect();
        let expected = [
            (
                "Max open files is 20 30 files, and 21 30 files under runc",
                false,
            ),
            (
                "mount / is ro,nodev,relatime, and ro,relatime under runc",
                true,
            ),
        ];
        assert_eq!(words, expected);
    }
}

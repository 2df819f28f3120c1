//! Commands that delete or overwrite refuse empty, misspelt and contradictory arguments. There is no
//! kubeconfig, so each refusal precedes any request.

use std::fs;

use super::*;

/// A command line in which `''` is an empty argument, its exit code, and a part of its message.
const REFUSALS: &[(&str, i32, &str)] = &[
    ("down --delete-data --data-dir ''", 2, "value is required"),
    ("down --delete-data --name ''", 2, "lower-case"),
    ("-n dev down --delete-data", 2, "takes no namespace"),
    ("agent reset --data-dir ''", 2, "value is required"),
    ("agent reset --config blank", 2, "data-dir is empty"),
    (
        "agent reset --delete-volumes --config empty",
        2,
        "no data-dir",
    ),
    (
        "agent reset --delete-volumes --config typo",
        2,
        "no data-dir",
    ),
    ("claim import '' --overwrite", 2, "cannot be empty"),
    ("claim import pvc/ --overwrite", 2, "cannot be empty"),
    ("claim import a --agent ''", 2, "cannot be empty"),
    ("claim import a --tolerate ''", 2, "value is required"),
    ("claim export .. typo --overwrite", 2, "a name cannot be"),
    ("snapshot save . --overwrite", 1, "not a regular file"),
    ("snapshot save s", 1, "kubeconfig"),
    (
        "snapshot save s --from-data-dir a --context b",
        2,
        "two sources",
    ),
    (
        "snapshot restore empty --data-dir a --initial-cluster s1=a:1",
        1,
        "cannot restore",
    ),
    ("image rm ''", 2, "invalid value"),
    ("image rm a --agent ''", 2, "cannot be empty"),
    ("image rm a --agent a1,", 2, "cannot be empty"),
    ("image rm a -l ''", 2, "-l is empty"),
    ("image load empty -l ''", 2, "-l is empty"),
    ("image load /dev/zero", 1, "is not a tar archive"),
    ("member remove ''", 2, "cannot be empty"),
    ("member remove s1/", 2, "slash"),
    ("cp web:a ''", 2, "cannot be empty"),
    ("cp web: .", 2, "cannot be empty"),
    ("cp empty web:", 2, "cannot be empty"),
    ("cp empty :a", 2, "cannot be empty"),
    ("config set-context ''", 2, "value is required"),
    ("auth token ''", 2, "cannot be empty"),
    ("auth revoke --session ''", 2, "cannot be empty"),
    ("auth revoke --agent ''", 2, "cannot be empty"),
    ("auth revoke --user ''", 2, "value is required"),
    ("auth revoke --serial ''", 2, "hexadecimal"),
    ("auth revoke --serial jane", 2, "hexadecimal"),
    ("auth revoke --token-file -", 1, "neither a join token"),
];

#[test]
fn doubtful_arguments_change_nothing() {
    let dir = tempfile::tempdir().unwrap();
    let files = [
        ("empty", ""),
        ("blank", "data-dir: ''"),
        ("typo", "datadir: a"),
        ("s.part", "kept"),
    ];
    for (name, text) in files {
        fs::write(dir.path().join(name), text).unwrap();
    }
    for (line, code, part) in REFUSALS {
        let words = line.split(' ').map(|word| word.trim_matches('\''));
        let said = captured(&stoa(dir.path(), "").args(words).output().unwrap());
        assert_eq!(said.code, Some(*code), "{line}: {}", said.err);
        assert!(said.err.contains(part), "{line}: {}", said.err);
    }
    assert_eq!(fs::read_dir(dir.path()).unwrap().count(), files.len());
    for (name, text) in files {
        assert_eq!(fs::read_to_string(dir.path().join(name)).unwrap(), text);
    }
}

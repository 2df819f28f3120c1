//! Tests of the version file, and of the directories that are refused.

use std::fs::File;
use std::process::{Command, Stdio};

use serde_json::json;
use stoa_runtime::edge::kernel::procs;

use super::testing::{OldDataDir, remove_lock, snapshot};
use super::*;

#[test]
fn a_new_directory_gets_the_current_version() {
    let parent = tempfile::tempdir().unwrap();
    let root = parent.path().join("agent");
    let _data_dir = open(&root).unwrap();
    let text = fs::read_to_string(root.join(VERSION_FILE)).unwrap();
    assert_eq!(text, format!("{CURRENT_VERSION}\n"));
    assert!(matches!(open(&root), Err(AgentMigrationError::Locked)));
}

#[test]
fn only_the_steps_after_the_recorded_version_run() {
    for (version, has_first_step) in [(None, true), (Some("1"), false)] {
        let old = OldDataDir::new();
        let run = old.add_run("u.0", &json!({}));
        if let Some(version) = version {
            old.write(VERSION_FILE, version);
        }
        open(old.root()).unwrap();
        assert_eq!(run.path().join("record").exists(), has_first_step);
        assert!(run.spec().unwrap().unwrap().requests.is_some());
        assert_eq!(read_version(old.root()).unwrap(), CURRENT_VERSION);
    }
}

#[test]
fn a_failed_step_is_repeated_at_the_next_start() {
    let old = OldDataDir::new();
    let run = old.add_run("u.0", &json!({}));
    let obstacle = run.path().join("spec.json.draft");
    fs::create_dir(&obstacle).unwrap();
    let error = open(old.root()).unwrap_err();
    assert!(matches!(error, AgentMigrationError::Step { step: 3, .. }));
    assert_eq!(read_version(old.root()).unwrap(), 2);

    fs::remove_dir(obstacle).unwrap();
    remove_lock(old.root());
    open(old.root()).unwrap();
    assert_eq!(read_version(old.root()).unwrap(), CURRENT_VERSION);
}

#[test]
fn a_later_or_invalid_version_is_refused_untouched() {
    let later = format!("version 999, and this release reads versions up to {CURRENT_VERSION};");
    for (text, expected) in [("999\n", later.as_str()), ("", "must hold a number")] {
        let root = tempfile::tempdir().unwrap();
        fs::write(root.path().join(VERSION_FILE), text).unwrap();
        let message = open(root.path()).unwrap_err().to_string();
        assert!(message.contains(expected), "{message}");
        assert_eq!(list_dir(root.path()).unwrap().len(), 1);
    }
}

#[test]
fn only_a_live_supervisor_from_before_0_5_0_prevents_the_migration() {
    for (log, boot, is_refused) in [
        ("tasks/u.0/supervisor.log", None, true),
        ("tasks/u.0/supervisor.log", Some("another"), false),
        ("supervisor.log", None, false),
    ] {
        let old = OldDataDir::new();
        old.add_run("u.0", &json!({}));
        let mut cat = Command::new("cat");
        cat.stderr(File::create(old.root().join(log)).unwrap());
        let mut supervisor = cat.stdin(Stdio::piped()).spawn().unwrap();
        let pid = i32::try_from(supervisor.id()).unwrap();
        let ticks = procs::stat(pid).unwrap().start_ticks;
        old.write("tasks/u.0/claim", &json!({"pid": pid, "ticks": ticks}));
        if let Some(boot) = boot {
            old.write("boot", boot);
        }

        let before = snapshot(old.root());
        let refusal = open(old.root()).err();
        supervisor.wait().unwrap();
        assert_eq!(refusal.is_some(), is_refused, "{log} {boot:?}");
        if let Some(refusal) = refusal {
            assert!(refusal.to_string().contains("default/web (u.0)"));
            assert_eq!(snapshot(old.root()), before);
            remove_lock(old.root());
            open(old.root()).unwrap();
        }
    }
}

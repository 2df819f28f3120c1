//! Supervisors inherit the agent's OOM score, and the processes of tasks do not.

use std::fs;
use std::process::Command;

use serde_json::json;

use super::pod_host::{exec, process};
use super::test_host::TestHost;

pub(crate) fn can_lower() -> Result<(), String> {
    let mut shell = Command::new("sh");
    let done = shell
        .args(["-c", "echo -999 > /proc/self/oom_score_adj"])
        .output();
    let refused = || "lowering the OOM score needs CAP_SYS_RESOURCE".to_owned();
    done.unwrap()
        .status
        .success()
        .then_some(())
        .ok_or_else(refused)
}

pub(crate) fn no_command_hook_or_probe_inherits_the_protection() {
    let before = fs::read("/proc/self/oom_score_adj").unwrap();
    stoa_agent::protect_from_oom_killer();
    let host = TestHost::started();
    let show = |file: &str| format!("cat /proc/self/oom_score_adj > {file}");
    let script = format!(
        "{}; cat /proc/$PPID/oom_score_adj > supervisor; exec sleep 1000",
        show("command")
    );
    let fields = json!({
        "lifecycle": {"postStart": exec(&show("hook"))},
        "readinessProbe": exec(&show("probe")),
    });
    host.start_pod(
        "Never",
        json!({"containers": [process("main", &script, fields)]}),
    );
    host.until_file("supervisor", "-999");
    for file in ["command", "hook", "probe"] {
        host.until_file(file, "0");
    }
    fs::write("/proc/self/oom_score_adj", before).unwrap();
}

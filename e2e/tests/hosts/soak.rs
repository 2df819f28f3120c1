//! A few seconds of `e2e/trials/soak.py`. They show that its workloads run together across changes of leader,
//! but are too few to compare its periods.

use std::process::Command;

use libtest_mimic::Trial;
use stoa_harness::host;
use stoa_harness::prerequisite::Prerequisite;

/// Its own network namespace leaves the default ports to other tests.
const SCRIPT: &str =
    "ip link set lo up && timeout --signal=INT 15m python3 e2e/trials/soak.py \"$0\" 0.1";

/// The exit code of a soak whose periods differ.
const PERIODS_DIFFER: i32 = 3;

pub(crate) fn trial() -> Trial {
    let mut needs = ["python3", "pgrep", "unshare"]
        .map(Prerequisite::program)
        .into_iter();
    let need = needs.find(|need| matches!(need, Prerequisite::Missing(_)));
    let need = need.unwrap_or_else(Prerequisite::nemesis);
    need.trial("soak::workloads_run_across_changes_of_leader", |_| {
        #[expect(
            clippy::disallowed_methods,
            reason = "on a busy host it outlasts the timeout of `command::run`"
        )]
        let mut soak = Command::new("unshare");
        soak.args(["-n", "sh", "-c", SCRIPT])
            .arg(host::stoa_binary().unwrap());
        let output = soak.current_dir(host::repository_root()).output().unwrap();
        let errors = String::from_utf8_lossy(&output.stderr);
        assert!(
            matches!(output.status.code(), Some(0 | PERIODS_DIFFER)),
            "{errors}"
        );
    })
}

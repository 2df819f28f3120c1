//! Runs the trials that build hosts in namespaces: the reference platform, a lab, and a host with systemd.

use std::process::Command;

use libtest_mimic::Trial;
use stoa_harness::host;
use stoa_harness::multi_host::namespaces;
use stoa_harness::prerequisite::Prerequisite;

/// Monitoring, policies, certificates, an autoscaler and sign-in.
pub(crate) fn platform() -> Trial {
    let need = match (namespaces::unavailable_reason(), Prerequisite::browser()) {
        (Some(reason), _) => Prerequisite::missing(&reason),
        (None, Prerequisite::Met(_)) => Prerequisite::program("prometheus"),
        (None, missing) => missing,
    };
    need.trial("platform::each_part_does_its_job", |_| {
        run("reference_platform.py")
    })
}

/// Accounts, GPUs, and jobs on several hosts.
pub(crate) fn lab() -> Trial {
    let need = match namespaces::unavailable_reason() {
        Some(reason) => Prerequisite::missing(&reason),
        None => Prerequisite::program("busybox"),
    };
    need.trial("lab::jobs_run_as_their_owners_on_their_gpus", |_| {
        run("lab.py")
    })
}

/// The package's units, with restarts, logins and a reboot.
pub(crate) fn systemd() -> Trial {
    let target = std::env::var_os("CARGO_TARGET_DIR").unwrap_or_else(|| "target".into());
    let files = host::repository_root().join(target).join("systemd/root");
    let need = match namespaces::unavailable_reason() {
        Some(reason) => Prerequisite::missing(&reason),
        None if files.is_dir() => Prerequisite::program("busybox"),
        None => Prerequisite::missing("`.ci/systemd` provides systemd 254 or later"),
    };
    need.trial("systemd::tasks_outlive_restarts_and_logouts", |_| {
        run("systemd.py")
    })
}

#[expect(
    clippy::disallowed_methods,
    reason = "a trial runs in namespaces that end with it"
)]
fn run(script: &str) {
    let mut python = Command::new("python3");
    python
        .arg("-B")
        .arg(host::repository_root().join("e2e/trials").join(script));
    assert!(
        python
            .arg(host::stoa_binary().unwrap())
            .status()
            .unwrap()
            .success(),
        "see above"
    );
}

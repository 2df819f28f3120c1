//! A few seconds of `e2e/soak.py`. They show that its workloads run together across changes of leader,
//! but are too few to compare its periods.

use harness::prerequisite::Prerequisite;
use harness::{command, host};
use libtest_mimic::Trial;

pub(crate) fn trial() -> Trial {
    let mut needs = ["python3", "pgrep"].map(Prerequisite::program).into_iter();
    let need = needs.find(|need| matches!(need, Prerequisite::Missing(_)));
    let need = need.unwrap_or_else(Prerequisite::nemesis);
    need.trial("soak::workloads_run_across_changes_of_leader", |_| {
        host::run_test(async || {
            let (root, stoa) = (host::repository_root(), host::stoa_binary()?);
            let script = "python3 e2e/soak.py \"$0\" 0.1 || [ $? = 3 ]";
            let args = ["-c", script, &stoa.display().to_string()];
            let output = command::run("sh".as_ref(), &args, &[], &root, "").await?;
            output.ok().map(drop)
        });
    })
}

//! Services as nftables rules, with real packets. `e2e/clients/services.py` has the scenario.

use libtest_mimic::Trial;
use stoa_harness::prerequisite::Prerequisite;
use stoa_harness::{command, host};

pub(crate) fn trial() -> Trial {
    let mut needs = ["python3", "nft", "unshare"]
        .map(Prerequisite::program)
        .into_iter();
    let need = needs.find(|need| matches!(need, Prerequisite::Missing(_)));
    let need = need.unwrap_or_else(Prerequisite::nemesis);
    need.trial(
        "services::packets_reach_endpoints_through_the_rules",
        |_| {
            host::run_test(async || {
                let (root, stoa) = (host::repository_root(), host::stoa_binary()?);
                let stoa = stoa.display().to_string();
                let args = ["-n", "python3", "e2e/clients/services.py", &stoa];
                let output = command::run("unshare".as_ref(), &args, &[], &root, "").await?;
                output.ok().map(drop)
            });
        },
    )
}

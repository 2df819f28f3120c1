//! Short multi-host test: servers and agents start with the commands from the operations guide, and
//! the leader is lost twice. Then a Service is updated under load, and a host shuts down.
//! `stoa-e2e machines` runs the other scenarios.

use std::ffi::OsString;

use libtest_mimic::Trial;
use stoa_harness::multi_host::namespaces;
use stoa_harness::prerequisite::Prerequisite;

pub(crate) fn trial() -> Trial {
    let need = namespaces::unavailable_reason()
        .map_or(Prerequisite::none(), |why| Prerequisite::missing(&why));
    need.trial(
        "multi_host::five_hosts_come_up_and_lose_their_leader",
        |_| {
            let words = [
                "machines",
                "--untimed",
                "--rollouts=1",
                "lost-server",
                "services",
                "shutdown",
                "neighbours",
                "--resources=pids,addresses",
            ];
            let code = namespaces::enter(&words.map(OsString::from));
            let code = code.expect("stoa-e2e can be started");
            assert_eq!(code, Some(0), "a scenario failed: see above");
        },
    )
}

//! Smoke test of one task with an image. `stoa-e2e containers` runs the other scenarios.

use std::ffi::OsString;

use libtest_mimic::Trial;
use stoa_harness::multi_host::namespaces;
use stoa_harness::prerequisite::Prerequisite;

pub(crate) fn trial() -> Trial {
    let need = namespaces::unavailable_reason()
        .map_or(Prerequisite::none(), |why| Prerequisite::missing(&why));
    need.trial(
        "containers::a_task_runs_in_an_image_and_leaves_nothing",
        |_| {
            let code = namespaces::enter(&["containers", "smoke"].map(OsString::from));
            let code = code.expect("stoa-e2e can be started");
            assert_eq!(code, Some(0), "the scenario failed: see above");
        },
    )
}

//! Sends the calls that Marathon, Chronos, Singularity and the DC/OS SDK send for typical work, and
//! checks what their status handlers and offer matchers read.
//!
//! The frameworks run one after another on one cluster. As root, the test runs in namespaces of its
//! own, so that its bridge and ports do not touch the host.

mod chronos;
mod dcos_sdk;
mod marathon;
mod messages;
mod singularity;

use std::ffi::OsString;

use libtest_mimic::Trial;
use stoa_harness::multi_host::namespaces;
use stoa_harness::prerequisite::Prerequisite;
use stoa_harness::{TestResult, command, containers, host};

use crate::lifecycle::start_small_cluster;

const NAME: &str = "frameworks::run_their_typical_work";

pub(crate) fn trial() -> Trial {
    if namespaces::is_inside() {
        return Prerequisite::none().trial(NAME, |_| host::run_test(with_containers));
    }
    let missing = namespaces::unavailable_reason().or_else(containers::missing_busybox);
    let Some(why) = missing else {
        return Prerequisite::none().trial(NAME, |_| {
            let program = std::env::current_exe().unwrap();
            let code = namespaces::run_inside(&program, &["--exact", NAME].map(OsString::from));
            assert_eq!(code.unwrap(), Some(0), "the test failed: see above");
        });
    };
    let name = Prerequisite::missing(&why).test_name(NAME, "images, pods and volumes");
    Prerequisite::none().trial(&name, |_| host::run_test(without_containers))
}

async fn without_containers() -> TestResult<()> {
    let (cluster, address) = start_small_cluster().await?;
    run_commands(&address).await?;
    cluster.finish();
    Ok(())
}

async fn run_commands(address: &str) -> TestResult<()> {
    marathon::command_app(address).await?;
    chronos::command_jobs(address).await?;
    singularity::worker(address).await
}

async fn with_containers() -> TestResult<()> {
    let (cluster, address) = start_small_cluster().await?;
    let layout = cluster.root().join("image");
    let (script, out) = (
        host::repository_root().join("e2e/images/image.sh"),
        layout.display().to_string(),
    );
    command::run(&script, &[&out], &[], cluster.root(), "")
        .await?
        .ok()?;
    let image = format!("oci:{out}");

    run_commands(&address).await?;
    marathon::docker_app(&address, &image).await?;
    marathon::pod(&address, &image).await?;
    marathon::resident_app(&address, &image).await?;
    chronos::container_jobs(&address, &image, &cluster.root().join("output")).await?;
    singularity::docker_service(&address, &image).await?;
    dcos_sdk::service(&address).await?;
    cluster.finish();
    Ok(())
}

//! Smoke test for containers.

use std::path::Path;

use stoa_manifests::lifecycle::TaskState;

use super::Options;
use super::fixture::{ContainerFixture, TASK_TIMEOUT, bridge_network, task};
use crate::{TestResult, error};

/// Runs one task with an image and bridge networking to completion.
pub(super) async fn run(options: &Options) -> TestResult<String> {
    let mut fixture = ContainerFixture::start(options, 1, 1).await?;
    let image = fixture.build_image("smoke").await?;
    let mut one = task("smoke", &image, "cat /etc/mark && echo $HOSTNAME");
    one.spec.network = bridge_network();
    fixture.create(&one).await?;
    fixture
        .wait_for_state("smoke", TaskState::Finished, TASK_TIMEOUT)
        .await?;
    let output = fixture.log("smoke").await?;
    error::ensure(output == "smoke\nsmoke\n", || {
        format!("unexpected output: {output:?}")
    })?;
    Box::pin(run_loaded_image(&mut fixture, &options.stoa)).await?;
    fixture.finish().await?;
    Ok("tasks ran in a pulled and in a loaded image, and leaked nothing".to_owned())
}

/// Loads an image from a pipe, runs it under a name that no registry has, and removes it.
async fn run_loaded_image(fixture: &mut ContainerFixture, stoa: &Path) -> TestResult<()> {
    fixture.build_image("local").await?;
    let (layout, stoa) = (fixture.layout_dir("local"), stoa.display().to_string());
    let pipe = async |filter: &str| {
        let script = format!(r#"tar -C "$0" -c . | {filter} | "$1" image load - --name app"#);
        let args = ["-c", &script, &layout.display().to_string(), &stoa];
        fixture.cluster.run_tool(Path::new("sh"), &args, "").await
    };
    let check = |output: &str, wanted: &str| {
        error::ensure(output.contains(wanted), || {
            format!("{output:?} lacks {wanted:?}")
        })
    };
    check(
        &pipe("head -c 100000").await?.expect_failure()?,
        "truncated",
    )?;
    check(
        &pipe("cat").await?.ok()?,
        "docker.io/library/app:latest loaded on a1",
    )?;
    fixture
        .create(&task("local", "app", "cat /etc/mark"))
        .await?;
    fixture
        .wait_for_state("local", TaskState::Finished, TASK_TIMEOUT)
        .await?;
    check(&fixture.log("local").await?, "local")?;
    let stoa = async |args: &[&str]| fixture.cluster.stoa(args).await;
    check(
        &stoa(&["image", "list"]).await?.ok()?,
        "docker.io/library/app:latest",
    )?;
    check(
        &stoa(&["image", "remove", "app"]).await?.ok()?,
        // A heartbeat can make a1 drop its copy first. The next command shows that it has none.
        "removed from",
    )?;
    check(
        &stoa(&["image", "remove", "app"]).await?.expect_failure()?,
        "not loaded",
    )
}

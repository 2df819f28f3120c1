//! Smoke test for containers.

use manifests::lifecycle::TaskState;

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
    fixture.finish().await?;
    Ok("the task ran in its image and leaked nothing".to_owned())
}

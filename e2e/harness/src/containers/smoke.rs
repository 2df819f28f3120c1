//! Smoke test for containers.

use manifests::lifecycle::TaskState;

use super::Options;
use super::fixture::{ContainerFixture, END_MAX, bridge, task};
use crate::{TestResult, error};

/// Runs one task with an image and bridge networking to completion.
pub(super) async fn run(options: &Options) -> TestResult<String> {
    let mut fixture = ContainerFixture::start(options, 1, 1).await?;
    let image = fixture.image("smoke").await?;
    let mut one = task("smoke", &image, "cat /etc/mark && echo $HOSTNAME");
    one.spec.network = bridge();
    fixture.create(&one).await?;
    fixture
        .reaches("smoke", TaskState::Finished, END_MAX)
        .await?;
    let output = fixture.log("smoke").await?;
    error::ensure(output == "smoke\nsmoke\n", || {
        format!("unexpected output: {output:?}")
    })?;
    fixture.finish().await?;
    Ok("the task ran in its image and leaked nothing".to_owned())
}

//! Checks the list of `stoa why -A`: a persistent fault must appear in it, and go when it is repaired.

use std::time::Duration;

use kube::Client;

use crate::{TestResult, connect, error, wait};

/// Some states are listed only after a minute.
const TIMEOUT: Duration = Duration::from_secs(120);

/// The server's own limit for the list, which a debug build on a busy host may need.
const LIST_TIMEOUT: Duration = Duration::from_secs(30);

/// Whether a problem is expected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ProblemState {
    /// It is in the list.
    Listed,
    /// It is not.
    Gone,
}

/// Returns the summary of each problem, such as `Unreachable: agent/a1, agent/a2`.
///
/// # Errors
/// The request fails.
pub async fn summaries(client: &Client) -> TestResult<Vec<String>> {
    let list = connect::get_json(client, "/apis/stoa.dev/v1/problems").await?;
    let items = list["items"].as_array().into_iter().flatten();
    let summaries = items.filter_map(|item| item["why"]["summary"].as_str());
    Ok(summaries.map(str::to_owned).collect())
}

/// Waits until a problem whose summary has all these words is in this state.
///
/// # Errors
/// Fails on timeout, with the list.
pub async fn expect(client: &Client, words: &str, state: ProblemState) -> TestResult<()> {
    let what = format!("the problem \"{words}\" to be {state:?}");
    let check = async || {
        let all = summaries(client).await?;
        let is_listed = all
            .iter()
            .any(|it| words.split(' ').all(|word| it.contains(word)));
        error::ensure(is_listed == (state == ProblemState::Listed), || {
            format!("{all:?}")
        })
    };
    Box::pin(wait::until_with(&what, TIMEOUT, LIST_TIMEOUT, check)).await
}

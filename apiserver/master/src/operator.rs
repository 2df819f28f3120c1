//! The operator API and the pages of Mesos's master: what operators and their tools ask of the cluster.
//!
//! Requests that read are answered from one picture of the cluster that all of them share (`board.rs`, kept up to
//! date by `edge/mirror.rs`): polling costs the leader nothing. `sight.rs` filters it for each caller.
//! Requests that change something become one
//! transaction with the caller's rights (`change.rs`).
//!
//! `call.rs` has the v1 API, `page.rs` the older pages, `event.rs` the events. Start reading at `read.rs`.

mod answer;

mod board;

mod browser;

mod call;

mod card;

mod change;

mod edge;

mod event;

mod facts;

mod legacy;

mod message;

mod metrics;

mod page;

mod query;

mod quota;

mod read;

mod refusal;

mod sheet;

mod sight;

mod tally;

#[cfg(test)]
mod tests;

use door::{Answer, Asked};

pub use call::operator_calls;
pub use edge::Mirror;
pub(crate) use edge::perform::perform;

use crate::callers::Caller;
use crate::office::Office;

/// The paths that take calls.
const CALL_PATHS: [&str; 2] = ["/api/v1", "/api/v1/operator"];

/// Every path of the operator API and the pages.
pub(crate) fn paths() -> impl Iterator<Item = &'static str> {
    CALL_PATHS.into_iter().chain(page::paths())
}

/// Answers every request but those of frameworks.
pub async fn answer(office: &Office, caller: &Caller, asked: &Asked) -> Answer {
    let path = place(&asked.path);
    let answered = match (browser::refuse(caller.principal.as_deref(), asked), path) {
        (Some(refusal), _) => Err(refusal),
        (None, path) if CALL_PATHS.iter().any(|own| page::is_at(own, path)) => {
            call::answer(office, caller, asked).await
        }
        (None, path) => page::answer(office, caller, asked, path).await,
    };
    answered.unwrap_or_else(Answer::from)
}

/// The path without slashes at its ends. Every page is also there under `/master`, and some with `.json`.
fn place(path: &str) -> &str {
    let path = path.trim_matches('/');
    let own = path
        .strip_prefix("master")
        .filter(|rest| rest.is_empty() || rest.starts_with('/'));
    let path = own.unwrap_or(path).trim_matches('/');
    path.strip_suffix(".json").unwrap_or(path)
}

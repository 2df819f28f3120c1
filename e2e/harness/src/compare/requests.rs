//! Sends the same seeded sequences of writes to two API servers. It compares status codes, objects, field
//! owners and what a webhook has seen, and shrinks a sequence that differs.
//!
//! A sequence is eight writes of one `ConfigMap`, `ServiceAccount`, Pod, Deployment or custom
//! resource, by three field managers. The writes are creates, replacements, all four kinds of
//! patch, scales, evictions, token requests and deletions. A difference is printed as a few `curl`
//! commands. The peer must run on this host.
//!
//! `requests/kinds.yaml` has the values, and `requests/intended.yaml` the intended differences. The
//! status of a built-in kind is not compared, nor is the content of the object that a mutating
//! webhook gets.

mod recorder;
mod sequence;
mod server;

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::atomic::{AtomicUsize, Ordering};

use futures::{StreamExt, TryStreamExt, stream};
use kube::Client;
use regex::Regex;
use serde::Deserialize;
use serde::de::DeserializeOwned;

use self::sequence::{KindSample, RequestStep};
use self::server::ComparedServer;
use super::differing_values;
use crate::{TestError, TestResult};

/// Sequences at a time.
const CONCURRENCY: usize = 4;

/// The most sequences that are shrunk. They differ in their first difference.
const SHRUNK_MAX: usize = 30;

/// The result of a campaign.
#[derive(Debug, Default)]
pub struct RequestsReport {
    /// Number of sequences with a difference that is not intended.
    pub differing: usize,
    /// A short script for each of those differences.
    pub scripts: Vec<String>,
    /// Number of requests that were compared, and of those that both servers accepted.
    pub requests: (usize, usize),
    /// Number of sequences that ended early, after an intended difference had changed the object.
    pub ended_early: usize,
}

/// An entry of `intended.yaml`. Its reason is a comment.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct IntendedDifference {
    pattern: String,
    #[serde(default)]
    diverges: bool,
}

#[derive(Default)]
struct SequenceOutcome {
    sent: usize,
    accepted: usize,
    has_diverged: bool,
    /// Those of the last request that was sent.
    differences: Vec<String>,
}

struct RequestCampaign {
    stoa: ComparedServer,
    peer: ComparedServer,
    intended: Vec<(Regex, bool)>,
    objects: AtomicUsize,
}

/// Runs the sequences. Both servers must reach this host's loopback, where the webhook is.
///
/// # Errors
/// Fails if a server cannot be set up or does not respond.
pub async fn run(stoa: Client, peer: Client, seeds: Range<u64>) -> TestResult<RequestsReport> {
    let intended: Vec<IntendedDifference> = parse(include_str!("requests/intended.yaml"))?;
    let intended = intended
        .iter()
        .map(|it| Ok((Regex::new(&it.pattern)?, it.diverges)));
    let namespace = format!("compare-{:x}", rand::random::<u32>());
    let campaign = RequestCampaign {
        intended: intended.collect::<TestResult<_>>()?,
        stoa: ComparedServer::set_up(stoa, &namespace).await?,
        peer: ComparedServer::set_up(peer, &namespace).await?,
        objects: AtomicUsize::new(0),
    };
    let report = Box::pin(campaign.run(seeds)).await;
    campaign.stoa.tear_down().await?;
    campaign.peer.tear_down().await?;
    report
}

fn parse<T: DeserializeOwned>(yaml: &str) -> TestResult<T> {
    let value = stoa_manifests::decode::parse_value(yaml.as_bytes());
    Ok(serde_json::from_value(
        value.map_err(|it| TestError::new(it.message))?,
    )?)
}

impl RequestCampaign {
    async fn run(&self, seeds: Range<u64>) -> TestResult<RequestsReport> {
        let kinds: Vec<KindSample> = parse(include_str!("requests/kinds.yaml"))?;
        let outcomes = stream::iter(seeds).map(async |seed| {
            let (kind, steps) = sequence::generate(&kinds, seed);
            TestResult::Ok((seed, self.compare(kind, &steps).await?))
        });
        let outcomes: Vec<_> = outcomes.buffered(CONCURRENCY).try_collect().await?;
        let mut report = RequestsReport::default();
        let mut distinct = BTreeMap::new();
        for (seed, outcome) in outcomes {
            report.requests.0 += outcome.sent;
            report.requests.1 += outcome.accepted;
            report.ended_early += usize::from(outcome.has_diverged);
            if let Some(first) = outcome.differences.first() {
                report.differing += 1;
                distinct.entry(first.clone()).or_insert((seed, outcome));
            }
        }
        for (seed, outcome) in distinct.into_values().take(SHRUNK_MAX) {
            let (kind, steps) = sequence::generate(&kinds, seed);
            let script = self.shrink(kind, steps, outcome).await?;
            report.scripts.push(format!("# seed {seed}\n{script}"));
        }
        Ok(report)
    }

    /// Sends the steps for a new object, up to the first that differs.
    async fn compare(
        &self,
        kind: &KindSample,
        steps: &[RequestStep],
    ) -> TestResult<SequenceOutcome> {
        let name = format!("o{}", self.objects.fetch_add(1, Ordering::Relaxed));
        let mut outcome = SequenceOutcome::default();
        for step in steps {
            let (stoa, peer) = futures::try_join!(
                self.stoa.observe(kind, &name, step),
                self.peer.observe(kind, &name, step)
            )?;
            outcome.sent += 1;
            outcome.accepted += usize::from(stoa.code < 300 && peer.code < 300);
            let lines = if stoa.code == peer.code {
                differing_values(&stoa.values, &peer.values)
            } else {
                vec![format!(
                    "code: Stoa {}, peer {}; {}; {}",
                    stoa.code, peer.code, stoa.message, peer.message
                )]
            };
            for line in lines {
                let line = format!("{} {} {line}", kind.name(), step.label);
                let with_body = format!("{line} for {}", step.body(&name));
                match self.intended.iter().find(|(it, _)| it.is_match(&with_body)) {
                    Some((_, diverges)) => outcome.has_diverged |= diverges,
                    None => outcome.differences.push(line),
                }
            }
            if outcome.has_diverged || !outcome.differences.is_empty() {
                break;
            }
        }
        futures::try_join!(self.stoa.remove(kind, &name), self.peer.remove(kind, &name))?;
        Ok(outcome)
    }

    /// Leaves out each step and each field without which the first difference stays.
    async fn shrink(
        &self,
        kind: &KindSample,
        mut steps: Vec<RequestStep>,
        mut found: SequenceOutcome,
    ) -> TestResult<String> {
        steps.truncate(found.sent);
        let mut tried = 0;
        while let Some(smaller) = sequence::smaller(&steps).into_iter().nth(tried) {
            let outcome = self.compare(kind, &smaller).await?;
            if outcome.differences.first() == found.differences.first() {
                steps = smaller;
                found = outcome;
            } else {
                tried += 1;
            }
        }
        let commands = steps.iter().map(|step| step.command(kind));
        let comments = found.differences.iter().map(|line| format!("# {line}"));
        Ok(Vec::from_iter(commands.chain(comments)).join("\n"))
    }
}

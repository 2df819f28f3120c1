//! Divergence detection: replicas compare their state digests. A replica that disagrees with a
//! majority stops permanently, because its data is wrong and neither a restart nor more log would
//! repair it.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;

use crate::divergence::{DigestComparison, DigestSample, compare_samples};
use crate::edge::core::ReplicaCore;
use crate::edge::files;
use crate::error::{StartError, TxnError};
use crate::item::NodeId;
use crate::wire::{PeerRequest, PeerResponse};

/// Interval between rounds. In each round, a replica fetches a few kilobytes from every other
/// member.
const INTERVAL: Duration = Duration::from_secs(2);
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(1);
/// Marker file that prevents a diverged replica from starting again.
const DIVERGED: &str = "diverged";

/// Compares digests periodically until this replica stops.
pub(crate) async fn run(core: Arc<ReplicaCore>) {
    let mut tick = tokio::time::interval(INTERVAL);
    tick.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    while core.stop_cause.get().is_none() {
        tick.tick().await;
        let found = core.compare().await;
        core.handle_comparison(found);
    }
}

impl ReplicaCore {
    async fn compare(&self) -> DigestComparison {
        let membership = self.membership();
        let others = membership.nodes().filter(|(id, _)| **id != self.id);
        let requests =
            others.map(async |(id, _)| Some((*id, self.fetch_digest_samples(*id).await?)));
        let others: BTreeMap<NodeId, Vec<DigestSample>> =
            join_all(requests).await.into_iter().flatten().collect();
        let voters: BTreeSet<NodeId> = membership.voter_ids().collect();
        // Read the local digests after the responses, so that a follower has applied the entries
        // that they cover.
        compare_samples(self.id, &self.published.digest_samples(), &others, &voters)
    }

    async fn fetch_digest_samples(&self, id: NodeId) -> Option<Vec<DigestSample>> {
        match self
            .control_link(id)?
            .request(PeerRequest::Marks, RESPONSE_TIMEOUT)
            .await
        {
            Ok(PeerResponse::Marks(marks)) => Some(marks),
            Ok(_) | Err(_) => None,
        }
    }

    fn handle_comparison(&self, found: DigestComparison) {
        match found {
            // Keep any known divergence.
            DigestComparison::Unknown => {}
            DigestComparison::Agree => self.alarm.clear(),
            DigestComparison::OthersDiffer(difference) => {
                if self.alarm.should_log() {
                    tracing::error!(%difference, "a replica differs from the majority and will stop");
                }
                self.metrics.divergence_detected();
                self.alarm.set(None);
            }
            DigestComparison::Alarm(difference) => {
                if self.alarm.should_log() {
                    tracing::error!(
                        %difference,
                        "replicas have diverged and no majority agrees on a state: compare their \
                         data before writing more"
                    );
                }
                self.metrics.divergence_detected();
                self.alarm.set(Some(difference));
            }
            DigestComparison::Diverged {
                index,
                local,
                majority,
            } => self.stop_as_diverged(index, local, majority),
        }
    }

    fn stop_as_diverged(&self, index: u64, own: u128, majority: u128) {
        let detail = format!(
            "after log entry {index} its state has digest {own:032x}, but a majority of the voters has {majority:032x}"
        );
        self.metrics.divergence_detected();
        // Write the marker first, so that this replica never serves again, whatever happens next.
        if let Err(error) = files::replace(&self.data_dir.join(DIVERGED), detail.as_bytes()) {
            tracing::error!(%error, "cannot record that this replica has diverged");
        }
        let error = TxnError::Diverged(detail);
        tracing::error!(%error, "this replica has diverged; stopping");
        self.stop_cause.halt(error);
    }
}

/// Refuses a data directory whose replica has diverged.
pub(crate) fn ensure_not_diverged(dir: &Path) -> Result<(), StartError> {
    let detail = files::read(&dir.join(DIVERGED)).or_else(tolerate_corrupt_marker);
    match detail {
        Ok(None) => Ok(()),
        Ok(Some(detail)) => Err(StartError::Diverged {
            dir: dir.to_owned(),
            detail,
        }),
        Err(source) => Err(StartError::Io {
            path: dir.join(DIVERGED),
            source,
        }),
    }
}

/// Treats a corrupt marker file as present.
fn tolerate_corrupt_marker(error: io::Error) -> io::Result<Option<String>> {
    if error.kind() == io::ErrorKind::InvalidData {
        Ok(Some("the details can no longer be read".to_owned()))
    } else {
        Err(error)
    }
}

//! A split: `stoa member recover` has made a new cluster from one member's data, and servers of the
//! original cluster have come back. Each side may have acknowledged writes that the other lacks.
//!
//! The servers of both sides exchange one record for each recovery. Its state only grows, so they
//! agree whatever the order of messages and restarts. Only a server of the original side can compare
//! the two logs, so it applies [`Split::judge`] (decision 106).

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::wal::Position;

/// One of the two clusters of a split.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum SplitSide {
    /// The cluster that `stoa member recover` has made.
    Recovered,
    /// The servers that it has left behind.
    Original,
}

impl fmt::Display for SplitSide {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Recovered => "recovered",
            Self::Original => "original",
        })
    }
}

/// Of two states, the greater one holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) enum SplitState {
    /// No server with further entries has come back.
    Unmet,
    /// One has. Only one side accepts writes until an administrator decides.
    Undecided { writer: SplitSide },
    /// The servers of the other side stop.
    Decided { at_ms: u64, kept: SplitSide },
}

/// The record of one recovery.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Split {
    pub(crate) original: u128,
    pub(crate) recovered: u128,
    /// The last entry of the original cluster that the recovered one has.
    pub(crate) fork: Position,
    /// In Unix milliseconds.
    pub(crate) recovered_at_ms: u64,
    /// `host:port` of the API of a server on each side.
    pub(crate) original_api: Option<String>,
    pub(crate) recovered_api: String,
    pub(crate) state: SplitState,
}

/// What a server of the original side knows of itself.
#[derive(Clone, Copy, Debug)]
pub(crate) struct OriginalReplica {
    pub(crate) last_entry: Position,
    /// In Unix milliseconds.
    pub(crate) last_write_ms: u64,
    /// A leader has just confirmed that a majority follows it.
    pub(crate) has_quorum: bool,
}

impl Split {
    /// Returns the record of a recovery whose fork is not known, as 0.5.0 keeps none. Every server
    /// of the original side then counts as ahead.
    pub(crate) const fn without_fork(original: u128, recovered: u128, api: String) -> Self {
        Self {
            original,
            recovered,
            fork: (0, 0),
            recovered_at_ms: 0,
            original_api: None,
            recovered_api: api,
            state: SplitState::Unmet,
        }
    }

    /// Returns the next state, or `None` if the replica stops, which loses nothing.
    pub(crate) fn judge(&self, replica: OriginalReplica) -> Option<SplitState> {
        // As in an election: a log that is not ahead has no committed entry that the other lacks.
        let is_ahead = replica.last_entry > self.fork;
        if self.state == SplitState::Unmet && !is_ahead {
            return None;
        }

        // Clients rely on a majority that has gone on writing. Servers that have merely returned,
        // or a single one, must not take the recovered cluster down. A wrong clock can only choose
        // the wrong side to wait for the administrator.
        let has_written_since = is_ahead && replica.last_write_ms > self.recovered_at_ms;
        let writer = if replica.has_quorum && has_written_since {
            SplitSide::Original
        } else {
            SplitSide::Recovered
        };
        Some(self.state.max(SplitState::Undecided { writer }))
    }

    const fn cluster_of(&self, side: SplitSide) -> u128 {
        match side {
            SplitSide::Recovered => self.recovered,
            SplitSide::Original => self.original,
        }
    }

    fn side_of(&self, cluster_id: u128) -> Option<SplitSide> {
        let mut sides = [SplitSide::Recovered, SplitSide::Original].into_iter();
        sides.find(|side| self.cluster_of(*side) == cluster_id)
    }

    /// Returns the API address of the side that the cluster is not.
    pub(crate) fn other_api(&self, cluster_id: u128) -> Option<&str> {
        if self.original == cluster_id {
            Some(&self.recovered_api)
        } else {
            self.original_api.as_deref()
        }
    }
}

/// A split that waits for an administrator, as one side sees it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UndecidedSplit {
    /// The side that reports it.
    pub side: SplitSide,
    /// The side that accepts writes.
    pub writer: SplitSide,
    /// `host:port` of the API of a server on the other side.
    pub other_api: Option<String>,
}

impl fmt::Display for UndecidedSplit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { side, writer, .. } = self;
        write!(
            f,
            "`stoa member recover` has split the cluster, and each side may have writes that the \
             other lacks. This is the {side} side"
        )?;
        if let Some(api) = &self.other_api {
            write!(f, ", and the other is at https://{api}")?;
        }
        write!(
            f,
            ". Only the {writer} side accepts writes. Save each side with `stoa snapshot save FILE \
             --server URL`, then choose one with `stoa member resolve --keep SIDE --server URL`"
        )
    }
}

/// Why a decision was refused.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ResolveError {
    /// There is nothing to decide.
    #[error("this server knows of no split: see `stoa member list`")]
    NoSplit,
    /// The side that is kept must learn of the decision first, or both could stop.
    #[error(
        "this server is on the {} side: send the command to a server of the side that you keep, \
         with --server https://{}",
        .0.side,
        .0.other_api.as_deref().unwrap_or("SERVER:7443")
    )]
    OtherSide(UndecidedSplit),
}

/// The records that concern one cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Splits {
    pub(crate) cluster_id: u128,
    pub(crate) all: Vec<Split>,
}

impl Splits {
    /// Takes over what a server of the `sender` cluster knows.
    pub(crate) fn merge(&mut self, sender: u128, received: &[Split]) {
        for split in received {
            let Some(side) = split.side_of(self.cluster_id) else {
                continue;
            };
            if split.side_of(sender).is_none() || split.original == split.recovered {
                continue;
            }

            let ids = |split: &Split| (split.original, split.recovered);
            let mut known = self.all.iter_mut();
            match known.find(|known| ids(known) == ids(split)) {
                Some(known) if split.state > known.state => {
                    known.state = split.state;
                    known.original_api.clone_from(&split.original_api);
                }
                // A cluster knows from which ones it was recovered. No other can claim to be one.
                None if side == SplitSide::Original || sender == self.cluster_id => {
                    self.all.push(split.clone());
                }
                Some(_) | None => {}
            }
        }
    }

    /// Returns the records that concern this other cluster too.
    pub(crate) fn shared_with(&self, cluster_id: u128) -> Vec<Split> {
        let all = self.all.iter();
        let shared = all.filter(|split| split.side_of(cluster_id).is_some());
        shared.cloned().collect()
    }

    /// Returns true if [`Self::judge`] may change something.
    pub(crate) fn needs_judgement(&self) -> bool {
        let settled = SplitState::Undecided {
            writer: SplitSide::Original,
        };
        let mut all = self.all.iter();
        all.any(|split| split.original == self.cluster_id && split.state < settled)
    }

    /// Judges each split of which this cluster is the original side. Returns one for which the
    /// replica stops.
    pub(crate) fn judge(&mut self, replica: OriginalReplica, own_api: &str) -> Option<Split> {
        let all = self.all.iter_mut();
        for split in all.filter(|split| split.original == self.cluster_id) {
            let Some(state) = split.judge(replica) else {
                return Some(split.clone());
            };
            if state != split.state {
                split.state = state;
                split.original_api = Some(own_api.to_owned());
            }
        }
        None
    }

    /// Keeps this cluster, which the administrator has named by its side. A repetition succeeds.
    pub(crate) fn resolve(&mut self, kept: SplitSide, at_ms: u64) -> Result<(), ResolveError> {
        let mut is_kept = false;
        let all = self.all.iter_mut();
        for split in all.filter(|split| split.cluster_of(kept) == self.cluster_id) {
            if matches!(split.state, SplitState::Undecided { .. }) {
                split.state = SplitState::Decided { at_ms, kept };
            }
            is_kept |=
                matches!(split.state, SplitState::Decided { kept: side, .. } if side == kept);
        }

        match self.undecided().into_iter().next() {
            Some(other) => Err(ResolveError::OtherSide(other)),
            None if is_kept => Ok(()),
            None => Err(ResolveError::NoSplit),
        }
    }

    pub(crate) fn undecided(&self) -> Vec<UndecidedSplit> {
        let undecided = self.all.iter().filter_map(|split| {
            let SplitState::Undecided { writer } = split.state else {
                return None;
            };
            Some(UndecidedSplit {
                side: split.side_of(self.cluster_id)?,
                writer,
                other_api: split.other_api(self.cluster_id).map(str::to_owned),
            })
        });
        undecided.collect()
    }

    /// Returns a split whose other side an administrator has kept.
    pub(crate) fn lost(&self) -> Option<&Split> {
        self.all.iter().find(|split| {
            matches!(split.state, SplitState::Decided { kept, .. }
                if split.cluster_of(kept) != self.cluster_id)
        })
    }

    /// Returns true if this cluster is the side that may write, in each of its splits.
    pub(crate) fn accepts_writes(&self) -> bool {
        self.all.iter().all(|split| {
            let writer = match split.state {
                SplitState::Unmet => SplitSide::Recovered,
                SplitState::Undecided { writer } => writer,
                SplitState::Decided { kept, .. } => kept,
            };
            split.cluster_of(writer) == self.cluster_id
        })
    }
}

#[cfg(test)]
mod tests;

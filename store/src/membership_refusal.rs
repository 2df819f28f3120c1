//! Why the leader refuses a change of the membership, and the sentence for each reason.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::error::TxnError;
use crate::item::NodeId;

/// Why the leader refuses a change.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum MembershipRefusal {
    /// No member has this id.
    #[error("no member has id {0}")]
    UnknownMember(NodeId),
    /// The member is the only voter.
    #[error("the last voter cannot be removed")]
    LastVoter,
    /// The named target of a transfer is a learner.
    #[error("leadership can only go to a voter, and {0} is a learner: see `stoa member list`")]
    NotVoter(String),
    /// The named target does not respond.
    #[error("{0} is unreachable: start it or fix its network, then retry")]
    TargetUnreachable(String),
    /// The named target lacks entries.
    #[error(
        "{0} has not caught up yet: retry when `stoa member list` shows its APPLIED near the leader's"
    )]
    TargetBehind(String),
    /// Too few of the present voters respond.
    #[error(
        "the cluster has no quorum: {0}. Start the unreachable servers. If they are permanently \
         lost, see `stoa member recover --help`"
    )]
    NoQuorum(VoterShortfall),
    /// Too few of the future voters work.
    #[error("it would leave no quorum: {0}. {advice}", advice = .0.advice())]
    WouldLoseQuorum(VoterShortfall),
    /// A running member has the name of the new one.
    #[error(
        "a server of this name is running: choose another --name, or stop that server first if the \
         new one is to replace it"
    )]
    NameInUse,
    /// The member that announces a new address still responds at this one.
    #[error("this member still runs at {0}")]
    StillRunning(String),
    /// Another change has not committed yet.
    #[error("another membership change is in progress: retry when it has committed")]
    InProgress,
    /// The named target of a transfer has not become the leader.
    #[error("{0} did not take over in time: see `stoa member list` for the current leader")]
    TransferTimedOut(String),
    /// The words of openraft, or a refusal that this replica does not know.
    #[error("{0}")]
    Other(String),
}

/// A set of voters of which too few work.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct VoterShortfall {
    pub(crate) voters: usize,
    pub(crate) unreachable: Vec<String>,
    pub(crate) behind: Vec<String>,
}

impl MembershipRefusal {
    /// Returns true if the refusal may end once more members have responded or caught up.
    pub(crate) fn depends_on_health(&self) -> bool {
        match self {
            Self::TargetUnreachable(_)
            | Self::TargetBehind(_)
            | Self::NoQuorum(_)
            | Self::WouldLoseQuorum(_) => true,
            Self::UnknownMember(_)
            | Self::LastVoter
            | Self::NotVoter(_)
            | Self::NameInUse
            | Self::StillRunning(_)
            | Self::InProgress
            | Self::TransferTimedOut(_)
            | Self::Other(_) => false,
        }
    }
}

impl From<MembershipRefusal> for TxnError {
    fn from(refusal: MembershipRefusal) -> Self {
        if let MembershipRefusal::UnknownMember(id) = refusal {
            return Self::UnknownMember(id);
        }
        Self::Membership(refusal)
    }
}

impl VoterShortfall {
    pub(crate) fn needed(&self) -> usize {
        self.voters / 2 + 1
    }

    pub(crate) fn responding(&self) -> usize {
        self.voters - self.unreachable.len()
    }

    fn advice(&self) -> String {
        match self.unreachable.first() {
            Some(name) => format!(
                "First start the unreachable servers, or remove them: `stoa member remove {name}`"
            ),
            None => "Retry when `stoa member list` shows that all have caught up".to_owned(),
        }
    }
}

impl fmt::Display for VoterShortfall {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} of {} voters must work", self.needed(), self.voters)?;
        let mut conjunction = ", but";
        for (names, state) in [
            (&self.unreachable, "unreachable"),
            (&self.behind, "behind the leader"),
        ] {
            let verb = match names.len() {
                0 => continue,
                1 => "is",
                _ => "are",
            };
            write!(f, "{conjunction} {} {verb} {state}", names.join(", "))?;
            conjunction = " and";
        }
        Ok(())
    }
}

/// Encodes a refusal between replicas as JSON in a string. Postcard numbers variants, and a replica
/// closes a connection on which it gets an unknown number, with all the requests in flight. This way
/// an unknown refusal is only shown as it came.
pub(crate) mod as_json {
    use serde::{Deserialize, Deserializer, Serializer, ser};

    use super::MembershipRefusal;

    pub(crate) fn serialize<S: Serializer>(
        refusal: &MembershipRefusal,
        serializer: S,
    ) -> Result<S::Ok, S::Error> {
        let json = serde_json::to_string(refusal).map_err(ser::Error::custom)?;
        serializer.serialize_str(&json)
    }

    pub(crate) fn deserialize<'de, D: Deserializer<'de>>(
        deserializer: D,
    ) -> Result<MembershipRefusal, D::Error> {
        let text = String::deserialize(deserializer)?;
        let known = serde_json::from_str(&text).ok();
        Ok(known.unwrap_or(MembershipRefusal::Other(text)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_refusal_reaches_another_replica_as_a_value() {
        let error = TxnError::from(MembershipRefusal::WouldLoseQuorum(VoterShortfall {
            voters: 2,
            unreachable: vec!["c".to_owned()],
            behind: Vec::new(),
        }));
        let sent = postcard::to_vec(&error).unwrap();
        assert_eq!(postcard::from_bytes(&sent), Ok(error));
    }

    #[test]
    fn an_unknown_refusal_is_shown_as_it_came() {
        // The number of `TxnError::Membership`, and its field.
        let sent = postcard::to_vec(&(6_u32, "not today")).unwrap();
        let error: TxnError = postcard::from_bytes(&sent).unwrap();
        assert_eq!(
            error.to_string(),
            "the membership change was refused: not today"
        );
    }
}

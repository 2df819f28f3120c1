//! Makes server tokens single-use. A server token gives its holder the cluster's CA key, so the store
//! records each used one until it expires. So it does for the token of an AgentGroup's host.

use http::{HeaderMap, header};
use stoa_manifests::kinds::{Agent, GROUP};
use stoa_manifests::token::JoinToken;
use stoa_objects::status::StatusError;
use stoa_objects::{keys, object};
use stoa_store::{Txn, TxnGuard, TxnOp, TxnOutcome};

use super::authenticator::Authenticator;
use crate::pki::ClusterCa;
use crate::{ambient, authn};

/// Returns the Agent, if it exists and belongs to an AgentGroup.
pub(crate) async fn group_agent(
    authenticator: &Authenticator,
    name: &str,
) -> Result<Option<Agent>, StatusError> {
    authenticator.store().barrier().await?;
    let item = authenticator
        .store()
        .view()
        .get(&keys::object(GROUP, "agents", None, name));
    let agent = item.and_then(|item| object::decode_as::<Agent>(&item.value));
    Ok(agent.filter(|agent| agent.spec.group.is_some()))
}

/// Returns the request's bearer token if it is a join token. It has already been verified.
pub(crate) fn from_headers(headers: &HeaderMap) -> Option<JoinToken> {
    let header = headers.get(header::AUTHORIZATION)?.to_str().ok()?;
    JoinToken::parse(authn::bearer(header)?).ok()
}

/// Runs `join` unless the token has already been used. A retry after a lost response has the same
/// `csr` and is allowed. If the first request fails, the token stays usable.
///
/// # Errors
/// 403 if the token was already used, or the error from `join`.
pub(crate) async fn use_once<T>(
    authenticator: &Authenticator,
    token: Option<JoinToken>,
    csr: &str,
    join: impl Future<Output = Result<T, StatusError>>,
) -> Result<T, StatusError> {
    // Administrators need no token.
    let Some(token) = token else {
        return join.await;
    };
    let wrong = |error| StatusError::bad_request(format!("csr: {error}"));
    let by = ClusterCa::key_of_request(csr).map_err(wrong)?;
    let key = keys::used_token(&token.nonce);
    let value = format!("{} {by}", token.expires_s);
    let note = TxnOp::Put {
        key: key.clone(),
        value: value.clone().into(),
    };
    let noted = txn(vec![TxnGuard::Absent(key.clone())], note);
    let is_first = match authenticator.store().txn(noted).await? {
        TxnOutcome::Applied { .. } => true,
        TxnOutcome::Refused { current, .. } => {
            if current.is_none_or(|item| item.value != value.as_bytes()) {
                return Err(StatusError::forbidden_text(match token.agent {
                    Some(_) => {
                        "another host has already joined with this token; the start command must start one host"
                    }
                    None => {
                        "this join token has already been used, and each token admits one server. Get \
                     a new one from DATA_DIR/tokens/server on a member, or with `stoa token create \
                     --role server`"
                    }
                }));
            }
            false
        }
    };
    let joined = join.await;
    // Only a first attempt may release the token: an earlier request may already have received the
    // CA key.
    if joined.is_err() && is_first {
        // No secret was handed out. Without a quorum the record stays, and the user needs a new
        // token.
        _ = authenticator
            .store()
            .txn(txn(Vec::new(), TxnOp::Delete { key }))
            .await;
    }
    joined
}

/// Returns true if the used-token record belongs to an expired token.
pub(crate) fn is_expired(record: &[u8], now_s: u64) -> bool {
    let text = std::str::from_utf8(record).unwrap_or_default();
    let ends_s = text
        .split(' ')
        .next()
        .and_then(|digits| digits.parse().ok());
    ends_s.is_none_or(|ends_s: u64| ends_s <= now_s)
}

fn txn(guards: Vec<TxnGuard>, op: TxnOp) -> Txn {
    Txn {
        request_id: ambient::seed(),
        stamp_ms: ambient::now_s() * 1000,
        guards,
        ops: vec![op],
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn records_expire_with_their_tokens() {
        for (note, is_over) in [("100 ab", true), ("101 ab", false), ("", true), ("x", true)] {
            assert_eq!(is_expired(note.as_bytes(), 100), is_over, "{note}");
        }
    }

    #[test]
    fn tokens_are_read_only_from_the_authorization_header() {
        let hex = "ab".repeat(32);
        let token = format!("stoa.server.1700000000.0123456789abcdef.{hex}.{hex}");
        for (header, is_found) in [
            (format!("Bearer {token}"), true),
            ("Bearer x.y.z".to_owned(), false),
            (token, false),
        ] {
            let mut headers = HeaderMap::new();
            headers.insert(header::AUTHORIZATION, header.parse().unwrap());
            assert_eq!(from_headers(&headers).is_some(), is_found, "{header}");
        }
        assert!(from_headers(&HeaderMap::new()).is_none());
    }
}

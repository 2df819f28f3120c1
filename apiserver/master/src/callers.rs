//! Who calls. A principal of Mesos is a ServiceAccount here, and acts with its rights. Programs of this machine need no
//! credentials.
//!
//! `credentials.rs` reads what a request shows, `verifier.rs` checks it against `principals.rs` and `revocations.rs`,
//! `local.rs` judges programs of this machine, and `caller.rs` has the permission check.

mod caller;
mod credentials;
mod local;
mod principals;
mod revocations;
mod verifier;

use std::collections::HashMap;
use std::hash::Hash;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use door::{Answer, Asked, text};
use http::{HeaderValue, StatusCode, header};
use jiff::Timestamp;
use kube::Client;

pub use self::caller::Caller;
use self::credentials::Credentials;
use self::local::Local;
use self::principals::Account;
use self::verifier::{Unavailable, Verifier};
use crate::office::Office;

/// The user of local programs that show no credentials.
const LOCAL_USER: &str = "mesos:local";

/// How long a 503 is held back: some clients come back at once.
const HOLD: Duration = Duration::from_secs(2);

/// Most credentials and clients that are kept. Beyond that, all are made anew.
const KEPT: usize = 1024;

/// Tells who calls.
pub struct Callers {
    local: Local,
    verifier: Arc<Verifier>,
    clients: Kept<(String, Vec<String>), Client>,
}

impl std::fmt::Debug for Callers {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Callers").finish_non_exhaustive()
    }
}

/// A caller without a client.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Identity {
    principal: Option<String>,
    namespace: String,
    user: String,
    groups: Vec<String>,
    /// When the password was issued. A later login with the same password is another credential.
    issued_at: Option<Timestamp>,
}

impl Callers {
    /// Follows the principals from now on, as long as this lives.
    #[must_use]
    pub fn new(office: &Office) -> Self {
        Self {
            local: Local::of_this_machine(),
            verifier: Arc::new(Verifier::new(&office.client)),
            clients: Kept::default(),
        }
    }

    /// Who sends this request. `realm` is what Mesos calls the part of its API that is asked.
    ///
    /// # Errors
    /// The answer for a caller that is refused: 401, or 503 while credentials cannot be checked.
    pub async fn of(&self, office: &Office, asked: &Asked, realm: &str) -> Result<Caller, Answer> {
        let shown = Credentials::of(asked.header("authorization"));
        let (mut why, mut wrong) = ("it has no credentials", None);
        if let Some(shown) = shown {
            match self.verifier.identify(&shown).await {
                Ok(Some(identity)) => {
                    let caller = self.caller(office, identity);
                    return Ok(caller.verified_by(Arc::clone(&self.verifier), shown));
                }
                Ok(None) => {
                    why = "its credentials are wrong, expired or revoked";
                    wrong = Some(shown);
                }
                Err(Unavailable(error)) => {
                    tracing::debug!(error, "cannot check credentials for the moment");
                    tokio::time::sleep(HOLD).await;
                    let words = "Stoa cannot check credentials for the moment: try again";
                    return Err(text(StatusCode::SERVICE_UNAVAILABLE, words));
                }
            }
        }
        // Some clients send credentials where none are needed.
        match self.local.problem(asked) {
            None if self.verifier.means_somebody(wrong.as_ref()).await => {
                let also = "they may be meant for a principal or an account of this cluster (a local program can send none instead)";
                Err(unauthorized(why, also, realm))
            }
            None => Ok(self.caller(office, Identity::local())),
            Some(also) => Err(unauthorized(why, also, realm)),
        }
    }

    fn caller(&self, office: &Office, identity: Identity) -> Caller {
        let acting = (identity.user.clone(), identity.groups.clone());
        let client = self.clients.get(&acting).unwrap_or_else(|| {
            let client = (office.acting)(&acting.0, &acting.1);
            self.clients.put(acting, client.clone());
            client
        });
        Caller::new(office, identity, client)
    }
}

impl Identity {
    /// Programs of this machine that show no credentials. A role says what they may do: run frameworks.
    fn local() -> Self {
        Self {
            principal: None,
            namespace: "default".to_owned(),
            user: LOCAL_USER.to_owned(),
            issued_at: None,
            groups: vec!["stoa:mesos-frameworks".to_owned()],
        }
    }

    /// A ServiceAccount, in the groups that its tokens have.
    fn account(principal: &str, account: Account, issued_at: Timestamp) -> Self {
        let Account { namespace, name } = account;
        Self {
            principal: Some(principal.to_owned()),
            issued_at: Some(issued_at),
            user: format!("{PREFIX}{namespace}:{name}"),
            groups: vec![
                "system:serviceaccounts".to_owned(),
                format!("system:serviceaccounts:{namespace}"),
                "system:authenticated".to_owned(),
            ],
            namespace,
        }
    }

    /// A user whose token is right. Users that are no ServiceAccounts run their frameworks in `default`.
    fn user(user: String, groups: Vec<String>) -> Self {
        let account = user.strip_prefix(PREFIX);
        let account = account.and_then(|account| account.split_once(':'));
        let (namespace, name) = account.unwrap_or(("default", user.as_str()));
        Self {
            principal: Some(name.to_owned()),
            namespace: namespace.to_owned(),
            user,
            groups,
            issued_at: None,
        }
    }

    /// The identity under the name that the client chose. It must be its own: frameworks are told apart by it.
    fn named(self, name: &str) -> Option<Self> {
        let is_own = self.user == name || self.principal.as_deref() == Some(name);
        is_own.then_some(self)
    }
}

/// What the names of ServiceAccounts begin with.
const PREFIX: &str = "system:serviceaccount:";

fn unauthorized(why: &str, also: &str, realm: &str) -> Answer {
    let words = format!(
        "Stoa does not know who sends this request: {why}, and {also}.\n\
         Send a principal and its secret with HTTP Basic. This makes one that acts as the ServiceAccount NAME:\n\
         kubectl create secret generic NAME-login --type=kubernetes.io/basic-auth \
         --from-literal=username=NAME --from-literal=password=SECRET\n\
         kubectl annotate secret NAME-login {}=NAME\n",
        principals::ACCOUNT
    );
    let mut answer = text(StatusCode::UNAUTHORIZED, words);
    let challenge = HeaderValue::from_str(&format!("Basic realm=\"{realm}\""));
    let challenge = challenge.unwrap_or(HeaderValue::from_static("Basic"));
    answer
        .headers_mut()
        .insert(header::WWW_AUTHENTICATE, challenge);
    answer
}

/// A small memory, which forgets everything when it is full.
#[derive(Debug)]
struct Kept<K, V>(Mutex<HashMap<K, V>>);

impl<K, V> Default for Kept<K, V> {
    fn default() -> Self {
        Self(Mutex::default())
    }
}

impl<K: Eq + Hash, V: Clone> Kept<K, V> {
    fn get(&self, key: &K) -> Option<V> {
        let kept = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        kept.get(key).cloned()
    }

    fn put(&self, key: K, value: V) {
        let mut kept = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if kept.len() >= KEPT {
            kept.clear();
        }
        kept.insert(key, value);
    }

    fn forget(&self, key: &K) {
        let mut kept = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        kept.remove(key);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tokens_name_their_accounts() {
        let identity = |user: &str| Identity::user(user.to_owned(), Vec::new());
        let account = identity("system:serviceaccount:eng:spark");
        assert_eq!(account.namespace, "eng");
        assert_eq!(account.principal.as_deref(), Some("spark"));
        for (name, is_own) in [
            ("spark", true),
            ("system:serviceaccount:eng:spark", true),
            ("other", false),
        ] {
            assert_eq!(account.clone().named(name).is_some(), is_own, "{name}");
        }
        let person = identity("jane");
        assert_eq!(
            (person.namespace.as_str(), person.principal.as_deref()),
            ("default", Some("jane"))
        );
    }

    #[test]
    fn a_full_memory_forgets() {
        let kept = Kept::default();
        for number in 0..=KEPT {
            kept.put(number, ());
        }
        assert_eq!((kept.get(&0), kept.get(&KEPT)), (None, Some(())));
    }

    #[test]
    fn a_refusal_says_what_to_do() {
        let answer = unauthorized("a", "b", "mesos-master-scheduler");
        assert_eq!(answer.status(), StatusCode::UNAUTHORIZED);
        assert_eq!(
            answer.headers()[header::WWW_AUTHENTICATE],
            "Basic realm=\"mesos-master-scheduler\""
        );
    }
}

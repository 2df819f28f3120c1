//! Issues and verifies service account tokens, and publishes the public keys (JWKS) that others
//! verify them with.

use std::sync::{Arc, PoisonError, RwLock};

use bytes::Bytes;
use jsonwebtoken::Algorithm;
use serde_json::{Value, json};
use stoa_objects::metadata;
use stoa_registry::kinds::secret::token::contains_token;

use super::claims::{TokenClaims, TokenObjects, user_name};
use super::jws::{self, Signer};
use super::{ISSUE_SKEW_S, VerifiedToken};

/// The default issuer, as in Kubernetes.
pub const DEFAULT_URL: &str = "https://kubernetes.default.svc.cluster.local";

/// What lets others verify tokens, and lets the issuer change. It must be the same on all replicas.
#[derive(Clone, Debug, Default)]
pub struct IssuerOptions {
    /// Further issuers whose tokens are accepted. Each is also an audience of the API.
    pub other_urls: Vec<String>,
    /// Where others read the keys, in place of this replica.
    pub jwks_uri: Option<String>,
    /// The key that signs in place of the CA's.
    pub signing_key: Option<Arc<Signer>>,
    /// Further keys that are accepted and published.
    pub other_keys: Vec<Arc<Signer>>,
}

/// Issues and verifies tokens.
#[derive(Debug)]
pub struct Issuer {
    url: String,
    options: IssuerOptions,
    /// Replaced during CA rotation.
    keys: RwLock<Arc<IssuerKeys>>,
}

#[derive(Debug, Default)]
struct IssuerKeys {
    /// The first one signs. Tokens from any of them are accepted.
    signers: Vec<Signer>,
    /// Public keys of retired signers.
    retired: Vec<Vec<u8>>,
}

/// The parameters of a new token.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TokenParams {
    /// Its audiences; empty means this API.
    pub audiences: Vec<String>,
    /// Its lifetime.
    pub lifetime_s: u64,
    /// The objects that it depends on.
    pub objects: TokenObjects,
}

impl Issuer {
    /// An issuer with this name.
    #[must_use]
    pub fn new(url: String, signer: Signer) -> Self {
        let keys = IssuerKeys {
            signers: vec![signer],
            retired: Vec::new(),
        };
        Self {
            url,
            options: IssuerOptions::default(),
            keys: RwLock::new(Arc::new(keys)),
        }
    }

    /// Sets the operator's options.
    #[must_use]
    pub fn with_options(self, options: IssuerOptions) -> Self {
        Self { options, ..self }
    }

    /// Whether this is one of its URLs.
    pub(crate) fn has_url(&self, url: &String) -> bool {
        *url == self.url || self.options.other_urls.contains(url)
    }

    /// The first one signs.
    fn signers<'a>(&'a self, keys: &'a IssuerKeys) -> impl Iterator<Item = &'a Signer> {
        let others = self.options.other_keys.iter().map(Arc::as_ref);
        self.options
            .signing_key
            .as_deref()
            .into_iter()
            .chain(&keys.signers)
            .chain(others)
    }

    /// Replaces the keys. The first signer signs new tokens, and tokens from any signer are
    /// accepted. A token signed by a `retired` key is accepted only if a Secret contains it, so a
    /// stolen retired key cannot be used to forge one.
    pub fn replace_keys(&self, signers: Vec<Signer>, retired: Vec<Vec<u8>>) {
        let mut keys = self.keys.write().unwrap_or_else(PoisonError::into_inner);
        *keys = Arc::new(IssuerKeys { signers, retired });
    }

    fn keys(&self) -> Arc<IssuerKeys> {
        Arc::clone(&self.keys.read().unwrap_or_else(PoisonError::into_inner))
    }

    /// The default audience of tokens.
    #[must_use]
    pub fn audience(&self) -> &str {
        &self.url
    }

    /// Issues a token and returns it with its expiry time in Unix seconds. Returns `None` if the
    /// system's random source fails.
    #[must_use]
    pub fn issue(&self, wanted: TokenParams, now_s: u64, id: String) -> Option<(String, u64)> {
        let TokenParams {
            mut audiences,
            lifetime_s,
            objects,
        } = wanted;
        if audiences.is_empty() {
            audiences.push(self.url.clone());
        }
        let expires_s = now_s.saturating_add(lifetime_s);
        let token = self.sign(audiences, Some(expires_s), now_s, id, objects)?;
        Some((token, expires_s))
    }

    /// Issues a token for this API that stays valid as long as the Secret in `objects` contains it.
    /// Returns `None` if the system's random source fails.
    #[must_use]
    pub(crate) fn issue_for_secret(
        &self,
        objects: TokenObjects,
        now_s: u64,
        id: String,
    ) -> Option<String> {
        self.sign(vec![self.url.clone()], None, now_s, id, objects)
    }

    fn sign(
        &self,
        aud: Vec<String>,
        exp: Option<u64>,
        now_s: u64,
        jti: String,
        objects: TokenObjects,
    ) -> Option<String> {
        self.signers(&self.keys()).next()?.sign(&TokenClaims {
            aud,
            exp,
            iat: now_s,
            iss: self.url.clone(),
            jti,
            nbf: now_s,
            sub: user_name(&objects.namespace, &objects.serviceaccount.name),
            objects,
        })
    }

    /// Verifies a token from this issuer and returns its claims. The caller must still check the
    /// objects that it depends on.
    #[must_use]
    pub fn verify_claims(&self, token: &str, now_s: u64) -> Option<TokenClaims> {
        let claims = self.verify_signature(token)?;
        // Nothing would replace the token of a Secret that was issued while a clock was ahead.
        let is_current = claims
            .exp
            .is_none_or(|end_s| end_s > now_s && claims.nbf <= now_s + ISSUE_SKEW_S);
        is_current.then_some(claims)
    }

    /// Like [`Self::verify_claims`], at any time.
    pub(crate) fn verify_signature(&self, token: &str) -> Option<TokenClaims> {
        let keys = self.keys();
        let signed = self.signers(&keys).find_map(|one| one.verify(token));
        let kept = || {
            let mut retired = keys.retired.iter();
            let claims: Option<TokenClaims> =
                retired.find_map(|key| jws::verify_with_key(key, token));
            claims.filter(|claims| claims.exp.is_none())
        };
        let claims: TokenClaims = signed.or_else(kept)?;
        let account = &claims.objects.serviceaccount.name;
        let good = self.has_url(&claims.iss)
            && claims.sub == user_name(&claims.objects.namespace, account);
        good.then_some(claims)
    }

    /// Whether only the CA that a rotation replaces has signed this token.
    pub(crate) fn is_of_outgoing_key(&self, token: &str) -> bool {
        let keys = self.keys();
        let mut outgoing = keys.signers.iter().skip(1);
        outgoing.any(|signer| signer.verify::<TokenClaims>(token).is_some())
    }

    /// Checks the objects that a token depends on. `find` returns an object and its revision, or
    /// `None` if it is missing or being deleted.
    pub fn verify_dependencies(
        token: &str,
        claims: &TokenClaims,
        mut find: impl FnMut(&Bytes) -> Option<(Value, u64)>,
    ) -> Option<VerifiedToken> {
        let mut dependencies = Vec::new();
        let mut is_stored = false;
        for (key, wanted) in claims.dependencies() {
            let (object, revision) = find(&key)?;
            if metadata::text(&object, "uid") != wanted {
                return None;
            }
            is_stored |= contains_token(&object, token);
            dependencies.push((key, revision));
        }
        // Removing a non-expiring token from its Secret invalidates it.
        if claims.exp.is_none() && !is_stored {
            return None;
        }
        Some(VerifiedToken {
            user: claims.user(),
            audiences: claims.aud.clone(),
            expires_s: claims.exp,
            id: Some(claims.jti.clone()),
            issued_s: Some(claims.iat),
            dependencies,
        })
    }

    /// `/.well-known/openid-configuration`, for a server that clients reach at `address`.
    #[must_use]
    pub fn discovery(&self, address: &str) -> Value {
        let own = || format!("https://{address}/openid/v1/jwks");
        json!({
            "issuer": self.url,
            "jwks_uri": self.options.jwks_uri.clone().unwrap_or_else(own),
            "response_types_supported": ["id_token"],
            "subject_types_supported": ["public"],
            "id_token_signing_alg_values_supported": self.algorithms(),
        })
    }

    /// `/openid/v1/jwks`.
    #[must_use]
    pub fn key_set(&self) -> Value {
        let keys = self.keys();
        let sets = self.signers(&keys).map(Signer::key_set);
        let all = sets.flat_map(|set| set["keys"].as_array().cloned().unwrap_or_default());
        json!({"keys": all.collect::<Vec<_>>()})
    }

    fn algorithms(&self) -> Vec<Algorithm> {
        let keys = self.keys();
        let mut algorithms = Vec::new();
        for algorithm in self.signers(&keys).map(Signer::algorithm) {
            if !algorithms.contains(&algorithm) {
                algorithms.push(algorithm);
            }
        }
        algorithms
    }
}

#[cfg(test)]
mod tests {
    use super::super::claims::TokenObjectRef;
    use super::*;
    use stoa_registry::kinds::secret::token::store_token;

    const NOW_S: u64 = 1_800_000_000;

    fn issuer(url: &str) -> Issuer {
        Issuer::new(url.to_owned(), Signer::from_pkcs8(b"seed"))
    }

    fn token_params(secret: bool) -> TokenParams {
        let reference = |name: &str, uid: &str| TokenObjectRef {
            name: name.to_owned(),
            uid: uid.to_owned(),
        };
        TokenParams {
            audiences: Vec::new(),
            lifetime_s: 600,
            objects: TokenObjects {
                namespace: "ns".to_owned(),
                serviceaccount: reference("robot", "u1"),
                secret: secret.then(|| reference("s", "u2")),
                pod: None,
                node: None,
            },
        }
    }

    #[test]
    fn times_and_issuer_are_verified() {
        let ours = issuer("https://a");
        let (token, expires_s) = ours.issue(token_params(false), NOW_S, "id".into()).unwrap();
        assert_eq!(expires_s, NOW_S + 600);
        for (issuer, now_s, good) in [
            (&ours, NOW_S, true),
            (&ours, NOW_S + 599, true),
            (&ours, NOW_S + 600, false),
            (&ours, NOW_S - ISSUE_SKEW_S, true),
            (&ours, NOW_S - ISSUE_SKEW_S - 1, false),
            (&issuer("https://b"), NOW_S, false),
        ] {
            assert_eq!(
                issuer.verify_claims(&token, now_s).is_some(),
                good,
                "{now_s}"
            );
        }
        let claims = ours.verify_claims(&token, NOW_S).unwrap();
        assert_eq!(claims.aud, ["https://a"]);
        let user = claims.user();
        assert_eq!(
            (user.name.as_str(), user.uid.as_str()),
            ("system:serviceaccount:ns:robot", "u1")
        );
        assert!(user.is_in("system:serviceaccounts:ns") && user.is_in(GROUP));
        assert_eq!(
            user.extra["authentication.kubernetes.io/credential-id"],
            ["JTI=id"]
        );
    }

    #[test]
    fn a_retired_signer_is_accepted_only_for_secret_tokens() {
        let key = |seed: u64| {
            crate::pki::ClusterCa::create(seed)
                .unwrap()
                .key_der()
                .unwrap()
        };
        let old = key(NOW_S);
        let new = key(NOW_S);
        let ours = Issuer::new("https://a".to_owned(), Signer::from_pkcs8(&old));
        let (short, _) = ours.issue(token_params(true), NOW_S, "1".into()).unwrap();
        let kept = ours
            .issue_for_secret(token_params(true).objects, NOW_S, "2".into())
            .unwrap();
        let counts = |token: &str| ours.verify_claims(token, NOW_S).is_some();

        ours.replace_keys(
            vec![Signer::from_pkcs8(&new), Signer::from_pkcs8(&old)],
            Vec::new(),
        );
        assert_eq!(ours.key_set()["keys"].as_array().unwrap().len(), 2);
        assert!(counts(&short) && counts(&kept));

        ours.replace_keys(vec![Signer::from_pkcs8(&new)], Vec::new());
        assert!(!counts(&short) && !counts(&kept));
        let public = aws_lc_rs::signature::EcdsaKeyPair::from_pkcs8(
            &aws_lc_rs::signature::ECDSA_P256_SHA256_FIXED_SIGNING,
            &old,
        );
        let public = aws_lc_rs::signature::KeyPair::public_key(&public.unwrap())
            .as_ref()
            .to_vec();
        ours.replace_keys(vec![Signer::from_pkcs8(&new)], vec![public]);
        assert!(!counts(&short) && counts(&kept));
    }

    use super::super::claims::GROUP;

    #[test]
    fn deleting_a_dependency_invalidates_the_token() {
        let ours = issuer("https://a");
        let (token, _) = ours.issue(token_params(true), NOW_S, "id".into()).unwrap();
        let claims = ours.verify_claims(&token, NOW_S).unwrap();
        for (account, secret, good) in [
            (Some("u1"), Some("u2"), true),
            (None, Some("u2"), false),
            (Some("u9"), Some("u2"), false),
            (Some("u1"), None, false),
            (Some("u1"), Some("u9"), false),
        ] {
            let verified = Issuer::verify_dependencies(&token, &claims, |key| {
                let found = if key.starts_with(b"/core/secrets") {
                    secret
                } else {
                    account
                };
                found.map(|uid| (json!({"metadata": {"uid": uid}}), 7))
            });
            assert_eq!(verified.is_some(), good, "{account:?} {secret:?}");
            assert!(verified.is_none_or(|v| v.dependencies.len() == 2 && v.dependencies[0].1 == 7));
        }
    }

    #[test]
    fn a_non_expiring_token_must_be_in_its_secret() {
        let ours = issuer("https://a");
        let objects = token_params(true).objects;
        let issue = |id: &str| {
            ours.issue_for_secret(objects.clone(), NOW_S, id.into())
                .unwrap()
        };
        let token = issue("1");
        let other = issue("2");
        let century_s = 100 * 365 * 24 * 60 * 60;
        let claims = ours.verify_claims(&token, NOW_S + century_s).unwrap();
        for (kept, good) in [(Some(&token), true), (Some(&other), false), (None, false)] {
            let verified = Issuer::verify_dependencies(&token, &claims, |key| {
                let is_secret = key.starts_with(b"/core/secrets");
                let mut object = json!({"metadata": {"uid": if is_secret { "u2" } else { "u1" }}});
                if let Some(kept) = kept.filter(|_| is_secret) {
                    store_token(&mut object, kept);
                }
                Some((object, 7))
            });
            assert_eq!(verified.is_some(), good, "{kept:?}");
            assert!(verified.is_none_or(|verified| verified.expires_s.is_none()));
        }
    }
}

//! Accepts the ID tokens of an OpenID Connect provider. Its keys are read when a token needs them, and only such
//! tokens wait for the provider.

mod code_flow;

use std::sync::{PoisonError, RwLock};
use std::time::Duration;

use jsonwebtoken::errors::{Error, ErrorKind};
use jsonwebtoken::jwk::Jwk;
use jsonwebtoken::{AlgorithmFamily, DecodingKey, Header, TokenData, Validation};
use serde::Deserialize;
use serde_json::Value;
use stoa_manifests::codec;
use stoa_objects::status::StatusError;
use stoa_objects::user::User;
use tokio::sync::{Mutex, Semaphore};
use tokio::time::{Instant, timeout};

pub(crate) use self::code_flow::{AuthorizationCode, ProviderTokens};
use crate::authn::VerifiedToken;
use crate::engine::ApiEngine;

const FETCH_TIMEOUT: Duration = Duration::from_secs(5);

/// The shortest time between two reads of the keys, which anybody can cause with a wrong signature.
const FETCH_INTERVAL_MIN: Duration = Duration::from_secs(1);

/// How far the provider's clock may be ahead, as in Kubernetes.
const CLOCK_SKEW_S: u64 = 60;

/// After this time the keys are read again, so that one which the provider has withdrawn stops working.
const KEYS_AGE_MAX: Duration = Duration::from_secs(600);

/// The prefixes of the cluster's own users and groups, which a provider cannot name.
const RESERVED_PREFIXES: [&str; 2] = ["system:", "stoa:"];

/// The settings of sign-in by OpenID Connect.
#[derive(Clone, Debug, Default)]
pub struct OidcOptions {
    /// The provider's URL, as in the claim `iss`.
    pub issuer: String,
    /// The audience that tokens must have.
    pub client_id: String,
    /// With what the servers authenticate to the provider when a user signs in to the console.
    pub client_secret: Option<String>,
    /// What the console asks for. If empty, it asks for the usual scopes that the provider lists.
    pub scopes: Vec<String>,
    /// Further parameters of the console's authorization request. If empty, it sends `prompt=consent`
    /// with the scope `offline_access`.
    pub auth_params: Vec<(String, String)>,
    /// The CAs of the provider's certificate in PEM, or empty for the host's.
    pub ca_bundle: Vec<u8>,
    /// The claim with the user's name.
    pub username_claim: String,
    /// What precedes that name.
    pub username_prefix: String,
    /// The claim with the user's groups.
    pub groups_claim: Option<String>,
    /// What precedes each group.
    pub groups_prefix: String,
    /// The claims that a token must have, with their values.
    pub required_claims: Vec<(String, String)>,
}

#[derive(Debug)]
pub(crate) struct OidcVerifier {
    options: OidcOptions,
    keys: RwLock<Vec<Jwk>>,
    metadata: RwLock<Option<ProviderMetadata>>,
    /// Limits the codes that are being redeemed, which anybody can send.
    redemptions: Semaphore,
    /// The time and the result of the last read. It is locked during a read.
    last_fetch: Mutex<LastFetch>,
}

type LastFetch = Option<(Instant, Result<(), String>)>;

#[derive(Clone, Debug, Deserialize)]
struct ProviderMetadata {
    issuer: String,
    jwks_uri: String,
    /// A provider of tokens for machines has neither endpoint.
    authorization_endpoint: Option<String>,
    token_endpoint: Option<String>,
    revocation_endpoint: Option<String>,
    #[serde(default)]
    scopes_supported: Vec<String>,
}

#[derive(Deserialize)]
struct ProviderKeys {
    keys: Vec<Value>,
}

impl OidcVerifier {
    pub(crate) fn new(options: OidcOptions) -> Self {
        Self {
            options,
            keys: RwLock::default(),
            metadata: RwLock::default(),
            redemptions: Semaphore::new(code_flow::REDEMPTIONS_MAX),
            last_fetch: Mutex::default(),
        }
    }

    /// Reads the provider's keys if this token names the provider and may need them.
    ///
    /// # Errors
    /// 503 if its key is not known and the provider does not respond.
    pub(crate) async fn ensure_keys(
        &self,
        engine: &ApiEngine,
        token: &str,
    ) -> Result<(), StatusError> {
        let Some(header) = self.header_of(token) else {
            return Ok(());
        };
        let is_known = || !self.keys_with(header.kid.as_ref()).is_empty();
        // A provider may replace a key and keep its id.
        let is_signed = self.decode(&header, token).is_some_and(|decoded| {
            !decoded.is_err_and(|it| *it.kind() == ErrorKind::InvalidSignature)
        });
        let (mut last, age_max) = if is_signed {
            // A known key does not wait for a read that is under way.
            match self.last_fetch.try_lock() {
                Ok(last) => (last, KEYS_AGE_MAX),
                Err(_busy) => return Ok(()),
            }
        } else {
            (self.last_fetch.lock().await, FETCH_INTERVAL_MIN)
        };
        self.fetch_if_older(engine, &mut last, age_max).await;
        match &*last {
            Some((_, Err(_))) if !is_known() => Err(StatusError::unavailable(
                "the keys of the OIDC provider cannot be read; see the server's log",
            )),
            Some(_) | None => Ok(()),
        }
    }

    async fn fetch_if_older(&self, engine: &ApiEngine, last: &mut LastFetch, age_max: Duration) {
        if last.as_ref().is_none_or(|(at, _)| at.elapsed() > age_max) {
            let fetched = timeout(FETCH_TIMEOUT, Box::pin(self.fetch_keys(engine))).await;
            let fetched = fetched.unwrap_or_else(|_late| Err("no response in time".to_owned()));
            let log = |problem: &String| {
                tracing::warn!(
                    issuer = self.options.issuer,
                    "cannot read the keys of the OIDC provider: {problem}"
                )
            };
            *last = Some((Instant::now(), fetched.inspect_err(log)));
        }
    }

    /// Returns the user of a token that names the provider, or why it is refused.
    pub(crate) fn verify(&self, token: &str) -> Option<Result<VerifiedToken, StatusError>> {
        let verified = self.verify_with(&self.header_of(token)?, token);
        Some(verified.map_err(|problem| {
            StatusError::unauthorized_text(format!("the OIDC token is refused: {problem}"))
        }))
    }

    fn header_of(&self, token: &str) -> Option<Header> {
        let claimed = jsonwebtoken::dangerous::insecure_decode::<Value>(token).ok()?;
        (claimed.claims["iss"] == *self.options.issuer).then_some(claimed.header)
    }

    /// Returns `None` if no key has the token's id.
    fn decode(&self, header: &Header, token: &str) -> Option<Result<TokenData<Value>, Error>> {
        // The keys are public, so anybody could compute an HMAC with one.
        if header.alg.family() == AlgorithmFamily::Hmac {
            return None;
        }

        let mut validation = Validation::new(header.alg);
        validation.set_issuer(&[&self.options.issuer]);
        validation.set_audience(&[&self.options.client_id]);
        validation.set_required_spec_claims(&["exp", "iss", "aud"]);
        // The provider's clock may be ahead, but a token gets no time beyond its `exp`.
        validation.validate_nbf = true;
        validation.leeway = CLOCK_SKEW_S;
        validation.reject_tokens_expiring_in_less_than = CLOCK_SKEW_S;

        self.keys_with(header.kid.as_ref())
            .into_iter()
            .filter_map(|key| DecodingKey::from_jwk(&key).ok())
            .map(|key| jsonwebtoken::decode::<Value>(token, &key, &validation))
            .reduce(Result::or)
    }

    fn verify_with(&self, header: &Header, token: &str) -> Result<VerifiedToken, String> {
        let claims = self
            .decode(header, token)
            .ok_or("the provider does not list its key")?
            .map_err(|error| error.to_string())?
            .claims;
        let mut required = self.options.required_claims.iter();
        if let Some((name, _)) = required.find(|(name, value)| claims[name] != *value) {
            return Err(format!("its claim {name} does not have the required value"));
        }
        let claim = &self.options.username_claim;
        Ok(VerifiedToken {
            user: self.options.user(&claims).ok_or_else(|| {
                format!("its claim {claim} is missing, not verified, or a reserved name")
            })?,
            expires_s: claims["exp"].as_u64(),
            issued_s: claims["iat"].as_u64(),
            ..VerifiedToken::default()
        })
    }

    fn keys_with(&self, id: Option<&String>) -> Vec<Jwk> {
        let keys = self.keys.read().unwrap_or_else(PoisonError::into_inner);
        keys.iter()
            .filter(|key| id.is_none() || key.common.key_id.as_ref() == id)
            .cloned()
            .collect()
    }

    async fn fetch_keys(&self, engine: &ApiEngine) -> Result<(), String> {
        let OidcOptions {
            issuer, ca_bundle, ..
        } = &self.options;
        let url = format!(
            "{}/.well-known/openid-configuration",
            issuer.trim_end_matches('/')
        );
        let metadata: ProviderMetadata = codec::from_slice(&engine.fetch(&url, ca_bundle).await?)
            .map_err(|error| format!("{url}: {error}"))?;
        if metadata.issuer != *issuer {
            return Err(format!(
                "it calls itself {:?}; pass that to --oidc-issuer-url",
                metadata.issuer
            ));
        }
        let url = metadata.jwks_uri.clone();
        *self
            .metadata
            .write()
            .unwrap_or_else(PoisonError::into_inner) = Some(metadata);
        let found: ProviderKeys = codec::from_slice(&engine.fetch(&url, ca_bundle).await?)
            .map_err(|error| format!("{url}: {error}"))?;
        // A provider may also list keys of other types and uses.
        let keys = found
            .keys
            .iter()
            .filter_map(|key| codec::from_value(key).ok());
        *self.keys.write().unwrap_or_else(PoisonError::into_inner) = keys.collect();
        Ok(())
    }
}

impl OidcOptions {
    fn user(&self, claims: &Value) -> Option<User> {
        let is_free = |name: &String| {
            !RESERVED_PREFIXES
                .iter()
                .any(|prefix| name.starts_with(prefix))
        };
        let is_unverified = self.username_claim == "email"
            && claims.get("email_verified").is_some_and(|it| *it != true);
        let name = claims[&self.username_claim]
            .as_str()
            .filter(|name| !name.is_empty() && !is_unverified)?;
        let groups = self
            .groups_claim
            .as_ref()
            .map_or(&Value::Null, |claim| &claims[claim]);
        let groups = groups
            .as_array()
            .map_or(std::slice::from_ref(groups), Vec::as_slice);
        let groups = groups
            .iter()
            .filter_map(|group| Some(format!("{}{}", self.groups_prefix, group.as_str()?)));
        Some(User {
            name: Some(format!("{}{name}", self.username_prefix)).filter(is_free)?,
            groups: groups.filter(is_free).collect(),
            ..User::default()
        })
    }
}

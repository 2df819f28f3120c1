//! The server's part of the authorization code flow, with which users sign in to the console. The page
//! sends the user to the provider. The server redeems the code, so no script ever holds a token.

use std::sync::PoisonError;

use aws_lc_rs::digest;
use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use bytes::Bytes;
use http::{Request, header};
use http_body_util::Full;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde::{Deserialize, Serialize};
use stoa_client::edge::outgoing::OutgoingError;
use stoa_manifests::codec;
use stoa_objects::status::StatusError;
use tokio::time::timeout;

use super::{FETCH_INTERVAL_MIN, FETCH_TIMEOUT, OidcVerifier, ProviderMetadata};
use crate::engine::ApiEngine;

pub(super) const REDEMPTIONS_MAX: usize = 32;

/// The scope that brings a refresh token.
const OFFLINE_ACCESS: &str = "offline_access";

/// They bring the claims that name users and groups, and a refresh token.
const USUAL_SCOPES: [&str; 4] = ["email", "profile", "groups", OFFLINE_ACCESS];

/// Some providers do not decode a client's secret, so nothing is encoded that need not be.
const RESERVED: &AsciiSet = &NON_ALPHANUMERIC
    .remove(b'-')
    .remove(b'.')
    .remove(b'_')
    .remove(b'~');

/// Where the page sends the user.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct AuthorizationRequest {
    endpoint: String,
    client_id: String,
    scope: String,
    /// Further query parameters.
    params: Vec<(String, String)>,
}

/// What the page has once the user has returned from the provider.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct AuthorizationCode {
    code: String,
    /// The secret of PKCE. Its hash was both the challenge and the nonce.
    verifier: String,
    redirect_uri: String,
}

#[derive(Deserialize)]
pub(crate) struct ProviderTokens {
    pub(crate) id_token: String,
    pub(crate) refresh_token: Option<String>,
}

#[derive(Deserialize)]
struct NonceClaim {
    nonce: String,
}

impl OidcVerifier {
    /// Returns `None` if the provider has no page for signing in.
    ///
    /// # Errors
    /// 503 if the provider has never responded.
    pub(crate) async fn authorization_request(
        &self,
        engine: &ApiEngine,
    ) -> Result<Option<AuthorizationRequest>, StatusError> {
        let metadata = self.provider_metadata(engine).await?;
        let mut scopes = vec!["openid"];
        if self.options.scopes.is_empty() {
            let is_listed = |scope: &&str| metadata.scopes_supported.iter().any(|it| it == scope);
            scopes.extend(USUAL_SCOPES.into_iter().filter(is_listed));
        } else {
            let chosen = self.options.scopes.iter().map(String::as_str);
            scopes.extend(chosen.filter(|scope| *scope != "openid"));
        }
        let mut params = self.options.auth_params.clone();
        // A strict provider ignores the scope without this parameter (OpenID Connect Core, section 11).
        if params.is_empty() && scopes.contains(&OFFLINE_ACCESS) {
            params.push(("prompt".to_owned(), "consent".to_owned()));
        }
        // The page navigates there, and must not run a `javascript:` URL.
        let endpoint = metadata.authorization_endpoint;
        let endpoint = endpoint.filter(|url| url.starts_with("https://"));
        Ok(endpoint.map(|endpoint| AuthorizationRequest {
            endpoint,
            client_id: self.options.client_id.clone(),
            scope: scopes.join(" "),
            params,
        }))
    }

    /// Exchanges a code for tokens. The caller verifies the ID token.
    ///
    /// # Errors
    /// 401 if the provider refuses the code, 429 if too many are under way, 503 without a response.
    pub(crate) async fn redeem(
        &self,
        engine: &ApiEngine,
        grant: &AuthorizationCode,
    ) -> Result<ProviderTokens, StatusError> {
        let _slot = self.redemptions.try_acquire().map_err(|_full| {
            StatusError::too_many_requests("too many users are signing in; try again")
        })?;
        let fields = [
            ("grant_type", "authorization_code"),
            ("code", &grant.code),
            ("code_verifier", &grant.verifier),
            ("redirect_uri", &grant.redirect_uri),
        ];
        let tokens = self.request_tokens(engine, &fields).await?;

        // This keeps a stolen code useless even with a provider that ignores PKCE.
        let hash = digest::digest(&digest::SHA256, grant.verifier.as_bytes());
        let claimed = jsonwebtoken::dangerous::insecure_decode::<NonceClaim>(&tokens.id_token);
        if !claimed.is_ok_and(|token| token.claims.nonce == URL_SAFE_NO_PAD.encode(hash)) {
            return Err(StatusError::unauthorized_text(
                "the OIDC provider's token is for another attempt: sign in again",
            ));
        }
        Ok(tokens)
    }

    /// Gets the next ID token. The caller verifies it.
    ///
    /// # Errors
    /// 401 if the provider refuses, 503 without a response.
    pub(crate) async fn refresh(
        &self,
        engine: &ApiEngine,
        refresh_token: &str,
    ) -> Result<ProviderTokens, StatusError> {
        let fields = [
            ("grant_type", "refresh_token"),
            ("refresh_token", refresh_token),
        ];
        self.request_tokens(engine, &fields).await
    }

    /// Revokes a refresh token (RFC 7009), if the provider has an endpoint for that.
    ///
    /// # Errors
    /// 401 if the provider refuses, 503 without a response.
    pub(crate) async fn revoke(
        &self,
        engine: &ApiEngine,
        refresh_token: &str,
    ) -> Result<(), StatusError> {
        let Some(endpoint) = self.provider_metadata(engine).await?.revocation_endpoint else {
            return Ok(());
        };
        let fields = [
            ("token", refresh_token),
            ("token_type_hint", "refresh_token"),
        ];
        let refused = |problem: &str| {
            StatusError::unauthorized_text(format!("the OIDC provider refuses: {problem}"))
        };
        self.post_form(engine, &endpoint, &fields, refused).await?;
        Ok(())
    }

    async fn request_tokens(
        &self,
        engine: &ApiEngine,
        fields: &[(&str, &str)],
    ) -> Result<ProviderTokens, StatusError> {
        let refused = |problem: &str| {
            StatusError::unauthorized_text(format!("the OIDC provider gives no token: {problem}"))
        };
        let endpoint = self.provider_metadata(engine).await?.token_endpoint;
        let endpoint = endpoint.ok_or_else(|| refused("it has no token_endpoint"))?;
        let body = self.post_form(engine, &endpoint, fields, refused).await?;
        codec::from_slice(&body).map_err(|_other| refused("its response has no id_token"))
    }

    /// Sends a form as the provider's client, and returns the response's body. `refused` converts the
    /// provider's reason for a refusal.
    async fn post_form(
        &self,
        engine: &ApiEngine,
        endpoint: &str,
        fields: &[(&str, &str)],
        refused: fn(&str) -> StatusError,
    ) -> Result<Bytes, StatusError> {
        let encode = |text: &str| utf8_percent_encode(text, RESERVED).to_string();
        let client_id = encode(&self.options.client_id);
        let pairs = fields
            .iter()
            .map(|(name, text)| format!("{name}={}", encode(text)));
        let mut pairs = Vec::from_iter(pairs);
        let mut request = Request::post(endpoint)
            .header(header::CONTENT_TYPE, "application/x-www-form-urlencoded")
            .header(header::ACCEPT, "application/json");
        if let Some(secret) = &self.options.client_secret {
            let basic = STANDARD.encode(format!("{client_id}:{}", encode(secret)));
            request = request.header(header::AUTHORIZATION, format!("Basic {basic}"));
        } else {
            pairs.push(format!("client_id={client_id}"));
        }
        let request = request.body(Full::from(pairs.join("&")));
        let request = request.map_err(StatusError::internal)?;

        let sent = engine.exchange(request, &self.options.ca_bundle);
        let problem = match timeout(FETCH_TIMEOUT, Box::pin(sent)).await {
            Ok(Ok(body)) => return Ok(body),
            Ok(Err(OutgoingError::Status(failed)))
                if matches!(failed.status.as_u16(), 400..=403) =>
            {
                return Err(refused(&failed.to_string()));
            }
            Ok(Err(error)) => error.to_string(),
            Err(_late) => "no response in time".to_owned(),
        };
        tracing::warn!(endpoint, "cannot reach the OIDC provider: {problem}");
        Err(provider_unavailable())
    }

    async fn provider_metadata(&self, engine: &ApiEngine) -> Result<ProviderMetadata, StatusError> {
        let known = || {
            let metadata = self.metadata.read().unwrap_or_else(PoisonError::into_inner);
            metadata.clone()
        };
        // Each read of the keys also reads the metadata again.
        if known().is_none() {
            let mut last = self.last_fetch.lock().await;
            self.fetch_if_older(engine, &mut last, FETCH_INTERVAL_MIN)
                .await;
        }
        known().ok_or_else(provider_unavailable)
    }
}

fn provider_unavailable() -> StatusError {
    StatusError::unavailable("the server cannot reach the OIDC provider; its log has the reason")
}

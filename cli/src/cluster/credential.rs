//! Reads the dates of the user's own credential, and warns if it ends soon.

use std::path::Path;
use std::sync::Once;

use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use kube::config::AuthInfo;
use serde::Deserialize;
use stoa_apiserver::CredentialOwner;
use stoa_apiserver::pki::user_name_of_pem;
use stoa_client::clock::{Validity, describe_end};
use stoa_manifests::codec;

use crate::{ambient, output};

/// The claims of a JSON Web Token that say whose it is, and for how long.
#[derive(Deserialize)]
struct TokenDates {
    sub: String,
    iat: i64,
    exp: i64,
}

/// Returns the validity period of the user's client certificate, if there is one.
pub(super) fn certificate_validity(user: &AuthInfo) -> Option<Validity> {
    Validity::from_pem(&certificate(user)?)
}

/// Prints at most one warning, although a command may connect several times.
pub(super) fn warn_if_ending(user: &AuthInfo, origin: &str) {
    static WARNED: Once = Once::new();
    if let Some(warning) = warning(user, origin, ambient::now().as_second()) {
        WARNED.call_once(|| output::warn(&[warning]));
    }
}

fn warning(user: &AuthInfo, origin: &str, now_s: i64) -> Option<String> {
    // A server ignores the certificate of a request that has a token.
    let (credential, validity, owner) = match token(user) {
        Some(token) => {
            let TokenDates { sub, iat, exp } = token_dates(&token)?;
            let validity = Validity {
                not_before_s: iat,
                not_after_s: exp,
            };
            ("token", validity, CredentialOwner::Token(sub))
        }
        None => {
            let pem = certificate(user)?;
            let owner = CredentialOwner::User(user_name_of_pem(&pem)?);
            ("certificate", Validity::from_pem(&pem)?, owner)
        }
    };
    if !validity.ends_soon(now_s) {
        return None;
    }
    let end = describe_end(validity.not_after_s, now_s);
    Some(format!(
        "the {credential} in {origin} {end}; {}",
        owner.renewal()
    ))
}

fn certificate(user: &AuthInfo) -> Option<Vec<u8>> {
    match &user.client_certificate_data {
        Some(data) => STANDARD.decode(data.trim()).ok(),
        None => std::fs::read(user.client_certificate.as_ref()?).ok(),
    }
}

fn token(user: &AuthInfo) -> Option<String> {
    if user.token.is_some() {
        // kube hides the token, except when it writes a kubeconfig.
        return Some(
            serde_json::to_value(user).ok()?["token"]
                .as_str()?
                .to_owned(),
        );
    }
    // A pipe could be read only once.
    let file = Path::new(user.token_file.as_ref()?);
    if !file.is_file() {
        return None;
    }
    let bytes = std::fs::read(file).ok()?;
    Some(stoa_manifests::text::decode(&bytes).ok()?.into_owned())
}

fn token_dates(token: &str) -> Option<TokenDates> {
    let claims = URL_SAFE_NO_PAD
        .decode(token.trim().split('.').nth(1)?)
        .ok()?;
    codec::from_slice(&claims).ok()
}

#[cfg(test)]
mod tests {
    use stoa_apiserver::pki::{CertSubject, ClusterCa};

    use super::*;

    const NOW_S: i64 = 1_800_000_000;
    const DAY_S: i64 = 86_400;

    #[test]
    fn a_credential_is_warned_of_in_its_last_month() {
        let ca = ClusterCa::create(NOW_S.cast_unsigned()).unwrap();
        let admin = ca
            .issue(&CertSubject::Admin, &[], NOW_S.cast_unsigned())
            .unwrap();
        let with_certificate = AuthInfo {
            client_certificate_data: Some(STANDARD.encode(admin.certificate)),
            ..AuthInfo::default()
        };
        let with_token = |days: i64| {
            let claims = serde_json::json!({"sub": "system:serviceaccount:ops:ci", "iat": NOW_S, "exp": NOW_S + days * DAY_S});
            AuthInfo {
                token: Some(format!("h.{}.s", URL_SAFE_NO_PAD.encode(claims.to_string())).into()),
                ..with_certificate.clone()
            }
        };
        for (user, day, expected) in [
            (&with_certificate, 330, None),
            (&with_certificate, 360, Some("expires in 5 days")),
            (&with_certificate, 366, Some("copy the file")),
            (&with_token(365), 360, Some("stoa auth token ci -n ops")),
            (&with_token(730), 360, None),
            (&with_token(1), 0, None),
        ] {
            let warning = warning(user, "config", NOW_S + day * DAY_S);
            assert_eq!(
                warning.is_some(),
                expected.is_some(),
                "day {day}: {warning:?}"
            );
            assert!(
                warning
                    .unwrap_or_default()
                    .contains(expected.unwrap_or_default()),
                "day {day}"
            );
        }
    }
}

//! The `tokenFile` of a kubeconfig. kube sends its content untrimmed, so a final newline would fail
//! every request.

use std::time::{Duration, Instant};

use http::header::AUTHORIZATION;
use http::{HeaderValue, Request};
use kube::client::Body;
use kube::config::AuthInfo;
use tower::{BoxError, service_fn};

/// A rotated token is used after this time, as in client-go.
const RELOAD_INTERVAL: Duration = Duration::from_secs(50);

/// A file, and its last valid token.
pub(super) struct BearerTokenFile {
    path: String,
    header: HeaderValue,
    read_at: Instant,
}

impl BearerTokenFile {
    /// Reads the user's file, unless the user has none or has a credential that kube prefers.
    pub(super) fn open(user: &AuthInfo) -> Option<Result<Self, BoxError>> {
        let has_other =
            user.token.is_some() || user.password.is_some() || user.auth_provider.is_some();
        if has_other {
            return None;
        }

        let path = user.token_file.clone()?;
        Some(match read(&path) {
            Ok(header) => Ok(Self {
                path,
                header,
                read_at: Instant::now(),
            }),
            Err(error) => Err(format!("cannot use the tokenFile {path}: {error}").into()),
        })
    }

    /// Returns a client that adds the token.
    pub(super) fn wrap(mut self, client: kube::Client) -> kube::Client {
        let namespace = client.default_namespace().to_owned();
        let send = move |mut request: Request<Body>| {
            request
                .headers_mut()
                .insert(AUTHORIZATION, self.header(Instant::now()));
            let client = client.clone();
            async move { Ok::<_, BoxError>(client.send(request).await?) }
        };
        kube::Client::new(service_fn(send), namespace)
    }

    fn header(&mut self, now: Instant) -> HeaderValue {
        if now >= self.read_at + RELOAD_INTERVAL {
            self.read_at = now;
            // Some programs remove the file after their start.
            if let Ok(header) = read(&self.path) {
                self.header = header;
            }
        }
        self.header.clone()
    }
}

fn read(path: &str) -> Result<HeaderValue, BoxError> {
    const MALFORMED: &str = "it must contain one token on one line";

    let bytes = std::fs::read(path)?;
    let text = stoa_manifests::text::decode(&bytes)?;
    let token = text.trim_ascii().as_bytes();
    if token.is_empty() {
        return Err(MALFORMED.into());
    }

    let Ok(mut header) = HeaderValue::from_bytes(&[b"Bearer ".as_slice(), token].concat()) else {
        return Err(MALFORMED.into());
    };
    header.set_sensitive(true);
    Ok(header)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_token_is_trimmed_and_reloaded() {
        let path = std::env::temp_dir().join(format!("stoa-token-{}", std::process::id()));
        let user = AuthInfo {
            token_file: Some(path.display().to_string()),
            ..AuthInfo::default()
        };
        std::fs::write(&path, "one\n").unwrap();
        let mut file = BearerTokenFile::open(&user).unwrap().unwrap();
        std::fs::write(&path, "\u{feff}two\r\n").unwrap();
        assert_eq!(file.header(file.read_at), "Bearer one");
        assert_eq!(file.header(file.read_at + RELOAD_INTERVAL), "Bearer two");
        std::fs::remove_file(&path).unwrap();
        assert_eq!(file.header(file.read_at + RELOAD_INTERVAL), "Bearer two");
        assert!(BearerTokenFile::open(&user).unwrap().is_err());
    }
}

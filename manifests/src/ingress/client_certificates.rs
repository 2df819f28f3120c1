//! The annotations `auth-tls-*`, with which a host verifies the certificates of its clients.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use regex::bytes::Regex;

use super::bounded_regex;
use super::reader::{AnnotationReader, flag, number};
use super::template::UrlTemplate;

/// Which certificates the clients of a host need.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClientCertificateAuth {
    /// The name of the Secret with `ca.crt`, in the Ingress's namespace.
    pub secret: String,
    /// Whether a client may have no certificate. It may never have an invalid one.
    pub is_optional: bool,
    /// How many intermediate certificates of a client are used.
    pub depth: u32,
    /// Whether the backend gets the whole certificate.
    pub passes_certificate: bool,
    /// Where a client without a valid certificate is sent.
    pub error_page: Option<UrlTemplate>,
    subject: Option<SubjectPattern>,
}

#[derive(Clone, Debug)]
struct SubjectPattern(Regex);

impl PartialEq for SubjectPattern {
    fn eq(&self, other: &Self) -> bool {
        self.0.as_str() == other.0.as_str()
    }
}

impl Eq for SubjectPattern {}

impl ClientCertificateAuth {
    /// Returns that of an Ingress, without the cost of reading its other settings.
    #[must_use]
    pub fn of(metadata: &ObjectMeta) -> Option<Self> {
        Self::read(&mut AnnotationReader::new(metadata))
    }

    /// Whether `auth-tls-match-cn` allows a subject, which is in the form of RFC 2253.
    #[must_use]
    pub fn allows_subject(&self, subject: &str) -> bool {
        let pattern = self.subject.as_ref();
        pattern.is_none_or(|it| it.0.is_match(subject.as_bytes()))
    }

    pub(super) fn read(from: &mut AnnotationReader<'_>) -> Option<Self> {
        let secret = from.take_secret("auth-tls-secret")?;
        let mode = from.take("auth-tls-verify-client", |text| {
            let known = ["on", "optional", "off"].into_iter().find(|it| *it == text);
            known.ok_or("must be on, optional or off")
        });
        let depth = from.take("auth-tls-verify-depth", number);
        let passes_certificate = from.take("auth-tls-pass-certificate-to-upstream", flag);
        let error_page = from.take("auth-tls-error-page", UrlTemplate::parse);
        // A pattern for the subject is then left over, and closes the host.
        if mode == Some("off") {
            return None;
        }
        let subject = from.take("auth-tls-match-cn", |text| {
            let pattern = bounded_regex(text).map(SubjectPattern);
            pattern.ok_or("must be a regular expression without look-around or backreferences")
        });
        Some(Self {
            secret,
            is_optional: mode == Some("optional"),
            depth: depth.unwrap_or(1),
            passes_certificate: passes_certificate.unwrap_or(false),
            error_page,
            subject,
        })
    }
}

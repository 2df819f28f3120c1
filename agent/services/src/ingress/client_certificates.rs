//! Verifies the certificate of a client, and describes it to the backend.
//!
//! The handshake proves only that the client has the key. Each request's host decides whether the
//! certificate is trusted, so a changed CA or revocation list also applies to open connections.

use std::sync::Arc;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use http::{HeaderMap, HeaderValue, StatusCode};
use percent_encoding::utf8_percent_encode;
use rustls::crypto::aws_lc_rs::default_provider;
use rustls::server::WebPkiClientVerifier;
use rustls::server::danger::ClientCertVerifier;
use rustls::{CertificateError, DistinguishedName, RootCertStore};
use rustls_pki_types::pem::PemObject;
use rustls_pki_types::{CertificateDer, UnixTime};
use stoa_manifests::ingress::ClientCertificateAuth;
use stoa_manifests::wire::ConfigData;
use x509_parser::objects::{oid_registry, oid2abbrev};
use x509_parser::parse_x509_certificate;
use x509_parser::x509::{AttributeTypeAndValue, X509Name, X509Version};

use super::policy::RESERVED;
use super::request::IngressRefusal;

/// How the headers start in which a backend learns about the certificate.
pub(crate) const HEADER_PREFIX: &str = "ssl-client-";

const OTHER_SUBJECT: IngressRefusal = IngressRefusal(
    StatusCode::FORBIDDEN,
    "the client certificate's subject does not match the Ingress's auth-tls-match-cn",
);

/// The CAs and revocation lists of one Secret.
#[derive(Debug)]
pub(crate) struct IngressClientCa(Arc<dyn ClientCertVerifier>);

/// A verified certificate, as values of headers.
#[derive(Debug)]
pub(crate) struct CertifiedClient {
    subject: String,
    issuer: String,
    escaped_pem: String,
}

impl IngressClientCa {
    pub(crate) fn parse(data: &ConfigData) -> Result<Self, &'static str> {
        const CERTIFICATES: &str = "ca.crt must hold certificates in PEM, of at most 64 KiB";
        const LISTS: &str =
            "ca.crl must hold revocation lists of version 2 in PEM, of at most 64 KiB";
        let mut roots = RootCertStore::empty();
        for certificate in pem_objects(data, "ca.crt").ok_or(CERTIFICATES)? {
            roots.add(certificate).ok().ok_or(CERTIFICATES)?;
        }
        let mut builder =
            WebPkiClientVerifier::builder_with_provider(roots.into(), default_provider().into());
        if data.bytes.contains_key("ca.crl") {
            let lists = pem_objects(data, "ca.crl").ok_or(LISTS)?;
            builder = builder.with_crls(lists).enforce_revocation_expiration();
        }
        builder.build().ok().map(Self).ok_or(LISTS)
    }

    /// Returns the names by which a client chooses among its certificates.
    pub(crate) fn subjects(&self) -> &[DistinguishedName] {
        self.0.root_hint_subjects()
    }

    /// The client sees the error.
    pub(crate) fn verify(
        &self,
        own: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<CertifiedClient, &'static str> {
        let parsed = parse_x509_certificate(own).ok();
        let (_, parsed) = parsed.filter(|(_, it)| it.version() == X509Version::V3).ok_or(
            "the client certificate must be of X.509 version 3; issue it with extendedKeyUsage=clientAuth",
        )?;
        let verified = self.0.verify_client_cert(own, intermediates, now);
        verified.map_err(|error| rejection(&error))?;
        // A line of PEM has 48 bytes.
        let lines = Vec::from_iter(own.chunks(48).map(|it| STANDARD.encode(it))).join("\n");
        let pem = format!("-----BEGIN CERTIFICATE-----\n{lines}\n-----END CERTIFICATE-----\n");
        Ok(CertifiedClient {
            subject: distinguished_name(parsed.subject()),
            issuer: distinguished_name(parsed.issuer()),
            escaped_pem: utf8_percent_encode(&pem, RESERVED).to_string(),
        })
    }
}

/// Checks the subject, and sets the headers of ingress-nginx. `client` is `None` without a certificate.
pub(crate) fn admit(
    auth: &ClientCertificateAuth,
    client: Option<&CertifiedClient>,
    headers: &mut HeaderMap,
) -> Result<(), IngressRefusal> {
    if !auth.allows_subject(client.map_or("", |it| &it.subject)) {
        return Err(OTHER_SUBJECT);
    }
    let mut set = |name: &'static str, text: &str| {
        headers.insert(
            name,
            HeaderValue::from_str(text).expect("the text is escaped"),
        );
    };
    let Some(client) = client else {
        set("ssl-client-verify", "NONE");
        return Ok(());
    };
    set("ssl-client-verify", "SUCCESS");
    set("ssl-client-subject-dn", &client.subject);
    set("ssl-client-issuer-dn", &client.issuer);
    if auth.passes_certificate {
        set("ssl-client-cert", &client.escaped_pem);
    }
    Ok(())
}

/// Returns a value of a Secret as text.
pub(crate) fn pem_text(data: &ConfigData, key: &str) -> String {
    let bytes = data.bytes.get(key).map_or(&[][..], |value| &value.0);
    stoa_manifests::text::decode_credentials(bytes).into_owned()
}

/// Returns `None` unless the value is valid, and has at least one such object.
pub(crate) fn pem_objects<T: PemObject>(data: &ConfigData, key: &str) -> Option<Vec<T>> {
    let all: Result<Vec<T>, _> = T::pem_slice_iter(pem_text(data, key).as_bytes()).collect();
    all.ok().filter(|all| !all.is_empty())
}

fn rejection(error: &rustls::Error) -> &'static str {
    use CertificateError::{
        ExpiredContext, ExpiredRevocationListContext, NotValidYetContext, Revoked,
        UnknownRevocationStatus,
    };
    use rustls::Error::InvalidCertificate;
    if matches!(error, InvalidCertificate(Revoked)) {
        "the client certificate is revoked"
    } else if matches!(
        error,
        InvalidCertificate(ExpiredContext { .. } | NotValidYetContext { .. })
    ) {
        "the client certificate has expired, or is not valid yet"
    } else if matches!(
        error,
        InvalidCertificate(UnknownRevocationStatus | ExpiredRevocationListContext { .. })
    ) {
        "the Ingress's ca.crl has no current list of the client certificate's issuer"
    } else {
        "the certificate is no client certificate from this host's CA, within auth-tls-verify-depth"
    }
}

/// Formats a name by RFC 2253, as nginx does.
fn distinguished_name(name: &X509Name<'_>) -> String {
    let parts = name
        .iter()
        .map(|part| Vec::from_iter(part.iter().map(attribute)).join("+"));
    let mut parts = Vec::from_iter(parts);
    parts.reverse();
    parts.join(",")
}

/// The escapes keep a value from looking like several attributes.
fn attribute(attribute: &AttributeTypeAndValue<'_>) -> String {
    let oid = attribute.attr_type();
    let mut text = match oid2abbrev(oid, oid_registry()) {
        Ok("Email") => "emailAddress=".to_owned(),
        Ok("uid") => "UID=".to_owned(),
        Ok(name) => format!("{name}="),
        Err(_) => format!("{}=", oid.to_id_string()),
    };
    let value = attribute.as_slice();
    for (index, byte) in value.iter().copied().enumerate() {
        let is_special = b",+\"\\<>;".contains(&byte)
            || index == 0 && b"# ".contains(&byte)
            || index + 1 == value.len() && byte == b' ';
        match byte {
            _ if is_special => text.extend(['\\', char::from(byte)]),
            b' '..=b'~' => text.push(char::from(byte)),
            _ => text += &format!("\\{byte:02X}"),
        }
    }
    text
}

//! The cluster's CA: signs certificates and join tokens.

use std::fmt;

use aws_lc_rs::{digest, hmac};
use rcgen::{
    BasicConstraints, Certificate, CertificateParams, CertificateSigningRequestParams, DnType,
    ExtendedKeyUsagePurpose as Purpose, IsCa, Issuer, KeyPair, KeyUsagePurpose, PublicKeyData,
    SerialNumber,
};
use rustls_pki_types::pem::PemObject;
use rustls_pki_types::{CertificateDer, PrivateKeyDer, PrivatePkcs8KeyDer};
use stoa_client::clock::Validity;
use stoa_manifests::names;
use stoa_manifests::token::{JoinRole, JoinToken};
use stoa_objects::user::{AGENTS, MASTERS, SERVERS};

use super::PkiError;
use super::dates::{DAY_S, dated_serial, first_ca_start_s};

/// Lifetime of the CA. Rotating it takes an operator, so it should not be due every year.
const CA_DAYS: u64 = 10 * 365;

/// Lifetime of a certificate. It is renewed in the last third.
const LEAF_DAYS: u64 = 365;

/// The owner of a certificate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CertSubject {
    /// An administrator.
    Admin,
    /// The agent of this name.
    Agent(String),
    /// The replica of this name.
    Server(String),
    /// An agent of an AgentGroup, by name.
    ProvisionedAgent(String),
}

/// What a certificate may be used for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum CertUsage {
    /// Client authentication only.
    Client,
    /// Client and server authentication.
    Both,
}

impl CertSubject {
    fn parts(&self) -> Result<(String, &'static str, CertUsage), PkiError> {
        let (name, group, usage, label) = match self {
            CertSubject::Admin => return Ok(("admin".to_owned(), MASTERS, CertUsage::Client)),
            CertSubject::Agent(name) => {
                (format!("stoa:agent:{name}"), AGENTS, CertUsage::Both, name)
            }
            CertSubject::ProvisionedAgent(name) => (
                format!("stoa:agent:{name}"),
                stoa_objects::user::PROVISIONED_AGENTS,
                CertUsage::Both,
                name,
            ),
            CertSubject::Server(name) => (
                format!("stoa:server:{name}"),
                SERVERS,
                CertUsage::Both,
                name,
            ),
        };
        match names::dns_subdomain(label) {
            Some(_) => Err(PkiError::Name(label.clone())),
            None => Ok((name, group, usage)),
        }
    }
}

/// A certificate and its key in PEM. The CA's certificate is appended, so that a new host that
/// knows only the CA's hash can verify the chain.
#[derive(Clone)]
pub struct CertAndKey {
    /// The certificate, followed by the CA's.
    pub certificate: String,
    /// The key, PKCS#8.
    pub key: String,
}

impl fmt::Debug for CertAndKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("CertAndKey")
            .field("certificate", &self.certificate)
            .finish_non_exhaustive()
    }
}

impl CertAndKey {
    /// The certificate chain for TLS.
    ///
    /// # Errors
    /// The certificate is not PEM.
    pub fn chain(&self) -> Result<Vec<CertificateDer<'static>>, PkiError> {
        CertificateDer::pem_slice_iter(self.certificate.as_bytes())
            .collect::<Result<_, _>>()
            .map_err(|_pem| PkiError::Pem("the certificate"))
    }

    /// Returns when the certificate ends, in Unix seconds.
    pub(crate) fn ends_s(&self) -> Option<u64> {
        let validity = Validity::from_pem(self.certificate.as_bytes())?;
        validity.not_after_s.try_into().ok()
    }

    /// The key for TLS.
    ///
    /// # Errors
    /// The key is not PEM.
    pub fn private_key(&self) -> Result<PrivateKeyDer<'static>, PkiError> {
        PrivateKeyDer::from_pem_slice(self.key.as_bytes()).map_err(|_pem| PkiError::Pem("the key"))
    }
}

/// The cluster's CA: its certificate and key.
#[derive(Clone)]
pub struct ClusterCa {
    certificate_pem: String,
    certificate: CertificateDer<'static>,
    key_pem: String,
    /// The HMAC key for join tokens. It is derived from the CA's key, so every server can verify a
    /// token and only servers can issue one.
    mac: hmac::Key,
    hash: String,
}

impl fmt::Debug for ClusterCa {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ClusterCa")
            .field("hash", &self.hash)
            .finish_non_exhaustive()
    }
}

impl ClusterCa {
    /// Creates a CA with a new key.
    ///
    /// # Errors
    /// The cryptography library fails.
    pub fn create(now_s: u64) -> Result<Self, PkiError> {
        Self::self_signed(&ca_params(first_ca_start_s(now_s), now_s))
    }

    fn self_signed(params: &CertificateParams) -> Result<Self, PkiError> {
        let key = generate_key().map_err(failed_to("generate the CA's key"))?;
        let certificate = params
            .self_signed(&key)
            .map_err(failed_to("sign the CA certificate"))?;
        Self::from_pem(&certificate.pem(), &key.serialize_pem())
    }

    /// Creates the CA that will replace this one, and a cross-signed certificate for it in PEM.
    /// With that certificate, Stoa's components that know only this CA also trust the new one.
    /// Other clients do not, because this CA's path length constraint allows no intermediates.
    ///
    /// # Errors
    /// The cryptography library fails.
    pub(crate) fn successor(&self, now_s: u64) -> Result<(Self, String), PkiError> {
        let mut params = ca_params(self.start_s(now_s), now_s);
        let next = Self::self_signed(&params)?;
        let key = KeyPair::from_pem(&next.key_pem).map_err(failed_to("read the new CA's key"))?;
        params.use_authority_key_identifier_extension = true;
        let link = params
            .signed_by(&key, &self.issuer()?)
            .map_err(failed_to("cross-sign the new CA"))?;
        Ok((next, link.pem()))
    }

    /// Loads a CA from PEM. If there are several certificates, the first is its own.
    ///
    /// # Errors
    /// The certificate or the key is not valid PEM of that kind.
    pub fn from_pem(certificate_pem: &str, key_pem: &str) -> Result<Self, PkiError> {
        let certificate = CertificateDer::from_pem_slice(certificate_pem.as_bytes())
            .map_err(|_pem| PkiError::Pem("ca.crt"))?;
        let key = PrivatePkcs8KeyDer::from_pem_slice(key_pem.as_bytes())
            .map_err(|_pem| PkiError::Pem("ca.key"))?;
        Ok(Self {
            hash: base16ct::lower::encode_string(
                digest::digest(&digest::SHA256, &certificate).as_ref(),
            ),
            mac: hmac::Key::new(hmac::HMAC_SHA256, key.secret_pkcs8_der()),
            certificate_pem: first_certificate(certificate_pem).to_owned(),
            key_pem: key_pem.to_owned(),
            certificate,
        })
    }

    /// Returns the SHA-256 of the CA's certificate, which join tokens pin.
    #[must_use]
    pub fn hash(&self) -> &str {
        &self.hash
    }

    /// Returns a copy whose certificate PEM is this bundle of trusted CAs, for writing trust files
    /// such as the kubeconfig.
    pub(super) fn with_bundle(&self, trusted: String) -> Self {
        Self {
            certificate_pem: trusted,
            ..self.clone()
        }
    }

    /// The CA's certificate, PEM.
    #[must_use]
    pub fn certificate_pem(&self) -> &str {
        &self.certificate_pem
    }

    /// The CA's key, PEM. Only servers may hold it.
    #[must_use]
    pub fn key_pem(&self) -> &str {
        &self.key_pem
    }

    /// The CA's key, PKCS#8.
    ///
    /// # Errors
    /// Never in practice: the PEM was checked when it was read.
    pub fn key_der(&self) -> Result<Vec<u8>, PkiError> {
        let key = PrivatePkcs8KeyDer::from_pem_slice(self.key_pem.as_bytes())
            .map_err(|_pem| PkiError::Pem("ca.key"))?;
        Ok(key.secret_pkcs8_der().to_vec())
    }

    /// The CA's certificate, DER.
    #[must_use]
    pub fn certificate(&self) -> &CertificateDer<'static> {
        &self.certificate
    }

    /// Generates a key and issues a certificate for it.
    ///
    /// # Errors
    /// A name is invalid, or the cryptography library fails.
    pub fn issue(
        &self,
        subject: &CertSubject,
        sans: &[String],
        now_s: u64,
    ) -> Result<CertAndKey, PkiError> {
        self.reissue(subject, sans, now_s, None)
    }

    /// Like [`Self::issue`]. If this CA has signed `previous`, the new certificate ends no earlier.
    pub(super) fn reissue(
        &self,
        subject: &CertSubject,
        sans: &[String],
        now_s: u64,
        previous: Option<&CertAndKey>,
    ) -> Result<CertAndKey, PkiError> {
        let key = if matches!(subject, CertSubject::Admin) {
            super::keys::generate_rsa()
        } else {
            generate_key()
        };
        let key = key.map_err(failed_to("make a key"))?;
        let mut params = leaf_params(subject, sans, now_s, key.public_key_raw())?;
        let previous = previous.filter(|previous| self.has_signed(previous));
        let previous_end_s = previous.and_then(CertAndKey::ends_s).unwrap_or(0);
        let ends_s = previous_end_s.max(now_s + LEAF_DAYS * DAY_S);
        set_validity(&mut params, self.start_s(now_s), ends_s);
        let certificate = params
            .signed_by(&key, &self.issuer()?)
            .map_err(failed_to("sign a certificate"))?;
        Ok(CertAndKey {
            certificate: self.chain(&certificate),
            key: key.serialize_pem(),
        })
    }

    /// Signs the public key of a request. All other fields of the request are ignored: the caller
    /// decides on names and usages.
    ///
    /// # Errors
    /// The request is malformed, its signature is wrong, or a name is unusable.
    pub(crate) fn sign_request(
        &self,
        request_pem: &str,
        subject: &CertSubject,
        sans: &[String],
        now_s: u64,
    ) -> Result<String, PkiError> {
        let mut request = CertificateSigningRequestParams::from_pem(request_pem)
            .map_err(failed_to("read the certificate request"))?;
        let key = request.public_key.der_bytes().to_vec();
        request.params = leaf_params(subject, sans, now_s, &key)?;
        let ends_s = now_s + LEAF_DAYS * DAY_S;
        set_validity(&mut request.params, self.start_s(now_s), ends_s);
        let certificate = request
            .signed_by(&self.issuer()?)
            .map_err(failed_to("sign a certificate"))?;
        Ok(self.chain(&certificate))
    }

    /// The SHA-256 of a request's public key.
    ///
    /// # Errors
    /// The request is malformed, or its signature is wrong.
    pub(crate) fn key_of_request(request_pem: &str) -> Result<String, PkiError> {
        let request = CertificateSigningRequestParams::from_pem(request_pem)
            .map_err(failed_to("read the certificate request"))?;
        let key = request.public_key.der_bytes();
        Ok(key_hash(key))
    }

    /// Creates a certificate request for a key that is then discarded. A new server receives the CA
    /// itself and needs no certificate, but the protocol requires a request.
    ///
    /// # Errors
    /// The cryptography library fails.
    pub fn throwaway_request() -> Result<String, PkiError> {
        let key = generate_key().map_err(failed_to("make a key"))?;
        let request = CertificateParams::default()
            .serialize_request(&key)
            .map_err(failed_to("make a certificate request"))?;
        request
            .pem()
            .map_err(failed_to("write a certificate request"))
    }

    /// Issues a join token for a role and a validity period. `random` distinguishes tokens issued
    /// in the same second.
    #[must_use]
    pub fn issue_token(&self, role: JoinRole, period: (u64, u64), random: u32) -> String {
        self.issue_token_for((role, None), period, random)
    }

    /// Like [`Self::issue_token`], and limits the token to one agent if that is given.
    pub(crate) fn issue_token_for(
        &self,
        (role, agent): (JoinRole, Option<&str>),
        (now_s, expires_s): (u64, u64),
        random: u32,
    ) -> String {
        let made_s = u32::try_from(now_s).unwrap_or(u32::MAX);
        let mut token = JoinToken {
            role,
            expires_s,
            nonce: format!("{made_s:08x}{random:08x}"),
            mac: String::new(),
            ca_hash: self.hash.clone(),
            agent: agent.map(str::to_owned),
        };
        token.mac = base16ct::lower::encode_string(
            hmac::sign(&self.mac, token.signed_part().as_bytes()).as_ref(),
        );
        token.to_string()
    }

    /// Verifies a join token, but not its dates; none if it is forged or of another cluster.
    #[must_use]
    pub(crate) fn verify_token(&self, text: &str) -> Option<JoinToken> {
        let token = JoinToken::parse(text).ok()?;
        let mac = base16ct::mixed::decode_vec(&token.mac).ok()?;
        hmac::verify(&self.mac, token.signed_part().as_bytes(), &mac).ok()?;
        Some(token)
    }

    /// Whether this CA's certificate follows the pair's own, as in all that it issues.
    fn has_signed(&self, pair: &CertAndKey) -> bool {
        pair.chain()
            .is_ok_and(|chain| chain.get(1) == Some(&self.certificate))
    }

    pub(super) fn issuer(&self) -> Result<Issuer<'static, KeyPair>, PkiError> {
        let key = KeyPair::from_pem(&self.key_pem).map_err(failed_to("read ca.key"))?;
        Issuer::from_ca_cert_der(&self.certificate, key).map_err(failed_to("read ca.crt"))
    }

    fn chain(&self, leaf: &Certificate) -> String {
        format!("{}{}", leaf.pem(), self.certificate_pem)
    }
}

/// The parameters of a CA certificate.
fn ca_params(start_s: u64, now_s: u64) -> CertificateParams {
    let mut params = CertificateParams::default();
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    params.distinguished_name = rcgen::DistinguishedName::new();
    params
        .distinguished_name
        .push(DnType::CommonName, "stoa-ca");
    set_validity(&mut params, start_s, now_s + CA_DAYS * DAY_S);
    params
}

fn leaf_params(
    subject: &CertSubject,
    sans: &[String],
    now_s: u64,
    key: &[u8],
) -> Result<CertificateParams, PkiError> {
    let (name, group, usage) = subject.parts()?;
    let mut params = CertificateParams::new(sans).map_err(failed_to(
        "use the subject alternative names in a certificate",
    ))?;
    params.distinguished_name = rcgen::DistinguishedName::new();
    params
        .distinguished_name
        .push(DnType::OrganizationName, group);
    params.distinguished_name.push(DnType::CommonName, name);
    params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    params.extended_key_usages = match usage {
        CertUsage::Client => vec![Purpose::ClientAuth],
        CertUsage::Both => vec![Purpose::ClientAuth, Purpose::ServerAuth],
    };
    params.use_authority_key_identifier_extension = true;
    params.serial_number = Some(SerialNumber::from(serial(key, now_s)));
    Ok(params)
}

/// A serial number from key and time. A later certificate for the same key has another one, so that
/// revoking one does not revoke both.
fn serial(key: &[u8], now_s: u64) -> Vec<u8> {
    let hash = digest::digest(&digest::SHA256, key);
    let (begin, _) = hash
        .as_ref()
        .split_first_chunk()
        .expect("a hash has 32 bytes");
    dated_serial(now_s, *begin)
}

fn set_validity(params: &mut CertificateParams, start_s: u64, end_s: u64) {
    let epoch = rcgen::date_time_ymd(1970, 1, 1);
    let at = |s: u64| epoch + std::time::Duration::from_secs(s);
    params.not_before = at(start_s);
    params.not_after = at(end_s);
}

pub(super) fn failed_to(step: &'static str) -> impl Fn(rcgen::Error) -> PkiError {
    move |source| PkiError::Certificate { step, source }
}

/// The text up to the end of its first certificate.
fn first_certificate(pem: &str) -> &str {
    const END: &str = "-----END CERTIFICATE-----\n";
    let end = pem.find(END).map(|at| at + END.len());
    end.and_then(|end| pem.get(..end)).unwrap_or(pem)
}

/// The SHA-256 of a public key, which identifies it.
pub(super) fn key_hash(key: &[u8]) -> String {
    base16ct::lower::encode_string(digest::digest(&digest::SHA256, key).as_ref())
}

/// Makes a key on the curve P-256, which every client accepts and which signs tokens as ES256.
fn generate_key() -> Result<KeyPair, rcgen::Error> {
    KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::pki::user_of;

    const NOW_S: u64 = 1_800_000_000;

    #[test]
    fn tokens() {
        let ours = ClusterCa::create(NOW_S).unwrap();
        let other = ClusterCa::create(NOW_S).unwrap();
        let token = ours.issue_token(JoinRole::Agent, (NOW_S, NOW_S + 10), 7);
        let as_server = token.replace("agent", "server");
        for (text, role) in [
            (&token, Some(JoinRole::Agent)),
            (&as_server, None),
            (
                &other.issue_token(JoinRole::Agent, (NOW_S, NOW_S + 10), 7),
                None,
            ),
            (
                &token.replace(&(NOW_S + 10).to_string(), &(NOW_S + 99).to_string()),
                None,
            ),
            (&"stoa.agent".to_owned(), None),
        ] {
            let found = ours.verify_token(text);
            assert_eq!(found.map(|token| token.role), role, "{text}");
        }
        let again = ClusterCa::from_pem(ours.certificate_pem(), ours.key_pem()).unwrap();
        let known = again.verify_token(&token).unwrap();
        assert_eq!(known.issued_s(), Some(NOW_S));
    }

    #[test]
    fn subjects() {
        let ca = ClusterCa::create(NOW_S).unwrap();
        for (subject, name, group) in [
            (CertSubject::Admin, "admin", MASTERS),
            (CertSubject::Agent("a1".into()), "stoa:agent:a1", AGENTS),
            (
                CertSubject::Server("s-1".into()),
                "stoa:server:s-1",
                SERVERS,
            ),
        ] {
            let pair = ca.issue(&subject, &["stoa-agent".into()], NOW_S).unwrap();
            let user = user_of(&pair.chain().unwrap()[0]).unwrap();
            assert_eq!(
                (user.name.as_str(), user.groups.as_slice()),
                (name, &[group.into()][..])
            );
            assert_eq!(pair.chain().unwrap().len(), 2);
        }
        for name in ["", "a:b", "A", "a,O=system:masters"] {
            let refused = ca.issue(&CertSubject::Agent(name.into()), &[], NOW_S);
            assert!(matches!(refused, Err(PkiError::Name(_))), "{name}");
        }
    }

    #[test]
    fn signed_requests_get_only_the_names_we_choose() {
        let ca = ClusterCa::create(NOW_S).unwrap();
        let key = KeyPair::generate().unwrap();
        let mut requests = CertificateParams::new(["stoa-peer".to_owned()]).unwrap();
        requests
            .distinguished_name
            .push(DnType::OrganizationName, MASTERS);
        let request = requests.serialize_request(&key).unwrap().pem().unwrap();
        let signed = ca
            .sign_request(
                &request,
                &CertSubject::Agent("a1".into()),
                &["stoa-agent".into()],
                NOW_S,
            )
            .unwrap();
        let pair = CertAndKey {
            certificate: signed,
            key: key.serialize_pem(),
        };
        let leaf = &pair.chain().unwrap()[0];
        assert_eq!(user_of(leaf).unwrap().groups, [AGENTS]);
        let (_, parsed) = x509_parser::parse_x509_certificate(leaf).unwrap();
        let names = parsed.subject_alternative_name().unwrap().unwrap();
        assert_eq!(
            format!("{:?}", names.value.general_names),
            "[DNSName(\"stoa-agent\")]"
        );
        let damaged = request.replace("MI", "MA");
        assert!(
            ca.sign_request(&damaged, &CertSubject::Admin, &[], NOW_S)
                .is_err()
        );
    }
}

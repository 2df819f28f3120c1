//! Certificates for CertificateSigningRequests. Only name, groups and key of the request enter the
//! certificate.

use rcgen::{
    CertificateParams, CertificateSigningRequestParams, DistinguishedName, DnType,
    ExtendedKeyUsagePurpose as Purpose, KeyUsagePurpose, SerialNumber,
};
use rustls_pki_types::CertificateSigningRequestDer;
use rustls_pki_types::pem::PemObject;
use x509_parser::certification_request::X509CertificationRequest;
use x509_parser::pem::Pem;
use x509_parser::prelude::FromDer;

use super::ca::failed_to;
use super::dates::{dated_serial, not_before_s};
use super::{ClusterCa, PkiError};

/// The library supports each kind of name once, but has two spellings for organisations.
const GROUPS_MAX: usize = 2;

/// The object identifier of organisation names.
const ORGANIZATION: [u64; 4] = [2, 5, 4, 10];

/// The subject of a request.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct CsrSubject {
    /// CN.
    pub name: String,
    /// Every O.
    pub groups: Vec<String>,
}

impl CsrSubject {
    /// Parses a request and verifies its signature.
    ///
    /// # Errors
    /// A message that says what is wrong with it.
    pub(crate) fn parse(pem: &str) -> Result<Self, String> {
        let der = CertificateSigningRequestDer::from_pem_slice(pem.as_bytes())
            .map_err(|_pem| "PEM block type must be CERTIFICATE REQUEST".to_owned())?;
        let (_, parsed) = X509CertificationRequest::from_der(&der)
            .map_err(|error| format!("cannot parse the certificate request: {error}"))?;
        let subject = &parsed.certification_request_info.subject;
        if subject.iter().any(|rdn| rdn.iter().count() != 1) {
            return Err("each part of the subject must have one attribute".to_owned());
        }
        // This parses the other fields and verifies the signature.
        CertificateSigningRequestParams::from_der(&der).map_err(|error| error.to_string())?;
        let name = subject.iter_common_name().next();
        let groups = subject
            .iter_organization()
            .map(|o| o.as_str().map(str::to_owned));
        let groups: Result<Vec<String>, _> = groups.collect();
        let groups = groups.map_err(|_text| "an organization is not a string".to_owned())?;
        if groups.len() > GROUPS_MAX {
            return Err(format!(
                "the subject has more than {GROUPS_MAX} organizations"
            ));
        }
        let name = name.and_then(|name| name.as_str().ok()).unwrap_or_default();
        Ok(Self {
            name: name.to_owned(),
            groups,
        })
    }
}

/// Checks that a PEM text contains certificates and nothing else.
///
/// # Errors
/// A message that says what is wrong with it.
pub(crate) fn check_certificates(pem: &[u8]) -> Result<(), String> {
    let mut is_empty = true;
    for block in Pem::iter_from_buffer(pem) {
        let block = block.map_err(|error| error.to_string())?;
        if block.label != "CERTIFICATE" {
            let label = block.label;
            return Err(format!(
                "only CERTIFICATE PEM blocks are allowed, found {label:?}"
            ));
        }
        block.parse_x509().map_err(|error| error.to_string())?;
        is_empty = false;
    }
    match is_empty {
        true => Err("must contain at least one CERTIFICATE PEM block".to_owned()),
        false => Ok(()),
    }
}

impl ClusterCa {
    /// A client certificate for the subject of a request.
    ///
    /// # Errors
    /// The request is malformed or not signed by its key, or the cryptography library fails.
    pub fn sign_client(
        &self,
        pem: &str,
        lifetime_s: u64,
        now_s: u64,
        serial: u64,
    ) -> Result<String, PkiError> {
        let named = CsrSubject::parse(pem).map_err(PkiError::Request)?;
        let mut request = CertificateSigningRequestParams::from_pem(pem)
            .map_err(failed_to("read the certificate request"))?;
        let mut params = CertificateParams::default();
        params.distinguished_name = subject(&named);
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages = vec![Purpose::ClientAuth];
        params.use_authority_key_identifier_extension = true;
        params.serial_number = Some(SerialNumber::from(dated_serial(
            now_s,
            serial.to_be_bytes(),
        )));
        let epoch = rcgen::date_time_ymd(1970, 1, 1);
        let at = |s: u64| epoch + std::time::Duration::from_secs(s);
        params.not_before = at(not_before_s(now_s));
        params.not_after = at(now_s + lifetime_s);
        request.params = params;
        let certificate = request.signed_by(&self.issuer()?);
        Ok(certificate.map_err(failed_to("sign a certificate"))?.pem())
    }
}

fn subject(named: &CsrSubject) -> DistinguishedName {
    let mut subject = DistinguishedName::new();
    let spellings = [
        DnType::OrganizationName,
        DnType::CustomDnType(ORGANIZATION.into()),
    ];
    for (spelling, group) in spellings.into_iter().zip(&named.groups) {
        subject.push(spelling, group.as_str());
    }
    subject.push(DnType::CommonName, named.name.as_str());
    subject
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::pki::user_of;
    use rcgen::KeyPair;
    use rustls_pki_types::CertificateDer;

    const NOW_S: u64 = 1_800_000_000;

    fn request(name: &str, groups: &[&str]) -> String {
        let mut params = CertificateParams::new(["stoa-peer".to_owned()]).unwrap();
        params.distinguished_name = subject(&CsrSubject {
            name: name.into(),
            groups: groups.iter().map(|&group| group.to_owned()).collect(),
        });
        let key = KeyPair::generate().unwrap();
        params.serialize_request(&key).unwrap().pem().unwrap()
    }

    #[test]
    fn names_and_groups_are_carried_over_and_nothing_else() {
        let ca = ClusterCa::create(NOW_S).unwrap();
        for groups in [&[][..], &["g1"], &["g1", "g2"]] {
            let pem = request("jane", groups);
            assert_eq!(CsrSubject::parse(&pem).unwrap().groups, groups);
            let signed = ca.sign_client(&pem, 600, NOW_S, 7).unwrap();
            let leaf = CertificateDer::from_pem_slice(signed.as_bytes()).unwrap();
            let user = user_of(&leaf).unwrap();
            assert_eq!(
                (user.name.as_str(), user.groups.as_slice()),
                (
                    "jane",
                    groups
                        .iter()
                        .map(|&g| g.to_owned())
                        .collect::<Vec<_>>()
                        .as_slice()
                )
            );
            let (_, parsed) = x509_parser::parse_x509_certificate(&leaf).unwrap();
            assert!(parsed.subject_alternative_name().unwrap().is_none());
            let ends = parsed.validity().not_after.timestamp();
            assert_eq!(ends, i64::try_from(NOW_S + 600).unwrap());
        }
        let certificate = ca.certificate_pem();
        for (pem, is_good) in [
            (certificate.to_owned(), true),
            (certificate.repeat(2), true),
            (String::new(), false),
            ("x".to_owned(), false),
            (request("jane", &[]), false),
            (format!("{certificate}{}", request("jane", &[])), false),
            (certificate.replace("MI", "MA"), false),
        ] {
            assert_eq!(check_certificates(pem.as_bytes()).is_ok(), is_good, "{pem}");
        }
        let good = request("jane", &[]);
        for bad in [
            "",
            "x",
            &good.replace("MI", "MA"),
            &good.replace("REQUEST", "X"),
        ] {
            assert!(CsrSubject::parse(bad).is_err(), "{bad}");
            assert!(ca.sign_client(bad, 600, NOW_S, 7).is_err());
        }
    }
}

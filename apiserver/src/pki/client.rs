//! Certificates for CertificateSigningRequests. Only name, groups and key of the request enter the
//! certificate.

use rcgen::{
    CertificateParams, CertificateSigningRequestParams, DistinguishedName, DnType,
    ExtendedKeyUsagePurpose as Purpose, KeyUsagePurpose, SerialNumber,
};
use stoa_registry::csr_pem::{CsrSubject, GROUPS_MAX};

use super::ca::failed_to;
use super::dates::{KUBERNETES_BACKDATE_S, dated_serial};
use super::{ClusterCa, PkiError};

/// The object identifier of organisation names.
const ORGANIZATION: [u64; 4] = [2, 5, 4, 10];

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
        // client-go renews after 70 % of the validity, so a day of backdating would make it renew
        // a short certificate without pause.
        params.not_before = at(now_s.saturating_sub(KUBERNETES_BACKDATE_S));
        params.not_after = at(now_s + lifetime_s);
        request.params = params;
        let certificate = request.signed_by(&self.issuer()?);
        Ok(certificate.map_err(failed_to("sign a certificate"))?.pem())
    }
}

/// Generates a user's key, and returns a certificate request for it and the key, both in PEM.
///
/// # Errors
/// There are more groups than a certificate can name, or the cryptography library fails.
pub fn user_request(name: &str, groups: &[String]) -> Result<(String, String), PkiError> {
    if groups.len() > GROUPS_MAX {
        return Err(PkiError::Request(format!(
            "a certificate can name at most {GROUPS_MAX} groups"
        )));
    }
    let key = super::keys::generate_rsa().map_err(failed_to("make a key"))?;
    let mut params = CertificateParams::default();
    params.distinguished_name = subject(&CsrSubject {
        name: name.to_owned(),
        groups: groups.to_vec(),
    });
    let request = params
        .serialize_request(&key)
        .and_then(|request| request.pem());
    Ok((
        request.map_err(failed_to("make a certificate request"))?,
        key.serialize_pem(),
    ))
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
    use rustls_pki_types::pem::PemObject;
    use stoa_registry::csr_pem::check_certificates;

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
            assert_eq!(ends - parsed.validity().not_before.timestamp(), 900);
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

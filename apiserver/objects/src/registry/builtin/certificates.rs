//! Descriptor of CertificateSigningRequest.

use k8s_openapi::api::certificates::v1::CertificateSigningRequest;

use super::{age, base, column, parse, path, schema_of};
use crate::registry::{ColumnSource, ResourceDescriptor, SpecialKind, Subresources};

/// API group of CertificateSigningRequest.
pub const GROUP: &str = "certificates.k8s.io";

/// Plural of CertificateSigningRequest.
pub const PLURAL: &str = "certificatesigningrequests";

pub(super) fn descriptors() -> Vec<ResourceDescriptor> {
    let schema = schema_of::<CertificateSigningRequest>();
    vec![ResourceDescriptor {
        short_names: vec!["csr".into()],
        namespaced: false,
        subresources: Subresources {
            status: true,
            scale: None,
            extra: vec!["approval"],
        },
        columns: vec![
            age(),
            path("SignerName", "string", ".spec.signerName"),
            path("Requestor", "string", ".spec.username"),
            column(
                "RequestedDuration",
                "string",
                ColumnSource::Duration(parse(".spec.expirationSeconds")),
            ),
            column("Condition", "string", ColumnSource::CsrCondition),
        ],
        selectable: vec!["spec.signerName".into()],
        returns_deleted: false,
        special: SpecialKind::Csr,
        ..base(GROUP, "CertificateSigningRequest", PLURAL, schema)
    }]
}

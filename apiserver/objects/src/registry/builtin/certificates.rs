//! Descriptor of CertificateSigningRequest.

use k8s_openapi::api::certificates::v1::CertificateSigningRequest;

use super::{age_column, base_descriptor, column, parse_path, path_column, schema_of};
use crate::registry::lazy_schema::LazySchema;
use crate::registry::{ColumnSource, ResourceDescriptor, Subresources};

/// API group of CertificateSigningRequest.
pub const GROUP: &str = "certificates.k8s.io";

/// Plural of CertificateSigningRequest.
pub const PLURAL: &str = "certificatesigningrequests";

pub(super) fn descriptors() -> Vec<ResourceDescriptor> {
    let schema = LazySchema::new(schema_of::<CertificateSigningRequest>);
    vec![ResourceDescriptor {
        short_names: vec!["csr".into()],
        namespaced: false,
        subresources: Subresources {
            status: true,
            scale: None,
            extra: vec!["approval"],
        },
        columns: vec![
            age_column(),
            path_column("SignerName", "string", ".spec.signerName"),
            path_column("Requestor", "string", ".spec.username"),
            column(
                "RequestedDuration",
                "string",
                ColumnSource::Duration(parse_path(".spec.expirationSeconds")),
            ),
            column("Condition", "string", ColumnSource::Strategy),
        ],
        selectable: vec!["spec.signerName".into()],
        returns_deleted: false,
        ..base_descriptor(GROUP, "CertificateSigningRequest", PLURAL, schema)
    }]
}

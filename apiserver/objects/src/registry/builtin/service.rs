//! Descriptor of core/v1 Service. Services are stored, but no controller acts on them.

use k8s_openapi::api::core::v1::Service;
use serde_json::Value;

use super::{age_column, base_descriptor, column, path_column, schema_of, wide};
use crate::registry::{
    Column, ColumnSource, ResourceDescriptor, ServiceColumn, SpecialKind, Subresources,
};

pub(super) fn service() -> ResourceDescriptor {
    ResourceDescriptor {
        short_names: vec!["svc".into()],
        categories: vec!["all".into()],
        subresources: Subresources {
            status: true,
            ..Subresources::default()
        },
        columns: vec![
            path_column("Type", "string", ".spec.type"),
            service_column("Cluster-IP", ServiceColumn::ClusterIp),
            service_column("External-IP", ServiceColumn::ExternalIp),
            service_column("Port(s)", ServiceColumn::Ports),
            age_column(),
            wide(service_column("Selector", ServiceColumn::Selector)),
        ],
        selectable: vec!["spec.clusterIP".into(), "spec.type".into()],
        returns_deleted: true,
        create_on_update: true,
        special: SpecialKind::Service,
        ..base_descriptor("", "Service", "services", schema())
    }
}

fn service_column(name: &str, source: ServiceColumn) -> Column {
    column(name, "string", ColumnSource::Service(source))
}

/// Returns the schema with a default protocol, which server-side apply needs because it identifies
/// a port by number and protocol.
fn schema() -> Value {
    const PROTOCOL: &str = "/properties/spec/properties/ports/items/properties/protocol";
    let mut schema = schema_of::<Service>();
    if let Some(protocol) = schema.pointer_mut(PROTOCOL) {
        protocol["default"] = "TCP".into();
    }
    schema
}

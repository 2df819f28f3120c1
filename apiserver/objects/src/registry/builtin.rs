//! Descriptors of the built-in Kubernetes kinds that clients need. Their schemas come from
//! k8s-openapi.

pub mod admission;

pub(crate) mod budget;

pub mod certificates;

pub mod event;

pub mod review;

pub mod rbac;

mod network;

pub mod pod;

mod schema;

mod storage;

mod workloads;

mod autoscaler;

mod extensions;

use std::sync::{Arc, OnceLock};

use k8s_openapi::Resource;
use k8s_openapi::api::coordination::v1::Lease;
use k8s_openapi::api::core::v1::{ConfigMap, Namespace, Secret, ServiceAccount};
use schemars::JsonSchema;
use serde_json::{Value, json};
use stoa_manifests::jsonpath::JsonPathExpr;

use self::schema::schema_of;
use super::{Column, ColumnSource, ResourceDescriptor, ResourceOrigin, Subresources};
use crate::registry::lazy_schema::LazySchema;

/// API group of CustomResourceDefinitions.
pub const CRD_GROUP: &str = "apiextensions.k8s.io";

/// Plural of CustomResourceDefinition.
pub const CRD_PLURAL: &str = "customresourcedefinitions";

/// Returns all built-in kinds in discovery order.
#[must_use]
pub fn descriptors() -> &'static [Arc<ResourceDescriptor>] {
    static ALL: OnceLock<Vec<Arc<ResourceDescriptor>>> = OnceLock::new();
    ALL.get_or_init(|| {
        let all = [
            namespace(),
            config_map(),
            secret(),
            service_account(),
            lease(),
            definition(),
        ];
        let all = all.into_iter().chain(event::descriptors());
        let all = all.chain(pod::descriptors());
        let all = all.chain(workloads::descriptors());
        let all = all.chain(autoscaler::descriptors());
        let all = all.chain(storage::descriptors());
        let all = all.chain(rbac::descriptors());
        let all = all.chain(admission::descriptors());
        let all = all.chain(certificates::descriptors());
        let all = all.chain(network::descriptors());
        let all = all.chain([budget::budget()]);
        let all = all.chain(review::descriptors());
        let all = all.chain(extensions::descriptors());
        all.map(Arc::new).collect()
    })
}

fn base_descriptor(
    group: &str,
    kind: &str,
    plural: &str,
    schema: Arc<LazySchema>,
) -> ResourceDescriptor {
    const VERBS: [&str; 8] = [
        "create",
        "delete",
        "deletecollection",
        "get",
        "list",
        "patch",
        "update",
        "watch",
    ];
    ResourceDescriptor {
        group: group.to_owned(),
        version: "v1".to_owned(),
        storage_version: "v1".to_owned(),
        kind: kind.to_owned(),
        list_kind: format!("{kind}List"),
        singular: kind.to_lowercase(),
        plural: plural.to_owned(),
        namespaced: true,
        verbs: VERBS.map(String::from).into(),
        schema: Some(schema),
        unconditional_update: true,
        strategic_merge: true,
        origin: ResourceOrigin::BuiltIn,
        ..ResourceDescriptor::default()
    }
}

/// Describes a kind that has a `KindStrategy` in the server.
fn typed<T: Resource + JsonSchema + 'static>() -> ResourceDescriptor {
    ResourceDescriptor {
        version: T::VERSION.to_owned(),
        storage_version: T::VERSION.to_owned(),
        ..base_descriptor(
            T::GROUP,
            T::KIND,
            T::URL_PATH_SEGMENT,
            LazySchema::new(schema_of::<T>),
        )
    }
}

fn namespace() -> ResourceDescriptor {
    ResourceDescriptor {
        short_names: vec!["ns".into()],
        namespaced: false,
        subresources: Subresources {
            status: true,
            scale: None,
            extra: vec!["finalize"],
        },
        columns: vec![
            path_column("Status", "string", ".status.phase"),
            age_column(),
        ],
        selectable: vec!["status.phase".into()],
        returns_deleted: true,
        ..base_descriptor(
            "",
            "Namespace",
            "namespaces",
            LazySchema::new(schema_of::<Namespace>),
        )
    }
}

fn config_map() -> ResourceDescriptor {
    ResourceDescriptor {
        short_names: vec!["cm".into()],
        columns: vec![count_column("Data", ".data"), age_column()],
        ..base_descriptor(
            "",
            "ConfigMap",
            "configmaps",
            LazySchema::new(schema_of::<ConfigMap>),
        )
    }
}

fn secret() -> ResourceDescriptor {
    ResourceDescriptor {
        columns: vec![
            path_column("Type", "string", ".type"),
            count_column("Data", ".data"),
            age_column(),
        ],
        selectable: vec!["type".into()],
        ..base_descriptor(
            "",
            "Secret",
            "secrets",
            LazySchema::new(schema_of::<Secret>),
        )
    }
}

fn service_account() -> ResourceDescriptor {
    ResourceDescriptor {
        short_names: vec!["sa".into()],
        columns: vec![count_column("Secrets", ".secrets"), age_column()],
        returns_deleted: true,
        subresources: Subresources {
            extra: vec!["token"],
            ..Subresources::default()
        },
        ..base_descriptor(
            "",
            "ServiceAccount",
            "serviceaccounts",
            LazySchema::new(schema_of::<ServiceAccount>),
        )
    }
}

fn lease() -> ResourceDescriptor {
    ResourceDescriptor {
        columns: vec![
            path_column("Holder", "string", ".spec.holderIdentity"),
            age_column(),
        ],
        create_on_update: true,
        unconditional_update: false,
        ..base_descriptor(
            "coordination.k8s.io",
            "Lease",
            "leases",
            LazySchema::new(schema_of::<Lease>),
        )
    }
}

/// Describes CustomResourceDefinition. It is validated in code, because its own schema is
/// recursive, which a structural schema cannot express.
fn definition() -> ResourceDescriptor {
    // kubectl computes patches from the schema, and warns about fields that it does not find there.
    let open = |fields: Value| {
        let mut schema = json!({"type": "object", "x-kubernetes-preserve-unknown-fields": true});
        if fields != json!({}) {
            schema["properties"] = fields;
        }
        schema
    };
    let words = json!({"type": "array", "items": {"type": "string"}});
    let webhook = open(json!({
        "conversionReviewVersions": words, "clientConfig": open(json!({"service": open(json!({}))})),
    }));
    let schema = LazySchema::from_value(&json!({
        "type": "object", "required": ["spec"],
        "description": "CustomResourceDefinition represents a resource that should be exposed on the \
            API server. Its name MUST be in the format <.spec.name>.<.spec.group>.",
        "properties": {
            "spec": {
                "type": "object", "required": ["group", "names", "scope", "versions"],
                "properties": {
                    "group": {"type": "string"}, "scope": {"type": "string"},
                    "conversion": open(json!({ "webhook": webhook })),
                    "names": {
                        "type": "object", "required": ["plural", "kind"],
                        "properties": {
                            "plural": {"type": "string"}, "singular": {"type": "string"},
                            "kind": {"type": "string"}, "listKind": {"type": "string"},
                            "shortNames": words, "categories": words,
                        },
                    },
                    "versions": {"type": "array", "minItems": 1, "items": open(json!({}))},
                    "preserveUnknownFields": {"type": "boolean"},
                },
            },
            "status": open(json!({
                "acceptedNames": open(json!({"shortNames": words, "categories": words})),
                "conditions": {"type": "array", "items": open(json!({"type": {"type": "string"}}))},
                "storedVersions": words,
            })),
        },
    }));
    ResourceDescriptor {
        short_names: vec!["crd".into(), "crds".into()],
        categories: vec!["api-extensions".into()],
        namespaced: false,
        subresources: Subresources {
            status: true,
            ..Subresources::default()
        },
        columns: vec![path_column(
            "Created At",
            "string",
            ".metadata.creationTimestamp",
        )],
        returns_deleted: true,
        unconditional_update: false,
        generation: true,
        ..base_descriptor(CRD_GROUP, "CustomResourceDefinition", CRD_PLURAL, schema)
    }
}

fn parse_path(text: &str) -> JsonPathExpr {
    JsonPathExpr::parse(text).expect("paths of built-in columns are constants")
}

fn column(name: &str, type_: &str, source: ColumnSource) -> Column {
    Column {
        name: name.to_owned(),
        type_: type_.to_owned(),
        source,
        ..Column::default()
    }
}

/// A column whose cell is the next that the kind's strategy computes.
fn computed(name: &str) -> Column {
    column(name, "string", ColumnSource::Strategy)
}

fn path_column(name: &str, type_: &str, json_path: &str) -> Column {
    column(
        name,
        type_,
        ColumnSource::First(vec![parse_path(json_path)]),
    )
}

fn count_column(name: &str, json_path: &str) -> Column {
    column(name, "integer", ColumnSource::Count(parse_path(json_path)))
}

fn wide(column: Column) -> Column {
    Column {
        priority: 1,
        ..column
    }
}

/// Returns the Health column. It is a kind's last, so that the others keep their positions. For the
/// kinds of Kubernetes it is wide, so that kubectl prints the table that its users expect.
pub(super) fn health_column() -> Column {
    Column {
        format: "health".to_owned(),
        description: "The level of health, and the reason for a problem.".to_owned(),
        ..column("Health", "string", ColumnSource::Health)
    }
}

/// Returns the column with a Volume's phase, or else the reason why tasks cannot mount it.
pub(super) fn volume_phase_column() -> Column {
    let paths = [
        ".status.conditions[?(@.status==\"False\")].reason",
        ".status.phase",
    ];
    let source = ColumnSource::First(paths.map(parse_path).into());
    column("Phase", "string", source)
}

/// Returns the columns that follow an Offer's Age. A CRD cannot declare the format `deadline`: a
/// date that is shown as the time left.
pub(super) fn offer_columns() -> Vec<Column> {
    let expires = Column {
        format: "deadline".to_owned(),
        description: "The time left to accept the offer.".to_owned(),
        ..path_column("Expires", "date", ".spec.expiresAt")
    };
    let paths = [".spec.reservation", ".spec.reserved[0].reservation"];
    let source = ColumnSource::First(paths.map(parse_path).into());
    let reservation = Column {
        description: "The reservation that provides the resources, or the first of several."
            .to_owned(),
        ..column("Reservation", "string", source)
    };
    vec![expires, reservation]
}

/// Returns the Age column, which is the last column of most kinds.
#[must_use]
pub fn age_column() -> Column {
    path_column("Age", "date", ".metadata.creationTimestamp")
}

//! Descriptors of the review kinds, such as TokenReview and SubjectAccessReview, which the server
//! evaluates immediately and never stores.

use std::sync::Arc;

use k8s_openapi::api::authentication::v1::{SelfSubjectReview, TokenReview};
use k8s_openapi::api::authorization::v1::{
    LocalSubjectAccessReview, SelfSubjectAccessReview, SelfSubjectRulesReview, SubjectAccessReview,
};

use super::{base_descriptor, schema_of};
use crate::registry::ResourceDescriptor;
use crate::registry::lazy_schema::LazySchema;

/// API group of access reviews.
pub const AUTHORIZATION_GROUP: &str = "authorization.k8s.io";

/// API group of token and identity reviews.
pub const AUTHENTICATION_GROUP: &str = "authentication.k8s.io";

pub(super) fn descriptors() -> Vec<ResourceDescriptor> {
    let authorization = |kind, plural, schema| review(AUTHORIZATION_GROUP, kind, plural, schema);
    vec![
        ResourceDescriptor {
            namespaced: true,
            ..authorization(
                "LocalSubjectAccessReview",
                "localsubjectaccessreviews",
                LazySchema::new(schema_of::<LocalSubjectAccessReview>),
            )
        },
        authorization(
            "SelfSubjectAccessReview",
            "selfsubjectaccessreviews",
            LazySchema::new(schema_of::<SelfSubjectAccessReview>),
        ),
        authorization(
            "SelfSubjectRulesReview",
            "selfsubjectrulesreviews",
            LazySchema::new(schema_of::<SelfSubjectRulesReview>),
        ),
        authorization(
            "SubjectAccessReview",
            "subjectaccessreviews",
            LazySchema::new(schema_of::<SubjectAccessReview>),
        ),
        review(
            AUTHENTICATION_GROUP,
            "SelfSubjectReview",
            "selfsubjectreviews",
            LazySchema::new(schema_of::<SelfSubjectReview>),
        ),
        review(
            AUTHENTICATION_GROUP,
            "TokenReview",
            "tokenreviews",
            LazySchema::new(schema_of::<TokenReview>),
        ),
    ]
}

/// Describes a kind that supports only `create`, and whose objects are never stored.
pub(super) fn review(
    group: &str,
    kind: &str,
    plural: &str,
    schema: Arc<LazySchema>,
) -> ResourceDescriptor {
    ResourceDescriptor {
        namespaced: false,
        verbs: vec!["create".into()],
        strategic_merge: false,
        unconditional_update: false,
        ..base_descriptor(group, kind, plural, schema)
    }
}

//! IPAddress, which records who has an address, and ServiceCIDR, which shows their range.

use std::net::IpAddr;

use k8s_openapi::api::networking::v1::{IPAddress, ServiceCIDR};
use serde_json::Value;
use stoa_manifests::names;

use super::joined;
use crate::kinds::{AgeFormatter, FieldCauses, KindStrategy};

impl KindStrategy for IPAddress {
    fn prepare_update(&mut self, old: &Self, _subresource: &str, causes: &mut FieldCauses) {
        causes.immutable(
            "spec.parentRef",
            &self.spec.parent_ref,
            &old.spec.parent_ref,
        );
    }

    fn validate(&self, causes: &mut FieldCauses) {
        causes.name(
            "metadata.name",
            self.metadata.name.as_deref(),
            canonical_address,
        );
        let parent = &self.spec.parent_ref;
        let at = |field: &str| format!("spec.parentRef.{field}");
        causes.name(at("group"), parent.group.as_deref(), names::dns_subdomain);
        causes.required_name(at("resource"), &parent.resource, names::path_segment);
        causes.name(
            at("namespace"),
            parent.namespace.as_deref(),
            names::path_segment,
        );
        causes.required_name(at("name"), &parent.name, names::path_segment);
    }

    fn cells(&self, _age: AgeFormatter<'_>) -> Vec<Value> {
        let parent = &self.spec.parent_ref;
        let group = parent.group.as_ref().map(|group| format!(".{group}"));
        let place = parent.namespace.as_ref().map(|name| format!("/{name}"));
        let group = group.unwrap_or_default();
        let place = place.unwrap_or_default();
        vec![format!("{}{group}{place}/{}", parent.resource, parent.name).into()]
    }
}

/// An address must have one name, or it could be recorded twice.
fn canonical_address(name: &str) -> Option<String> {
    let is_canonical = name
        .parse::<IpAddr>()
        .is_ok_and(|own| own.to_string() == name);
    (!is_canonical).then(|| "must be an IP address in canonical form".to_owned())
}

impl KindStrategy for ServiceCIDR {
    fn prepare_update(&mut self, _old: &Self, _subresource: &str, causes: &mut FieldCauses) {
        causes.forbidden(
            "spec.cidrs",
            "the first leader's --service-cidr has set the range",
        );
    }

    fn validate(&self, _causes: &mut FieldCauses) {}

    fn cells(&self, _age: AgeFormatter<'_>) -> Vec<Value> {
        let ranges = self
            .spec
            .iter()
            .flat_map(|spec| spec.cidrs.iter().flatten());
        vec![joined(ranges.cloned(), "<none>").into()]
    }
}

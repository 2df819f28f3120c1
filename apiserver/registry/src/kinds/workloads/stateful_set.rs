//! StatefulSet.

use k8s_openapi::Resource;
use k8s_openapi::api::apps::v1::{StatefulSet, StatefulSetSpec, StatefulSetUpdateStrategy};
use k8s_openapi::api::core::v1::{PodTemplateSpec, Volume};
use serde_json::Value;
use stoa_manifests::names;

use super::{
    ROLLING_UPDATE, STATUS, ratio_cell, validate_counts, validate_replica_status,
    validate_replicated, validate_rollout_limits, with_wide_cells,
};
use crate::kinds::defaulting::default_to;
use crate::kinds::pod::template;
use crate::kinds::storage::claim;
use crate::kinds::{AgeFormatter, FieldCauses, KindStrategy};

const IMMUTABLE: &str = "updates to statefulset spec for fields other than 'replicas', 'ordinals', \
    'template', 'updateStrategy', 'revisionHistoryLimit', 'persistentVolumeClaimRetentionPolicy' and \
    'minReadySeconds' are forbidden";

impl KindStrategy for StatefulSet {
    const VERBATIM: Option<&str> = STATUS;

    fn set_defaults(&mut self) {
        let spec = self.spec.get_or_insert_default();
        spec.replicas.get_or_insert(1);
        spec.revision_history_limit.get_or_insert(10);
        default_to(&mut spec.service_name, "");
        default_to(&mut spec.pod_management_policy, "OrderedReady");
        let strategy = spec.update_strategy.get_or_insert_default();
        if strategy.type_.is_none() {
            strategy.type_ = Some(ROLLING_UPDATE.to_owned());
            strategy.rolling_update.get_or_insert_default();
        }
        if let Some(rolling) = &mut strategy.rolling_update {
            rolling.partition.get_or_insert(0);
        }
        if let Some(ordinals) = &mut spec.ordinals {
            ordinals.start.get_or_insert(0);
        }
        let retention = spec
            .persistent_volume_claim_retention_policy
            .get_or_insert_default();
        default_to(&mut retention.when_deleted, "Retain");
        default_to(&mut retention.when_scaled, "Retain");
        template::set_defaults(&mut spec.template);
        let claims = spec.volume_claim_templates.iter_mut().flatten();
        claims.for_each(claim::set_template_defaults);
        self.status.get_or_insert_default();
    }

    fn prepare_create(&mut self, _causes: &mut FieldCauses) {
        self.status.get_or_insert_default().available_replicas = Some(0);
    }

    fn prepare_update(&mut self, old: &Self, _subresource: &str, causes: &mut FieldCauses) {
        let Some(spec) = &self.spec else {
            return;
        };
        let Some(before) = &old.spec else {
            return;
        };
        if spec.selector != before.selector
            || spec.service_name != before.service_name
            || spec.pod_management_policy != before.pod_management_policy
            || spec.volume_claim_templates != before.volume_claim_templates
        {
            causes.forbidden("spec", IMMUTABLE);
        }
    }

    fn validate(&self, causes: &mut FieldCauses) {
        let Some(spec) = &self.spec else {
            return;
        };
        let Some(status) = &self.status else {
            return;
        };
        // The names become the hostname and the subdomain of each Pod.
        causes.name(
            "metadata.name",
            self.metadata.name.as_deref(),
            names::dns_label,
        );
        let service = spec.service_name.as_deref().filter(|name| !name.is_empty());
        causes.name("spec.serviceName", service, names::dns_label);
        let counts = [
            ("replicas", spec.replicas),
            ("minReadySeconds", spec.min_ready_seconds),
            (
                "ordinals.start",
                spec.ordinals.as_ref().and_then(|own| own.start),
            ),
        ];
        validate_counts(causes, "spec", &counts);
        let policy = spec.pod_management_policy.as_deref();
        causes.one_of(
            "spec.podManagementPolicy",
            policy,
            &["OrderedReady", "Parallel"],
        );
        if let Some(strategy) = &spec.update_strategy {
            validate_strategy(causes, strategy);
        }
        let template = validate_claims(causes, spec);
        validate_replicated(causes, Self::KIND, &spec.selector, &template);
        validate_replica_status(
            causes,
            [
                Some(status.replicas),
                status.ready_replicas,
                status.available_replicas,
            ],
            ("updatedReplicas", status.updated_replicas),
        );
    }

    fn cells(&self, _age: AgeFormatter<'_>) -> Vec<Value> {
        let Some(spec) = &self.spec else {
            return Vec::new();
        };
        let Some(status) = &self.status else {
            return Vec::new();
        };
        let ready = ratio_cell(status.ready_replicas, spec.replicas);
        with_wide_cells([ready], Some(&spec.template), None)
    }
}

/// Returns the Pod template with a volume for each claim, so that its containers can mount them.
fn validate_claims(causes: &mut FieldCauses, spec: &StatefulSetSpec) -> PodTemplateSpec {
    if let Some(own) = &spec.persistent_volume_claim_retention_policy {
        for (field, policy) in [
            ("whenDeleted", &own.when_deleted),
            ("whenScaled", &own.when_scaled),
        ] {
            let path = format!("spec.persistentVolumeClaimRetentionPolicy.{field}");
            causes.one_of(path, policy.as_deref(), &["Retain", "Delete"]);
        }
    }
    let claims = spec.volume_claim_templates.as_ref();
    let mut template = spec.template.clone();
    for name in claim::validate_templates(causes, "spec.volumeClaimTemplates", claims) {
        let pod = template.spec.get_or_insert_default();
        let volumes = pod.volumes.get_or_insert_default();
        if volumes.iter().all(|volume| volume.name != name) {
            volumes.push(Volume {
                name: name.to_owned(),
                ..Volume::default()
            });
        }
    }
    template
}

fn validate_strategy(causes: &mut FieldCauses, strategy: &StatefulSetUpdateStrategy) {
    const PATH: &str = "spec.updateStrategy.rollingUpdate";
    let type_ = strategy.type_.as_deref();
    causes.one_of(
        "spec.updateStrategy.type",
        type_,
        &[ROLLING_UPDATE, "OnDelete"],
    );
    let Some(rolling) = &strategy.rolling_update else {
        return;
    };
    if type_ == Some("OnDelete") {
        causes.invalid(
            PATH,
            rolling,
            "only allowed for updateStrategy 'RollingUpdate'",
        );
    }
    validate_counts(causes, PATH, &[("partition", rolling.partition)]);
    let limit = rolling.max_unavailable.as_ref();
    if validate_rollout_limits(causes, PATH, [limit, None], true)[0] == Some(0) {
        causes.invalid(format!("{PATH}.maxUnavailable"), limit, "cannot be 0");
    }
}

//! One row of the admission chain: a plugin, the writes that it gets, and the resources that it reads.

use stoa_objects::status::StatusError;

use crate::kinds::ResourceId;
use crate::plugins::AdmissionAttributes;

/// Stands for the resources that an object selects: a policy's parameters, and what a quota counts.
pub(super) const CONFIGURED: ResourceId = ("*", "*");

/// Which writes of its resources a plugin gets.
#[derive(Clone, Copy, Debug)]
pub(super) enum AdmittedWrites {
    Create,
    /// Creations and updates of the object itself.
    Object,
    /// Writes of subresources too.
    All,
}

type AdmissionPlugin = fn(&mut AdmissionAttributes<'_>) -> Result<(), StatusError>;

/// Selects resources by group and plural.
type ResourceFilter = fn((&str, &str)) -> bool;

pub(super) struct AdmissionStep {
    /// Empty for all resources.
    pub(super) resources: &'static [ResourceId],
    writes: AdmittedWrites,
    pub(super) plugin: AdmissionPlugin,
    reads: &'static [ResourceId],
    reads_for: ResourceFilter,
    /// Whether the order of a file must be kept between its objects and those that it reads.
    pub(super) depends_on_order: bool,
    pub(super) sees_copies: bool,
}

pub(super) const fn step(
    resources: &'static [ResourceId],
    writes: AdmittedWrites,
    plugin: AdmissionPlugin,
) -> AdmissionStep {
    AdmissionStep {
        resources,
        writes,
        plugin,
        reads: &[],
        reads_for: |_| true,
        depends_on_order: true,
        sees_copies: false,
    }
}

impl AdmissionStep {
    /// Declares the resources that the plugin reads, besides namespaces and RBAC.
    pub(super) const fn reads(self, reads: &'static [ResourceId]) -> Self {
        Self { reads, ..self }
    }

    /// Like [`Self::reads`], for a plugin that rejects one object of a set in whatever order they come.
    pub(super) const fn reads_in_any_order(self, reads: &'static [ResourceId]) -> Self {
        Self {
            depends_on_order: false,
            ..self.reads(reads)
        }
    }

    /// Declares that the plugin reads them only when it admits some of its resources.
    pub(super) const fn when(self, reads_for: ResourceFilter) -> Self {
        Self { reads_for, ..self }
    }

    /// Declares that the result for a Pod depends on its name or index, or on how many there are. The other
    /// plugins see only the first Pod of a template in a transaction.
    pub(super) const fn also_for_copies(self) -> Self {
        Self {
            sees_copies: true,
            ..self
        }
    }

    pub(super) fn admits(&self, (group, plural): (&str, &str)) -> bool {
        // The plural goes first: with AVX-512, glibc is very slow to compare the empty name of the core group.
        let mut own = self.resources.iter();
        self.resources.is_empty() || own.any(|own| own.1 == plural && own.0 == group)
    }

    pub(super) fn gets(&self, request: &AdmissionAttributes<'_>) -> bool {
        match self.writes {
            AdmittedWrites::Create => request.old.is_none(),
            AdmittedWrites::Object => request.write.subresource.is_empty(),
            AdmittedWrites::All => true,
        }
    }

    /// Returns what the plugin reads to admit an object of this resource.
    pub(super) fn inputs(&self, resource: (&str, &str)) -> &'static [ResourceId] {
        if self.admits(resource) && (self.reads_for)(resource) {
            self.reads
        } else {
            &[]
        }
    }
}

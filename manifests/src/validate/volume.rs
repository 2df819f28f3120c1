//! Validates volumes and volume mounts.

use std::collections::BTreeSet;

use super::container::{has_dotdot_or_nul, is_clean_absolute_path};
use super::{SemanticValidator, ValueAtPath};
use crate::resources::Milli;
use crate::schema::FieldError;
use crate::storage::VOLUME_NAMESPACE;

/// The volume source types.
const SOURCES: [&str; 10] = [
    "persistent",
    "persistentVolumeClaim",
    "csi",
    "configMap",
    "secret",
    "emptyDir",
    "hostPath",
    "sandbox",
    "downwardAPI",
    "projected",
];

/// The sources allowed in a projected volume.
const PROJECTED_SOURCES: [&str; 3] = ["configMap", "secret", "downwardAPI"];

/// The `hostPath` types, as in Kubernetes.
const HOST_PATH_TYPES: [&str; 7] = [
    "DirectoryOrCreate",
    "Directory",
    "FileOrCreate",
    "File",
    "Socket",
    "CharDevice",
    "BlockDevice",
];

impl SemanticValidator {
    pub(super) fn volumes(&mut self, volumes: &ValueAtPath<'_>) {
        let mut names = BTreeSet::new();
        for volume in volumes.items() {
            let name = volume.field("name");
            if let Some(text) = name.text().filter(|text| !text.is_empty()) {
                self.label(&name);
                if !names.insert(text) {
                    self.errors
                        .push(FieldError::duplicate(name.path, name.value));
                }
            }
            let given = SOURCES.map(|source| volume.field(source));
            if given.iter().filter(|at| !at.value.is_null()).count() > 1 {
                let reason = format!("a volume may have only one of {}", SOURCES.join(", "));
                self.errors
                    .push(FieldError::forbidden(volume.path.clone(), &reason));
            }
            self.source(&volume);
        }
    }

    /// Validates the spec of a Volume object.
    pub(super) fn volume_object(&mut self, root: &ValueAtPath<'_>, spec: &ValueAtPath<'_>) {
        // Its parameters can name any Secret, and any storage that the plugin reaches.
        let (csi, namespace) = (spec.field("csi"), root.field("metadata").field("namespace"));
        if !csi.value.is_null() && namespace.text() != Some(VOLUME_NAMESPACE) {
            let reason = "is only for the namespace kube-system; create a PersistentVolumeClaim";
            self.errors.push(FieldError::forbidden(csi.path, reason));
        }
        self.pool_name(&spec.field("pool"));
        let size = spec.field("size");
        match size.text().map(str::parse::<Milli>) {
            Some(Ok(amount)) if amount.floor() < 1 << 20 => {
                self.invalid(&size, "must be at least 1Mi; write a unit, as in 10Gi");
            }
            Some(Err(error)) => self.invalid(&size, &error.to_string()),
            Some(Ok(_)) | None => {}
        }
    }

    fn source(&mut self, volume: &ValueAtPath<'_>) {
        self.object_source(&volume.field("configMap"), "name");
        self.object_source(&volume.field("secret"), "secretName");
        self.paths_and_modes(&volume.field("downwardAPI"));
        let joined = volume.field("projected");
        self.paths_and_modes(&joined);
        for source in joined.field("sources").items() {
            self.one_of(&source, &PROJECTED_SOURCES, "a source");
            for name in ["configMap", "secret"] {
                self.object_source(&source.field(name), "name");
            }
            self.paths_and_modes(&source.field("downwardAPI"));
        }
        let inner = volume.field("sandbox").field("path");
        if let Some(reason) = inner.text().and_then(volume_path_error) {
            self.invalid(&inner, reason);
        }
        let host = volume.field("hostPath");
        let path = host.field("path");
        if path
            .text()
            .is_some_and(|text| !is_clean_absolute_path(text))
        {
            self.invalid(
                &path,
                "must be an absolute path without '..', such as /srv/data",
            );
        }
        self.enum_value(&host.field("type"), &HOST_PATH_TYPES);
        let empty = volume.field("emptyDir");
        self.enum_value(&empty.field("medium"), &["Memory"]);
        let size = empty.field("sizeLimit");
        let text = size.value.as_str().map(str::to_owned);
        let text = text.or_else(|| size.value.as_number().map(ToString::to_string));
        match text.map(|text| text.parse::<Milli>()) {
            Some(Ok(amount)) if amount.is_zero() => {
                self.invalid(&size, "must be greater than 0");
            }
            Some(Err(error)) => self.invalid(&size, &error.to_string()),
            Some(Ok(_)) | None => {}
        }
    }

    /// Validates a ConfigMap or Secret source, which must name its object.
    fn object_source(&mut self, source: &ValueAtPath<'_>, named_by: &str) {
        if source.value.is_null() {
            return;
        }
        let name = source.field(named_by);
        if name.text().is_none_or(str::is_empty) {
            let reason = "the name of the object to mount";
            self.errors.push(FieldError::required(name.path, reason));
        }
        self.paths_and_modes(source);
    }

    /// Validates that a source's paths stay inside the volume and that its modes have only
    /// permission bits.
    fn paths_and_modes(&mut self, source: &ValueAtPath<'_>) {
        let of_items = source.field("items").items().collect::<Vec<_>>();
        for item in &of_items {
            let path = item.field("path");
            if let Some(reason) = path.text().and_then(volume_path_error) {
                self.invalid(&path, reason);
            }
        }
        let modes = of_items.iter().map(|item| item.field("mode"));
        for mode in modes.chain([source.field("defaultMode")]) {
            let bits = mode.value.as_i64();
            if bits.is_some_and(|bits| !(0..=0o777).contains(&bits)) {
                self.invalid(&mode, "must be between 0 and 0777 (511 in JSON)");
            }
        }
    }

    /// Validates the volume mounts of one process.
    pub(super) fn mounts(&mut self, process: &ValueAtPath<'_>, spec: &ValueAtPath<'_>) {
        let (mounts, volumes) = (process.field("volumeMounts"), spec.field("volumes"));
        let [own, task] = [process, spec].map(|at| {
            at.field("securityContext")
                .field("privileged")
                .value
                .as_bool()
        });
        let is_privileged = own.or(task) == Some(true);
        let known: BTreeSet<String> = volumes
            .items()
            .filter_map(|volume| volume.field("name").text().map(str::to_owned))
            .collect();
        let mut mount_paths = BTreeSet::new();
        for mount in mounts.items() {
            let (name, mount_path) = (mount.field("name"), mount.field("mountPath"));
            if name.text().is_some_and(|text| !known.contains(text)) {
                self.invalid(&name, "spec.volumes has no volume of this name");
            }
            if let Some(text) = mount_path.text() {
                let path = text.trim_end_matches('/');
                if path.is_empty() || has_dotdot_or_nul(text) {
                    let reason = "must be a path below the root without '..', such as /data";
                    self.invalid(&mount_path, reason);
                } else if !mount_paths.insert(path) {
                    self.errors
                        .push(FieldError::duplicate(mount_path.path, mount_path.value));
                }
            }
            self.mount(&mount, is_privileged);
        }
    }

    fn mount(&mut self, mount: &ValueAtPath<'_>, is_privileged: bool) {
        let part = mount.field("subPath");
        let text = part.text().filter(|text| !text.is_empty());
        if let Some(reason) = text.and_then(volume_path_error) {
            self.invalid(&part, reason);
        }
        let propagation = mount.field("mountPropagation");
        self.enum_value(&propagation, &["None", "HostToContainer", "Bidirectional"]);
        if propagation.text() == Some("Bidirectional") && !is_privileged {
            let reason = "Bidirectional requires securityContext.privileged: true";
            self.errors
                .push(FieldError::forbidden(propagation.path.clone(), reason));
        }
        let expression = mount.field("subPathExpr");
        if text.is_some() && expression.text().is_some_and(|text| !text.is_empty()) {
            let reason = "may not be set together with subPath";
            self.errors
                .push(FieldError::forbidden(expression.path, reason));
        }
        let depth = mount.field("recursiveReadOnly");
        self.enum_value(&depth, &["Disabled", "IfPossible", "Enabled"]);
        // Mounts that propagate from the host later would be writable.
        let is_possible = mount.field("readOnly").value == true
            && matches!(propagation.text(), None | Some("" | "None"));
        if matches!(depth.text(), Some("IfPossible" | "Enabled")) && !is_possible {
            let reason = "requires readOnly: true, and no mountPropagation";
            self.errors.push(FieldError::forbidden(depth.path, reason));
        }
    }
}

/// Validates a path inside a volume. Returns the error, if any.
fn volume_path_error(path: &str) -> Option<&'static str> {
    if path.starts_with('/') {
        Some("must be a relative path in the volume")
    } else if has_dotdot_or_nul(path) {
        Some("must not leave the volume with '..'")
    } else if path.is_empty() {
        Some("must name a file")
    } else {
        None
    }
}

//! Reads and validates the annotations of a Pod that Stoa defines.

use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use stoa_manifests::duration::Span;
use stoa_manifests::kinds::gpu::GpuSelector;
use stoa_manifests::kinds::submission::Submission;
use stoa_manifests::kinds::{MesosRlimit, PodGang, PodSettings, Uri};
use stoa_manifests::workload::{
    COMPLETION_INDEX_KEY, INDEX_FAILURES_KEY, INDEX_IGNORED_FAILURES_KEY, PEERS_ANNOTATION,
};
use stoa_manifests::{codec, names, validate};

use crate::kinds::causes::FieldCauses;

/// The annotations that give a Pod what only a Task has.
#[derive(Debug, Default)]
pub(crate) struct PodAnnotations {
    /// The pool that is charged.
    pub pool: Option<String>,
    pub(super) bid: Option<f64>,
    pub(super) is_revocable: bool,
    pub(super) expects_oom_kills: bool,
    pub(super) expected_duration: Option<Span>,
    pub(super) job_deadline: Option<Span>,
    pub(super) uris: Vec<Uri>,
    pub(super) rlimits: Vec<MesosRlimit>,
    pub(super) gang: Option<PodGang>,
    pub(super) gpu_selector: Option<Box<GpuSelector>>,
    pub(super) index: Option<u32>,
    pub(super) is_retry: bool,
    pub(super) earlier_pods: u32,
    pub(super) submission: Option<Box<Submission>>,
    /// The names of the ports whose host port the allocator chooses.
    pub(in crate::kinds::pod) host_ports: Vec<String>,
}

impl PodAnnotations {
    pub(crate) const POOL: &str = stoa_manifests::accept::POOL_ANNOTATION;
    pub(crate) const BID: &str = "stoa.dev/bid";
    pub(crate) const EXPECTED_DURATION: &str = "stoa.dev/expected-duration";
    pub(crate) const REVOCABLE: &str = "stoa.dev/revocable";
    pub(crate) const URIS: &str = "stoa.dev/uris";
    pub(crate) const RLIMITS: &str = "stoa.dev/rlimits";
    pub(crate) const HOST_PORTS: &str = "stoa.dev/host-ports";

    /// The annotations that take effect when the Pod is created.
    pub(in crate::kinds::pod) const IMMUTABLE: [&str; 13] = [
        Submission::ANNOTATION,
        PEERS_ANNOTATION,
        GpuSelector::MODEL_ANNOTATION,
        GpuSelector::MEMORY_ANNOTATION,
        Self::POOL,
        Self::REVOCABLE,
        Self::URIS,
        Self::RLIMITS,
        Self::HOST_PORTS,
        PodGang::NAME_ANNOTATION,
        PodGang::SIZE_ANNOTATION,
        PodGang::REQUIRED_TOPOLOGY_ANNOTATION,
        PodGang::PREFERRED_TOPOLOGY_ANNOTATION,
    ];

    /// Reads the annotations of a valid Pod.
    #[must_use]
    pub(crate) fn of(pod: &Pod) -> Self {
        Self::parse(&pod.metadata, &mut FieldCauses::default())
    }

    /// Returns the user whose variables a valid Pod gets, if it gets any.
    pub(crate) fn variables_user(pod: &Value) -> Option<String> {
        let text = pod["metadata"]["annotations"][Submission::ANNOTATION].as_str()?;
        Some(codec::from_str::<Submission>(text).ok()?.variables?.user)
    }

    pub(in crate::kinds::pod) fn path(key: &str) -> String {
        format!("metadata.annotations[{key}]")
    }

    pub(in crate::kinds::pod) fn parse(metadata: &ObjectMeta, causes: &mut FieldCauses) -> Self {
        let mut found = Self::default();
        for (key, text) in metadata.annotations.iter().flatten() {
            if let Err(problem) = found.set(key, text) {
                causes.invalid(Self::path(key), text, &problem);
            }
        }
        let missing = match &found.gang {
            Some(gang) if gang.name.is_empty() => Some(PodGang::NAME_ANNOTATION),
            Some(gang) if gang.size == 0 => Some(PodGang::SIZE_ANNOTATION),
            Some(_) | None => None,
        };
        if let Some(key) = missing {
            causes.required(Self::path(key), "a gang needs a name and a size");
        }
        found
    }

    fn set(&mut self, key: &str, text: &str) -> Result<(), String> {
        match key {
            Self::POOL => {
                let is_valid = text.len() <= 200
                    && text
                        .split('.')
                        .all(|level| names::dns_label(level).is_none());
                self.pool = Some(
                    is_valid
                        .then(|| text.to_owned())
                        .ok_or("must be the name of a pool, e.g. eng.batch")?,
                );
            }
            Self::BID => {
                let bid = text
                    .parse()
                    .ok()
                    .filter(|bid: &f64| bid.is_finite() && *bid >= 0.0);
                self.bid = Some(bid.ok_or("must be a number that is at least 0")?);
            }
            Self::EXPECTED_DURATION => {
                self.expected_duration =
                    Some(text.parse::<Span>().map_err(|error| error.to_string())?)
            }
            PodSettings::JOB_DEADLINE_ANNOTATION => {
                self.job_deadline = Some(text.parse::<Span>().map_err(|error| error.to_string())?)
            }
            PodGang::NAME_ANNOTATION => {
                text.clone_into(&mut self.gang.get_or_insert_default().name)
            }
            PodGang::SIZE_ANNOTATION => {
                let size = text
                    .parse()
                    .ok()
                    .filter(|size| (1..=PodGang::SIZE_MAX).contains(size));
                self.gang.get_or_insert_default().size =
                    size.ok_or("must be a number from 1 to 256")?;
            }
            PodGang::REQUIRED_TOPOLOGY_ANNOTATION | PodGang::PREFERRED_TOPOLOGY_ANNOTATION => {
                names::label_key(text).map_or(Ok(()), Err)?
            }
            Self::REVOCABLE => self.is_revocable = parse_bool(text)?,
            PodSettings::EXPECT_OOM_KILLS_ANNOTATION => self.expects_oom_kills = parse_bool(text)?,
            PEERS_ANNOTATION => _ = parse_bool(text)?,
            COMPLETION_INDEX_KEY => self.index = text.parse().ok(),
            INDEX_FAILURES_KEY | INDEX_IGNORED_FAILURES_KEY => {
                self.is_retry |= key == INDEX_FAILURES_KEY && text != "0";
                self.earlier_pods = self.earlier_pods.saturating_add(text.parse().unwrap_or(0));
            }
            Submission::ANNOTATION => self.submission = Some(parse_task_field("submission", text)?),
            Self::RLIMITS => self.rlimits = parse_task_field("rlimits", text)?,
            GpuSelector::MODEL_ANNOTATION => {
                check_task_fields(json!({"gpuSelector": {"model": text}}))?;
                self.gpu_selector.get_or_insert_default().model = Some(text.to_owned());
            }
            GpuSelector::MEMORY_ANNOTATION => {
                check_task_fields(json!({"gpuSelector": {"memory": text}}))?;
                self.gpu_selector.get_or_insert_default().memory = Some(text.to_owned());
            }
            Self::URIS => self.uris = parse_uris(text)?,
            Self::HOST_PORTS => {
                self.host_ports = text.split(',').map(|name| name.trim().to_owned()).collect()
            }
            _ => {}
        }
        Ok(())
    }
}

fn parse_bool(text: &str) -> Result<bool, &'static str> {
    text.parse().or(Err("must be true or false"))
}

/// Parses URLs that are separated by white space, or a Task's `uris` as JSON.
fn parse_uris(text: &str) -> Result<Vec<Uri>, String> {
    // Validation checks the size of annotations only later.
    if text.len() > stoa_objects::metadata::ANNOTATION_BYTES_MAX {
        return Err("is too long".to_owned());
    }
    let uris: Value = if text.trim_start().starts_with('[') {
        codec::from_str(text).map_err(|error| error.to_string())?
    } else {
        text.split_whitespace()
            .map(|value| json!({"value": value}))
            .collect()
    };
    check_task_fields(json!({"uris": uris}))?;
    codec::from_value(&uris).map_err(|error| error.to_string())
}

/// Parses the JSON of a field of a Task's spec.
fn parse_task_field<T: DeserializeOwned>(name: &str, text: &str) -> Result<T, String> {
    let value: Value = codec::from_str(text).map_err(|error| error.to_string())?;
    check_task_fields(json!({name: value}))?;
    codec::from_value(&value).map_err(|error| error.to_string())
}

/// Returns the first error of a Task with these fields in its spec.
fn check_task_fields(mut spec: Value) -> Result<(), String> {
    (spec["framework"], spec["command"]) = (json!("pods"), json!(["true"]));
    match validate::validate("Task", &json!({"spec": spec})).first() {
        Some(error) => Err(format!(
            "{}: {}",
            error.path.trim_start_matches("spec."),
            error.message
        )),
        None => Ok(()),
    }
}

//! PATCH: JSON patch (RFC 6902), merge patch (RFC 7396), strategic merge for built-in kinds, and
//! the three-way merge of `stoa apply`.

use stoa_objects::body::{BodyMediaType, ParsedBody};
use stoa_objects::status::{StatusCause, StatusError};

use super::patch_formats::apply_to;
use super::{PlannedResult, create, task_status, update, validation, versions};
use crate::staged_txn::StagedTxn;
use crate::write::{ObjectWrite, WriteContext};

/// Applies the body to the present object.
///
/// # Errors
/// 400, 404, 409, 413, 415, 422.
pub fn run(
    staged: &mut StagedTxn,
    write: &ObjectWrite,
    media: BodyMediaType,
    context: &WriteContext<'_>,
) -> Result<PlannedResult, StatusError> {
    match task_status::try_patch(staged, write, media, context) {
        Some(result) => Ok(result),
        None => run_on_whole_object(staged, write, media, context),
    }
}

/// The general path, for every kind and subresource.
pub(super) fn run_on_whole_object(
    staged: &mut StagedTxn,
    write: &ObjectWrite,
    media: BodyMediaType,
    context: &WriteContext<'_>,
) -> Result<PlannedResult, StatusError> {
    let old = versions::existing(staged, write, context)?;
    let resource = &write.resource;
    let mut patched = (*old).clone();
    // The patch has the version of the URL.
    resource.to_view(&mut patched);
    patched["apiVersion"] = resource.api_version().into();
    let patch_warnings = apply_to(write, media, &mut patched)?;
    let input = ParsedBody {
        value: patched,
        duplicates: write.input.duplicates.clone(),
    };
    let (new, mut warnings) = validation::decode(resource, input, write.validation)
        .map_err(|failure| strict_decoding_error(write, failure))?;
    warnings.extend(patch_warnings);
    update::replace(staged, write, &old, new, warnings, context)
}

/// Creates the object, or merges the body into it.
///
/// # Errors
/// As create and patch.
pub fn apply(
    staged: &mut StagedTxn,
    write: &ObjectWrite,
    context: &mut WriteContext<'_>,
) -> Result<PlannedResult, StatusError> {
    if write.subresource.is_empty() && staged.read(&write.key()).is_none() {
        return create::run(staged, write, context);
    }
    run(staged, write, BodyMediaType::MergePatch, context)
}

/// Checks the media type before anything is read.
///
/// # Errors
/// 415 with the accepted types.
pub fn check_media(write: &ObjectWrite, media: BodyMediaType) -> Result<(), StatusError> {
    let accepted = match media {
        BodyMediaType::JsonPatch | BodyMediaType::MergePatch | BodyMediaType::Apply => true,
        BodyMediaType::StrategicMerge => write.resource.strategic_merge,
        BodyMediaType::ThreeWayMerge => write.subresource.is_empty(),
        BodyMediaType::Json | BodyMediaType::Yaml | BodyMediaType::Protobuf => false,
    };
    if accepted {
        Ok(())
    } else {
        Err(StatusError::unsupported_media(write.resource.patch_types()))
    }
}

/// Strict decoding of a patched object fails with 422, not 400.
fn strict_decoding_error(write: &ObjectWrite, failure: StatusError) -> StatusError {
    let Some(problems) = failure.strict_decoding_problems() else {
        return failure;
    };
    let group = &write.resource.group;
    let kind = &write.resource.kind;
    StatusError::invalid(
        group,
        kind,
        &write.name,
        vec![StatusCause::invalid_because("patch", problems)],
    )
}

//! Fuzzes JSON patch, merge patch and strategic merge patch.

use std::sync::Arc;

use bytes::Bytes;
use serde_json::Value;
use stoa_objects::body::{self, BodyMediaType, ParsedBody, RawBody};
use stoa_objects::object::{DEPTH_MAX, depth};
use stoa_objects::params::FieldValidation;
use stoa_registry::verbs::patch_formats::apply_to;
use stoa_registry::write::{ObjectWrite, WriteAction};

use super::decode::resource;
use super::split_input;

/// Input: an object, `\xff`, a patch. The first two bytes select the kind and the patch type.
pub(super) fn feed(data: &[u8]) {
    let [choice, language, rest @ ..] = data else {
        return;
    };
    let Some([object, patch]) = split_input(rest) else {
        return;
    };
    let (Some(mut object), Some(patch)) = (json(object), json(patch)) else {
        return;
    };
    let media = [
        BodyMediaType::JsonPatch,
        BodyMediaType::MergePatch,
        BodyMediaType::StrategicMerge,
    ];
    let media = media[usize::from(*language) % media.len()];
    let size = object.to_string().len() + patch.to_string().len();
    let write = ObjectWrite {
        action: WriteAction::Patch(media),
        resource: Arc::clone(resource(*choice)),
        namespace: None,
        name: "x".to_owned(),
        subresource: String::new(),
        input: ParsedBody::from_value(patch),
        validation: FieldValidation::Ignore,
    };
    if apply_to(&write, media, &mut object).is_ok() {
        // A JSON patch may copy up to three megabytes. No other patch type amplifies its input.
        let size_max = size + (4 << 20);
        assert!(
            object.to_string().len() <= size_max,
            "a patch grew without bound"
        );
        assert!(
            depth(&object) <= 2 * DEPTH_MAX,
            "a patch nests without bound"
        );
    }
}

fn json(text: &[u8]) -> Option<Value> {
    let body = RawBody {
        bytes: Bytes::copy_from_slice(text),
        media: BodyMediaType::Json,
    };
    body::parse(&body).ok().map(|input| input.value)
}

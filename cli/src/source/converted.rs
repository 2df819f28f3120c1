//! Replaces the Marathon, Chronos and Metronome documents of a file with their manifests.

use stoa_manifests::decode::{self, DecodedManifests, ManifestDocument, ManifestProblem};

/// Decodes a file that may also have such documents. Their problems keep the file's lines and
/// fields. `is_fatal` decides which problems keep a document from being used.
pub(super) fn decode(text: &[u8], is_fatal: impl Fn(&ManifestProblem) -> bool) -> DecodedManifests {
    let mut decoded = decode::decode(text);
    // They are not valid manifests, so a file without problems has none.
    if decoded.problems.is_empty() {
        return decoded;
    }
    for source in decode::untyped_documents(text) {
        let Some(converted) = stoa_marathon::convert(&source.object) else {
            if source.object["services"].is_object() {
                explain_compose_file(&mut decoded.problems, source.index);
            }
            continue;
        };
        let problems = converted.problems.into_iter().map(|one| ManifestProblem {
            document: source.index,
            line: source.line_of(&one.path),
            path: one.path,
            message: one.message,
            warning: one.warning,
            is_unknown_field: one.is_unknown_field,
        });
        let problems: Vec<_> = problems.collect();
        if !problems.iter().any(&is_fatal) {
            let manifests = converted.manifests.into_iter();
            decoded
                .documents
                .extend(manifests.map(|object| ManifestDocument {
                    index: source.index,
                    line: source.line,
                    object,
                    ..ManifestDocument::default()
                }));
        }
        decoded
            .problems
            .retain(|one| one.document != source.index || one.warning);
        decoded.problems.extend(problems);
    }
    decoded.documents.sort_by_key(|document| document.index);
    decoded
}

/// Replaces the missing fields that are reported for a Compose file with one message.
fn explain_compose_file(problems: &mut Vec<ManifestProblem>, document: usize) {
    let mut own: Vec<_> = problems
        .extract_if(.., |it| it.document == document)
        .collect();
    problems.extend(own.pop().map(|last| ManifestProblem {
        path: String::new(),
        message:
            "this is a Compose file, not a manifest; convert it with `kompose convert`".to_owned(),
        ..last
    }));
}

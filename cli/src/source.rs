//! Loads manifests from files, directories, standard input and URLs, and reports every problem with
//! its location.

mod converted;

mod web;

use std::collections::BTreeMap;
use std::fs;
use std::io::Read;
use std::path::{Path, PathBuf};

use clap::{Args, ValueEnum};
use serde_json::Value;
use stoa_manifests::bundle::OPERATIONS_MAX;
use stoa_manifests::decode::{self, ManifestDocument, ManifestProblem};

use crate::exit::{CliError, CliResult};
use crate::header::{ObjectHeader, ObjectIdentity};
use crate::output;

/// Flags that select manifests.
#[derive(Args, Clone, Debug, Default)]
pub(crate) struct ManifestFlags {
    /// Manifest file, directory of *.yaml, *.yml and *.json files, URL, or - for standard input;
    /// may be repeated. Files of Marathon and Chronos are converted
    #[arg(short, long = "filename", value_name = "FILE|DIR|URL|-")]
    pub(crate) files: Vec<PathBuf>,
    /// Read directories recursively
    #[arg(short = 'R', long)]
    pub(crate) recursive: bool,
}

/// How to handle fields that are not in the schema.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
pub(crate) enum FieldValidationArg {
    /// Reject the object.
    #[default]
    #[value(alias = "true")]
    Strict,
    /// Drop them with a warning.
    Warn,
    /// Drop them silently.
    #[value(alias = "false")]
    Ignore,
}

impl FieldValidationArg {
    /// Returns the value of the `fieldValidation` parameter.
    pub(crate) const fn as_str(self) -> &'static str {
        match self {
            Self::Strict => "Strict",
            Self::Warn => "Warn",
            Self::Ignore => "Ignore",
        }
    }
}

/// An object from a manifest, with its location.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct ManifestObject {
    /// The object.
    pub(crate) object: Value,
    /// `FILE: document 2 (line 7)`.
    pub(crate) location: String,
}

/// The result of loading manifests.
#[derive(Clone, Debug, Default)]
pub(crate) struct LoadedManifests {
    /// The valid objects, in input order.
    pub(crate) objects: Vec<ManifestObject>,
    /// Errors of the invalid documents.
    pub(crate) problems: Vec<String>,
    /// Warnings about the valid ones.
    pub(crate) warnings: Vec<String>,
}

impl ManifestFlags {
    /// Loads all manifests. An unreadable file is an error, while invalid documents are reported in
    /// [`LoadedManifests`].
    pub(crate) fn load(&self, validation: FieldValidationArg) -> CliResult<LoadedManifests> {
        Ok(LoadedManifests::new(self.read_sources()?, validation))
    }

    /// Like [`Self::load`], but refuses more objects than one transaction can write.
    pub(crate) fn load_for_transaction(
        &self,
        validation: FieldValidationArg,
    ) -> CliResult<LoadedManifests> {
        let sources = self.read_sources()?;
        // Counting documents is much cheaper than parsing them, but it misses the items of lists.
        let documents = sources
            .iter()
            .map(|(_, text)| decode::count_documents(text));
        check_fits_transaction(documents.sum())?;
        let loaded = LoadedManifests::new(sources, validation);
        check_fits_transaction(loaded.objects.len())?;
        Ok(loaded)
    }

    /// Loads all manifests, and fails if one is invalid.
    pub(crate) fn load_valid(
        &self,
        validation: FieldValidationArg,
    ) -> CliResult<Vec<ManifestObject>> {
        let loaded = self.load(validation)?;
        match loaded.report_problems() {
            None => Ok(loaded.objects),
            Some(count) => Err(CliError::new(format!(
                "{count} in the manifests; nothing was applied"
            ))
            .hint("fix them, or use kubectl, which goes on with the valid documents")),
        }
    }

    fn read_sources(&self) -> CliResult<Vec<(String, Vec<u8>)>> {
        if self.files.is_empty() {
            return Err(
                CliError::usage("no manifest specified").hint("pass -f FILE, -f DIR or -f -")
            );
        }
        let mut texts = Vec::new();
        for file in self.files.iter().flat_map(|file| split_file_list(file)) {
            if let Some(address) = web::as_url(&file) {
                texts.push((address.to_owned(), web::download(address)?));
                continue;
            }
            if file.as_os_str() == "-" {
                let mut text = Vec::new();
                std::io::stdin().lock().read_to_end(&mut text)?;
                texts.push(("standard input".to_owned(), text));
                continue;
            }
            for path in expand(&file, self.recursive)? {
                let text = fs::read(&path).map_err(|e| unreadable(&path).with_cause(e))?;
                texts.push((path.display().to_string(), text));
            }
        }
        Ok(texts)
    }
}

fn check_fits_transaction(objects: usize) -> CliResult {
    if objects <= OPERATIONS_MAX {
        return Ok(());
    }
    Err(CliError::new(format!(
        "nothing was applied: a transaction may have at most {OPERATIONS_MAX} objects, but the manifests have {objects}"
    ))
    .hint("split them, or omit --atomic to apply them in steps"))
}

/// Splits one flag value into files. Like kubectl, accepts a comma-separated list.
fn split_file_list(file: &Path) -> Vec<PathBuf> {
    let several = file
        .to_str()
        .filter(|text| text.contains(',') && !file.exists());
    match several {
        Some(several) if web::as_url(file).is_none() => {
            let names = several.split(',').filter(|name| !name.is_empty());
            names.map(PathBuf::from).collect()
        }
        Some(_) | None => vec![file.to_path_buf()],
    }
}

fn is_manifest(path: &Path) -> bool {
    let extension = path.extension().unwrap_or_default();
    // Extensions may be upper case on Windows.
    ["yaml", "yml", "json"]
        .iter()
        .any(|known| extension.eq_ignore_ascii_case(known))
}

/// Expands a path to its manifest files, sorted by name.
fn expand(path: &Path, recursive: bool) -> CliResult<Vec<PathBuf>> {
    if !path.is_dir() {
        return Ok(vec![path.to_path_buf()]);
    }
    let entries = fs::read_dir(path).map_err(|e| unreadable(path).with_cause(e))?;
    let mut paths: Vec<PathBuf> = entries.flatten().map(|entry| entry.path()).collect();
    paths.sort();
    let mut found = Vec::new();
    for inner in paths {
        if inner.is_dir() {
            if recursive {
                found.extend(expand(&inner, true)?);
            }
        } else if is_manifest(&inner) {
            found.push(inner);
        }
    }
    if found.is_empty() && !recursive {
        return Err(CliError::new(format!(
            "{} contains no *.yaml, *.yml or *.json files",
            path.display()
        ))
        .hint("pass -R to include subdirectories"));
    }
    Ok(found)
}

fn unreadable(path: &Path) -> CliError {
    CliError::new(format!("{} cannot be read", path.display()))
}

/// Fails if there is nothing to write.
pub(crate) fn require_objects(objects: &[ManifestObject]) -> CliResult {
    match objects {
        [] => Err(CliError::new("the manifests contain no objects")),
        [_, ..] => Ok(()),
    }
}

impl LoadedManifests {
    fn new(sources: Vec<(String, Vec<u8>)>, validation: FieldValidationArg) -> Self {
        let mut loaded = Self::default();
        for (name, text) in sources {
            loaded.add_source(&name, &text, validation);
        }
        loaded.reject_duplicates();
        loaded
    }

    /// Prints the warnings and errors. Returns the number of errors in words, if there are any.
    pub(crate) fn report_problems(&self) -> Option<String> {
        output::warn(&self.warnings);
        for problem in &self.problems {
            output::note(problem);
        }
        (!self.problems.is_empty())
            .then(|| stoa_why::explain::count(self.problems.len(), "problem"))
    }

    fn add_source(&mut self, name: &str, text: &[u8], validation: FieldValidationArg) {
        let decoded = converted::decode(text, |problem| is_fatal(problem, validation));
        let mut problems = decoded.problems;
        for document in decoded.documents {
            let found = decode::check(&document);
            if !found.iter().any(|problem| is_fatal(problem, validation)) {
                self.objects.push(manifest_object(name, document));
            }
            problems.extend(found);
        }
        problems.sort_by_key(|problem| (problem.document, problem.line));
        for problem in &problems {
            let text = describe(name, problem);
            match (is_fatal(problem, validation), validation) {
                (true, _) => self.problems.push(text),
                (false, FieldValidationArg::Ignore) if problem.is_unknown_field => {}
                (false, _) => self.warnings.push(text),
            }
        }
    }

    /// Rejects objects that are defined twice, even in different files.
    fn reject_duplicates(&mut self) {
        let mut first: BTreeMap<[String; 4], String> = BTreeMap::new();
        let mut problems = Vec::new();
        self.objects.retain(|given| {
            let Some(before) = first.insert(identity(&given.object), given.location.clone()) else {
                return true;
            };
            let name = ObjectIdentity::of(&given.object).name;
            if name.is_empty() {
                return true;
            }
            let kind = ObjectHeader::of(&given.object).kind;
            let location = &given.location;
            problems.push(format!(
                "{location}: {kind} {name} is already defined in {before}"
            ));
            false
        });
        self.problems.append(&mut problems);
    }
}

/// Returns true if this problem prevents the document from being applied.
fn is_fatal(problem: &ManifestProblem, validation: FieldValidationArg) -> bool {
    !problem.warning && (validation == FieldValidationArg::Strict || !problem.is_unknown_field)
}

fn identity(object: &Value) -> [String; 4] {
    let ObjectHeader {
        api_version,
        kind,
        metadata,
    } = ObjectHeader::of(object);
    [
        api_version,
        kind,
        metadata.namespace.unwrap_or_default(),
        metadata.name,
    ]
    .map(str::to_owned)
}

fn manifest_object(name: &str, document: ManifestDocument) -> ManifestObject {
    let location = format!(
        "{name}: document {} (line {})",
        document.index, document.line
    );
    ManifestObject {
        object: document.object,
        location,
    }
}

/// Formats a problem as `FILE: document 2, line 7: spec.resources.cpus: message`.
fn describe(name: &str, problem: &ManifestProblem) -> String {
    let ManifestProblem {
        document,
        line,
        path,
        message,
        ..
    } = problem;
    let path = if path.is_empty() {
        String::new()
    } else {
        format!("{path}: ")
    };
    format!("{name}: document {document}, line {line}: {path}{message}")
}

#[cfg(test)]
mod tests {
    use super::*;

    const TASK: &str = "apiVersion: stoa.dev/v1\nkind: Task\nmetadata: {name: NAME}\n\
        spec: {framework: f, command: [\"true\"], resources: {cpus: \"1\"}}\n";

    fn load(
        files: &[(&str, String)],
        recursive: bool,
        validation: FieldValidationArg,
    ) -> LoadedManifests {
        let dir = tempfile::tempdir().unwrap();
        for (name, text) in files {
            let path = dir.path().join(name);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, text).unwrap();
        }
        let files = ManifestFlags {
            files: vec![dir.path().to_path_buf()],
            recursive,
        };
        files.load(validation).unwrap()
    }

    fn names(loaded: &LoadedManifests) -> Vec<&str> {
        loaded
            .objects
            .iter()
            .map(|g| g.object["metadata"]["name"].as_str().unwrap())
            .collect()
    }

    #[test]
    fn a_quoted_value_does_not_make_an_error_an_unknown_field() {
        let text = task("a").replace("framework: f", "framework: f, restartPolicy: unknown field");
        let loaded = load(&[("a.yaml", text)], false, FieldValidationArg::Ignore);
        assert!(loaded.objects.is_empty());
        assert!(loaded.problems[0].contains("spec.restartPolicy"));
    }

    fn task(name: &str) -> String {
        TASK.replace("NAME", name)
    }

    #[test]
    fn directories_are_read_in_order_and_optionally_recursively() {
        let shallow = [
            ("b.yaml", task("b")),
            ("a.yml", task("a")),
            ("c.txt", "x".into()),
            ("d/e.json", "x".into()),
        ];
        assert_eq!(
            names(&load(&shallow, false, FieldValidationArg::Strict)),
            ["a", "b"]
        );
        let deep = [("b.yaml", task("b")), ("d/e.yaml", task("e"))];
        assert_eq!(
            names(&load(&deep, true, FieldValidationArg::Strict)),
            ["b", "e"]
        );
    }

    #[test]
    fn one_flag_may_name_several_files() {
        let dir = tempfile::tempdir().unwrap();
        let path = |name: &str| dir.path().join(name).display().to_string();
        for name in ["a.yaml", "b.YAML", "c,d.yaml"] {
            let task = task(&name[..1]);
            fs::write(path(name), task).unwrap();
        }
        for (flag, expected) in [
            (
                format!("{},{}", path("a.yaml"), path("b.YAML")),
                vec!["a", "b"],
            ),
            (path("c,d.yaml"), vec!["c"]),
            (path(""), vec!["a", "b", "c"]),
        ] {
            let files = ManifestFlags {
                files: vec![flag.into()],
                recursive: false,
            };
            assert_eq!(
                names(&files.load(FieldValidationArg::Strict).unwrap()),
                expected
            );
        }
    }

    #[test]
    fn too_many_documents_for_a_transaction_are_refused_unparsed() {
        let file = tempfile::NamedTempFile::new().unwrap();
        fs::write(&file, "---\n[\n".repeat(OPERATIONS_MAX + 1)).unwrap();
        let files = ManifestFlags {
            files: vec![file.path().to_owned()],
            recursive: false,
        };
        let refused = files.load_for_transaction(FieldValidationArg::Strict);
        assert!(
            refused
                .unwrap_err()
                .text()
                .contains("the manifests have 10001")
        );
    }

    #[test]
    fn duplicates_across_files_are_rejected() {
        let files = [("a.yaml", task("x")), ("b.yaml", task("x"))];
        let loaded = load(&files, false, FieldValidationArg::Strict);
        assert_eq!(names(&loaded), ["x"]);
        assert!(
            loaded.problems[0].contains("b.yaml: document 1"),
            "{:?}",
            loaded.problems
        );
        assert!(
            loaded.problems[0].contains("a.yaml"),
            "{:?}",
            loaded.problems
        );
    }

    #[test]
    fn unknown_fields_follow_the_validation_mode() {
        let text = task("x").replace("spec: {", "spec: {colour: red, ");
        let table = [
            (FieldValidationArg::Strict, 1, 0),
            (FieldValidationArg::Warn, 0, 1),
            (FieldValidationArg::Ignore, 0, 0),
        ];
        for (validation, problems, warnings) in table {
            let loaded = load(&[("a.yaml", text.clone())], false, validation);
            let counts = (loaded.problems.len(), loaded.warnings.len());
            assert_eq!(counts, (problems, warnings), "{validation:?}: {loaded:?}");
            assert_eq!(loaded.objects.len(), 1 - problems);
        }
    }
}

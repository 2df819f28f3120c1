//! `--exclude`: the objects and other parts that a user does without. All else that is left out is a failure.

use std::collections::BTreeMap;

use stoa_apiserver::backup::export::{ExportedObject, RESULTS};

use crate::exit::{CliError, CliResult};
use crate::header::ObjectIdentity;
use crate::kinds::{DiscoveredKind, Kinds};

/// The kind of the loaded images.
pub(super) const IMAGES: &str = "images";

/// The kind of the Uploads.
pub(super) const UPLOADS: &str = "uploads";

/// The kind of what an export or an import of a claim leaves out, such as device nodes.
pub(super) const SPECIAL_FILES: &str = "special-files";

#[derive(Debug, clap::Args)]
pub(in crate::command) struct ExcludeFlags {
    /// Do without these objects, e.g. cronjobs,ingress/web; or without images, uploads, results or
    /// special-files
    #[arg(long, value_delimiter = ',', value_name = "KIND[/NAME]")]
    exclude: Vec<String>,
}

#[derive(Debug, Default)]
pub(in crate::command) struct Exclusions<'a>(Vec<Exclusion<'a>>);

#[derive(Debug)]
struct Exclusion<'a> {
    word: &'a str,
    /// As the user wrote it. The cluster may lack the kind.
    kind: &'a str,
    resolved: Option<&'a DiscoveredKind>,
    name: Option<&'a str>,
}

impl ExcludeFlags {
    pub(in crate::command) fn resolve<'a>(&'a self, kinds: &'a Kinds) -> Exclusions<'a> {
        let resolve = |word: &'a String| {
            let (kind, name) = split(word);
            Exclusion {
                word,
                kind,
                resolved: kinds.resolve(kind).ok(),
                name,
            }
        };
        Exclusions(self.exclude.iter().map(resolve).collect())
    }
}

impl Exclusions<'_> {
    /// `part` is `PLURAL/NAME`, or `PLURAL` for all objects of a kind.
    pub(super) fn covers(&self, part: &str) -> bool {
        self.0.iter().any(|exclusion| exclusion.covers(part))
    }

    pub(super) fn covers_object(&self, saved: &ExportedObject) -> bool {
        let mut all = self.0.iter();
        all.any(|exclusion| exclusion.covers_object(saved))
    }

    /// Fails for a word that may be a typo: one that matches nothing, unless it is a whole kind that exists.
    pub(in crate::command) fn check<'a>(
        &self,
        objects: impl IntoIterator<Item = &'a ExportedObject>,
        missing: &BTreeMap<String, String>,
    ) -> CliResult {
        let objects = Vec::from_iter(objects);
        for exclusion in &self.0 {
            let is_known = [IMAGES, UPLOADS, RESULTS, SPECIAL_FILES].contains(&exclusion.kind)
                || exclusion.resolved.is_some() && exclusion.name.is_none()
                || objects.iter().any(|saved| exclusion.covers_object(saved))
                || missing.keys().any(|part| exclusion.covers(part));
            if !is_known {
                let problem = format!("--exclude: there is no {:?}", exclusion.word);
                return Err(CliError::usage(problem).hint("write KIND or KIND/NAME"));
            }
        }
        Ok(())
    }

    /// Removes what is excluded.
    pub(in crate::command) fn remove(
        &self,
        objects: &mut Vec<ExportedObject>,
        missing: &mut BTreeMap<String, String>,
    ) {
        objects.retain(|saved| !self.covers_object(saved));
        missing.retain(|part, _| !self.covers(part));
    }

    /// Returns the words, for the record of a backup.
    pub(super) fn words(&self) -> Vec<String> {
        Vec::from_iter(self.0.iter().map(|exclusion| exclusion.word.to_owned()))
    }
}

impl Exclusion<'_> {
    fn covers(&self, part: &str) -> bool {
        let (plural, name) = split(part);
        let is_kind = self.kind == plural || self.resolved.is_some_and(|it| it.plural == plural);
        is_kind && (self.name.is_none() || self.name == name)
    }

    fn covers_object(&self, saved: &ExportedObject) -> bool {
        let is_kind = self.kind == saved.plural
            || self.resolved.is_some_and(|it| it.id() == saved.resource());
        let own = ObjectIdentity::of(&saved.object).name;
        is_kind && self.name.is_none_or(|name| name == own)
    }
}

/// Returns the kind and the name.
pub(super) fn split(part: &str) -> (&str, Option<&str>) {
    match part.split_once('/') {
        Some((kind, name)) => (kind, Some(name)),
        None => (part, None),
    }
}

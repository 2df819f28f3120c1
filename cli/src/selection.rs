//! The one way in which commands select objects: by name, by label, a whole kind, or manifests.
//!
//! Empty and contradictory arguments are refused before the first request, so that none is dropped.

mod overlap;

use serde_json::Value;
use stoa_manifests::kinds::GROUP;
use stoa_objects::selector::label;

pub(crate) use self::overlap::{WriteOrder, overlapped, read_all, run_all, write_all};
use crate::cluster::{ACCEPT_METADATA, ClusterConnection, with_query};
use crate::connect::ConnectionFlags;
use crate::exit::{CliError, CliExitCode, CliResult, PartialFailure};
use crate::header::ObjectIdentity;
use crate::kinds::{DiscoveredKind, Kinds};
use crate::name::TargetName;
use crate::output;
use crate::source::{FieldValidationArg, ManifestFlags, ManifestObject};
use crate::target::{TargetObject, split_kind_and_name};

/// The arguments that select objects. A command sets those that it has.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct SelectionArgs<'a> {
    /// `KIND[,KIND...] [NAME...]` or `KIND/NAME...`.
    pub(crate) words: &'a [String],
    /// `-f` and `-R`.
    pub(crate) manifests: Option<&'a ManifestFlags>,
    /// `-l`.
    pub(crate) labels: Option<&'a str>,
    /// `--field-selector`.
    pub(crate) fields: Option<&'a str>,
    /// `--all`.
    pub(crate) all: bool,
    /// A kind alone means all its objects, without `--all`.
    pub(crate) kind_means_all: bool,
    /// The command changes nothing, so an empty selector or namespace is the same as none.
    pub(crate) is_read_only: bool,
}

/// What the arguments have selected.
#[derive(Debug)]
pub(crate) struct Selected<T> {
    pub(crate) cluster: ClusterConnection,
    pub(crate) targets: Vec<T>,
    /// Manifests of unknown kinds and lists that failed. As in kubectl, they do not stop the rest.
    pub(crate) failure: PartialFailure,
}

/// One object, or all objects of a kind that match the selectors.
#[derive(Clone, Debug)]
pub(crate) struct ResourceArg {
    pub(crate) kind: DiscoveredKind,
    pub(crate) namespace: String,
    pub(crate) name: Option<TargetName>,
}

/// Arguments that agree with each other. Their kinds have not been looked up yet.
#[derive(Debug)]
enum SelectionForm<'a> {
    /// `KIND[,KIND...]`.
    Collections(&'a str),
    /// `KIND[,KIND...] NAME...`.
    Names(&'a str, Vec<TargetName>),
    /// `KIND/NAME...`.
    Pairs(Vec<(&'a str, TargetName)>),
    Manifests(Vec<ManifestObject>),
}

impl<'a> SelectionArgs<'a> {
    /// Returns the arguments of a write that takes only names.
    pub(crate) fn of(words: &'a [String]) -> Self {
        Self {
            words,
            ..Self::default()
        }
    }

    /// Returns each selected object. A named one may not exist.
    pub(crate) async fn objects(
        self,
        connect: &ConnectionFlags,
    ) -> CliResult<Selected<TargetObject>> {
        let Selected {
            cluster,
            targets,
            mut failure,
        } = self.resources(connect).await?;
        let mut objects = Vec::new();
        for target in targets {
            let names = failure.check(self.names(&cluster, &target).await);
            objects.extend(names.into_iter().flatten().map(|name| TargetObject {
                kind: target.kind.clone(),
                namespace: target.namespace.clone(),
                name,
            }));
        }
        Ok(Selected {
            cluster,
            targets: objects,
            failure,
        })
    }

    /// Returns the selected objects and collections, for a command that lists the latter itself.
    pub(crate) async fn resources(
        self,
        connect: &ConnectionFlags,
    ) -> CliResult<Selected<ResourceArg>> {
        let form = self.check()?;
        let cluster = if self.is_read_only {
            connect.cluster_for_reading().await?
        } else {
            connect.cluster().await?
        };
        let kinds = Kinds::discover(&cluster).await?;
        let mut failure = PartialFailure::default();
        let mut targets = Vec::new();
        let mut add = |kind: &DiscoveredKind, namespace: &str, name| {
            targets.push(ResourceArg {
                kind: kind.clone(),
                namespace: namespace.to_owned(),
                name,
            });
        };
        match form {
            SelectionForm::Collections(word) => {
                for kind in kinds.resolve_all(word)? {
                    add(kind, &cluster.namespace, None);
                }
            }
            SelectionForm::Names(word, names) => {
                for kind in kinds.resolve_all(word)? {
                    for name in &names {
                        add(kind, &cluster.namespace, Some(name.clone()));
                    }
                }
            }
            SelectionForm::Pairs(pairs) => {
                for (word, name) in pairs {
                    add(kinds.resolve(word)?, &cluster.namespace, Some(name));
                }
            }
            SelectionForm::Manifests(manifests) => {
                for given in &manifests {
                    if let Some(one) =
                        failure.check(TargetObject::from_manifest(&cluster, &kinds, given))
                    {
                        add(&one.kind, &one.namespace, Some(one.name));
                    }
                }
            }
        }
        Ok(Selected {
            cluster,
            targets,
            failure,
        })
    }

    /// Adds the selectors to the path of a collection.
    pub(crate) fn with_selectors(self, path: &str) -> String {
        let labels = self.labels.map(|text| ("labelSelector", text));
        let fields = self.fields.map(|text| ("fieldSelector", text));
        with_query(path, &Vec::from_iter(labels.into_iter().chain(fields)))
    }

    async fn names(
        self,
        cluster: &ClusterConnection,
        target: &ResourceArg,
    ) -> CliResult<Vec<TargetName>> {
        if let Some(name) = &target.name {
            return Ok(vec![name.clone()]);
        }
        let path = self.with_selectors(&target.kind.collection_path(Some(&target.namespace)));
        let mut pages = cluster.pages(&path, ACCEPT_METADATA);
        let mut names = Vec::new();
        while let Some(page) = pages.next().await.map_err(|e| cluster.to_cli_error(e))? {
            for item in page.decode::<Value>() {
                names.push(TargetName::new(ObjectIdentity::of(&item).name)?);
            }
        }
        Ok(names)
    }

    fn check(self) -> CliResult<SelectionForm<'a>> {
        let labels = self.selector("-l", self.labels)?;
        let fields = self.selector("--field-selector", self.fields)?;
        if self.all && labels.is_some() {
            return Err(contradiction("--all", "-l"));
        }
        if let Some(manifests) = self.manifests.filter(|it| !it.files.is_empty()) {
            return match (self.words.first(), fields) {
                (Some(word), _) => Err(contradiction("-f", &format!("the argument {word:?}"))),
                (None, Some(_)) => Err(contradiction("-f", "--field-selector")),
                (None, None) => matching_manifests(manifests, labels).map(SelectionForm::Manifests),
            };
        }
        let flags = [
            ("--all", self.all),
            ("-l", labels.is_some()),
            ("--field-selector", fields.is_some()),
        ];
        let flag = flags.into_iter().find(|(_, is_set)| *is_set);
        match (self.parse_words()?, flag) {
            (SelectionForm::Collections(kind), None) if !self.kind_means_all => {
                Err(CliError::usage("no name specified").hint(format!("use {kind} NAME")))
            }
            (SelectionForm::Names(..) | SelectionForm::Pairs(_), Some((flag, _))) => {
                Err(contradiction("names", flag))
            }
            (form, _) => Ok(form),
        }
    }

    fn selector(self, flag: &str, text: Option<&'a str>) -> CliResult<Option<&'a str>> {
        if !self.is_read_only {
            refuse_empty_selector(flag, text)?;
        }
        Ok(text.filter(|text| !text.trim().is_empty()))
    }

    fn parse_words(self) -> CliResult<SelectionForm<'a>> {
        let no_kind = || {
            CliError::usage("no kind specified")
                .hint("use e.g. `tasks`, `task NAME` or `task/NAME`")
        };
        let (first, names) = self.words.split_first().ok_or_else(no_kind)?;
        if first.contains('/') {
            let pairs = self.words.iter().map(|word| split_kind_and_name(word));
            return pairs.collect::<CliResult<_>>().map(SelectionForm::Pairs);
        }
        // In `pods, services`, the second kind would be taken for a name.
        let has_gap = !self.is_read_only && first.split(',').any(str::is_empty);
        if has_gap || first.split(',').all(str::is_empty) {
            return Err(CliError::usage(format!("{first:?} has an empty kind"))
                .hint("use KIND or KIND,KIND"));
        }
        if let Some(word) = names.iter().find(|name| name.contains('/')) {
            let text = format!("cannot mix the forms KIND NAME ({first}) and KIND/NAME ({word})");
            return Err(
                CliError::usage(text).hint("use KIND NAME NAME..., or KIND/NAME KIND/NAME...")
            );
        }
        if names.is_empty() {
            return Ok(SelectionForm::Collections(first));
        }
        let names = names.iter().map(|name| TargetName::new(name));
        Ok(SelectionForm::Names(
            first,
            names.collect::<CliResult<_>>()?,
        ))
    }
}

impl Selected<TargetObject> {
    /// Runs `action` on each object. As in kubectl, one failure does not stop the others, and an
    /// empty selection is no error.
    pub(crate) async fn for_each(
        mut self,
        action: impl AsyncFn(&ClusterConnection, &TargetObject) -> CliResult,
    ) -> CliResult {
        if self.targets.is_empty() && self.failure.result().is_ok() {
            report_no_match();
        }
        let actions = self.targets.iter();
        let actions = actions.map(|one| (write_order(one), action(&self.cluster, one)));
        write_all(actions, &mut self.failure).await;
        self.failure.result()
    }

    /// Fails if nothing was selected.
    pub(crate) fn require_any(&self) -> CliResult {
        if !self.targets.is_empty() {
            return Ok(());
        }
        self.failure.result()?;
        Err(CliError::new("no object matches").with_code(CliExitCode::NotFound))
    }
}

/// Returns the order of a write to an object.
pub(crate) fn write_order(target: &TargetObject) -> WriteOrder<'_> {
    WriteOrder::of(&target.kind, written_object(target))
}

/// Returns what two writes have in common if they must not overlap.
fn written_object(target: &TargetObject) -> String {
    // A Pod's Task has its name, and takes its labels from it.
    match target.kind.id() {
        ("", "pods") | (GROUP, "tasks") => format!("{}/{}", target.namespace, target.name),
        _ => target.path(),
    }
}

/// Returns the order of a write of this manifest.
pub(crate) fn manifest_order<'a>(
    cluster: &ClusterConnection,
    kinds: &'a Kinds,
    given: &ManifestObject,
) -> WriteOrder<'a> {
    let Some(kind) = kinds.for_object(&given.object) else {
        return WriteOrder::ALONE;
    };
    // Without a name of its own, it is no other manifest's object.
    let target = TargetObject::from_manifest(cluster, kinds, given);
    let object = target.map_or_else(|_| given.location.clone(), |it| written_object(&it));
    WriteOrder::of(kind, object)
}

/// Reports that a command succeeds without any object, so that a mistyped label is noticed.
pub(crate) fn report_no_match() {
    output::note("No resources found");
}

/// An empty selector matches every object, and usually comes from an unset variable.
pub(crate) fn refuse_empty_selector(flag: &str, text: Option<&str>) -> CliResult {
    if text.is_some_and(|text| text.trim().is_empty()) {
        let text = format!("{flag} is empty; is a variable unset?");
        return Err(CliError::usage(text).hint(format!("use a selector, or leave out {flag}")));
    }
    Ok(())
}

fn contradiction(one: &str, other: &str) -> CliError {
    CliError::usage(format!("{one} and {other} cannot be combined")).hint("use only one of them")
}

/// Loads the manifests whose own labels match.
fn matching_manifests(
    flags: &ManifestFlags,
    selector: Option<&str>,
) -> CliResult<Vec<ManifestObject>> {
    let requirements = label::parse(selector.unwrap_or_default())
        .map_err(|e| CliError::usage("-l is not a valid selector").with_cause(e))?;
    let mut manifests = flags.load_valid(FieldValidationArg::Ignore)?;
    manifests.retain(|given| {
        let labels = given.object["metadata"]["labels"].as_object();
        requirements.iter().all(|it| it.matches(labels))
    });
    Ok(manifests)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the form of a line, or its error. Two spaces enclose an empty word.
    fn check(line: &str, flags: SelectionArgs<'_>) -> String {
        let words: Vec<_> = line.split(' ').map(str::to_owned).collect();
        let args = SelectionArgs {
            words: &words,
            ..flags
        };
        args.check()
            .map_or_else(|error| error.text(), |form| format!("{form:?}"))
    }

    #[test]
    fn empty_and_contradictory_arguments_are_refused() {
        let none = SelectionArgs::default();
        let all = SelectionArgs { all: true, ..none };
        let labels = |text| SelectionArgs {
            labels: Some(text),
            ..none
        };
        let file = ManifestFlags {
            files: vec!["app.yaml".into()],
            recursive: false,
        };
        let file = SelectionArgs {
            manifests: Some(&file),
            ..none
        };
        let both = SelectionArgs {
            all: true,
            ..labels("a")
        };
        let read = SelectionArgs {
            is_read_only: true,
            ..labels("")
        };
        for (line, flags, expected) in [
            ("tasks", all, "Collections"),
            ("tasks", labels("a"), "Collections"),
            ("task a", read, "Names"),
            ("tasks", read, "no name"),
            ("tasks", none, "no name"),
            ("pvc ", none, "cannot be empty"),
            ("pvc a  b", none, "cannot be empty"),
            ("pvc ..", none, "cannot be \"..\""),
            ("pvc/", none, "does not name an object"),
            ("task/a/status", none, "does not name an object"),
            ("task/a b", none, "does not name an object"),
            ("task a/b", none, "cannot mix"),
            ("", all, "empty kind"),
            ("pods, services", none, "empty kind"),
            ("tasks", labels(" "), "-l is empty"),
            ("task a", all, "names and --all"),
            ("task/a", labels("a"), "names and -l"),
            ("tasks", both, "--all and -l"),
            ("task/a", file, "-f and the argument"),
        ] {
            let found = check(line, flags);
            assert!(found.contains(expected), "{line:?}: {found}");
        }
    }

    #[tokio::test]
    async fn a_task_is_written_after_its_pod() {
        let kinds = Kinds::built_in();
        let targets = ["pods", "tasks"].map(|plural| TargetObject {
            kind: kinds.resolve(plural).unwrap().clone(),
            namespace: "a".to_owned(),
            name: TargetName::new("p").unwrap(),
        });
        let log = &std::cell::RefCell::new(String::new());
        let writes = targets.iter().map(|target| {
            let write = async move {
                log.borrow_mut().push_str(&target.kind.plural);
                tokio::task::yield_now().await;
                log.borrow_mut().push('.');
                Ok(())
            };
            (write_order(target), write)
        });
        write_all(writes, &mut PartialFailure::default()).await;
        assert_eq!(*log.borrow(), "pods.tasks.");
    }

    #[test]
    fn kubectl_style_targets_are_parsed() {
        let flags = SelectionArgs {
            kind_means_all: true,
            ..SelectionArgs::default()
        };
        let name = |text| TargetName::new(text).unwrap();
        for (line, expected) in [
            ("tasks", SelectionForm::Collections("tasks")),
            (
                "tk a b",
                SelectionForm::Names("tk", vec![name("a"), name("b")]),
            ),
            ("tk,ag x", SelectionForm::Names("tk,ag", vec![name("x")])),
            (
                "task/a agent/b",
                SelectionForm::Pairs(vec![("task", name("a")), ("agent", name("b"))]),
            ),
        ] {
            assert_eq!(check(line, flags), format!("{expected:?}"));
        }
    }
}

//! The files and the items of new work: those of its flags are sent, and others come from its parents.

use std::collections::BTreeSet;
use std::sync::Arc;

use k8s_openapi::api::batch::v1::Job;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use stoa_manifests::dependency::{After, WorkKind, WorkRef};
use stoa_manifests::kinds::Task;
use stoa_manifests::kinds::submission::Submission;
use stoa_manifests::kinds::upload::{Upload, UploadContent};

use super::array_flags::ArrayPlan;
use super::item_list::NewItems;
use super::sent_files::SentFiles;
use super::{Args, colleague};
use crate::cluster::{CliRequest, ClusterConnection, decode, path_segment};
use crate::command::job_script::JobScript;
use crate::command::{upload, work};
use crate::connect::ConnectionFlags;
use crate::exit::{CliError, CliResult};
use crate::output;

/// No Upload has this name, so the server refuses the manifest of a dry run.
const NOT_SENT: &str = "not-sent";

const SHELLS: [&str; 6] = ["sh", "ash", "bash", "dash", "ksh", "zsh"];

/// Where the files or the items come from.
#[derive(Debug)]
pub(super) enum UploadSource<T> {
    New(T),
    Inherited(InheritedUpload),
}

/// An Upload that a parent names.
#[derive(Debug)]
pub(super) struct InheritedUpload {
    pub(super) name: String,
    pub(super) parent: WorkRef,
}

#[derive(Debug)]
pub(super) struct Inputs {
    files: Option<UploadSource<SentFiles>>,
    items: Option<UploadSource<Arc<NewItems>>>,
    /// Whether the items are new, and nothing shows that the command uses them.
    are_items_unused: bool,
}

impl InheritedUpload {
    /// Returns the Upload on which these agree, if there are any.
    pub(super) fn only_one(
        mut uploads: impl Iterator<Item = Self>,
        content: &str,
    ) -> CliResult<Option<Self>> {
        let Some(first) = uploads.next() else {
            return Ok(None);
        };
        match uploads.find(|other| other.name != first.name) {
            Some(other) => Err(CliError::usage(format!(
                "{} and {} have different {content}",
                first.parent, other.parent
            ))),
            None => Ok(Some(first)),
        }
    }
}

impl Inputs {
    /// Finds the files, and takes the array's items. Nothing is sent yet.
    pub(super) async fn choose(
        args: &Args,
        script: Option<&JobScript>,
        after: &After,
        array: Option<&mut ArrayPlan>,
        connect: &ConnectionFlags,
    ) -> CliResult<Self> {
        let dependencies = after.dependencies(WorkKind::Task).into_iter();
        let mut parents = BTreeSet::from_iter(dependencies.map(|dependency| dependency.parent));
        parents.extend(array.iter().flat_map(|plan| plan.request.parents.clone()));
        let items = array.and_then(|plan| plan.items.take());
        if items.is_some() && has_item_in_shell_code(&args.command) {
            let error = CliError::usage("a shell would run each item in place of {} as code");
            return Err(error.hint("write \"$STOA_ITEM\" there, within single quotes"));
        }
        let first_item = match &items {
            Some(UploadSource::New(items)) => Some(items.first()),
            Some(UploadSource::Inherited(_)) | None => None,
        };

        let mut files = choose_files(args, script, parents, connect).await?;
        let words = || args.command.iter().map(String::as_str);
        if let Some(UploadSource::New(files)) = &mut files {
            files.check_words(words().chain(first_item));
        }
        let mut texts = words().chain(script.map(|script| script.spec.text.as_str()));
        let are_items_unused = first_item.is_some()
            && !words().any(|word| word.contains("{}"))
            && !texts.any(|text| text.contains("STOA_ITEM"));
        Ok(Self {
            files,
            items,
            are_items_unused,
        })
    }

    pub(super) const fn has_files(&self) -> bool {
        self.files.is_some()
    }

    /// Sends what is new, unless this is a dry run, and names the Uploads in the task.
    pub(super) async fn add_to(
        self,
        task: &mut Value,
        args: &Args,
        connect: &ConnectionFlags,
    ) -> CliResult {
        let is_dry_run = args.dry_run.is_some();
        if let Some(files) = self.files {
            let name = match files {
                UploadSource::New(files) if is_dry_run => {
                    files.report_dry_run();
                    NOT_SENT.to_owned()
                }
                UploadSource::New(files) => files.send(&connect.cluster().await?).await?,
                UploadSource::Inherited(InheritedUpload { name, parent }) => {
                    output::note(&format!(
                        "it starts with the files that were sent for {parent}, not with that step's outputs; --send, -w or --sandbox changes that"
                    ));
                    name
                }
            };
            task["spec"]["submission"]["files"] = json!(name);
        }

        if let Some(items) = self.items {
            let name = match items {
                UploadSource::New(_) if is_dry_run => NOT_SENT.to_owned(),
                UploadSource::New(items) => {
                    let cluster = connect.cluster().await?;
                    let sent = upload::send::send(&cluster, UploadContent::Items, items).await;
                    sent.map_err(|error| error.at("--each"))?.name
                }
                UploadSource::Inherited(upload) => upload.name,
            };
            task["spec"]["submission"]["items"] = json!(name);
        }
        // `xargs` would append the item. That makes `rm -r tmp` delete the input.
        if self.are_items_unused {
            output::warn(&[
                "no argument has {}, so the command gets its item only as $STOA_ITEM".to_owned(),
            ]);
        }
        Ok(())
    }
}

/// Whether `{}` is in the argument of a shell's `-c`. An item such as `a>b` would then overwrite a file.
fn has_item_in_shell_code(command: &[String]) -> bool {
    let is_shell = |word: &String| SHELLS.contains(&word.rsplit('/').next().unwrap_or_default());
    let mut takes_code = false;
    for word in command.iter().skip_while(|word| !is_shell(word)).skip(1) {
        if word.starts_with('-') {
            takes_code |= !word.starts_with("--") && word.contains('c');
        } else if word != "pipefail" {
            return takes_code && word.contains("{}");
        }
    }
    false
}

/// A step has the files of its parents, unless it says itself where its files are.
async fn choose_files(
    args: &Args,
    script: Option<&JobScript>,
    parents: BTreeSet<WorkRef>,
    connect: &ConnectionFlags,
) -> CliResult<Option<UploadSource<SentFiles>>> {
    let shape = &args.shape;
    let lines = script.map(|script| &script.lines);
    let with_chdir = lines.filter(|lines| lines.text("chdir").is_some() && !shape.sandbox);
    if let Some(path) = &args.send {
        if let Some(lines) = with_chdir {
            let problem = "with --send, the script starts in its sandbox; remove the line, or add the flag --sandbox";
            return Err(lines.error("chdir", problem));
        }
        return Ok(Some(UploadSource::New(SentFiles::list(path)?)));
    }

    let has_own_files =
        shape.sandbox || shape.workdir.is_some() || shape.image.is_some() || with_chdir.is_some();
    if has_own_files || parents.is_empty() {
        return Ok(None);
    }
    let uploads = match files_of_parents(parents, connect).await {
        // A dry run needs no cluster for parents whose kinds are given.
        Err(_) if args.dry_run.is_some() => return Ok(None),
        uploads => uploads?,
    };
    let files = InheritedUpload::only_one(uploads.into_iter(), "sent files").map_err(|error| {
        error.hint("give this step its own with --send or -w, or none with --sandbox")
    })?;
    Ok(files.map(UploadSource::Inherited))
}

/// Leaves out the files of other users, which nobody else may use.
async fn files_of_parents(
    parents: BTreeSet<WorkRef>,
    connect: &ConnectionFlags,
) -> CliResult<Vec<InheritedUpload>> {
    let cluster = connect.cluster().await?;
    let namespace = path_segment(&cluster.namespace).to_string();
    let mut found = Vec::new();
    for parent in parents {
        let Some(name) = files_of(&cluster, &parent).await? else {
            continue;
        };
        if let Some(upload) = find::<Upload>(&cluster, Upload::path(&namespace, &name)).await?
            && upload.spec.user == colleague::user_name(&cluster).await?
        {
            found.push(InheritedUpload { name, parent });
        }
    }
    Ok(found)
}

async fn files_of(cluster: &ClusterConnection, work: &WorkRef) -> CliResult<Option<String>> {
    let path = work::object_path(cluster, work);
    Ok(match work.kind {
        WorkKind::Task => {
            let task = find::<Task>(cluster, path).await?;
            task.and_then(|task| task.spec.submission?.files)
        }
        WorkKind::Job => {
            let job = find::<Job>(cluster, path).await?;
            job.and_then(|job| Submission::of_job(&job)?.files)
        }
        WorkKind::TaskGroup => None,
    })
}

/// A parent may be created later, and waiting for one needs no permission to read it.
async fn find<T: DeserializeOwned>(
    cluster: &ClusterConnection,
    path: String,
) -> CliResult<Option<T>> {
    match cluster.send(CliRequest::get(path)).await {
        Ok(response) => decode(&response.value).map(Some),
        Err(error) if matches!(error.code(), Some(403 | 404)) => Ok(None),
        Err(error) => Err(cluster.to_cli_error(error)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_item_may_be_a_shells_argument_but_not_its_code() {
        for (command, is_code) in [
            ("sh|-c|cat {}", true),
            ("env|A=1|/bin/bash|-ec|cat {} > out", true),
            ("sh|-c|cat \"$0\"|{}", false),
            ("bash|-eo|pipefail|-c|cat {}", true),
            ("bash|run.sh|-c|{}", false),
            ("wc|-c|{}", false),
        ] {
            let words = Vec::from_iter(command.split('|').map(str::to_owned));
            assert_eq!(has_item_in_shell_code(&words), is_code, "{command}");
        }
    }
}

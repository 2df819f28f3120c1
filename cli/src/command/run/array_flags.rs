//! The flags of `stoa run` that make an array, and the rules for its indexes and items.

use std::path::PathBuf;
use std::sync::Arc;

use k8s_openapi::api::batch::v1::Job;
use stoa_manifests::dependency::{WorkKind, WorkRef};
use stoa_manifests::workload::{IndexSet, is_array};

use super::array_job::{ArrayRequest, INDEX_MAX};
use super::inputs::{InheritedUpload, UploadSource};
use super::item_list::{ItemSeparator, NewItems};
use crate::cluster::{ClusterConnection, decode};
use crate::command::job_script::JobScript;
use crate::command::{upload, work};
use crate::connect::ConnectionFlags;
use crate::exit::{CliError, CliResult};

#[derive(Clone, Debug, clap::Args)]
pub(super) struct ArrayFlags {
    /// Run once for each index, in $JOB_COMPLETION_INDEX, as a Job; 1-200%10 runs ten at a time instead of 100
    #[arg(long, value_name = "INDEXES", conflicts_with_all = ["stdin", "nodes"])]
    array: Option<ArrayRequest>,
    /// Run once for each line of this file, or of standard input for -; the line replaces {} in COMMAND, and is $STOA_ITEM
    #[arg(long, value_name = "FILE", conflicts_with_all = ["array", "stdin", "nodes"])]
    each: Option<PathBuf>,
    /// With --each: a zero byte ends each item, as with `find -print0`
    #[arg(short = '0', long, requires = "each")]
    null: bool,
    /// Run once for each index and item of these arrays, as soon as it has succeeded there: NAME, with commas
    #[arg(long, value_delimiter = ',', value_name = "NAMES", conflicts_with_all = ["stdin", "nodes"])]
    after_each: Vec<String>,
    /// Run at most N indexes of an array at a time [default: 100]
    #[arg(long, value_name = "N", conflicts_with = "nodes", value_parser = clap::value_parser!(i32).range(1..=i64::from(INDEX_MAX)))]
    parallelism: Option<i32>,
    /// Stop an array once more than N of its indexes have failed
    #[arg(long, value_name = "N", conflicts_with = "nodes", value_parser = clap::value_parser!(i32).range(0..))]
    max_failures: Option<i32>,
}

/// An array, and its items if it has any.
#[derive(Debug)]
pub(super) struct ArrayPlan {
    pub(super) request: ArrayRequest,
    pub(super) items: Option<UploadSource<Arc<NewItems>>>,
}

/// An array that `--after-each` names.
#[derive(Debug)]
struct ParentArray {
    job: WorkRef,
    indexes: IndexSet,
    items: Option<String>,
}

impl ArrayFlags {
    /// Returns the flag that makes an array, if one is given.
    pub(super) const fn given(&self) -> Option<&'static str> {
        if self.array.is_some() {
            Some("--array")
        } else if self.each.is_some() {
            Some("--each")
        } else if self.has_parents() {
            Some("--after-each")
        } else {
            None
        }
    }

    pub(super) const fn has_parents(&self) -> bool {
        !self.after_each.is_empty()
    }

    /// Returns the array that the flags or the script's `#SBATCH --array` describe.
    pub(super) async fn plan(
        &self,
        script: Option<&JobScript>,
        connect: &ConnectionFlags,
    ) -> CliResult<Option<ArrayPlan>> {
        let own = self.own_plan(script)?;
        let mut parents = Vec::new();
        if self.has_parents() {
            let cluster = connect.cluster().await?;
            for name in &self.after_each {
                let parent = ParentArray::find(&cluster, name).await;
                parents.push(parent.map_err(|error| error.at("--after-each"))?);
            }
        }

        let plan = with_parents(own, &parents).map_err(|error| error.at("--after-each"))?;
        let Some(mut plan) = plan else {
            if self.parallelism.is_some() || self.max_failures.is_some() {
                let error = CliError::usage("--parallelism and --max-failures need an array");
                return Err(error.hint("add --each, --after-each or --array"));
            }
            return Ok(None);
        };
        plan.request.throttle = self.parallelism.unwrap_or(plan.request.throttle);
        plan.request.max_failures = self.max_failures;
        Ok(Some(plan))
    }

    fn own_plan(&self, script: Option<&JobScript>) -> CliResult<Option<ArrayPlan>> {
        if let Some(path) = &self.each {
            let separator = if self.null {
                ItemSeparator::ZeroByte
            } else {
                ItemSeparator::Line
            };
            let items = NewItems::read(path, separator)?;
            let indexes = IndexSet::default().with(1..=items.count());
            return Ok(Some(ArrayPlan {
                request: ArrayRequest::of_indexes(indexes),
                items: Some(UploadSource::New(Arc::new(items))),
            }));
        }
        if let Some(request) = &self.array {
            return Ok(Some(request.clone().into()));
        }
        let Some(lines) = script.map(|script| &script.lines) else {
            return Ok(None);
        };
        let request = lines.text("array").map(str::parse::<ArrayRequest>);
        let request = request.transpose();
        let request = request.map_err(|problem| lines.error("array", &problem))?;
        Ok(request.map(ArrayPlan::from))
    }
}

impl From<ArrayRequest> for ArrayPlan {
    fn from(request: ArrayRequest) -> Self {
        Self {
            request,
            items: None,
        }
    }
}

impl ParentArray {
    async fn find(cluster: &ClusterConnection, name: &str) -> CliResult<Self> {
        if let (name, Some(indexes)) = work::split_indexes(name)? {
            let hint = format!("write --after-each {name} --array {indexes}");
            return Err(CliError::usage("it takes whole arrays").hint(hint));
        }
        let (job, object) = work::find(cluster, name).await?;
        let stored = (job.kind == WorkKind::Job).then(|| decode::<Job>(&object));
        let Some(stored) = stored.transpose()?.filter(is_array) else {
            let hint = format!("--after {name} waits for all of it");
            return Err(CliError::usage(format!("{job} is no array")).hint(hint));
        };
        let completions = stored.spec.as_ref().and_then(|spec| spec.completions);
        Ok(Self {
            job,
            indexes: IndexSet::run_by(&stored.metadata, completions.unwrap_or(0)),
            items: upload::items_of(&stored),
        })
    }
}

/// Gives an array its parents, and their indexes and items unless it has its own.
fn with_parents(own: Option<ArrayPlan>, parents: &[ParentArray]) -> CliResult<Option<ArrayPlan>> {
    let Some(first) = parents.first() else {
        return Ok(own);
    };
    // Only `--array` selects indexes. Lists of different lengths would pair the wrong items.
    let is_selection = own.as_ref().is_some_and(|plan| plan.items.is_none());
    let mut plan = own.unwrap_or_else(|| ArrayRequest::of_indexes(first.indexes.clone()).into());
    let indexes = &plan.request.indexes;
    for parent in parents {
        let fits = if is_selection {
            indexes.without(&parent.indexes).is_empty()
        } else {
            *indexes == parent.indexes
        };
        if !fits {
            let error = CliError::usage(format!(
                "{} has the indexes {}, but this array would have {indexes}",
                parent.job, parent.indexes
            ));
            return Err(error.hint(
                "each index waits for the same index of each parent; --after waits for a whole array",
            ));
        }
    }

    if plan.items.is_none() {
        let lists = parents.iter().filter_map(|parent| {
            Some(InheritedUpload {
                name: parent.items.clone()?,
                parent: parent.job.clone(),
            })
        });
        let items = InheritedUpload::only_one(lists, "items");
        let items = items.map_err(|error| error.hint("give this step its own, with --each"))?;
        plan.items = items.map(UploadSource::Inherited);
    }
    plan.request.parents = Vec::from_iter(parents.iter().map(|parent| parent.job.clone()));
    Ok(Some(plan))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Takes parents such as `1-5=a`, which has the list `a`. Returns the indexes and the list.
    fn inherit(own: Option<ArrayPlan>, parents: &str) -> String {
        let parents = parents.split(' ').enumerate().map(|(number, text)| {
            let mut parts = text.split('=');
            ParentArray {
                job: WorkRef::parse(&format!("p{number}"), WorkKind::Job).unwrap(),
                indexes: IndexSet::parse(parts.next(), i32::MAX),
                items: parts.next().map(str::to_owned),
            }
        });
        let plan = match with_parents(own, &Vec::from_iter(parents)) {
            Ok(plan) => plan.unwrap(),
            Err(error) => return error.text().lines().next().unwrap().to_owned(),
        };
        let items = match &plan.items {
            Some(UploadSource::Inherited(upload)) => &upload.name,
            Some(UploadSource::New(_)) => "own",
            None => "none",
        };
        format!("{} {items}", plan.request.indexes)
    }

    #[test]
    fn a_step_has_the_indexes_and_items_of_its_parents_unless_it_has_its_own() {
        let array = |text: &str| Some(ArrayPlan::from(text.parse::<ArrayRequest>().unwrap()));
        let each = |text| {
            Some(ArrayPlan {
                items: Some(UploadSource::New(Arc::default())),
                ..array(text)?
            })
        };
        let differ = "job/p1 has the indexes 1-5, but this array would have";
        for (own, parents, expected) in [
            (None, "0-5", "0-5 none".to_owned()),
            (None, "1-5 1-5=a 1-5=a", "1-5 a".to_owned()),
            (array("2-4"), "1-5=a 2-9", "2-4 a".to_owned()),
            (each("1-5"), "1-5=a 1-5=b", "1-5 own".to_owned()),
            (None, "1-4 1-5", format!("{differ} 1-4")),
            (array("4-6"), "1-9 1-5", format!("{differ} 4-6")),
            (each("1-4"), "1-4 1-5", format!("{differ} 1-4")),
            (
                None,
                "1-5=a 1-5=b",
                "job/p0 and job/p1 have different items".to_owned(),
            ),
        ] {
            assert_eq!(inherit(own, parents), expected);
        }
    }
}

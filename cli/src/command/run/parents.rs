//! The flags of `stoa run` that name what must end first.

use stoa_manifests::dependency::{After, WorkKind, WorkRef};

use crate::command::work;
use crate::connect::ConnectionFlags;
use crate::exit::CliResult;

#[derive(Clone, Debug, clap::Args)]
pub(super) struct ParentFlags {
    /// Start after these tasks, arrays or groups have succeeded: NAME, KIND/NAME or NAME_7, with commas
    #[arg(long, value_name = "NAMES")]
    after: Vec<String>,
    /// Start after these have failed
    #[arg(long, value_name = "NAMES")]
    after_failure: Vec<String>,
    /// Start after these have ended in either way
    #[arg(long, value_name = "NAMES")]
    after_end: Vec<String>,
}

impl ParentFlags {
    pub(super) const fn is_empty(&self) -> bool {
        self.after.is_empty() && self.after_failure.is_empty() && self.after_end.is_empty()
    }

    /// Returns the parents with their kinds. Only one whose kind is given may be created later.
    pub(super) async fn resolve(self, connect: &ConnectionFlags) -> CliResult<After> {
        let mut lists = [self.after, self.after_failure, self.after_end]
            .map(|values| Vec::from_iter(values.iter().flat_map(|list| work::split_names(list))));
        for name in lists.iter_mut().flatten().filter(|name| name.contains('/')) {
            // In an annotation, a list of indexes needs brackets.
            if let (job, Some(indexes)) = work::split_indexes(name)?
                && let Ok(job) = WorkRef::parse(job, WorkKind::Job)
            {
                *name = job.with_indexes(Some(&indexes));
            }
        }
        let bare = Vec::from_iter(lists.iter_mut().flatten().filter(|it| !it.contains('/')));
        if !bare.is_empty() {
            let cluster = connect.cluster().await?;
            for name in bare {
                let parent = work::resolve(&cluster, name).await?;
                *name = parent.work.with_indexes(parent.indexes.as_ref());
            }
        }
        let [success, failure, end] = lists;
        Ok(After {
            success,
            failure,
            end,
        })
    }
}

//! The flags of `stoa run` that name what must end first.

use manifests::dependency::After;

use crate::command::work;
use crate::connect::ConnectionFlags;
use crate::exit::CliResult;

#[derive(Clone, Debug, clap::Args)]
pub(super) struct ParentFlags {
    /// Start after these tasks, arrays or groups have succeeded: NAME or KIND/NAME, with commas
    #[arg(long, value_delimiter = ',', value_name = "NAMES")]
    after: Vec<String>,
    /// Start after these have failed
    #[arg(long, value_delimiter = ',', value_name = "NAMES")]
    after_failure: Vec<String>,
    /// Start after these have ended in either way
    #[arg(long, value_delimiter = ',', value_name = "NAMES")]
    after_end: Vec<String>,
}

impl ParentFlags {
    pub(super) const fn is_empty(&self) -> bool {
        self.after.is_empty() && self.after_failure.is_empty() && self.after_end.is_empty()
    }

    /// Returns the parents with their kinds. Only one whose kind is given may be created later.
    pub(super) async fn resolve(self, connect: &ConnectionFlags) -> CliResult<After> {
        let mut lists = [self.after, self.after_failure, self.after_end];
        let bare = Vec::from_iter(lists.iter_mut().flatten().filter(|it| !it.contains('/')));
        if !bare.is_empty() {
            let cluster = connect.cluster().await?;
            for name in bare {
                let (parent, _) = work::find(&cluster, name).await?;
                *name = parent.to_string();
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

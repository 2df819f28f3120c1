//! The virtual paths under which Mesos's tools look for sandboxes.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use stoa_runtime::RunId;

use super::{LocalAgentInfo, MesosTaskVersion, views_by_framework};

/// Returns the run behind each virtual path. A task of a default executor is at `tasks/ID` below
/// each path of that executor.
pub(crate) fn virtual_paths(
    agent: &LocalAgentInfo,
    objects: &[MesosTaskVersion],
) -> BTreeMap<PathBuf, RunId> {
    let work_dir = Path::new(&agent.sandboxes_dir);
    let mut paths = BTreeMap::new();
    for (framework, mut views) in views_by_framework(objects) {
        // A later run replaces an earlier one as `latest`.
        views.sort_by_key(|view| (!view.is_terminal(), view.process.status().bound_at.clone()));
        for view in views {
            let runs = format!(
                "frameworks/{framework}/executors/{}/runs",
                view.executor_id()
            );
            let roots = [
                PathBuf::from("/"),
                work_dir.join("slaves").join(&agent.agent),
            ];
            let names = ["latest".to_owned(), view.process.container_id()];
            let own = roots
                .iter()
                .flat_map(|root| names.each_ref().map(|name| root.join(&runs).join(name)));
            for path in own.chain([work_dir.join(view.process.run.to_string())]) {
                for task in view
                    .tasks
                    .iter()
                    .filter(|task| task.task.spec.mesos_parent().is_some())
                {
                    paths.insert(path.join("tasks").join(task.task_id()), task.run.clone());
                }
                paths.insert(path, view.process.run.clone());
            }
        }
    }
    paths
}

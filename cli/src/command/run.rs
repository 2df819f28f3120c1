//! `stoa run`: creates a task or an array from flags, and follows it until it finishes.

mod array;

mod array_flags;

mod array_job;

mod array_progress;

mod array_wait;

mod attached;

mod colleague;

mod follow;

mod inputs;

mod item_list;

mod manifest;

mod nodes_job;

mod parents;

mod pipe;

mod references;

mod sent_files;

pub(super) mod submission;

mod terminal;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use serde_json::{Value, json};
use stoa_client::ApiRequestError;
use stoa_manifests::dependency::{After, WorkKind, WorkRef};
use stoa_manifests::kinds::{API_VERSION, PodGang};
use tokio::time::Instant;

pub(super) use self::array::check_template;
use self::array_flags::{ArrayFlags, ArrayPlan};
use self::array_job::ArrayRequest;
pub(super) use self::array_job::set_submission;
use self::attached::Attachment;
pub(super) use self::colleague::Colleague;
use self::inputs::Inputs;
use self::manifest::TaskFlags;
pub(super) use self::manifest::docker_size_to_quantity;
use self::manifest::script::ScriptSubmission;
use self::parents::ParentFlags;
pub(super) use self::sent_files::SentFiles;
use self::terminal::InteractiveFlags;
pub(super) use self::terminal::is_interactive;
use super::job_script::JobScript;
use super::work;
use crate::cluster::{CliRequest, ClusterConnection, path_segment, with_query};
use crate::connect::ConnectionFlags;
use crate::exit::{CliError, CliResult};
use crate::header::ObjectIdentity;
use crate::kinds::Kinds;
use crate::name::TargetName;
use crate::output;
use crate::output::OutputFormat;
use crate::output::format::{self, ManagedFieldsVisibility};
use crate::slurm::export::Export;
use crate::target::TargetObject;
use crate::wait::{self, WaitGoal};

/// Name of the default framework and of its pool. Both are created on first use.
const DEFAULT_FRAMEWORK: &str = "default";

/// How long `--rm` waits for a named task to be gone.
const DELETION_TIMEOUT: Duration = Duration::from_secs(10);

/// Flags of `run`.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Name of the task [default: run- plus a random suffix]
    #[arg(value_name = "NAME")]
    name: Option<TargetName>,
    /// Command and arguments; with --image or --script, arguments for the entrypoint or the script
    #[arg(last = true, value_name = "COMMAND", required_unless_present_any = ["image", "script"])]
    command: Vec<String>,
    /// Run a copy of this local script, with your variables, umask and directory; reads its #SBATCH lines
    #[arg(long, value_name = "FILE", conflicts_with_all = ["entrypoint", "is_command", "stdin"])]
    script: Option<PathBuf>,
    /// Start each run in a copy of this directory, without what .gitignore and .ignore list, or with this one file [default: what you sent for its parents]
    #[arg(long, value_name = "PATH", conflicts_with = "workdir")]
    send: Option<PathBuf>,
    #[command(flatten)]
    array: ArrayFlags,
    /// Run once on each of N hosts, as a Job whose members start and stop together; sets $RANK, $WORLD_SIZE and $MASTER_ADDR
    #[arg(short = 'N', long, value_name = "N", conflicts_with = "stdin", value_parser = clap::value_parser!(u16).range(1..=i64::from(PodGang::SIZE_MAX)))]
    nodes: Option<u16>,
    #[command(flatten)]
    parents: ParentFlags,
    #[command(flatten)]
    shape: TaskFlags,
    /// Create the task, print its name and return immediately
    #[arg(short, long, conflicts_with = "stdin")]
    detach: bool,
    #[command(flatten)]
    typing: InteractiveFlags,
    /// Delete the task when it finishes
    #[arg(long, conflicts_with = "detach")]
    rm: bool,
    /// Only print the manifest, e.g. for `stoa apply`
    #[arg(long, num_args = 0..=1, require_equals = true, default_missing_value = "client", value_parser = ["client"], value_name = "WHERE")]
    dry_run: Option<String>,
    /// With --dry-run: yaml, json or jsonpath=TEMPLATE [default: yaml]
    #[arg(short, long, requires = "dry_run", value_name = "FORM")]
    output: Option<OutputFormat>,
    #[command(flatten)]
    connect: ConnectionFlags,
}

impl Args {
    /// Returns the indexes and the items, unless the flags and the script describe a single task.
    async fn array_plan(
        &self,
        script: Option<&JobScript>,
        connect: &ConnectionFlags,
    ) -> CliResult<Option<ArrayPlan>> {
        let Some(nodes) = self.nodes.map(ArrayRequest::of_nodes) else {
            return self.array.plan(script, connect).await;
        };
        if let Some(script) = script
            && script.lines.text("array").is_some()
        {
            let problem = nodes.unsupported("an array").text();
            return Err(script.lines.error("array", &problem));
        }
        Ok(Some(nodes.into()))
    }

    /// Returns the Task that the flags and the script describe, without its parents and inputs.
    async fn task(
        &self,
        script: Option<&JobScript>,
        connect: &ConnectionFlags,
    ) -> CliResult<Value> {
        let name = self.name.as_deref();
        let (mut task, export) = if let Some(script) = script {
            let submission = ScriptSubmission {
                script,
                name,
                arguments: &self.command,
                has_parents: !self.parents.is_empty() || self.array.has_parents(),
                nodes: self.nodes.map(u32::from),
            };
            (
                submission.manifest(&self.shape)?,
                Some(submission.export(&self.shape)),
            )
        } else {
            let default = self.shape.has_account().then_some(Export::ALL);
            (
                manifest::task_manifest(&self.shape, name, &self.command)?,
                self.shape.export.clone().or(default),
            )
        };
        if let Some(export) = export {
            let variables =
                submission::local_variables(&export, self.shape.place(script.is_some()))?;
            self.add_context(&mut task, variables, connect).await?;
        }
        Ok(task)
    }

    /// Gives the task this process's umask, and these variables.
    async fn add_context(
        &self,
        task: &mut Value,
        variables: BTreeMap<String, String>,
        connect: &ConnectionFlags,
    ) -> CliResult {
        let submission = &mut task["spec"]["submission"];
        submission["umask"] = json!(submission::local_umask());
        if variables.is_empty() {
            return Ok(());
        }
        // The server refuses the empty ones of a dry run, so that the job cannot run without them.
        submission["variables"] = match self.dry_run {
            Some(_) => json!({}),
            None => json!(submission::seal(&connect.cluster().await?, variables).await?),
        };
        Ok(())
    }

    /// Says where a command's files are, because `srun` and a shell would start it here. Nobody expects
    /// that of an image.
    fn note_directory(&self, cluster: &ClusterConnection, task: &str) {
        if self.script.is_some()
            || self.shape.sandbox
            || self.shape.workdir.is_some()
            || self.shape.image.is_some()
        {
            return;
        }
        let files = if self.rm {
            "--rm deletes its files".to_owned()
        } else {
            let namespace = cluster.namespace_flag(&cluster.namespace);
            format!("`stoa cp {task}:. DIR{namespace}` fetches its files")
        };
        output::note(&format!(
            "the command starts in a sandbox: {files}; -w \"$PWD\" starts it here"
        ));
    }

    /// Gives the flags the defaults of a colleague. Her command starts here, as it would in her shell.
    fn set_colleague(&mut self) -> CliResult {
        self.shape = self.shape.for_colleague();
        if self.shape.has_account() && self.script.is_none() {
            self.shape.start_here()?;
        }
        Ok(())
    }

    /// Rejects `-t` for work that nobody watches. In Slurm, `-t 90` is a time limit.
    fn check_terminal(&self) -> CliResult {
        if !self.typing.streams().tty {
            return Ok(());
        }
        let minutes = self
            .name
            .as_deref()
            .filter(|name| name.chars().all(|c| c.is_ascii_digit()));
        let remedy = format!(
            "for a time limit, write --time {}min",
            minutes.unwrap_or("90")
        );
        let array = self.array.given();
        if self.detach || self.script.is_some() || array.is_some() || self.nodes.is_some() {
            let problem = format!(
                "-t allocates a terminal, and cannot be used with --detach, --script, {} or --nodes",
                array.unwrap_or("--array")
            );
            return Err(CliError::usage(problem).hint(remedy));
        }
        if let Some(name) = minutes {
            output::warn(&[format!(
                "-t allocates a terminal, and {name} is the task's name; {remedy}"
            )]);
        }
        Ok(())
    }

    fn print_manifest(&self, object: &Value, label: &str) -> CliResult {
        let yaml = OutputFormat::Yaml(ManagedFieldsVisibility::Shown);
        self.output.as_ref().unwrap_or(&yaml).print(object, label)
    }
}

/// Runs `run`. Exits with the task's exit code.
pub(crate) async fn run(mut args: Args, outer: &ConnectionFlags) -> CliResult {
    let connect = args.connect.clone().or(outer);
    args.check_terminal()?;
    let colleague = match args.dry_run {
        Some(_) => Ok(None),
        None => Box::pin(async { Colleague::find(&connect.cluster().await?).await }).await,
    };

    let script = args.script.as_deref().map(JobScript::read).transpose()?;
    let script = script.as_ref();
    let mut array = Box::pin(args.array_plan(script, &connect)).await?;
    let after = Box::pin(args.parents.clone().resolve(&connect)).await?;
    let inputs = Inputs::choose(&args, script, &after, array.as_mut(), &connect);
    let inputs = Box::pin(inputs).await?;
    args.shape.sandbox |= inputs.has_files();
    if let Ok(Some(_)) = colleague {
        args.set_colleague()?;
    }

    let mut task = Box::pin(args.task(script, &connect)).await?;
    if after != After::default() {
        task["spec"]["after"] = json!(after);
    }
    // A mistake in the command line is reported before a server that is down.
    let colleague = colleague?;
    Box::pin(inputs.add_to(&mut task, &args, &connect)).await?;
    attached::note_unused_input(&args);
    match array {
        Some(array) => Box::pin(run_array(&args, task, &array.request, &connect)).await,
        None => Box::pin(run_task(&args, task, colleague, &connect)).await,
    }
}

async fn run_array(
    args: &Args,
    mut task: Value,
    request: &ArrayRequest,
    connect: &ConnectionFlags,
) -> CliResult {
    if args.rm {
        return Err(request
            .unsupported("--rm")
            .hint("after its end, `stoa delete job/NAME` deletes it"));
    }
    references::escape_all(&mut task);
    let job = array::manifest(&task, request, connect).await?;
    if args.dry_run.is_some() {
        if request.has_peers {
            return args.print_manifest(&format::list(&[nodes_job::service(&job), job]), "");
        }
        return args.print_manifest(&job, "job.batch");
    }
    let cluster = connect.cluster().await?;
    let needs_pilots =
        !request.parents.is_empty() || task["spec"]["submission"]["items"].is_string();
    let (created, stored) = Box::pin(array::submit(&cluster, job, needs_pilots)).await?;
    if request.has_peers && !args.shape.has_account() {
        Box::pin(create_peer_service(&cluster, &created, &stored)).await?;
    }
    args.note_directory(&cluster, &format!("{}_INDEX", created.name));
    if request.has_peers && !args.detach {
        let namespace = cluster.namespace_flag(&cluster.namespace);
        output::note(&format!(
            "`stoa logs {}{namespace}` prints the members' output",
            created.name
        ));
    }
    if args.detach {
        output::line(&created.to_string())
    } else {
        Box::pin(array_wait::follow(&cluster, &created, request.has_peers)).await
    }
}

async fn create(
    cluster: &ClusterConnection,
    kind: WorkKind,
    object: &Value,
) -> CliResult<(WorkRef, Value)> {
    let created = try_create(cluster, kind, object).await;
    created.map_err(|error| cluster.to_cli_error(error))
}

async fn try_create(
    cluster: &ClusterConnection,
    kind: WorkKind,
    object: &Value,
) -> Result<(WorkRef, Value), ApiRequestError> {
    let params = [("fieldManager", "stoa-run"), ("fieldValidation", "Strict")];
    let path = with_query(&work::collection_path(cluster, kind), &params);
    let response = cluster.send(CliRequest::post(path, object)).await?;
    output::warn(&response.warnings);
    let name = ObjectIdentity::of(&response.value).name.to_owned();
    Ok((WorkRef { kind, name }, response.value))
}

/// Without their Service, the members would wait for each other until their time limit.
async fn create_peer_service(
    cluster: &ClusterConnection,
    job: &WorkRef,
    stored: &Value,
) -> CliResult {
    let path = format!(
        "/api/v1/namespaces/{}/services",
        path_segment(&cluster.namespace)
    );
    let Err(error) = cluster
        .write(CliRequest::post(path, &nodes_job::service(stored)))
        .await
    else {
        return Ok(());
    };
    let options = json!({"propagationPolicy": "Background"});
    cluster
        .fetch(CliRequest::delete(
            work::object_path(cluster, job),
            &options,
        ))
        .await?;
    Err(error.hint("--nodes needs a Service of the job's name, so the job was deleted again"))
}

async fn run_task(
    args: &Args,
    mut task: Value,
    colleague: Option<Colleague>,
    connect: &ConnectionFlags,
) -> CliResult {
    let attachment = Attachment::prepare(args, &mut task)?;
    references::escape_if_expanded(&mut task);
    if args.dry_run.is_some() {
        return args.print_manifest(&task, "task.stoa.dev");
    }
    let cluster = connect.cluster().await?;
    if task["spec"]["framework"] == DEFAULT_FRAMEWORK {
        let own = colleague
            .as_ref()
            .map(|user| (&*user.framework, &*user.pool));
        let (framework, pool) = own.unwrap_or((DEFAULT_FRAMEWORK, DEFAULT_FRAMEWORK));
        ensure_framework(&cluster, framework, pool).await?;
        task["spec"]["framework"] = json!(framework);
    }
    let (created, stored) = create(&cluster, WorkKind::Task, &task).await?;
    args.note_directory(&cluster, &created.name);
    if args.detach {
        return output::line(&created.to_string());
    }
    // If following fails, the task keeps running.
    let ended = Box::pin(attachment.follow(&cluster, &created.name)).await?;
    if args.rm {
        Box::pin(delete_task(args, &cluster, &stored)).await?;
    }
    ended.result
}

/// Deletes the task, if it still exists.
async fn delete_task(args: &Args, cluster: &ClusterConnection, task: &Value) -> CliResult {
    let ObjectIdentity { name, uid, .. } = ObjectIdentity::of(task);
    let options = json!({"apiVersion": "v1", "kind": "DeleteOptions"});
    let path = format!("{}/{name}", collection_path(cluster, "tasks"));
    if let Err(error) = cluster.send(CliRequest::delete(path, &options)).await
        && !error.is_not_found()
    {
        return Err(cluster.to_cli_error(error));
    }

    // A finalizer keeps the task for a moment. That matters only if the next command may use its name.
    let Some(name) = &args.name else {
        return Ok(());
    };
    let target = TargetObject {
        kind: Kinds::built_in().resolve("task")?.clone(),
        namespace: cluster.namespace.clone(),
        name: name.clone(),
    };
    let goal = WaitGoal::Deleted {
        uid: uid.map(str::to_owned),
    };
    let deadline = Instant::now() + DELETION_TIMEOUT;
    if let Err(error) = wait::until(cluster, &target, &goal, deadline).await {
        // The exit code remains that of the task.
        output::warn(&[format!(
            "{} is still being deleted: {}",
            target.label(),
            error.text()
        )]);
    }
    Ok(())
}

/// Creates the framework, and the default pool, if they do not exist.
async fn ensure_framework(cluster: &ClusterConnection, name: &str, pool: &str) -> CliResult {
    let frameworks = collection_path(cluster, "frameworks");
    if cluster
        .find(&format!("{frameworks}/{name}"))
        .await?
        .is_some()
    {
        return Ok(());
    }
    let pools = format!("/apis/{API_VERSION}/resourcepools");
    if pool == DEFAULT_FRAMEWORK && cluster.find(&format!("{pools}/{pool}")).await?.is_none() {
        create_default(cluster, &pools, ("ResourcePool", pool), &json!({})).await?;
    }
    create_default(
        cluster,
        &frameworks,
        ("Framework", name),
        &json!({"pool": pool}),
    )
    .await
}

async fn create_default(
    cluster: &ClusterConnection,
    path: &str,
    (kind, name): (&str, &str),
    spec: &Value,
) -> CliResult {
    let object =
        json!({"apiVersion": API_VERSION, "kind": kind, "metadata": {"name": name}, "spec": spec});
    let path = with_query(path, &[("fieldManager", "stoa-run")]);
    match cluster.send(CliRequest::post(path, &object)).await {
        Ok(_) => Ok(()),
        // Another client created it concurrently.
        Err(ApiRequestError::Status(denial)) if denial.code == 409 => Ok(()),
        Err(e) => Err(cluster
            .to_cli_error(e)
            .hint("use --framework NAME to select a framework that you have access to")),
    }
}

fn collection_path(cluster: &ClusterConnection, plural: &str) -> String {
    let namespace = &cluster.namespace;
    let namespace = path_segment(namespace);
    format!("/apis/{API_VERSION}/namespaces/{namespace}/{plural}")
}

//! Runs `libmesos.so` with the real Mesos jar against a server with TLS: State, Log, `V1Mesos` and
//! `V0Mesos`. The assertions on the classes are in `e2e/clients/MesosClasses.java`.
//!
//! The test needs `javac`. `stoa-e2e install` downloads Spark once to extract the jar, and keeps
//! only the jar.

use std::path::{Path, PathBuf};
use std::time::Duration;

use kube::Client;
use libtest_mimic::Trial;
use serde_json::{Value, json};
use stoa_harness::command::{self, CommandOutput};
use stoa_harness::mesos::installer::InstallCache;
use stoa_harness::prerequisite::Prerequisite;
use stoa_harness::{
    ClusterConfig, TestCluster, TestResult, certificates, connect, error, host, wait,
};

const TIMEOUT: Duration = Duration::from_secs(100);

pub(crate) fn trial() -> Trial {
    let need = match mesos_jar() {
        Ok(jar) => Prerequisite::Met(jar),
        Err(fault) => Prerequisite::missing(&fault.to_string()),
    };
    need.trial("jvm::the_classes_of_the_mesos_jar_work", |jar| {
        host::run_test(async || run(jar).await);
    })
}

/// `cargo test --workspace` builds the library only as an example.
fn library() -> TestResult<PathBuf> {
    Ok(host::stoa_binary()?.with_file_name("examples/libmesos.so"))
}

fn mesos_jar() -> TestResult<PathBuf> {
    error::ensure(command::is_installed("javac"), || {
        "javac is not installed".to_owned()
    })?;
    error::ensure(library()?.is_file(), || {
        "`cargo test --workspace` builds libmesos.so".to_owned()
    })?;
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    runtime.block_on(InstallCache::open_offline()?.mesos_jar())
}

/// The compiled program, and the addresses that it uses.
struct JvmProgram {
    dir: PathBuf,
    class_path: String,
    master: String,
    zookeeper: String,
}

impl JvmProgram {
    async fn compile(cluster: &TestCluster, jar: &Path, zookeeper: String) -> TestResult<Self> {
        let (dir, class_path) = (cluster.root().to_owned(), format!(".:{}", jar.display()));
        let source = host::repository_root().join("e2e/clients/MesosClasses.java");
        let args = ["-cp", &class_path, "-d", ".", source.to_str().unwrap()];
        let compiled = command::run("javac".as_ref(), &args, &[], &dir, "").await?;
        compiled.ok()?;
        Ok(Self {
            dir,
            class_path,
            master: format!("https://{}", cluster.mesos_address("s1")?),
            zookeeper,
        })
    }

    /// Runs a scenario. A relative path in `variables` starts at the cluster's directory.
    async fn run(&self, scenario: &str, variables: &[(&str, &str)]) -> TestResult<CommandOutput> {
        let mut env = vec![("MESOS_NATIVE_JAVA_LIBRARY", library()?)];
        env.extend(variables.iter().map(|(name, value)| (*name, value.into())));
        let flags = ["-Xcheck:jni", "-XX:TieredStopAtLevel=1", "-cp"];
        let program = [&self.class_path, "MesosClasses", scenario];
        let args = [&flags[..], &program, &[&self.master, &self.zookeeper]].concat();
        let output = command::run("java".as_ref(), &args, &env, &self.dir, "").await?;
        assert!(!output.stdout.contains("WARNING"), "{}", output.stdout);
        Ok(output)
    }

    /// Runs a scenario that must fail with this message.
    async fn fails(&self, scenario: &str, variables: &[(&str, &str)], why: &str) -> TestResult<()> {
        let output = self.run(scenario, variables).await?.expect_failure()?;
        error::ensure(output.contains(why), || output.clone())
    }
}

const ENABLED: (&str, &str) = ("LIBPROCESS_SSL_ENABLED", "true");
const CA: (&str, &str) = ("LIBPROCESS_SSL_CA_FILE", "pki/ca.crt");

async fn run(jar: &Path) -> TestResult<()> {
    let zookeeper = format!("127.0.0.1:{}", host::free_port()?);
    let plan = ClusterConfig::new(1, 1)
        .with_mesos()
        .server_flags(&["--mesos-tls", "--mesos-zk-listen", &zookeeper])
        .resources("cpus=4;mem=4Gi");
    let mut cluster = TestCluster::start(plan).await?;
    let mut program = JvmProgram::compile(&cluster, jar, zookeeper).await?;
    let write = async { program.run("write", &[ENABLED, CA]).await?.ok() };
    tokio::try_join!(write, restart_on_request(&mut cluster))?;

    let admin = cluster.client("s1").await?;
    truncated_entries_are_deleted(&admin).await?;
    certificates::shared_ca(&cluster.root().join("other"))?;
    let wrong_ca = [ENABLED, (CA.0, "other/ca.crt")];
    let why = "invalid peer certificate";
    program.fails("fetch", &wrong_ca, why).await?;
    program.fails("fetch", &[ENABLED], "certificate").await?;
    let unverified = [ENABLED, ("LIBPROCESS_SSL_VERIFY_SERVER_CERT", "false")];
    let unverified = program.run("fetch", &unverified).await?;
    assert!(unverified.stderr.contains("certificate is not verified"));
    assert_eq!(unverified.ok()?, "value: two\n");
    a_principal_needs_the_role(&program, &admin).await?;
    program.fails("throw", &[CA], "halting the JVM").await?;

    program.zookeeper = String::new();
    let master = ("STOA_MESOS_MASTER", program.master.as_str());
    program.run("read", &[CA, master]).await?.ok()?;
    cluster.finish();
    Ok(())
}

/// Kills and restarts the server when the program creates the files that request it.
async fn restart_on_request(cluster: &mut TestCluster) -> TestResult<()> {
    let root = cluster.root().to_owned();
    let requested = async |name: &str| {
        let exists = async || Ok(std::fs::metadata(root.join(name))?);
        wait::until(name, TIMEOUT, exists).await
    };
    requested("kill").await?;
    cluster.kill("s1").await?;
    requested("restart").await?;
    cluster.restart("s1")
}

async fn truncated_entries_are_deleted(admin: &Client) -> TestResult<()> {
    wait::until("the truncated entry to be deleted", TIMEOUT, async || {
        let list = connect::get_text(admin, "/api/v1/namespaces/default/configmaps").await?;
        let has = |position: u8| list.contains(&format!(r#"mesos-key":"{position}""#));
        error::ensure(!has(1) && has(2), || "it is still there".to_owned())
    })
    .await
}

async fn a_principal_needs_the_role(program: &JvmProgram, admin: &Client) -> TestResult<()> {
    let post = async |path: &str, body: Value| {
        let body = body.to_string();
        let response = connect::send_body(admin, "POST", path, "application/json", body).await?;
        error::ensure(response.status.is_success(), || response.text()).map(|()| response.json())
    };
    let (accounts, named) = (
        "/api/v1/namespaces/default/serviceaccounts",
        json!({"name": "x"}),
    );
    post(accounts, json!({"metadata": named})).await?;
    let issued = post(&format!("{accounts}/x/token"), json!({"spec": {}})).await?;
    let token = issued["status"]["token"].as_str().unwrap();
    std::fs::write(program.dir.join("token"), format!("{token}\n"))?;
    let login = [
        ENABLED,
        CA,
        ("STOA_MESOS_PRINCIPAL", "x"),
        ("STOA_MESOS_SECRET_FILE", "token"),
    ];
    program.fails("fetch", &login, "stoa:mesos-storage").await?;
    let binding = json!({
        "metadata": named,
        "roleRef": {"kind": "ClusterRole", "name": "stoa:mesos-storage"},
        "subjects": [{"kind": "ServiceAccount", "name": "x", "namespace": "default"}],
    });
    let bindings = "/apis/rbac.authorization.k8s.io/v1/namespaces/default/rolebindings";
    post(bindings, binding).await?;
    wait::until("the role to take effect", TIMEOUT, async || {
        let output = program.run("fetch", &login).await?.ok()?;
        error::ensure(output == "value: two\n", || output.clone())
    })
    .await
}

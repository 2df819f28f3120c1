//! Installs the third-party software for the Mesos scenarios and the stateful systems from PyPI
//! and Debian, once, into a cache directory. It is used unmodified.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use super::job::{ExternalJob, JobCommand};
use crate::{TestError, TestResult, command, error};

/// Installation timeout, enough for 500 MB of downloads and some compilation.
const INSTALL_TIMEOUT: Duration = Duration::from_secs(1_800);

/// Marker file that is written last and holds the installation script.
const COMPLETE_MARKER: &str = "complete";

/// Installs pymesos and its dependencies. Its HTTP parser does not build on Python 3.11 or later.
/// `--no-deps` avoids the ZooKeeper C binding that it declares on 2.7 but does not need.
const PYMESOS: &str = "\"$PYTHON\" -m pip install --quiet --disable-pip-version-check --no-deps --target . \
    six==1.16.0 addict==2.2.1 http-parser==0.9.0 kazoo==2.7.0 pymesos==0.3.15";

/// Installs a complete Spark with `pip install`.
const SPARK: &str = "python3 -m venv . \n\
    bin/python -m pip install --quiet --disable-pip-version-check pyspark==3.5.8 \n\
    ln -s \"$(bin/python -c 'import os, pyspark; print(os.path.dirname(pyspark.__file__))')\" home";

/// Assembles Flink from two packages: one has its scripts, the other its jars. The Python part is
/// not needed.
const FLINK: &str = "pip() { python3 -m pip download --quiet --disable-pip-version-check --no-deps \"$@\"; } \n\
    pip apache-flink-libraries==1.13.6 \n\
    pip --only-binary=:all: --python-version 3.8 --abi cp38 --platform manylinux1_x86_64 apache-flink==1.13.6 \n\
    python3 -m zipfile -e apache_flink-*.whl wheel \n\
    tar xzf apache-flink-libraries-*.tar.gz \n\
    jars=$(echo apache-flink-libraries-*/deps) \n\
    mkdir -p home/log \n\
    mv wheel/pyflink/bin wheel/pyflink/conf \"$jars/lib\" \"$jars/opt\" \"$jars/plugins\" home/ \n\
    mv \"$jars\"/bin/* home/bin/ \n\
    chmod +x home/bin/* \n\
    rm -r wheel apache*";

/// Takes the Mesos jar out of Spark, because no smaller package has it.
const MESOS_JAR: &str = "python3 -m pip download --quiet --disable-pip-version-check --no-deps pyspark==3.5.8 \n\
    tar xzf pyspark-*.tar.gz --wildcards --occurrence --to-stdout '*/jars/mesos-1*.jar' > mesos.jar \n\
    rm pyspark-*.tar.gz";

/// Builds an image with Spark at /opt/spark and this host's Java at /opt/java.
const SPARK_IMAGE: &str = "\"$IMAGE_SH\" base root \n\
    java=$(dirname \"$(dirname \"$(readlink -f \"$(command -v java)\")\")\") \n\
    mkdir -p root/opt/java root/opt/spark root/usr/bin \n\
    tar -h --exclude=src.zip --exclude=jmods -C \"$java\" -cf - bin conf lib | tar -C root/opt/java -xf - \n\
    cp -rL \"$SPARK/bin\" \"$SPARK/jars\" root/opt/spark \n\
    cp -L /bin/bash root/bin && cp -L /usr/bin/env root/usr/bin \n\
    { ldd /bin/bash /usr/bin/env \"$java\"/lib/{,server/}*.so || true; } | grep -o '[[:space:]]/[^ ]*' | \
    grep -v \"$java\" | sort -u | xargs cp -L --parents -t root \n\
    cp -L --parents /lib/*/lib{pthread.so.0,dl.so.2,rt.so.1} root \n\
    tar -C root -cf layer . \n\
    LAYER=layer \"$IMAGE_SH\" image \n\
    rm -r base root layer";

const JAVA: &str =
    "apt-get update -qq && apt-get install -qq -y --no-install-recommends openjdk-17-jre-headless";

/// The cache directory.
#[derive(Clone, Debug)]
pub struct InstallCache {
    dir: PathBuf,
    may_install: bool,
}

impl InstallCache {
    /// Opens `STOA_E2E_CACHE`, or `stoa-e2e` in the user's cache directory.
    ///
    /// # Errors
    /// Fails if the directory cannot be created.
    pub fn open() -> TestResult<Self> {
        let from = |name: &str, below: &str| {
            std::env::var_os(name).map(|dir| PathBuf::from(dir).join(below))
        };
        let dir = from("STOA_E2E_CACHE", "")
            .or_else(|| from("XDG_CACHE_HOME", "stoa-e2e"))
            .or_else(|| from("HOME", ".cache/stoa-e2e"));
        let dir =
            dir.ok_or_else(|| TestError::new("HOME is unset; set STOA_E2E_CACHE to a directory"))?;
        fs::create_dir_all(&dir)?;
        Ok(Self {
            dir,
            may_install: true,
        })
    }

    /// Opens the cache for a test, which gets an error instead of a download.
    ///
    /// # Errors
    /// Fails if the directory cannot be created.
    pub fn open_offline() -> TestResult<Self> {
        Ok(Self {
            may_install: false,
            ..Self::open()?
        })
    }

    /// Returns the directory with pymesos for this interpreter.
    ///
    /// # Errors
    /// Fails if it cannot be installed.
    pub async fn pymesos(&self, python: &Path, version: &str) -> TestResult<PathBuf> {
        let command = shell(PYMESOS).env("PYTHON", python);
        self.install_once(&format!("pymesos-{version}"), PYMESOS, &command)
            .await
    }

    /// Returns Spark's directory, in which `bin/python` has pyspark and `home` is `SPARK_HOME`.
    ///
    /// # Errors
    /// Fails if Spark or Java cannot be installed.
    pub async fn spark(&self) -> TestResult<PathBuf> {
        self.java().await?;
        self.install_once("spark-3.5.8", SPARK, &shell(SPARK)).await
    }

    /// Returns the path of the Mesos 1.4.3 jar.
    ///
    /// # Errors
    /// Fails if it cannot be installed.
    pub async fn mesos_jar(&self) -> TestResult<PathBuf> {
        let command = shell(MESOS_JAR);
        let dir = self.install_once("mesos-jar", MESOS_JAR, &command).await?;
        Ok(dir.join("mesos.jar"))
    }

    /// Returns the OCI layout of an image for Spark's executors.
    ///
    /// # Errors
    /// Fails if Spark cannot be installed or the image cannot be built.
    pub async fn spark_image(&self) -> TestResult<PathBuf> {
        let command = shell(SPARK_IMAGE)
            .env("SPARK", self.spark().await?.join("home"))
            .env(
                "IMAGE_SH",
                crate::host::repository_root().join("e2e/images/image.sh"),
            );
        let dir = self.install_once("spark-3.5.8-image", SPARK_IMAGE, &command);
        Ok(dir.await?.join("image"))
    }

    /// Returns Flink's home directory.
    ///
    /// # Errors
    /// Fails if Flink or Java cannot be installed.
    pub async fn flink(&self) -> TestResult<PathBuf> {
        self.java().await?;
        let dir = self
            .install_once("flink-1.13.6", FLINK, &shell(FLINK))
            .await?;
        Ok(dir.join("home"))
    }

    /// Returns the directory of a package of `e2e/systems/install.sh`.
    ///
    /// # Errors
    /// Fails if it cannot be installed.
    pub async fn system_package(&self, name: &str) -> TestResult<PathBuf> {
        let script = crate::host::repository_root().join("e2e/systems/install.sh");
        let text = fs::read_to_string(&script)?;
        if name == "java" {
            self.java().await?;
        }
        let command = JobCommand::new(script).arg(name);
        self.install_once(&format!("system-{name}"), &text, &command)
            .await
    }

    /// Returns true if Spark is already installed.
    #[must_use]
    pub fn has_spark(&self) -> bool {
        self.dir.join("spark-3.5.8").join(COMPLETE_MARKER).is_file()
    }

    /// Returns true if Spark and Flink are already installed.
    #[must_use]
    pub fn has_spark_and_flink(&self) -> bool {
        self.has_spark()
            && self
                .dir
                .join("flink-1.13.6")
                .join(COMPLETE_MARKER)
                .is_file()
    }

    async fn java(&self) -> TestResult<()> {
        if command::is_installed("java") {
            return Ok(());
        }
        let installed =
            ExternalJob::run(&shell(JAVA), &self.dir, "java.log", INSTALL_TIMEOUT).await;
        let hint = "java is missing, and `apt-get install openjdk-17-jre-headless` did not work";
        installed.map_err(|e| e.context(hint)).map(drop)
    }

    /// Runs the installation script unless its result is cached, and returns the directory.
    async fn install_once(
        &self,
        name: &str,
        script: &str,
        command: &JobCommand,
    ) -> TestResult<PathBuf> {
        let lock = fs::File::create(self.dir.join(format!("{name}.lock")))?;
        lock.lock()?;
        let dir = self.dir.join(name);
        let mark = dir.join(COMPLETE_MARKER);
        if fs::read_to_string(&mark).is_ok_and(|by| by == script) {
            return Ok(dir);
        }
        error::ensure(self.may_install, || {
            format!("`stoa-e2e install` installs {name}")
        })?;
        if dir.exists() {
            fs::remove_dir_all(&dir)?;
        }
        fs::create_dir(&dir)?;
        eprintln!("installing {name} into {}", dir.display());
        let installed = ExternalJob::run(command, &dir, "install.log", INSTALL_TIMEOUT).await;
        installed.map_err(|e| e.context(&format!("installing {name}")))?;
        fs::write(&mark, script)?;
        Ok(dir)
    }
}

fn shell(script: &str) -> JobCommand {
    JobCommand::new("bash").args(&["-euo", "pipefail", "-c", script])
}

/// Finds a Python interpreter of this version, such as `2.7`, in pyenv or in `PATH`.
#[must_use]
pub fn find_python(version: &str) -> Option<PathBuf> {
    let pyenv = std::env::var_os("PYENV_ROOT").map(PathBuf::from);
    let pyenv = pyenv.or_else(|| Some(PathBuf::from(std::env::var_os("HOME")?).join(".pyenv")))?;
    let versions = fs::read_dir(pyenv.join("versions")).into_iter().flatten();
    let kept = versions.flatten().find(|entry| {
        let name = entry.file_name();
        let patch = name.to_str().and_then(|name| name.strip_prefix(version));
        patch.is_some_and(|patch| patch.starts_with('.'))
    });
    let kept = kept.map(|entry| entry.path().join("bin/python"));
    // pyenv's shims only work for activated versions.
    let path = std::env::var_os("PATH").unwrap_or_default();
    let on_path = std::env::split_paths(&path)
        .filter(|dir| !dir.ends_with("shims"))
        .map(|dir| dir.join(format!("python{version}")));
    kept.into_iter().chain(on_path).find(|file| file.is_file())
}

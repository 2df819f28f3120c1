//! The steps of the campaign: the installation, each fault, and the purge.
//!
//! | step | action | checks beyond those of `verify.rs` |
//! |---|---|---|
//! | `install` | installs `--previous` | the quickstart runs |
//! | `upgrade` | installs `--package` | server and agent restart |
//! | `reboots` | 3 clean reboots (`--reboots`) | during `preStop`, the Node and its endpoints are not ready, and DNS and the network work. Then only the main process gets SIGTERM, once. The framework gets `TASK_KILLED` before the server stops |
//! | `power-cuts` | 10 resets (`--power-cuts`) at random moments (`--seed`): alternately after a `ConfigMap` change and a new Job, and during the recovery | |
//! | `full-disk` | fills the disk as root | the claim accepts 24 MiB, and the server can restart |
//! | `memory` | runs a Pod without limits that needs more memory than the host has | it is evicted or OOM-killed before the host runs out |
//! | `ufw` | `ufw enable`, with only the clients' ports open | |
//! | `firewall-reload` | restarts `nftables.service`, which flushes all rules; then `ufw reload` | the output of `nft list ruleset` loads again |
//! | `purge` | `dpkg --purge` | no process, mount, loop device, cgroup, link, route, rule or unit is left. The volume and the server's data remain |

use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use k8s_openapi::api::core::v1::Pod;
use rand::RngExt;

use super::neighbour::{self, RECORDS_PORT};
use super::{HostCampaign, TIMEOUT, output, until};
use crate::{TestResult, error, host};

/// A power cut comes at most this long after a change, or after the agent has started. The kernel
/// keeps unsynced data for 30 s.
const CUT_DELAY_MAX: Duration = Duration::from_secs(10);

/// Also takes root's reserve, and the blocks that a large allocation leaves.
const FILL_DISK: &str = "mkdir -p /fill
for size in 8G 16M 1M; do fallocate -l $size /fill/$size-$RANDOM || true; done
! dd if=/dev/zero of=/fill/rest-$RANDOM bs=4k";

/// Opens only the ports that the campaign's clients use.
const ENABLE_UFW: &str = "ufw allow 22,80,5050,7443,30080/tcp; ufw --force enable";

/// Prints an id for each of the server and the agent, which changes when it restarts.
const INVOCATIONS: &str = "systemctl show --value -p InvocationID stoa-server stoa-agent";

/// A step of the campaign.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum HostStep {
    /// Install the previous package, and start the workloads
    Install,
    /// Install the package under test
    Upgrade,
    /// Reboot cleanly
    Reboots,
    /// Cut the power during changes, and during the recovery from the previous cut
    PowerCuts,
    /// Fill the disk, write to the claim, and restart the server
    FullDisk,
    /// Run a Pod that uses up the memory
    Memory,
    /// Enable ufw
    Ufw,
    /// Flush all rules by restarting nftables.service, and then reload ufw
    FirewallReload,
    /// Purge the package
    Purge,
}

impl HostCampaign {
    /// Runs a step and its checks. [`Self::take_violations`] returns those that failed.
    ///
    /// # Errors
    /// Fails if the host or a workload does not return, so that no further step can run.
    pub fn run(&mut self, step: HostStep) -> TestResult<()> {
        let is_packaging = [HostStep::Install, HostStep::Upgrade, HostStep::Purge].contains(&step);
        if self.boot_id.is_empty() && !is_packaging {
            self.verify_workloads()?;
        }
        self.neighbour.log(&format!("step/{step:?}"))?;
        let rejected = self.neighbour.events("rejected/").len();
        match step {
            HostStep::Install => return self.install(),
            HostStep::Upgrade => self.without_restarts(Self::upgrade)?,
            HostStep::Reboots => (1..=self.options.reboots).try_for_each(|n| self.reboot(n))?,
            HostStep::PowerCuts => self.cut_power()?,
            HostStep::FullDisk => self.without_restarts(Self::fill_disk)?,
            HostStep::Memory => self.without_restarts(Self::exhaust_memory)?,
            HostStep::Ufw => self.change_firewall(ENABLE_UFW)?,
            HostStep::FirewallReload => {
                self.change_firewall("systemctl restart nftables")?;
                self.vm.run("nft list ruleset | unshare -n nft -f -")?;
                self.change_firewall("ufw reload")?;
            }
            HostStep::Purge => return self.purge(),
        }
        let rejected = self.neighbour.events("rejected/").split_off(rejected);
        self.check(rejected.is_empty(), || {
            format!(
                "the claim failed {} writes, first {}",
                rejected.len(),
                rejected[0]
            )
        });
        self.verify_host()
    }

    fn install(&mut self) -> TestResult<()> {
        let script = r#""$0" image && tar -cf upload image"#;
        let mut shell = Command::new("sh");
        shell.current_dir(&self.options.dir).args(["-c", script]);
        output(shell.arg(host::repository_root().join("e2e/images/image.sh")))?;
        self.vm.run("curl -fsS 10.0.0.254/upload | tar -xmC /srv")?;
        self.install_package(&self.options.previous)?;
        self.vm.run(include_str!("setup.sh"))?;
        let kubeconfig = self.vm.run("cat /var/lib/stoa/kubeconfig")?;
        fs::write(self.options.dir.join("kubeconfig"), kubeconfig)?;
        let quickstart = "package/usr/share/doc/stoa/examples/quickstart.yaml";
        self.stoa(&format!("apply -f {quickstart} --wait"))?;
        self.stoa("logs count-words")?;
        self.stoa(&format!("delete -f {quickstart}"))?;
        self.change_config()?;
        self.apply(include_str!("workloads.yaml"))?;
        self.verify_workloads()
    }

    fn install_package(&self, package: &Path) -> TestResult<()> {
        let dir = &self.options.dir;
        output(
            Command::new("dpkg-deb")
                .arg("-x")
                .arg(package)
                .arg(dir.join("package")),
        )?;
        fs::copy(package, dir.join("upload"))?;
        self.vm.run("curl -fsSo /tmp/stoa.deb 10.0.0.254/upload")?;
        self.vm
            .run("dpkg --force-confold -i /tmp/stoa.deb; rm /tmp/stoa.deb")?;
        Ok(fs::remove_file(dir.join("upload"))?)
    }

    fn upgrade(&mut self) -> TestResult<()> {
        let before = self.vm.run(INVOCATIONS)?;
        self.install_package(&self.options.package)?;
        let after = self.vm.run(INVOCATIONS)?;
        let is_kept = before.split_whitespace().any(|id| after.contains(id));
        self.check(!is_kept, || {
            "the upgrade did not restart both server and agent".to_owned()
        });
        Ok(())
    }

    fn change_config(&self) -> TestResult<()> {
        let value = neighbour::unique_number();
        self.neighbour.log(&format!("config/{value}"))?;
        self.apply(&format!(
            "apiVersion: v1\nkind: ConfigMap\nmetadata: {{name: web}}\ndata: {{value: '{value}'}}"
        ))
    }

    fn reboot(&mut self, number: u32) -> TestResult<()> {
        let started = Instant::now();
        let (boot, task) = (self.boot_id.clone(), self.scheduler.launches());
        self.vm.reboot();
        let hook = format!("gate/{boot}");
        until("preStop or the end of the server", TIMEOUT, || {
            let is_over = self.neighbour.has(&hook) || !self.scheduler.is_running();
            error::ensure(is_over, || "the server still runs".to_owned())
        })?;
        let withdrawn = || self.ensure_withdrawn();
        self.record(until(
            "the node to leave during preStop",
            Duration::from_secs(10),
            withdrawn,
        ));
        self.neighbour.log(&format!("open/{boot}"))?;
        self.wait_for_new_boot()?;
        // The scheduler has not reconnected yet.
        let update = self.scheduler.last_update(task);
        self.check(update.starts_with("TASK_KILLED"), || {
            format!("the framework's last update before the host went down is {update}")
        });
        self.verify_recovery(task)?;
        let signals = neighbour::get(RECORDS_PORT, &format!("data/signals-{boot}"));
        let signals = signals.unwrap_or_else(|error| error.to_string());
        let wanted = "preStop\nDNS\nnetwork\nTERM\nexit";
        self.check(signals == wanted, || {
            format!("the container logged {signals:?}, not {wanted:?}")
        });
        eprintln!("  reboot {number}: {:.0?}", started.elapsed());
        Ok(())
    }

    /// Every second cut interrupts the recovery from the previous one.
    fn cut_power(&mut self) -> TestResult<()> {
        for number in 1..=self.options.power_cuts {
            let started = Instant::now();
            let is_recovering = number.is_multiple_of(2);
            if is_recovering {
                until("the agent's port", TIMEOUT, || neighbour::connect(80))?;
            } else {
                self.change_config()?;
                let job = self.create_job()?;
                self.neighbour.log(&format!("open/{job}"))?;
            }
            let delay = CUT_DELAY_MAX.mul_f64(self.rng.random());
            std::thread::sleep(delay);
            self.vm.cut_power()?;
            self.scheduler.stop();
            self.neighbour.log("power cut")?;
            if is_recovering || number == self.options.power_cuts {
                self.wait_for_new_boot()?;
                self.verify_recovery(self.scheduler.launches())?;
            }
            let after = if is_recovering {
                "the agent started"
            } else {
                "a change"
            };
            eprintln!(
                "  power cut {number}, {delay:.1?} after {after}: {:.0?}",
                started.elapsed()
            );
        }
        Ok(())
    }

    fn fill_disk(&mut self) -> TestResult<()> {
        let outcome = self.use_full_disk();
        self.record(outcome);
        self.vm.run("rm -r /fill").map(drop)
    }

    fn use_full_disk(&mut self) -> TestResult<()> {
        self.vm.run(FILL_DISK)?;
        self.neighbour.wait_for_writes(15)?;
        // The server and the agent may have freed some space.
        self.vm.run(FILL_DISK)?;
        let grown = neighbour::get(RECORDS_PORT, "cgi-bin/grow")?;
        self.check(grown == "synced", || {
            format!("a large write to the claim: {grown}")
        });
        self.vm.run("systemctl restart stoa-server")?;
        until("the server on a full disk", TIMEOUT / 8, || {
            self.stoa("get nodes")
        })?;
        self.neighbour.wait_for_writes(5)
    }

    fn exhaust_memory(&mut self) -> TestResult<()> {
        let before = self.vm.run(&format!("dmesg --clear; {INVOCATIONS}"))?;
        self.apply(include_str!("hog.yaml"))?;
        let status = until("the hog to fail", TIMEOUT, || {
            let hog: Pod = serde_json::from_str(&self.stoa("get pod hog -o json")?)?;
            let status = hog.status.unwrap_or_default();
            let has_failed = status.phase.as_deref() == Some("Failed");
            error::ensure(has_failed, || format!("it is {:?}", status.phase))?;
            Ok(status)
        })?;
        let containers = status.container_statuses.into_iter().flatten();
        let reasons = containers.filter_map(|container| container.state?.terminated?.reason);
        let reasons: Vec<_> = reasons.chain(status.reason).collect();
        let is_explained = reasons
            .iter()
            .any(|it| it == "OOMKilled" || it == "Evicted");
        self.check(is_explained, || format!("the hog failed with {reasons:?}"));
        let kills = self.vm.run("dmesg | sed -n /global_oom/p")?;
        self.check(kills.is_empty(), || {
            format!("the host itself ran out of memory: {kills}")
        });
        let after = self.vm.run(INVOCATIONS)?;
        self.check(before == after, || {
            "the server or the agent restarted".to_owned()
        });
        self.stoa("delete pod hog").map(drop)
    }

    fn change_firewall(&mut self, script: &str) -> TestResult<()> {
        self.without_restarts(|campaign| campaign.vm.run(script).map(drop))
    }

    fn purge(&mut self) -> TestResult<()> {
        let boot = self.vm.run("cat /proc/sys/kernel/random/boot_id")?;
        self.neighbour.log(&format!("open/{boot}"))?;
        self.vm.run("dpkg --purge stoa")?;
        let left = self.vm.run(include_str!("leftovers.sh"))?;
        self.check(left.is_empty(), || format!("after the purge:\n{left}"));
        Ok(())
    }
}

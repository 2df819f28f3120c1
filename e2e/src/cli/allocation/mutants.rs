//! Ten bugs, each a changed line of the allocator: the scenarios and their auditor must catch every one.

use std::fs;
use std::path::Path;
use std::process::{Command, ExitCode, Output};

use crate::{Outcome, fault};

/// A bug: what it does, in which file of the controllers, the text that is replaced, and by what.
type Mutant = (&'static str, &'static str, &'static str, &'static str);

const MUTANTS: [Mutant; 10] = [
    (
        "a limit may be passed by one task",
        "fairness/quota.rs",
        "has.saturating_add(more.wide()) > limit.wide()",
        "has > limit.wide()",
    ),
    (
        "what is guaranteed is lent to everybody",
        "fairness/quota.rs",
        "            if kept > 0 {",
        "            if kept == u128::MAX {",
    ),
    (
        "shares are released twice",
        "offers.rs",
        "self.shares.sub(place, amount);",
        "self.shares.sub(place, amount); self.shares.sub(place, amount);",
    ),
    (
        "ports are given twice",
        "ledger/account.rs",
        "let open = open.ports().difference(amount.ports());",
        "let open = self.total.ports().union(open.ports());",
    ),
    (
        "what was declined is offered again at once",
        "offers/filters.rs",
        "*until > now_ms && holds(old, resources)",
        "*until < now_ms && holds(old, resources)",
    ),
    (
        "a gang that does not fit keeps the places it had",
        "offers/seat.rs",
        "unit.tasks.iter().take(index)",
        "unit.tasks.iter().take(index).skip(1)",
    ),
    (
        "all pools weigh the same",
        "fairness/node.rs",
        "weight_milli: pool.map_or(1_000, |pool| pool.weight_milli),",
        "weight_milli: pool.map_or(1_000, |_| 1_000),",
    ),
    (
        "cordoned agents are used",
        "offers/observe.rs",
        "ready && !agent.unschedulable && !agent.meta.deleting",
        "ready && !agent.meta.deleting",
    ),
    (
        "what is reserved is free for all",
        "ledger/account.rs",
        "self.idle().saturating_sub(&self.kept(None))",
        "self.idle()",
    ),
    (
        "more tasks are stopped than have to be",
        "preempt/deal.rs",
        "if !self.fits(&chosen) {",
        "if index < chosen.len() + 1 {",
    ),
];

/// Tries each bug in a copy of the sources from which this program was built.
pub(super) fn run() -> Outcome<ExitCode> {
    let folder = tempfile::tempdir()?;
    let (sources, target) = (folder.path().join("sources"), folder.path().join("target"));
    copy(&Path::new(env!("CARGO_MANIFEST_DIR")).join(".."), &sources)?;
    let code = sources.join("controllers/src");
    // A pattern that is gone is told before anything is compiled.
    for mutant in &MUTANTS {
        mutated(mutant, &code)?;
    }
    let honest = build_and_test(&sources, &target)?;
    fault::ensure(honest.status.success(), || {
        let said = String::from_utf8_lossy(&honest.stdout);
        format!("the scenarios fail without a bug:\n{said}")
    })?;
    let mut escaped = 0_usize;
    for mutant in &MUTANTS {
        let (name, file, ..) = mutant;
        let path = code.join(file);
        let before = fs::read_to_string(&path)?;
        fs::write(&path, mutated(mutant, &code)?)?;
        let caught = !build_and_test(&sources, &target)?.status.success();
        fs::write(&path, before)?;
        escaped += usize::from(!caught);
        println!(
            "{} {name}",
            if caught { "caught    " } else { "NOT CAUGHT" }
        );
    }
    Ok(if escaped == 0 {
        ExitCode::SUCCESS
    } else {
        ExitCode::FAILURE
    })
}

/// The text of the file with the bug.
fn mutated((name, file, from, to): &Mutant, code: &Path) -> Outcome<String> {
    let text = fs::read_to_string(code.join(file))?;
    let found = text.matches(from).count();
    fault::ensure(found == 1, || {
        format!("`{name}`: controllers/src/{file} has {found} times, and not once: {from}")
    })?;
    Ok(text.replacen(from, to, 1))
}

/// Runs the scenarios. A bug that does not compile proves nothing.
fn build_and_test(sources: &Path, target: &Path) -> Outcome<Output> {
    let cargo = |last: &[&str]| {
        Command::new(std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into()))
            .current_dir(sources)
            .args([
                "test",
                "--offline",
                "-p",
                "stoa-controllers",
                "--test",
                "scenarios",
            ])
            // Eleven builds would take longer than optimising saves.
            .args([
                "--config",
                "profile.dev.package.stoa-controllers.opt-level=0",
            ])
            .args(last)
            .env("CARGO_TARGET_DIR", target)
            .env("CARGO_PROFILE_DEV_DEBUG", "false")
            .output()
    };
    let built = cargo(&["--no-run"])?;
    fault::ensure(built.status.success(), || {
        let said = String::from_utf8_lossy(&built.stderr);
        format!("it does not compile:\n{said}")
    })?;
    // The random ones take most of the time, and most bugs are caught without them.
    let stories = cargo(&["--", "--skip", "random::", "--skip", "chaos::"])?;
    if !stories.status.success() {
        return Ok(stories);
    }
    Ok(cargo(&["--", "random::", "chaos::"])?)
}

/// Copies folders of crates and single files. What is built, hidden or data of a cluster stays behind.
fn copy(from: &Path, to: &Path) -> Outcome<()> {
    copy_some(from, to, |path| {
        path.is_file() || path.join("Cargo.toml").exists()
    })
}

fn copy_some(from: &Path, to: &Path, wanted: fn(&Path) -> bool) -> Outcome<()> {
    fs::create_dir_all(to)?;
    for entry in fs::read_dir(from)? {
        let entry = entry?;
        let (name, path, kind) = (entry.file_name(), entry.path(), entry.file_type()?);
        if name == "target" || name.to_string_lossy().starts_with('.') || !wanted(&path) {
            continue;
        }
        if kind.is_dir() {
            copy_some(&path, &to.join(name), |_| true)?;
        } else if kind.is_file() {
            // Not `fs::copy`: a file of a read-only checkout could not be edited afterwards.
            fs::write(to.join(name), fs::read(path)?)?;
        }
    }
    Ok(())
}

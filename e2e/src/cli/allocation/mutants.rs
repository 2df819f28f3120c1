//! Mutation tests for the allocator: ten one-line bugs, each of which the scenarios and their audit
//! must catch, if need be with 1,000 random seeds.

use std::fs;
use std::path::Path;
use std::process::{ExitCode, Output};

use stoa_harness::{TestResult, error};

use crate::cli::sources::{cargo, copy_sources};

/// A mutation: description, file under `controllers/src`, original text and replacement.
type AllocatorMutant = (&'static str, &'static str, &'static str, &'static str);

const MUTANTS: [AllocatorMutant; 10] = [
    (
        "a limit can be exceeded by one task",
        "fairness/quota.rs",
        "has.saturating_add(requested.as_u128()) > limit.as_u128()",
        "has > limit.as_u128()",
    ),
    (
        "guaranteed resources are lent to any pool",
        "fairness/node.rs",
        "let withheld = if self.lends() {",
        "let withheld = if self.lends() || self.pool.is_some() {",
    ),
    (
        "shares are released twice",
        "allocator/accounts.rs",
        "self.shares.sub(target, amount);",
        "self.shares.sub(target, amount); self.shares.sub(target, amount);",
    ),
    (
        "ports are allocated twice",
        "ledger/account/ports.rs",
        "let open = open.ports().difference(amount.ports());",
        "let open = self.total.ports().union(open.ports());",
    ),
    (
        "declined resources are offered again immediately",
        "allocator/offers/filters.rs",
        ".filter(|(until, _)| *until > now)",
        ".filter(|(until, _)| *until < now)",
    ),
    (
        "a gang that does not fit keeps its partial placement",
        "allocator/round/binding.rs",
        "for placed in &context.unit.tasks {",
        "for placed in context.unit.tasks.iter().skip(1) {",
    ),
    (
        "pool weights are ignored",
        "fairness/node.rs",
        "weight_milli: self.weight_milli(),",
        "weight_milli: 1_000,",
    ),
    (
        "cordoned agents are used",
        "allocator/agents.rs",
        "set_open(name, usable.is_some() && !is_cordoned)",
        "set_open(name, usable.is_some())",
    ),
    (
        "reserved resources are available to any pool",
        "ledger/account.rs",
        "self.uncharged().saturating_sub(&self.unused_holds(None))",
        "self.uncharged()",
    ),
    (
        "more tasks are preempted than necessary",
        "preempt/candidate.rs",
        "(self.suffices)(set)",
        "(self.suffices)(set) && set.len() > 1",
    ),
];

/// Tests each mutation in a copy of the sources that this program was built from.
pub(super) fn run() -> TestResult<ExitCode> {
    let dir = tempfile::tempdir()?;
    let (sources, target) = (dir.path().join("sources"), dir.path().join("target"));
    copy_sources(&Path::new(env!("CARGO_MANIFEST_DIR")).join(".."), &sources)?;
    let code = sources.join("controllers/src");
    // Report outdated patterns before compiling anything.
    for mutant in &MUTANTS {
        mutated(mutant, &code)?;
    }
    let baseline = build_and_test(&sources, &target)?;
    error::ensure(baseline.status.success(), || {
        let output = String::from_utf8_lossy(&baseline.stdout);
        format!("the scenarios fail without a mutation:\n{output}")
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

/// Returns the file's text with the mutation applied.
fn mutated((name, file, from, to): &AllocatorMutant, code: &Path) -> TestResult<String> {
    let text = fs::read_to_string(code.join(file))?;
    let found = text.matches(from).count();
    error::ensure(found == 1, || {
        format!("`{name}`: expected one match in controllers/src/{file}, found {found}: {from}")
    })?;
    Ok(text.replacen(from, to, 1))
}

/// Builds and runs the scenarios. A mutation that does not compile is an error, not a catch.
fn build_and_test(sources: &Path, target: &Path) -> TestResult<Output> {
    let cargo = |last: &[&str]| {
        cargo()
            .current_dir(sources)
            .args(["test", "--offline", "-p", "stoa-simulation"])
            .args(["--test", "scenarios"])
            .args(last)
            .env("CARGO_TARGET_DIR", target)
            .env("STOA_SEEDS", "0..1000")
            .output()
    };
    let built = cargo(&["--no-run"])?;
    error::ensure(built.status.success(), || {
        let output = String::from_utf8_lossy(&built.stderr);
        format!("it does not compile:\n{output}")
    })?;
    // Run the random tests last: they are slow, and most mutations are caught without them.
    let scripted = cargo(&["--", "--skip", "random::", "--skip", "chaos::"])?;
    if !scripted.status.success() {
        return Ok(scripted);
    }
    // Most seeds and orders are in tests of the system tier, which are ignored by default.
    Ok(cargo(&["--", "--include-ignored", "random::", "chaos::"])?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_pattern_matches_exactly_once() -> TestResult<()> {
        let code = Path::new(env!("CARGO_MANIFEST_DIR")).join("../controllers/src");
        for mutant in &MUTANTS {
            mutated(mutant, &code)?;
        }
        Ok(())
    }
}

//! Installs a container's seccomp filter.

use std::io;
use std::sync::OnceLock;

use crate::capability;
use crate::edge::kernel::raw;
use crate::seccomp::{BpfInstruction, SeccompPolicy};

static DEFAULT_FILTERS: OnceLock<[(SeccompPolicy, Vec<BpfInstruction>); 2]> = OnceLock::new();

/// Compiles the filters that most containers have, so that forks of this process inherit them.
pub(in crate::edge::process) fn compile_default_filters() {
    let compile = |capabilities| {
        let policy = SeccompPolicy::Default { capabilities };
        let program = policy.compile();
        (policy, program)
    };
    DEFAULT_FILTERS.get_or_init(|| [capability::DEFAULT, capability::POD_DEFAULT].map(compile));
}

pub(super) fn install(policy: &SeccompPolicy) -> io::Result<()> {
    let mut compiled = DEFAULT_FILTERS.get().into_iter().flatten();
    match compiled.find(|(known, _)| known == policy) {
        Some((_, program)) => raw::install_seccomp_filter(program),
        None => raw::install_seccomp_filter(&policy.compile()),
    }
}

//! Seccomp filters, and their compilation to the BPF program that the kernel runs on every syscall.
//!
//! The program does a binary search on the syscall number, so finding any of about 350 syscalls
//! takes at most nine comparisons. The program is classic BPF: see seccomp(2) and the kernel's
//! `Documentation/networking/filter.rst`.

use std::collections::BTreeMap;
use std::fmt;

use serde::{Deserialize, Serialize};

use super::{capability, i386, syscalls};

/// A seccomp profile: which syscalls a process may make.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum SeccompPolicy {
    /// Stoa's default profile for a process with these capabilities.
    Default {
        /// The capability bit mask.
        capabilities: u64,
    },
    /// A `Localhost` profile, written by the host's administrator.
    Local(SeccompFilter),
}

/// A seccomp filter: an action for each syscall.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct SeccompFilter {
    /// The action for a syscall that is not in `calls`, or that matches none of its cases.
    pub otherwise: SeccompAction,
    /// The listed syscalls, each at most once.
    pub calls: Vec<SyscallRule>,
    /// The same for 32-bit programs on x86-64. Without it, their first syscall kills them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub i386_calls: Option<Vec<SyscallRule>>,
}

/// The rules for one syscall.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct SyscallRule {
    /// The syscall's number on its architecture.
    pub number: u32,
    /// The first matching case wins.
    pub cases: Vec<SyscallCase>,
}

/// An action with its argument conditions.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct SyscallCase {
    /// All conditions must hold.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub checks: Vec<SyscallArgCondition>,
    /// The action to take if all conditions hold.
    pub verdict: SeccompAction,
}

/// A condition on a syscall argument: `argument & mask == value`, or its negation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct SyscallArgCondition {
    /// The argument index, from 0 to 5.
    pub argument: u8,
    /// The bits to compare.
    pub mask: u64,
    /// The value to compare with.
    pub value: u64,
    /// If false, the condition is negated.
    pub is_equal: bool,
}

/// A seccomp action.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum SeccompAction {
    /// Allow the syscall.
    Allow,
    /// Allow the syscall and log it.
    Log,
    /// Fail the syscall with this errno.
    Refuse(u16),
    /// Send SIGSYS to the process.
    Trap,
    /// Kill the process.
    Kill,
}

/// The cases of each syscall that a profile names.
pub(crate) type CasesByName<'a> = BTreeMap<&'a str, Vec<SyscallCase>>;

/// Maximum conditions per case, limited by the range of BPF's conditional jumps.
pub(crate) const CONDITIONS_MAX: usize = 32;

impl SeccompFilter {
    /// Skips unknown names, which belong to another architecture or a newer kernel.
    pub(crate) fn new(
        profile: &CasesByName<'_>,
        otherwise: SeccompAction,
        allows_i386: bool,
    ) -> Self {
        let calls = syscalls::all().filter_map(|(name, number)| {
            let cases = profile.get(name)?.clone();
            Some(SyscallRule { number, cases })
        });
        let has_i386 = allows_i386 && cfg!(target_arch = "x86_64");
        Self {
            otherwise,
            calls: calls.collect(),
            i386_calls: has_i386.then(|| i386::rules(profile, otherwise)),
        }
    }
}

impl SyscallCase {
    /// Creates an unconditional case.
    #[must_use]
    pub const fn always(verdict: SeccompAction) -> Self {
        Self {
            checks: vec![],
            verdict,
        }
    }
}

impl SyscallArgCondition {
    /// Creates the condition that an argument equals this value.
    #[must_use]
    pub(crate) const fn equal(argument: u8, value: u64) -> Self {
        Self {
            argument,
            mask: u64::MAX,
            value,
            is_equal: true,
        }
    }
}

impl fmt::Display for SeccompPolicy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Default { capabilities } => {
                let words = capability::format_names(*capabilities);
                write!(f, "the default seccomp filter for {words}")
            }
            Self::Local(_) => write!(f, "a localhost seccomp filter"),
        }
    }
}

/// A classic BPF instruction (`struct sock_filter`).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(C)]
pub struct BpfInstruction {
    /// The opcode.
    pub code: u16,
    /// `jt`: how many instructions to skip if the comparison is true.
    pub jump_true: u8,
    /// `jf`: how many instructions to skip if the comparison is false.
    pub jump_false: u8,
    /// `k`: the operand.
    pub value: u32,
}

/// BPF opcodes. `LOAD` reads 32 bits of `seccomp_data`.
const LOAD: u16 = 0x20;
const AND: u16 = 0x54;
const JUMP: u16 = 0x05;
const IF_EQUAL: u16 = 0x15;
const IF_AT_LEAST: u16 = 0x35;
const RETURN: u16 = 0x06;

/// Offsets in `seccomp_data`: the syscall number, the architecture, and the 8-byte arguments.
const NUMBER: u32 = 0;
const ARCH: u32 = 4;
const ARGUMENTS: u32 = 16;

/// The `AUDIT_ARCH_*` value of 32-bit programs on x86-64.
const I386_ARCH: u32 = 0x4000_0003;

/// That of the architecture that this release is built for.
const NATIVE_ARCH: u32 = if cfg!(target_arch = "x86_64") {
    0xc000_003e
} else if cfg!(target_arch = "aarch64") {
    0xc000_00b7
} else {
    0xc000_00f3
};

/// On x86-64, this bit in a syscall number selects the x32 ABI's version of the syscall.
const X32_SYSCALL_BIT: u32 = 0x4000_0000;

/// The errno for an unimplemented syscall.
pub(super) const ENOSYS: u16 = 38;

/// Placeholder for the jump to the next case, patched once the distance is known.
const NEXT_CASE: u8 = u8::MAX;

impl SeccompPolicy {
    /// Compiles the profile to a BPF program.
    #[must_use]
    pub fn compile(&self) -> Vec<BpfInstruction> {
        match self {
            Self::Default { capabilities } => {
                compile_filter(&syscalls::default_filter(*capabilities))
            }
            Self::Local(filter) => compile_filter(filter),
        }
    }
}

/// The BPF code for a range of syscall numbers that starts at `from`.
struct SyscallRange {
    from: u32,
    body: Vec<BpfInstruction>,
}

fn compile_filter(filter: &SeccompFilter) -> Vec<BpfInstruction> {
    let i386 = filter.i386_calls.as_ref().map(|calls| (I386_ARCH, calls));
    let mut program = vec![statement(LOAD, ARCH)];
    for (arch, calls) in [(NATIVE_ARCH, &filter.calls)].into_iter().chain(i386) {
        let code = emit_calls(calls, filter.otherwise);
        let distance = u32::try_from(code.len()).unwrap_or(u32::MAX);
        program.extend([branch(IF_EQUAL, arch, 1, 0), statement(JUMP, distance)]);
        program.extend(code);
    }
    // The numbers of any other architecture mean other syscalls.
    program.push(return_action(SeccompAction::Kill));
    program
}

/// Emits the code for the syscalls of one architecture.
fn emit_calls(calls: &[SyscallRule], default: SeccompAction) -> Vec<BpfInstruction> {
    let otherwise = vec![return_action(default)];
    let mut calls: Vec<&SyscallRule> = calls.iter().collect();
    calls.sort_by_key(|call| call.number);
    let mut ranges = vec![SyscallRange {
        from: 0,
        body: otherwise.clone(),
    }];
    for call in calls {
        push_range(&mut ranges, call.number, emit_rule(call, default));
        push_range(
            &mut ranges,
            call.number.saturating_add(1),
            otherwise.clone(),
        );
    }
    // Block the x32 ABI. Otherwise, a process could bypass a denylist profile by using a syscall's
    // x32 number.
    if cfg!(target_arch = "x86_64") {
        push_range(
            &mut ranges,
            X32_SYSCALL_BIT,
            vec![return_action(SeccompAction::Refuse(ENOSYS))],
        );
    }
    let mut code = vec![statement(LOAD, NUMBER)];
    code.extend(emit_search(&ranges));
    code
}

/// Appends a range of syscall numbers, merging it into the previous range if both have the same BPF
/// code.
fn push_range(ranges: &mut Vec<SyscallRange>, from: u32, body: Vec<BpfInstruction>) {
    while ranges.last().is_some_and(|range| range.from >= from) {
        ranges.pop();
    }
    if ranges.last().is_none_or(|range| range.body != body) {
        ranges.push(SyscallRange { from, body });
    }
}

/// Emits a binary search for the range that contains the loaded syscall number. The code of every
/// range ends in a return instruction.
fn emit_search(ranges: &[SyscallRange]) -> Vec<BpfInstruction> {
    let (low, high) = ranges.split_at(ranges.len() / 2);
    let Some(middle) = high.first() else {
        return vec![];
    };
    if low.is_empty() {
        return middle.body.clone();
    }
    let low = emit_search(low);
    let distance = u32::try_from(low.len()).unwrap_or(u32::MAX);
    let mut code = vec![
        branch(IF_AT_LEAST, middle.from, 0, 1),
        statement(JUMP, distance),
    ];
    code.extend(low);
    code.extend(emit_search(high));
    code
}

fn emit_rule(call: &SyscallRule, otherwise: SeccompAction) -> Vec<BpfInstruction> {
    let mut code = Vec::new();
    for case in &call.cases {
        code.extend(case.emit());
        if case.checks.is_empty() {
            return code;
        }
    }
    code.push(return_action(otherwise));
    code
}

impl SyscallCase {
    fn emit(&self) -> Vec<BpfInstruction> {
        let checks = self.checks.iter().take(CONDITIONS_MAX);
        let mut code: Vec<BpfInstruction> = checks.flat_map(|check| check.emit()).collect();
        code.push(return_action(self.verdict));
        let length = code.len();
        for (index, instruction) in code.iter_mut().enumerate() {
            let rest = u8::try_from(length - index - 1).unwrap_or(NEXT_CASE);
            for distance in [&mut instruction.jump_true, &mut instruction.jump_false] {
                if *distance == NEXT_CASE {
                    *distance = rest;
                }
            }
        }
        code
    }
}

impl SyscallArgCondition {
    /// Emits code that falls through if the condition holds. BPF compares 32 bits at a time.
    fn emit(&self) -> [BpfInstruction; 6] {
        let at = ARGUMENTS + 8 * u32::from(self.argument);
        let [high, low] = halves(self.value);
        let [high_mask, low_mask] = halves(self.mask);
        // If the high words differ, a negated condition already holds, so skip the three
        // instructions for the low words.
        let (differs, same, other) = if self.is_equal {
            (NEXT_CASE, 0, NEXT_CASE)
        } else {
            (3, NEXT_CASE, 0)
        };
        [
            statement(LOAD, at + 4),
            statement(AND, high_mask),
            branch(IF_EQUAL, high, 0, differs),
            statement(LOAD, at),
            statement(AND, low_mask),
            branch(IF_EQUAL, low, same, other),
        ]
    }
}

/// The upper and the lower 32 bits.
fn halves(value: u64) -> [u32; 2] {
    let [a, b, c, d, e, f, g, h] = value.to_be_bytes();
    [
        u32::from_be_bytes([a, b, c, d]),
        u32::from_be_bytes([e, f, g, h]),
    ]
}

const fn statement(code: u16, value: u32) -> BpfInstruction {
    branch(code, value, 0, 0)
}

const fn branch(code: u16, value: u32, jump_true: u8, jump_false: u8) -> BpfInstruction {
    BpfInstruction {
        code,
        jump_true,
        jump_false,
        value,
    }
}

fn return_action(verdict: SeccompAction) -> BpfInstruction {
    let value = match verdict {
        SeccompAction::Allow => 0x7fff_0000,
        SeccompAction::Log => 0x7ffc_0000,
        SeccompAction::Refuse(error) => 0x0005_0000 | u32::from(error),
        SeccompAction::Trap => 0x0003_0000,
        SeccompAction::Kill => 0x8000_0000,
    };
    statement(RETURN, value)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Interprets a program as the kernel does.
    fn run(program: &[BpfInstruction], arch: u32, number: u32, arguments: [u64; 6]) -> u32 {
        let mut at = 0;
        let mut held = 0;
        for _ in 0..program.len() {
            let BpfInstruction {
                code,
                jump_true,
                jump_false,
                value,
            } = program[at];
            let skip = |holds: bool| usize::from(if holds { jump_true } else { jump_false });
            at += 1;
            match code {
                LOAD if value == NUMBER => held = number,
                LOAD if value == ARCH => held = arch,
                LOAD => {
                    let index = value - ARGUMENTS;
                    let [high, low] = halves(arguments[index as usize / 8]);
                    held = if index.is_multiple_of(8) { low } else { high };
                }
                AND => held &= value,
                JUMP => at += value as usize,
                IF_EQUAL => at += skip(held == value),
                IF_AT_LEAST => at += skip(held >= value),
                RETURN => return value,
                other => panic!("no such instruction: {other}"),
            }
        }
        panic!("the program does not end");
    }

    fn verdict(program: &[BpfInstruction], number: u32, arguments: [u64; 6]) -> u32 {
        run(program, NATIVE_ARCH, number, arguments)
    }

    #[test]
    fn the_compiled_program_matches_its_filter() {
        let case = |checks: &[SyscallArgCondition], verdict| SyscallCase {
            checks: checks.to_vec(),
            verdict,
        };
        let wide = 0x1_0000_0002;
        let not = SyscallArgCondition {
            is_equal: false,
            ..SyscallArgCondition::equal(1, wide)
        };
        let masked = SyscallArgCondition {
            mask: 0xf0,
            ..SyscallArgCondition::equal(0, 0x30)
        };
        let call = |number, cases: &[SyscallCase]| SyscallRule {
            number,
            cases: cases.to_vec(),
        };
        let filter = SeccompFilter {
            otherwise: SeccompAction::Refuse(38),
            i386_calls: None,
            calls: vec![
                call(
                    9,
                    &[case(
                        &[SyscallArgCondition::equal(0, wide), not],
                        SeccompAction::Allow,
                    )],
                ),
                call(3, &[case(&[], SeccompAction::Allow)]),
                call(4, &[case(&[], SeccompAction::Allow)]),
                call(
                    7,
                    &[
                        case(&[masked], SeccompAction::Trap),
                        case(&[], SeccompAction::Log),
                    ],
                ),
            ],
        };
        let program = compile_filter(&filter);
        let result = |verdict| return_action(verdict).value;
        let missing = SeccompAction::Refuse(38);
        for (number, first, second, wanted) in [
            (0, 0, 0, missing),
            (3, 0, 0, SeccompAction::Allow),
            (4, 0, 0, SeccompAction::Allow),
            (5, 0, 0, missing),
            (7, 0x35, 0, SeccompAction::Trap),
            (7, 0x45, 0, SeccompAction::Log),
            (9, wide, 2, SeccompAction::Allow),
            (9, wide, 0x1_0000_0003, SeccompAction::Allow),
            (9, wide, wide, missing),
            (9, 2, 2, missing),
            (10, 0, 0, missing),
            (u32::MAX, 0, 0, missing),
        ] {
            let found = verdict(&program, number, [first, second, 0, 0, 0, 0]);
            assert_eq!(found, result(wanted), "{number} {first:#x} {second:#x}");
        }
        assert_eq!(
            run(&program, I386_ARCH, 3, [0; 6]),
            result(SeccompAction::Kill)
        );
    }

    #[test]
    fn a_denied_syscall_is_not_reachable_through_another_abi() {
        let refused = SyscallRule {
            number: 165,
            cases: vec![SyscallCase::always(SeccompAction::Refuse(1))],
        };
        let program = compile_filter(&SeccompFilter {
            otherwise: SeccompAction::Allow,
            calls: vec![refused],
            i386_calls: None,
        });
        let found = |number| verdict(&program, number, [0; 6]);
        assert_eq!(found(165), return_action(SeccompAction::Refuse(1)).value);
        assert_eq!(found(166), return_action(SeccompAction::Allow).value);
        if cfg!(target_arch = "x86_64") {
            assert_eq!(
                found(X32_SYSCALL_BIT | 165),
                return_action(SeccompAction::Refuse(ENOSYS)).value
            );
        }
    }

    #[test]
    #[cfg(target_arch = "x86_64")]
    fn a_32_bit_syscall_has_the_rule_of_its_equivalent() {
        use SeccompAction::{Allow, Refuse, Trap};
        let default = compile_filter(&syscalls::default_filter(capability::DEFAULT));
        let always = vec![SyscallCase::always(Trap)];
        let if_7 = vec![SyscallCase {
            checks: vec![SyscallArgCondition::equal(0, 7)],
            verdict: Trap,
        }];
        let denied = ["chown", "connect", "shmget"].map(|name| (name, always.clone()));
        let mut profile = CasesByName::from(denied);
        profile.insert("mmap", if_7);
        let custom = compile_filter(&SeccompFilter::new(&profile, Allow, true));
        for (program, name, number, first, wanted) in [
            (&default, "mmap2", 192, 0, Allow),
            (&default, "umount", 22, 0, Refuse(1)),
            (&default, "clock_settime64", 404, 0, Refuse(1)),
            (&default, "clone", 120, 0x1000_0000, Refuse(1)),
            (&default, "socket", 359, 2, Allow),
            (&default, "socket", 359, 40, Refuse(1)),
            (&default, "socketcall: socket", 102, 1, Refuse(ENOSYS)),
            (&default, "socketcall: connect", 102, 3, Allow),
            (&default, "vm86", 166, 0, Refuse(ENOSYS)),
            (&custom, "chown32", 212, 0, Trap),
            (&custom, "socketcall: socket", 102, 1, Allow),
            (&custom, "socketcall: connect", 102, 3, Trap),
            (&custom, "ipc: shmget of version 1", 117, 0x1_0017, Trap),
            (&custom, "mmap", 90, 0, Refuse(ENOSYS)),
            (&custom, "mmap2", 192, 0, Allow),
            (&custom, "mmap2", 192, 0x1_0000_0007, Trap),
        ] {
            let found = run(program, I386_ARCH, number, [first, 0, 0, 0, 0, 0]);
            assert_eq!(found, return_action(wanted).value, "{name} {first:#x}");
        }
    }

    #[test]
    fn the_default_filter_agrees_with_its_table_for_every_call() {
        let filter = syscalls::default_filter(capability::DEFAULT);
        let program = compile_filter(&filter);
        // The kernel's limit is 4,096 instructions.
        assert!(program.len() < 1_500, "{}", program.len());
        for call in &filter.calls {
            let found = verdict(&program, call.number, [u64::MAX; 6]);
            let last = call.cases.last().unwrap();
            let holds = call.number == syscalls::number("socket").unwrap();
            let wanted = if holds {
                SeccompAction::Allow
            } else {
                last.verdict
            };
            assert_eq!(found, return_action(wanted).value, "{call:?}");
        }
        let clone = syscalls::number("clone").unwrap();
        let thread = 0x003d_0f00;
        let found = verdict(&program, clone, [thread, 0, 0, 0, 0, 0]);
        assert_eq!(found, return_action(SeccompAction::Allow).value);
        let namespace = verdict(&program, clone, [0x1000_0000, 0, 0, 0, 0, 0]);
        assert_eq!(namespace, return_action(SeccompAction::Refuse(1)).value);
    }
}

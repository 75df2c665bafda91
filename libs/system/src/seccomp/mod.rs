//! Compiles a container's seccomp policy to a BPF program. The policy is either the default or a custom profile in
//! Docker's format.

mod abi;
mod calls;
mod default;
mod file;
mod program;

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::LazyLock;

use abi::sock_filter;
use calls::{ARCHITECTURES, Architecture, PRIVATE_SYSCALLS_START};
use program::{Comparison, Condition, Program, Target};
use rswarm_control::model::Seccomp;
use serde_json::{Value, json};

const KILL_PROCESS: u32 = 0x8000_0000;
const KILL_THREAD: u32 = 0;
const TRAP: u32 = 0x0003_0000;
const ERRNO: u32 = 0x0005_0000;
const TRACE: u32 = 0x7ff0_0000;
const LOG: u32 = 0x7ffc_0000;
const ALLOW: u32 = 0x7fff_0000;
/// The bits of a verdict that hold the errno.
const ERRNO_MASK: u32 = 0xffff;

/// The kernel's limit on filter length, in instructions.
const LENGTH_MAX: usize = 4096;
/// From this number on, system calls on x86-64 belong to the x32 ABI.
const X32_SYSCALL_BIT: u32 = 0x4000_0000;
/// The offsets of the system call number and the architecture in `seccomp_data`.
const NUMBER_OFFSET: u32 = 0;
const ARCHITECTURE_OFFSET: u32 = 4;

/// A seccomp policy: the actions for system calls.
pub struct Policy {
    /// The default action, for system calls that match no rule.
    default_action: u32,
    /// Whether 32-bit binaries may run. They are killed otherwise.
    allows_32_bit: bool,
    rules: Vec<Rule>,
}

/// The action for a set of system calls, with its conditions.
#[derive(Clone, Default)]
struct Rule {
    names: Vec<String>,
    verdict: u32,
    /// Conditions on the arguments, which must all hold.
    conditions: Vec<Condition>,
    /// Capabilities that the container must have, without `CAP_`.
    required_capabilities: Vec<String>,
    /// Capabilities that the container must not have.
    excluded_capabilities: Vec<String>,
}

impl Policy {
    fn new(default_action: u32, rules: Vec<Rule>) -> Self {
        Self { default_action, allows_32_bit: true, rules }
    }

    /// The rules for a container with these capabilities.
    fn rules(&self, capabilities: &BTreeSet<&str>) -> impl Iterator<Item = &Rule> {
        let has_capability = |name: &String| capabilities.contains(name.as_str());
        self.rules.iter().filter(move |rule| {
            rule.required_capabilities.iter().all(has_capability)
                && !rule.excluded_capabilities.iter().any(has_capability)
        })
    }

    fn architectures(&self) -> &'static [Architecture] {
        if self.allows_32_bit { &ARCHITECTURES } else { &ARCHITECTURES[..1] }
    }

    /// The filter for a container with these capabilities.
    fn filter(&self, capabilities: &BTreeSet<&str>) -> Result<Vec<sock_filter>, String> {
        let mut program = Program::default();
        let mut next = program.emit_return(KILL_PROCESS);
        for architecture in self.architectures().iter().rev() {
            let calls = self.emit_syscalls(&mut program, *architecture, capabilities);
            let calls = program.load(NUMBER_OFFSET, calls);
            next = program.if_equal(architecture.audit, calls, next);
        }
        program.load(ARCHITECTURE_OFFSET, next);
        let filter = program.finish();
        match filter.len() {
            0..=LENGTH_MAX => Ok(filter),
            length => {
                Err(format!("too many rules: the filter has {length} instructions (maximum {LENGTH_MAX})"))
            }
        }
    }

    /// Emits the filter code for the system calls of one architecture.
    fn emit_syscalls(
        &self,
        to: &mut Program,
        on: Architecture,
        capabilities: &BTreeSet<&str>,
    ) -> program::Label {
        let mut calls: BTreeMap<u32, Vec<&Rule>> = BTreeMap::new();
        for rule in self.rules(capabilities) {
            for number in rule.names.iter().filter_map(|name| on.syscall_number(name)) {
                calls.entry(number).or_default().push(rule);
            }
        }
        // System calls newer than any in the policy return ENOSYS, so that the C library falls back to older
        // calls. EPERM would make the process fail.
        let syscall_numbers =
            self.rules.iter().flat_map(|rule| &rule.names).filter_map(|name| on.syscall_number(name));
        let newest = syscall_numbers.filter(|number| *number < PRIVATE_SYSCALLS_START).max().unwrap_or(0);
        let newer = match self.default_action {
            ALLOW | LOG => self.default_action,
            _ => ERRNO | abi::ENOSYS,
        };
        let mut spans = vec![(0, Target::Verdict(self.default_action))];
        let mut start_span = |number: u32, target: Target| {
            if spans.last().is_some_and(|(begins, _)| *begins == number) {
                spans.pop();
            }
            if spans.last().is_none_or(|(_, before)| *before != target) {
                spans.push((number, target));
            }
        };
        for (number, rules) in calls.range(..PRIVATE_SYSCALLS_START) {
            start_span(*number, self.compile_rules(to, rules));
            start_span(number + 1, Target::Verdict(self.default_action));
        }
        start_span(newest + 1, Target::Verdict(newer));
        for (number, rules) in calls.range(PRIVATE_SYSCALLS_START..) {
            start_span(*number, self.compile_rules(to, rules));
            start_span(number + 1, Target::Verdict(newer));
        }
        // Reject all x32 system calls: that ABI has its own numbers, which would bypass the rules.
        start_span(X32_SYSCALL_BIT, Target::Verdict(ERRNO | abi::ENOSYS));
        to.emit_binary_search(&spans)
    }

    /// Compiles the rules for one system call. An unconditional rule takes precedence over all others.
    fn compile_rules(&self, to: &mut Program, rules: &[&Rule]) -> Target {
        if let Some(rule) = rules.iter().find(|rule| rule.conditions.is_empty()) {
            return Target::Verdict(rule.verdict);
        }
        let mut next = to.emit_return(self.default_action);
        for rule in rules.iter().rev() {
            let mut on_match = to.emit_return(rule.verdict);
            for condition in rule.conditions.iter().rev() {
                on_match = to.emit_condition(condition, on_match, next);
            }
            next = on_match;
        }
        Target::Rules(next)
    }

    /// The policy in the form of the OCI specification, for runtimes that compile it themselves.
    pub fn to_oci_json(&self, capabilities: &BTreeSet<&str>) -> Value {
        let condition = |condition: &Condition| {
            let Condition { index, comparison, value } = *condition;
            let (op, value, other) = match comparison {
                Comparison::Equal => ("SCMP_CMP_EQ", value, 0),
                Comparison::NotEqual => ("SCMP_CMP_NE", value, 0),
                Comparison::Less => ("SCMP_CMP_LT", value, 0),
                Comparison::LessOrEqual => ("SCMP_CMP_LE", value, 0),
                Comparison::Greater => ("SCMP_CMP_GT", value, 0),
                Comparison::GreaterOrEqual => ("SCMP_CMP_GE", value, 0),
                Comparison::Masked { mask } => ("SCMP_CMP_MASKED_EQ", mask, value),
            };
            json!({"index": index, "op": op, "value": value, "valueTwo": other})
        };
        let calls = self.rules(capabilities).filter(|rule| rule.verdict != self.default_action).map(|rule| {
            let (action, errno) = action_name(rule.verdict);
            let args: Vec<Value> = rule.conditions.iter().map(condition).collect();
            json!({"names": rule.names, "action": action, "errnoRet": errno, "args": args})
        });
        let (action, errno) = action_name(self.default_action);
        json!({
            "defaultAction": action,
            "defaultErrnoRet": errno,
            "architectures": self.architectures().iter().map(|one| one.name).collect::<Vec<_>>(),
            "syscalls": calls.collect::<Vec<_>>(),
        })
    }
}

/// The action's name in profiles, and its errno.
fn action_name(verdict: u32) -> (&'static str, Option<u32>) {
    match verdict & !ERRNO_MASK {
        ERRNO => ("SCMP_ACT_ERRNO", Some(verdict & ERRNO_MASK)),
        TRACE => ("SCMP_ACT_TRACE", Some(verdict & ERRNO_MASK)),
        ALLOW => ("SCMP_ACT_ALLOW", None),
        LOG => ("SCMP_ACT_LOG", None),
        TRAP => ("SCMP_ACT_TRAP", None),
        KILL_THREAD => ("SCMP_ACT_KILL_THREAD", None),
        _ => ("SCMP_ACT_KILL_PROCESS", None),
    }
}

/// Returns a container's seccomp policy, or `None` if the container is unconfined.
///
/// # Errors
/// If the custom profile is invalid.
pub fn resolve_policy(chosen: &Seccomp) -> Result<Option<Policy>, String> {
    match chosen {
        Seccomp::Default => Ok(Some(default::default_policy())),
        Seccomp::Unconfined => Ok(None),
        Seccomp::Custom(text) => file::parse_policy(text).map(Some),
    }
}

/// Encodes a container's filters in the shim's format: for each, the instruction count followed by the instructions.
/// Returns `None` if the container is unconfined.
///
/// # Errors
/// A message, if the custom policy is invalid.
pub fn encode_filters(
    chosen: &Seccomp,
    capabilities: &BTreeSet<&str>,
) -> Result<Option<Cow<'static, [u8]>>, String> {
    static DEFAULT_FILTER: LazyLock<Vec<u8>> = LazyLock::new(|| {
        let filter = default::default_policy().filter(&BTreeSet::new());
        encode(&filter.expect("the default policy compiles"))
    });
    // Fast path: most containers have no capability that changes the default policy.
    if *chosen == Seccomp::Default && !capabilities.iter().any(|name| default::depends_on_capability(name)) {
        return Ok(Some(Cow::Borrowed(DEFAULT_FILTER.as_slice())));
    }
    let Some(policy) = resolve_policy(chosen)? else { return Ok(None) };
    Ok(Some(Cow::Owned(encode(&policy.filter(capabilities)?))))
}

fn encode(filter: &[sock_filter]) -> Vec<u8> {
    let mut bytes = (filter.len() as u32).to_le_bytes().to_vec();
    for instruction in filter {
        bytes.extend_from_slice(&instruction.code.to_le_bytes());
        bytes.extend_from_slice(&[instruction.jt, instruction.jf]);
        bytes.extend_from_slice(&instruction.k.to_le_bytes());
    }
    bytes
}

/// Checks a policy that a user has written in the format of Docker's profiles.
pub fn check_seccomp(text: &str) -> Result<(), String> {
    seccomp_filter(text).map(drop)
}

/// Compiles a profile in Docker's format to a BPF program, for a process without capabilities.
///
/// # Errors
/// A message, if the policy is invalid.
pub fn seccomp_filter(text: &str) -> Result<Vec<sock_filter>, String> {
    file::parse_policy(text)?.filter(&BTreeSet::new())
}

#[cfg(test)]
mod tests {
    use super::calls::native_syscall_number;
    use super::program::run;
    use super::*;
    use nix::libc;

    const EPERM: u32 = ERRNO | libc::EPERM as u32;
    const ENOSYS: u32 = ERRNO | libc::ENOSYS as u32;

    /// The default policy's verdict on a call of an architecture.
    fn verdict(capabilities: &[&str], on: Architecture, number: u32, argument: u64) -> u32 {
        let filter = default::default_policy().filter(&capabilities.iter().copied().collect()).unwrap();
        assert!(filter.len() < 700, "{} instructions", filter.len());
        run(&filter, (on.audit, number), [argument, 0, 0, 0, 0, 0])
    }

    fn by_name(capabilities: &[&str], name: &str, argument: u64) -> u32 {
        verdict(capabilities, ARCHITECTURES[0], native_syscall_number(name), argument)
    }

    #[test]
    fn calls_that_could_escape_a_container_are_rejected() {
        for name in "mount umount2 pivot_root setns unshare open_tree move_mount fsopen fsconfig fsmount \
                     mount_setattr bpf perf_event_open keyctl add_key request_key userfaultfd io_uring_setup \
                     io_uring_enter io_uring_register open_by_handle_at init_module finit_module delete_module \
                     kexec_load reboot swapon swapoff acct settimeofday clock_settime quotactl syslog \
                     sethostname setdomainname vhangup move_pages mbind fanotify_init kcmp"
            .split_whitespace()
        {
            assert_eq!(by_name(&[], name, 0), EPERM, "{name}");
            if let Some(number) = ARCHITECTURES[1].syscall_number(name) {
                assert_eq!(verdict(&[], ARCHITECTURES[1], number, 0), EPERM, "{name} of a 32-bit program");
            }
        }
        for (name, argument, expected) in [
            ("read", 0, ALLOW),
            ("clone", 17, ALLOW),
            ("clone", libc::CLONE_NEWUSER as u64, EPERM),
            ("clone3", 0, ENOSYS),
            ("socket", libc::AF_INET as u64, ALLOW),
            ("socket", libc::AF_ALG as u64, EPERM),
            ("socket", libc::AF_VSOCK as u64, EPERM),
            ("socket", (1 << 32) + libc::AF_VSOCK as u64, EPERM),
            ("personality", 8, ALLOW),
            ("personality", 0x0040_0000, EPERM),
        ] {
            assert_eq!(by_name(&[], name, argument), expected, "{name} {argument}");
        }
    }

    #[test]
    fn unknown_calls_are_not_implemented_and_unknown_architectures_end_the_program() {
        for number in [470, 9_999, X32_SYSCALL_BIT, X32_SYSCALL_BIT + native_syscall_number("read"), u32::MAX]
        {
            assert_eq!(verdict(&[], ARCHITECTURES[0], number, 0), ENOSYS, "{number}");
        }
        let filter = default::default_policy().filter(&BTreeSet::new()).unwrap();
        assert_eq!(run(&filter, (7, 0), [0; 6]), KILL_PROCESS);
    }

    #[test]
    fn a_capability_allows_its_syscalls() {
        for (capability, name) in [
            ("SYS_ADMIN", "mount"),
            ("SYS_ADMIN", "clone3"),
            ("SYS_TIME", "clock_settime"),
            ("SYS_NICE", "mbind"),
            ("BPF", "bpf"),
            ("DAC_READ_SEARCH", "open_by_handle_at"),
        ] {
            assert_ne!(by_name(&["CHOWN"], name, 0), ALLOW, "{name}");
            assert_eq!(by_name(&[capability], name, 0), ALLOW, "{name}");
        }
        assert_eq!(by_name(&["SYS_ADMIN"], "clone", libc::CLONE_NEWUSER as u64), ALLOW);
    }

    #[test]
    fn docker_seccomp_profiles_are_accepted() {
        let text = r#"{
            "defaultAction": "SCMP_ACT_ERRNO", "comment": "more keys are no fault",
            "archMap": [{"architecture": "SCMP_ARCH_X86_64", "subArchitectures": ["SCMP_ARCH_X86"]},
                        {"architecture": "SCMP_ARCH_S390X", "subArchitectures": null}],
            "syscalls": [
                {"names": ["read", "write", "no_such_call", "statx"], "action": "SCMP_ACT_ALLOW", "args": []},
                {"name": "getpid", "action": "SCMP_ACT_ERRNO", "errnoRet": 5},
                {"names": ["kill"], "action": "SCMP_ACT_ALLOW",
                 "args": [{"index": 0, "value": 1, "op": "SCMP_CMP_EQ"}, {"index": 0, "value": 3, "op": "SCMP_CMP_EQ"}]},
                {"names": ["mount"], "action": "SCMP_ACT_ALLOW", "includes": {"caps": ["CAP_SYS_ADMIN"]}},
                {"names": ["dup"], "action": "SCMP_ACT_ALLOW", "includes": {"arches": ["s390"]}},
                {"names": ["sync"], "action": "SCMP_ACT_ALLOW", "includes": {"minKernel": "4.8"}},
                {"names": ["acct"], "action": "SCMP_ACT_ALLOW", "excludes": {"minKernel": "4.8"}}
            ]
        }"#;
        check_seccomp(text).unwrap();
        let filter = |capabilities: &[&str]| {
            let policy = file::parse_policy(text).unwrap();
            policy.filter(&capabilities.iter().copied().collect()).unwrap()
        };
        let verdict = |name: &str, argument| {
            run(
                &filter(&[]),
                (ARCHITECTURES[0].audit, native_syscall_number(name)),
                [argument, 0, 0, 0, 0, 0],
            )
        };
        for (name, argument, expected) in [
            ("read", 0, ALLOW),
            ("getpid", 0, ERRNO | 5),
            ("kill", 1, ALLOW),
            ("kill", 2, EPERM),
            ("kill", 3, ALLOW),
            ("mount", 0, EPERM),
            ("dup", 0, EPERM),
            ("sync", 0, ALLOW),
            ("acct", 0, EPERM),
            // It is newer than the newest call that the policy names.
            ("clone3", 0, ENOSYS),
        ] {
            assert_eq!(verdict(name, argument), expected, "{name} {argument}");
        }
        assert_eq!(
            run(&filter(&["SYS_ADMIN"]), (ARCHITECTURES[0].audit, native_syscall_number("mount")), [0; 6]),
            ALLOW
        );
        for (text, why) in [
            ("[]", "expected struct"),
            (r#"{"defaultAction": "SCMP_ACT_MAYBE"}"#, "unknown action `SCMP_ACT_MAYBE`"),
            (r#"{"defaultAction": "SCMP_ACT_NOTIFY"}"#, "SCMP_ACT_NOTIFY is not supported"),
            (
                r#"{"defaultAction": "SCMP_ACT_ALLOW", "syscalls": [{"names": ["dup"], "action": "SCMP_ACT_LOG",
                    "args": [{"index": 9, "value": 1, "op": "SCMP_CMP_EQ"}]}]}"#,
                "the rule for dup: argument index 9 is out of range",
            ),
        ] {
            let rejected = check_seccomp(text).unwrap_err();
            assert!(rejected.contains(why), "{rejected}");
        }
    }
}

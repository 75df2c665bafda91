//! Parses seccomp profiles in Docker's format, which the OCI specification also uses.

use serde::Deserialize;

use super::abi::EPERM;
use super::calls::{ARCHITECTURES, NATIVE_NAME};
use super::program::{Comparison, Condition};
use super::{ALLOW, ERRNO, KILL_PROCESS, KILL_THREAD, LOG, Policy, Rule, TRACE, TRAP};

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct File {
    default_action: String,
    default_errno_ret: Option<u32>,
    architectures: Option<Vec<String>>,
    arch_map: Option<Vec<ArchMapEntry>>,
    listener_path: Option<String>,
    syscalls: Option<Vec<Entry>>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct ArchMapEntry {
    architecture: String,
    sub_architectures: Option<Vec<String>>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Entry {
    name: Option<String>,
    names: Option<Vec<String>>,
    action: String,
    errno_ret: Option<u32>,
    args: Option<Vec<Argument>>,
    includes: Option<RuleScope>,
    excludes: Option<RuleScope>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Argument {
    index: u8,
    value: u64,
    #[serde(default)]
    value_two: u64,
    op: String,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase")]
struct RuleScope {
    caps: Option<Vec<String>>,
    arches: Option<Vec<String>>,
    min_kernel: Option<String>,
}

/// Reads a policy for this machine. As in Docker, calls that the machine does not have are ignored.
///
/// # Errors
/// A message, if the text is not a valid profile or uses an unsupported feature.
pub(super) fn parse_policy(text: &str) -> Result<Policy, String> {
    let file: File = serde_json::from_str(text).map_err(|error| error.to_string())?;
    if file.listener_path.is_some_and(|path| !path.is_empty()) {
        return Err("listenerPath is not supported".into());
    }
    let mut rules = Vec::new();
    for entry in file.syscalls.into_iter().flatten() {
        rules.extend(entry.rules()?);
    }
    let mut policy = Policy::new(parse_action(&file.default_action, file.default_errno_ret)?, rules);
    let mapped = file.arch_map.into_iter().flatten().filter(|map| map.architecture == ARCHITECTURES[0].name);
    let mapped = mapped.flat_map(|map| map.sub_architectures.into_iter().flatten());
    let other: Vec<String> = file.architectures.into_iter().flatten().chain(mapped).collect();
    policy.allows_32_bit = other.iter().any(|name| name == ARCHITECTURES[1].name);
    Ok(policy)
}

impl Entry {
    /// The entry's rules; none if it does not apply to this machine.
    fn rules(self) -> Result<Vec<Rule>, String> {
        let names: Vec<String> = self.name.into_iter().chain(self.names.into_iter().flatten()).collect();
        let first_name = names.first().cloned().unwrap_or_default();
        let rule_error = |reason: String| format!("the rule for {first_name}: {reason}");
        let verdict = parse_action(&self.action, self.errno_ret).map_err(rule_error)?;
        let includes = self.includes.unwrap_or_default();
        let excludes = self.excludes.unwrap_or_default();
        let applies =
            includes.arches.is_none_or(|list| list.is_empty() || list.iter().any(|at| at == NATIVE_NAME))
                && !excludes.arches.is_some_and(|list| list.iter().any(|at| at == NATIVE_NAME))
                && includes.min_kernel.is_none_or(|min_version| is_kernel_at_least(&min_version))
                && !excludes.min_kernel.is_some_and(|min_version| is_kernel_at_least(&min_version));
        let conditions = self.args.into_iter().flatten().map(Argument::condition);
        let conditions = conditions.collect::<Result<Vec<_>, _>>().map_err(rule_error)?;
        let bare = |caps: Option<Vec<String>>| -> Vec<String> {
            caps.into_iter().flatten().map(|name| name.trim_start_matches("CAP_").to_owned()).collect()
        };
        let rule = Rule {
            names,
            verdict,
            conditions,
            required_capabilities: bare(includes.caps),
            excluded_capabilities: bare(excludes.caps),
        };
        let indexes: std::collections::BTreeSet<u8> =
            rule.conditions.iter().map(|condition| condition.index).collect();
        Ok(match applies {
            false => Vec::new(),
            true if indexes.len() == rule.conditions.len() => vec![rule],
            // As in runc, several conditions on one argument are alternatives.
            true => {
                let rule_for = |condition: &Condition| Rule { conditions: vec![*condition], ..rule.clone() };
                rule.conditions.iter().map(rule_for).collect()
            }
        })
    }
}

impl Argument {
    fn condition(self) -> Result<Condition, String> {
        let Self { index, value, value_two, op } = self;
        if index > 5 {
            return Err(format!("argument index {index} is out of range"));
        }
        let (comparison, value) = match op.as_str() {
            "SCMP_CMP_EQ" => (Comparison::Equal, value),
            "SCMP_CMP_NE" => (Comparison::NotEqual, value),
            "SCMP_CMP_LT" => (Comparison::Less, value),
            "SCMP_CMP_LE" => (Comparison::LessOrEqual, value),
            "SCMP_CMP_GT" => (Comparison::Greater, value),
            "SCMP_CMP_GE" => (Comparison::GreaterOrEqual, value),
            "SCMP_CMP_MASKED_EQ" => (Comparison::Masked { mask: value }, value_two),
            _ => return Err(format!("unknown operator `{op}`")),
        };
        Ok(Condition { index, comparison, value })
    }
}

fn parse_action(action: &str, errno: Option<u32>) -> Result<u32, String> {
    let number = errno.unwrap_or(EPERM);
    if number > 0xffff {
        return Err(format!("errnoRet: {number} is not a valid errno"));
    }
    Ok(match action {
        "SCMP_ACT_ALLOW" => ALLOW,
        "SCMP_ACT_ERRNO" => ERRNO | number,
        "SCMP_ACT_KILL" | "SCMP_ACT_KILL_THREAD" => KILL_THREAD,
        "SCMP_ACT_KILL_PROCESS" => KILL_PROCESS,
        "SCMP_ACT_TRAP" => TRAP,
        "SCMP_ACT_TRACE" => TRACE | number,
        "SCMP_ACT_LOG" => LOG,
        "SCMP_ACT_NOTIFY" => return Err("SCMP_ACT_NOTIFY is not supported".into()),
        _ => return Err(format!("unknown action `{action}`")),
    })
}

/// Whether the running kernel is at least `min_version`, such as `4.8`.
fn is_kernel_at_least(min_version: &str) -> bool {
    let version = |text: &str| -> Vec<u32> {
        text.split(|c: char| !c.is_ascii_digit()).take(2).map(|part| part.parse().unwrap_or(0)).collect()
    };
    let release = rustix::system::uname().release().to_string_lossy().into_owned();
    version(&release) >= version(min_version)
}

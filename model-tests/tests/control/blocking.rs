//! Async code makes no blocking calls on paths. One such call on a hung mount stops a thread of the runtime, and a few
//! of them stop the node: its API, DNS and published ports.
//!
//! Clippy cannot tell async code from other code, so this test reads the sources. It follows calls of functions by
//! their names. Run the call with `host_path::run` if a user supplies the path, and with `spawn_blocking` otherwise. A
//! function that only touches `/proc`, `/sys` or the daemon's own directories may be listed in [`ALLOWED`].

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;

const SOURCES: [&str; 11] = [
    "runtime/containers/src",
    "frontends/docker-api/src",
    "runtime/gateway/src",
    "frontends/kube-api/src",
    "frontends/metrics/src",
    "libs/system/src",
    "daemon/src",
    "daemon/agent/src",
    "daemon/base/src",
    "daemon/manager/src",
    "node/src",
];

/// Calls that block, as `qualifier::name`, `qualifier::` for all of a module, or `.name` for a method.
const BLOCKING: &str = "fs:: File::open File::create File::create_new File::options OpenOptions::new thread::sleep \
    ::statfs ::statvfs ::umount2 .exists .try_exists .canonicalize .symlink_metadata .read_dir .read_link \
    .to_socket_addrs .blocking_send .blocking_recv .recv_timeout .wait_with_output";
/// Functions in `fs` modules that make no system call on a path.
const HARMLESS: &str = "major minor fstat flock memfd_create fcntl_add_seals";
/// Functions whose arguments run on another thread.
const OFFLOADING: &str = "::spawn_blocking .spawn_blocking ::blocking .blocking ::run_blocking .run_blocking .run host_path::run ::walk_tree thread::spawn";

/// The functions that may block in async code, by file, with the reason why none of their paths can hang.
const ALLOWED: &[(&str, &[(&str, &str)])] = &[
    (
        "the kernel's own files, and /etc/resolv.conf",
        &[
            ("runtime/containers/src/executor/probe.rs", "output_pipe"),
            ("runtime/containers/src/host_path/mount_table.rs", "network_mounts"),
            ("libs/system/src/selinux.rs", "launcher"),
            ("frontends/docker-api/src/machine.rs", "cgroup_version process_status"),
            ("daemon/agent/src/enter.rs", "create_stdio_pipes"),
            ("daemon/base/src/doctor/cgroups.rs", "missing_controllers_at"),
            ("daemon/base/src/doctor/kernel.rs", "is_initial_user_namespace"),
            ("daemon/base/src/machine_load.rs", "now memory_total_and_used process_limit_and_count"),
            ("daemon/base/src/overlay.rs", "host_dns_servers"),
            ("daemon/src/systemd.rs", "is_populated own_cgroup"),
        ],
    ),
    (
        "the run directory, which is in memory",
        &[
            ("runtime/containers/src/executor/entry.rs", "wait_for_shim_exit"),
            ("runtime/containers/src/executor/memory_files.rs", "commit_update"),
            ("runtime/containers/src/executor/shim.rs", "connect try_lock"),
            ("libs/system/src/wall_clock.rs", "now"),
            ("frontends/docker-api/src/socket.rs", "file_identity listen"),
            ("daemon/agent/src/payloads.rs", "read_gateway_file"),
            ("daemon/agent/src/shutdown.rs", "save_plan"),
            ("daemon/base/src/gateway/mod.rs", "stop_gateways run start"),
            ("daemon/base/src/gateway/tasks.rs", "listen"),
            ("daemon/base/src/handover.rs", "hand_over"),
        ],
    ),
    (
        "small files in the state directory, without which the node cannot work anyway",
        &[
            ("runtime/containers/src/executor/leftovers.rs", "open"),
            ("runtime/containers/src/executor/lifecycle.rs", "open_and_adopt adopt_containers recover_state"),
            ("runtime/containers/src/image/login_file.rs", "read_logins store_logins"),
            ("runtime/containers/src/image/incoming.rs", "incoming_blob"),
            ("daemon/agent/src/route_ports.rs", "add_exposed_port"),
            ("daemon/src/api/local/membership.rs", "remove_membership_files"),
            ("daemon/base/src/blobs/replicate.rs", "has_disk_space"),
            ("daemon/src/daemon.rs", "run_components lock_directories"),
            ("daemon/base/src/identity/mod.rs", "load"),
            ("daemon/manager/src/log_identity.rs", "read_marker discard_log"),
        ],
    ),
];

/// A call, with the token before its name: a module or type, `.` for a method, `self`, or nothing.
struct Call {
    qualifier: String,
    name: String,
    is_async: bool,
}

struct Function {
    file: String,
    name: String,
    is_async: bool,
    is_method: bool,
    calls: Vec<Call>,
}

#[test]
fn async_code_makes_no_blocking_calls() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).parent().expect("the crate is in the workspace");
    let mut functions = Vec::new();
    SOURCES.iter().for_each(|directory| read(root, &root.join(directory), &mut functions));
    let allowed = ALLOWED.iter().flat_map(|(_, files)| files.iter());
    let allowed = allowed.flat_map(|(file, names)| names.split_whitespace().map(move |name| (*file, name)));
    let allowed: BTreeSet<(&str, &str)> = allowed.collect();
    for (file, name) in &allowed {
        let exists = functions.iter().any(|function| (&*function.file, &*function.name) == (*file, *name));
        assert!(exists, "{file} has no function {name} any more: remove it from ALLOWED");
    }
    functions.retain(|function| !allowed.contains(&(&*function.file, &*function.name)));
    let found = violations(&functions);
    assert!(found.is_empty(), "blocking calls in async code (see {}):\n{}", file!(), found.join("\n"));
}

#[test]
fn a_blocking_call_is_found_behind_other_functions_unless_it_is_offloaded() {
    let check = |body: &str| {
        let mut functions =
            parse("a/src/request.rs", "pub fn check(p: &Path) { std::fs::symlink_metadata(p); }");
        functions.extend(parse("a/src/lib.rs", body));
        violations(&functions).len()
    };
    assert_eq!(check("async fn create() { request::check(p)?; }"), 1);
    assert_eq!(check("fn create() { spawn(async move { if p.exists() {} }); }"), 1);
    assert_eq!(check("async fn a(&self) { self.b('{') } fn b(&self) { request::check(\"}\") }"), 1);
    assert_eq!(check("async fn create() { blocking(move || request::check(p)).await; }"), 0);
    assert_eq!(check("async fn create() { tokio::fs::read(p).await; } // fs::read(p)"), 0);
}

fn is_listed(list: &str, call: &Call) -> bool {
    list.split_whitespace().any(|pattern| match pattern.split_once("::") {
        Some((qualifier, name)) => {
            let is_method = call.qualifier == "." || call.qualifier == "self";
            (qualifier == call.qualifier || qualifier.is_empty() && !is_method)
                && (name.is_empty() || name == call.name)
        }
        None => pattern[1..] == call.name && [".", "self"].contains(&&*call.qualifier),
    })
}

/// Each chain of calls that leads from async code to a blocking call.
fn violations(functions: &[Function]) -> Vec<String> {
    let mut by_name: BTreeMap<&str, Vec<usize>> = BTreeMap::new();
    for (index, function) in functions.iter().enumerate() {
        by_name.entry(&function.name).or_default().push(index);
    }
    let chain = |caller: &Function, call: &Call, blocking: &BTreeMap<usize, String>| {
        if is_listed(BLOCKING, call) && !HARMLESS.split(' ').any(|name| name == call.name) {
            return Some(format!("{}::{}", call.qualifier, call.name));
        }
        let named = by_name.get(&*call.name)?;
        let module = format!("/{}", call.qualifier.replace('_', "")).to_lowercase();
        let is_callee = |callee: &Function| {
            let path = callee.file.trim_end_matches(".rs").trim_end_matches("/mod").replace('_', "");
            match &*call.qualifier {
                qualifier if callee.is_method != [".", "self"].contains(&qualifier) => false,
                "" | "self" | "Self" if callee.file == caller.file => true,
                // Short names of methods are mostly those of the standard library.
                "." => named.len() == 1 && call.name.contains('_'),
                "" | "self" | "Self" | "super" => named.len() == 1,
                _ => path.ends_with(&module) || named.len() == 1 && call.name.contains('_'),
            }
        };
        let rest = named
            .iter()
            .filter(|index| is_callee(&functions[**index]))
            .find_map(|index| blocking.get(index))?;
        Some(format!("{} -> {rest}", call.name))
    };
    let mut blocking = BTreeMap::new();
    loop {
        let before = blocking.len();
        for (index, function) in functions.iter().enumerate().filter(|(_, function)| !function.is_async) {
            let mut calls = function.calls.iter().filter(|call| !call.is_async);
            if let Some(found) = calls.find_map(|call| chain(function, call, &blocking)) {
                blocking.entry(index).or_insert(found);
            }
        }
        if blocking.len() == before {
            break;
        }
    }
    let calls = functions.iter().flat_map(|function| function.calls.iter().map(move |call| (function, call)));
    let found = calls.filter(|(_, call)| call.is_async).filter_map(|(function, call)| {
        Some(format!("{}: {} -> {}", function.file, function.name, chain(function, call, &blocking)?))
    });
    found.collect()
}

fn read(root: &Path, path: &Path, functions: &mut Vec<Function>) {
    let file = path.strip_prefix(root).expect("it is in the workspace").to_string_lossy();
    if ["tests", "tests.rs", "fuzz.rs", "documentation"].iter().any(|name| path.ends_with(name)) {
    } else if let Ok(entries) = fs::read_dir(path) {
        entries.for_each(|entry| read(root, &entry.expect("an entry").path(), functions));
    } else if file.ends_with(".rs") {
        let source = fs::read_to_string(path).expect("a source file");
        functions.extend(parse(&file, source.split("#[cfg(test)]\nmod tests {").next().unwrap_or_default()));
    }
}

fn parse(file: &str, source: &str) -> Vec<Function> {
    let tokens = tokenize(source);
    let token = |at: usize| tokens.get(at).copied().unwrap_or_default();
    // The index of the bracket that closes the one at `open`.
    let close = |open: usize| {
        let mut depth = 0;
        let closes = |at: &usize| {
            depth += i32::from("([{".contains(token(*at))) - i32::from(")]}".contains(token(*at)));
            depth == 0
        };
        (open..tokens.len()).find(closes).unwrap_or(tokens.len())
    };
    let call_at = |at: usize, is_async| {
        let qualifier = match (token(at - 2), token(at - 1)) {
            ("self", ".") => "self",
            (_, ".") => ".",
            (qualifier, "::") => qualifier,
            _ => "",
        };
        Call { qualifier: qualifier.into(), name: token(at).into(), is_async }
    };
    // Whether a variable is a closure that is passed to another thread.
    let is_offloaded = |variable: &str, mut range: std::ops::Range<usize>| {
        range.any(|at| {
            token(at + 1) == "("
                && token(close(at + 1) - 1) == variable
                && is_listed(OFFLOADING, &call_at(at, false))
        })
    };
    let mut functions = Vec::new();
    for start in (0..tokens.len()).filter(|at| token(*at) == "fn" && token(at + 1) != "(") {
        let mut at = start;
        while !["{", ";", ""].contains(&token(at)) {
            at = if "([".contains(token(at)) { close(at) } else { at } + 1;
        }
        let end = if token(at) == "{" { close(at) } else { at };
        let is_async = token(start.wrapping_sub(1)) == "async";
        let mut calls = Vec::new();
        let mut async_until = if is_async { end } else { 0 };
        while at < end {
            if token(at) == "async" {
                async_until = async_until.max((at..end).find(|at| token(*at) == "{").map_or(end, close));
            } else if token(at) == "let" && token(at + 2) == "=" && is_offloaded(token(at + 1), at..end) {
                while token(at) != ";" {
                    at = if "([{".contains(token(at)) { close(at) } else { at } + 1;
                }
            } else if token(at + 1) == "(" && token(at - 1) != "fn" {
                let call = call_at(at, at < async_until);
                if is_listed(OFFLOADING, &call) {
                    at = close(at + 1);
                } else if token(close(at + 1) + 2) != "await" && token(at.saturating_sub(4)) != "tokio" {
                    calls.push(call);
                }
            }
            at += 1;
        }
        let is_method = (start..start + 9).any(|at| token(at) == "self" && token(at + 1) != ".");
        functions.push(Function {
            file: file.into(),
            name: token(start + 1).into(),
            is_async,
            is_method,
            calls,
        });
    }
    functions
}

/// Identifiers, `::` and single characters, without comments and literals.
fn tokenize(mut rest: &str) -> Vec<&str> {
    let mut tokens = Vec::new();
    while let Some(first) = rest.chars().next() {
        let until =
            |from: usize, end: &str| rest[from..].find(end).map_or(rest.len(), |at| from + at + end.len());
        let word = rest.find(|c: char| !c.is_alphanumeric() && c != '_').unwrap_or(rest.len());
        let (length, is_token) = match first {
            '/' if rest.starts_with("//") => (until(0, "\n"), false),
            'r' if rest.starts_with("r#\"") => (until(3, "\"#"), false),
            '\'' if rest.starts_with("'\\") => (until(3, "'"), false),
            '\'' if rest.chars().nth(2) == Some('\'') => (until(1, "'"), false),
            '"' => {
                let mut is_escaped = true;
                let mut ends = |c| {
                    let ends = c == '"' && !is_escaped;
                    is_escaped = c == '\\' && !is_escaped;
                    ends
                };
                (rest.char_indices().find(|(_, c)| ends(*c)).map_or(rest.len(), |(at, _)| at + 1), false)
            }
            ':' if rest.starts_with("::") => (2, true),
            _ => (word.max(first.len_utf8()), !first.is_whitespace()),
        };
        tokens.extend(is_token.then(|| &rest[..length]));
        rest = &rest[length..];
    }
    tokens
}

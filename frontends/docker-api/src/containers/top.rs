//! `docker top`. Docker passes `ps_args` to the host's `ps`; this module emulates the common forms without running it.

use super::Containers;
use crate::timestamp::now_ms;
use crate::{Api, Call, Failure, Reply, machine, pb};
use http::StatusCode;
use rswarm_formats::short::format_rfc3339;
use rswarm_proto::v1::task_action_request::What;
use serde_json::json;

/// The columns of `ps -f` and of `ps u`.
const FULL_COLUMNS: &str = "uid,pid,ppid,c,stime,tty=TTY,time,cmd";
const USER_COLUMNS: &str = "user,pid,%cpu,%mem,vsz,rss,tty=TTY,stat,start,time,command";
const SHORT_COLUMNS: &str = "pid,tty=TTY,time,comm=CMD";

pub(crate) async fn top(api: &Api, call: &Call, name: &str) -> Result<Reply, Failure> {
    let columns = parse_columns(call.query("ps_args"))?;
    let mut client = api.client();
    let containers = Containers::fetch(&mut client).await?;
    let container = containers.find(name)?;
    if !container.is_running_or_paused() {
        return Err(Failure::new(StatusCode::CONFLICT, format!("container {} is not running", container.id)));
    }
    let request = pb::TaskActionRequest {
        task: container.state.task.clone(),
        what: What::Top.into(),
        ..Default::default()
    };
    let processes = client.containers.ask(request).await?.into_inner().processes;
    let row = |process: &pb::TaskProcess| {
        let status = machine::process_status(process.pid);
        let row = Row { process, status: &status, now_ms: now_ms() };
        columns.iter().map(|(name, _)| row.cell(name)).collect::<Vec<_>>()
    };
    Ok(Reply::json(&json!({
        "Titles": columns.iter().map(|(_, title)| title).collect::<Vec<_>>(),
        "Processes": processes.iter().map(row).collect::<Vec<_>>(),
    })))
}

/// Parses `ps` arguments into the names and titles of the selected columns.
fn parse_columns(ps_args: &str) -> Result<Vec<(String, String)>, Failure> {
    let unsupported = |what: &str| {
        Failure::invalid(format!(
            "ps_args: `{what}` is not supported; use -ef, aux, or -o with columns of {FULL_COLUMNS},{USER_COLUMNS}"
        ))
    };
    let mut format = if ps_args.trim().is_empty() { FULL_COLUMNS } else { SHORT_COLUMNS };
    let mut args = ps_args.split_whitespace();
    let mut chosen = Vec::new();
    while let Some(arg) = args.next() {
        let (flags, list) = arg.split_once('o').map_or((arg, None), |(flags, list)| (flags, Some(list)));
        for flag in flags.trim_start_matches('-').chars() {
            match flag {
                'f' => format = if format == USER_COLUMNS { USER_COLUMNS } else { FULL_COLUMNS },
                'u' => format = USER_COLUMNS,
                // Ignore these flags, because all processes and whole command lines are always shown.
                'A' | 'a' | 'e' | 'w' | 'x' => {}
                _ => return Err(unsupported(arg)),
            }
        }
        chosen.extend(list.map(|list| if list.is_empty() { args.next().unwrap_or_default() } else { list }));
    }
    let column = |text: &str| {
        let (name, title) = text.split_once('=').unwrap_or((text, text));
        let title = match title {
            "args" | "comm" => "COMMAND".into(),
            "pcpu" | "pmem" => title.replacen('p', "%", 1).to_uppercase(),
            _ => title.to_uppercase(),
        };
        let probe = Row { process: &pb::TaskProcess::default(), status: "", now_ms: 0 };
        probe.cell(name).map(|_| (name.to_owned(), title)).ok_or_else(|| unsupported(name))
    };
    let format = if chosen.is_empty() { format.to_owned() } else { chosen.join(",") };
    format.split(',').take(64).map(column).collect()
}

struct Row<'a> {
    process: &'a pb::TaskProcess,
    /// The contents of `/proc/PID/status`.
    status: &'a str,
    now_ms: u64,
}

impl Row<'_> {
    /// The process's value for a column; `None` if the column is unknown.
    fn cell(&self, column: &str) -> Option<String> {
        let process = self.process;
        let status = |key: &str| {
            let value = self.status.lines().find_map(|line| line.strip_prefix(key)?.strip_prefix(':'));
            value.and_then(|value| value.split_whitespace().next()).unwrap_or("0")
        };
        let percent = |permille: u64| format!("{}.{}", permille / 10, permille % 10);
        let age_ms = self.now_ms.saturating_sub(process.started_at_ms).max(1);
        let cpu_permille = process.cpu_ns / 1000 / age_ms;
        let seconds = process.cpu_ns / 1_000_000_000;
        Some(match column {
            "uid" | "user" => process.uid.to_string(),
            "pid" => process.pid.to_string(),
            "ppid" => process.ppid.to_string(),
            "c" => (cpu_permille / 10).min(99).to_string(),
            "%cpu" | "pcpu" => percent(cpu_permille),
            "%mem" | "pmem" => percent(
                status("VmRSS").parse::<u64>().unwrap_or(0) * 1_024_000 / machine::memory_bytes().max(1),
            ),
            "vsz" => status("VmSize").into(),
            "rss" => status("VmRSS").into(),
            "stat" | "state" => status("State").into(),
            "comm" => status("Name").into(),
            "tty" => process.tty.map_or("?".to_owned(), |number| format!("pts/{number}")),
            "start" | "stime" => {
                let started = format_rfc3339(process.started_at_ms.saturating_mul(1_000_000));
                // Show the time of day if the process started in the last 24 hours, otherwise the date.
                let range = if age_ms < 24 * 60 * 60 * 1000 { 11..16 } else { 5..10 };
                started.get(range).unwrap_or_default().into()
            }
            "time" => format!("{:02}:{:02}:{:02}", seconds / 3600, seconds / 60 % 60, seconds % 60),
            "args" | "cmd" | "command" => process.command.clone(),
            _ => return None,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ps_args_select_the_columns() {
        let now_ms = 1_795_216_027_500;
        let process = pb::TaskProcess {
            uid: 33,
            pid: 4242,
            ppid: 1,
            started_at_ms: now_ms - 10_000,
            cpu_ns: 5_000_000_000,
            tty: Some(0),
            command: "nginx: master".into(),
        };
        let row =
            Row { process: &process, status: "Name:\tnginx\nState:\tS (sleeping)\nVmRSS:\t 8 kB\n", now_ms };
        let table = |args| {
            let (names, titles): (Vec<_>, Vec<_>) = parse_columns(args).ok()?.into_iter().unzip();
            let cells: Vec<String> = names.iter().filter_map(|name| row.cell(name)).collect();
            Some(format!("{} / {}", titles.join(" "), cells.join(" ")))
        };
        let full = "UID PID PPID C STIME TTY TIME CMD / 33 4242 1 50 23:06 pts/0 00:00:05 nginx: master";
        assert_eq!((table("").as_deref(), table("-ef").as_deref()), (Some(full), Some(full)));
        assert_eq!(table("-eo pid,rss -ocomm").as_deref(), Some("PID RSS COMMAND / 4242 8 nginx"));
        assert!(
            table("waux")
                .is_some_and(|table| table.contains("USER PID %CPU %MEM") && table.contains(" 50.0 "))
        );
        assert_eq!((table("-L"), table("-o wchan"), table("-o")), (None, None, None));
    }
}

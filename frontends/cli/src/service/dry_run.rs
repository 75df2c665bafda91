//! `--dry-run` and `--plan-out FILE`, for all commands that support a dry run.

use crate::context::Color;
use crate::output::table;
use crate::output::units::{format_cpus, format_duration, format_memory, size};
use crate::{Client, Context, Failure, IntoMessage, pb};
use anyhow::{Context as _, Result};
use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use rswarm_deploy::Purpose;
use rswarm_proto::v1::dry_run_result::{Action, Fate, Peak, Place, ValueChange};
use rswarm_proto::v1::planned_request::What;
use serde_json::{Value, json};
use std::fmt::Write as _;
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// The format version of plan files.
const PLAN_FORMAT_VERSION: u64 = 1;
/// The largest size of a plan file, in bytes.
const PLAN_FILE_BYTES_MAX: u64 = 64 << 20;

/// The options for a dry run.
#[derive(Clone, Debug, Default, clap::Args)]
pub struct DryRun {
    /// Preview the changes, task placement and peak reservations without applying anything
    #[arg(long)]
    dry_run: bool,
    /// Like --dry-run, but also save the plan to a file for `rswarm service apply-plan`
    #[arg(long, value_name = "FILE")]
    plan_out: Option<PathBuf>,
}

impl DryRun {
    /// Whether this is a dry run (`--dry-run` or `--plan-out`).
    pub fn is_enabled(&self) -> bool {
        self.dry_run || self.plan_out.is_some()
    }

    /// Whether the plan is written to a file, which holds only one plan.
    pub fn writes_plan_file(&self) -> bool {
        self.plan_out.is_some()
    }

    /// What the request is prepared for.
    pub fn purpose(&self) -> Purpose {
        match self.plan_out {
            Some(_) => Purpose::PlanFile,
            None if self.dry_run => Purpose::DryRun,
            None => Purpose::Apply,
        }
    }

    /// Prints the effects that a request would have.
    pub async fn print_plan(&self, cx: &mut Context, client: &mut Client, operation: What) -> Result<()> {
        let request = pb::PlannedRequest { what: Some(operation), preview: !self.writes_plan_file() };
        let plan = client.diagnostics.dry_run(request).await.into_message()?;
        self.print_and_save_plan(cx, client, plan).await
    }

    /// Prints the result of a dry run, and saves it for `--plan-out`.
    pub async fn print_and_save_plan(
        &self,
        cx: &mut Context,
        client: &mut Client,
        plan: pb::DryRunResult,
    ) -> Result<()> {
        print_dry_run(cx, &plan, &volume_move_lines(client, &plan).await)?;
        if let Some(path) = &self.plan_out {
            let text = serde_json::to_string_pretty(&file(&plan))? + "\n";
            std::fs::write(path, text)
                .with_context(|| format!("cannot write the plan to {}", path.display()))?;
            writeln!(
                cx.out,
                "\nSaved the plan to {0}. Apply it with `rswarm service apply-plan {0}`",
                path.display()
            )?;
        }
        Ok(())
    }
}

/// Prints the result of a dry run. `volumes` has one line for each volume that would move.
pub fn print_dry_run(cx: &mut Context, plan: &pb::DryRunResult, volumes: &[String]) -> Result<()> {
    cx.print_warnings(&plan.warnings)?;
    print_diff(cx, diff(plan))?;
    Ok(write!(cx.out, "{}", render(plan, volumes)?)?)
}

/// Prints the lines of a diff in their colors.
pub fn print_diff(cx: &mut Context, lines: Vec<(Action, String)>) -> Result<()> {
    for (action, line) in lines {
        let line = match action {
            Action::Add => cx.colorize(Color::Green, &line, &line),
            Action::Remove => cx.colorize(Color::Red, &line, &line),
            Action::Change => cx.colorize(Color::Yellow, &line, &line),
            Action::Unspecified => line,
        };
        writeln!(cx.out, "{line}")?;
    }
    Ok(())
}

/// One line for each volume that would move to another node with its task. Empty if the cluster cannot list volumes.
pub async fn volume_move_lines(client: &mut Client, plan: &pb::DryRunResult) -> Vec<String> {
    let moved = |placement: &&Place| {
        placement.fate() == Fate::Replaced
            && placement.before != placement.after
            && !placement.after.is_empty()
    };
    let moved: Vec<&Place> = plan.places.iter().filter(moved).collect();
    if moved.is_empty() {
        return Vec::new();
    }
    let Ok(listed) = client.control.list_cluster_volumes(pb::ListClusterVolumesRequest {}).await else {
        return Vec::new();
    };
    let pb::ListClusterVolumesResponse { volumes, node_names } = listed.into_inner();
    let describe_move = |listed: &pb::list_cluster_volumes_response::Listed| {
        let is_movable =
            |it: &&pb::ClusterVolume| matches!(it.kind(), pb::VolumeKind::Named | pb::VolumeKind::Anonymous);
        let volume = listed.volume.as_ref().filter(is_movable).filter(|it| it.scope == "single")?;
        let uses_volume = |placement: &Place| {
            placement
                .name
                .rsplit_once('.')
                .is_some_and(|(service, _)| listed.services.iter().any(|it| it == service))
        };
        let placement = moved.iter().find(|placement| {
            uses_volume(placement) && node_names.get(&volume.home) == Some(&placement.before)
        })?;
        Some((volume.clone(), placement.name.clone()))
    };
    let moves: Vec<_> = volumes.iter().filter_map(describe_move).collect();
    let measured = if moves.is_empty() {
        None
    } else {
        client.control.measure_volumes(pb::MeasureVolumesRequest::default()).await.ok()
    };
    let copies = measured.map(|response| response.into_inner().copies).unwrap_or_default();
    let line = |(volume, task): &(pb::ClusterVolume, String)| {
        let copy = copies.iter().find(|it| {
            it.name == volume.name && it.node == volume.home && it.location() == pb::CopyLocation::Active
        });
        format!(
            "Volume {} ({}) moves with {task}.",
            volume.name,
            copy.map_or("size unknown".to_owned(), |copy| size(copy.bytes))
        )
    };
    moves.iter().map(line).collect()
}

/// The changes as the lines of a diff, by object.
pub fn diff(plan: &pb::DryRunResult) -> Vec<(Action, String)> {
    // An older leader sends no `changes`, only the raw `differences` between model fields.
    if plan.changes.is_empty() {
        return plan
            .differences
            .iter()
            .map(|difference| (Action::Change, format_difference(difference)))
            .collect();
    }
    let sign = |action| match action {
        Action::Add => '+',
        Action::Remove => '-',
        Action::Change | Action::Unspecified => '~',
    };
    let line = |value: &ValueChange| {
        let ValueChange { key, before, after, .. } = value;
        let text = match value.action() {
            Action::Add => after.clone(),
            Action::Remove => before.clone(),
            _ if before == after => format!("{after} (changed)"),
            _ => format!("{before} → {after}"),
        };
        let text = format!("    {} {key}: {text}", sign(value.action()));
        let escaped = |c: char| if c.is_control() { c.escape_default().to_string() } else { c.to_string() };
        (value.action(), text.chars().map(escaped).collect())
    };
    let lines = plan.changes.iter().flat_map(|change| {
        let head = (change.action(), format!("{} {}", sign(change.action()), change.object));
        std::iter::once(head).chain(change.values.iter().map(line))
    });
    lines.collect()
}

fn render(plan: &pb::DryRunResult, volumes: &[String]) -> Result<String> {
    let mut text = String::new();
    if plan.differences.is_empty() {
        text += "No changes to the desired state.\n";
    }
    let unchanged_count = plan.places.iter().filter(|placement| placement.fate() == Fate::Stays).count();
    if plan.places.len() > unchanged_count {
        writeln!(text, "\n{}", format_task_changes(plan)?.trim_end())?;
    }
    if !volumes.is_empty() {
        writeln!(text, "\n{}", volumes.join("\n"))?;
    }
    if unchanged_count > 0 {
        writeln!(
            text,
            "\n{unchanged_count} {} unchanged.",
            if unchanged_count == 1 { "task stays" } else { "tasks stay" }
        )?;
    }
    if !plan.peaks.is_empty() {
        let mut rows = "\nRESERVED ON\tCPUS NOW\tPEAK\tAFTER\tOF\tMEMORY NOW\tPEAK\tAFTER\tOF\n".to_owned();
        for Peak { node, before, most, after, capacity } in &plan.peaks {
            let columns = [before, most, after, capacity].map(|resources| resources.unwrap_or_default());
            let cpu_cells: Vec<String> =
                columns.iter().map(|resources| format_cpus(resources.nano_cpus)).collect();
            let memory_cells: Vec<String> =
                columns.iter().map(|resources| format_memory(resources.memory_bytes)).collect();
            writeln!(rows, "{node}\t{}\t{}", cpu_cells.join("\t"), memory_cells.join("\t"))?;
        }
        text += &table::align_columns(&rows);
    }
    let elapsed = format_duration(Duration::from_millis(plan.took_ms));
    if plan.settled {
        writeln!(text, "\nEstimated time: {elapsed}, plus pulls and startup. Nothing was changed.")?
    } else {
        writeln!(text, "\nThe change does NOT converge after {elapsed}. Nothing was changed.")?
    }
    Ok(text)
}

/// A line for each task that changes; empty if none does.
pub fn format_task_changes(plan: &pb::DryRunResult) -> Result<String> {
    let mut rows = String::new();
    for placement in plan.places.iter().filter(|placement| placement.fate() != Fate::Stays) {
        let Place { name, before, after, note, .. } = placement;
        let or_none = |node: &str| if node.is_empty() { "-".to_owned() } else { node.to_owned() };
        let pending_note = if note.is_empty() { String::new() } else { format!(", pending: {note}") };
        writeln!(
            rows,
            "{name}\t{}\t{}\t{}{pending_note}",
            or_none(before),
            or_none(after),
            placement_outcome(placement)
        )?;
    }
    if rows.is_empty() {
        return Ok(rows);
    }
    Ok(table::align_columns(&format!("TASK\tBEFORE\tAFTER\tACTION\n{rows}")))
}

fn format_difference(difference: &pb::dry_run_result::Difference) -> String {
    let pb::dry_run_result::Difference { of, path, before, after } = difference;
    match (before.as_str(), after.as_str()) {
        ("", after) => format!("+ {of}: {path} {after}"),
        (before, "") => format!("- {of}: {path} {before}"),
        (before, after) => format!("~ {of}: {path} {before} → {after}"),
    }
}

fn placement_outcome(placement: &Place) -> &'static str {
    match placement.fate() {
        Fate::Stays => "stays",
        Fate::Starts => "starts",
        Fate::Replaced if placement.before == placement.after => "is replaced in place",
        Fate::Replaced if placement.after.is_empty() => "stops, and has no node to move to",
        Fate::Replaced => "moves",
        Fate::Stops => "stops",
        Fate::Updated => "is updated without a restart",
        Fate::Unspecified => "",
    }
}

/// The contents of a plan file: human-readable and machine-readable descriptions, and the plan itself.
pub fn file(plan: &pb::DryRunResult) -> Value {
    let places = plan.places.iter().map(
        |placement| json!({ "name": placement.name, "now": placement.before, "then": placement.after, "what": placement_outcome(placement) }),
    );
    json!({
        "rswarm_plan": PLAN_FORMAT_VERSION,
        "index": plan.index,
        "changes": plan.differences.iter().map(format_difference).collect::<Vec<_>>(),
        "tasks": places.collect::<Vec<_>>(),
        "plan": BASE64.encode(&plan.plan),
    })
}

/// Reads the plan from a file.
pub fn read(path: &Path) -> Result<Vec<u8>> {
    let error_context = || format!("cannot read the plan in {}", path.display());
    let size = std::fs::metadata(path).with_context(error_context)?.len();
    if size > PLAN_FILE_BYTES_MAX {
        return Err(Failure::general(format!(
            "{} is not a plan file: too large ({size} bytes)",
            path.display()
        ))
        .into());
    }
    let text = std::fs::read_to_string(path).with_context(error_context)?;
    let invalid_plan = |reason: String| {
        Failure::general(format!("{} is not a plan file: {reason}", path.display()))
            .with_help("create one with --plan-out FILE, as in `rswarm service update --plan-out FILE …`")
    };
    let file: Value = serde_json::from_str(&text).map_err(|error| invalid_plan(error.to_string()))?;
    match file["rswarm_plan"].as_u64() {
        Some(PLAN_FORMAT_VERSION) => {}
        Some(other) => {
            return Err(invalid_plan(format!(
                "unsupported format version {other} (expected {PLAN_FORMAT_VERSION})"
            ))
            .into());
        }
        None => return Err(invalid_plan("`rswarm_plan` is missing".into()).into()),
    }
    let plan = file["plan"].as_str().ok_or_else(|| invalid_plan("`plan` is missing".into()))?;
    Ok(BASE64.decode(plan).map_err(|error| invalid_plan(format!("`plan`: {error}")))?)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sample_plan() -> pb::DryRunResult {
        let placement = |name: &str, before: &str, after: &str, fate: Fate| Place {
            name: name.into(),
            before: before.into(),
            after: after.into(),
            fate: fate.into(),
            note: String::new(),
        };
        pb::DryRunResult {
            differences: vec![pb::dry_run_result::Difference {
                of: "service web".into(),
                path: "task.containers[0].image".into(),
                before: "\"demo:1\"".into(),
                after: "\"demo:2\"".into(),
            }],
            places: vec![
                placement("web.1", "n1", "n2", Fate::Replaced),
                placement("web.2", "n2", "", Fate::Stops),
                placement("web.3", "n3", "n3", Fate::Stays),
            ],
            took_ms: 25_000,
            settled: true,
            plan: vec![1, 2, 3].into(),
            ..Default::default()
        }
    }

    #[test]
    fn a_plan_is_printed_written_and_read_back() {
        let text = diff(&sample_plan()).remove(0).1 + &render(&sample_plan(), &[]).expect("it renders");
        for part in [
            "~ service web: task.containers[0].image \"demo:1\" → \"demo:2\"",
            "moves",
            "stops",
            "1 task stays",
        ] {
            assert!(text.contains(part), "{part} is not in {text}");
        }
        let to = tempfile::NamedTempFile::new().expect("a file");
        std::fs::write(to.path(), file(&sample_plan()).to_string()).expect("it is written");
        assert_eq!(read(to.path()).expect("a plan"), [1, 2, 3]);
        for (broken, why) in [
            ("{", "EOF"),
            ("{}", "`rswarm_plan` is missing"),
            (r#"{"rswarm_plan":2}"#, "unsupported format version 2"),
        ] {
            std::fs::write(to.path(), broken).expect("it is written");
            let error = read(to.path()).expect_err("no plan").to_string();
            assert!(error.contains(why), "{error}");
        }
    }
}

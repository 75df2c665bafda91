//! Volumes and stacks in scripts.

use crate::scenarios::{described, option, submit};
use rswarm_control::admission::{DataPolicy, Request, VolumeAction, field_names};
use rswarm_control::model::*;
use rswarm_control::{level, reconcile::volumes, service_warnings};
use rswarm_model_tests::world::{World, capacity, spec};
use std::fmt::Write;
use std::time::Duration;

/// Runs a command about volumes.
pub fn command(world: &mut World, words: &[&str], out: &mut String) -> Result<(), String> {
    let name = words.get(1).copied().unwrap_or_default();
    let mut change = |action| submit(world, Request::ChangeVolume { name: name.into(), action });
    match words[0] {
        "move" => {
            let to = option(words, "to").map(str::to_owned);
            change(VolumeAction::Move { to, downtime_max: Duration::ZERO })?;
        }
        "cancel-move" => change(VolumeAction::CancelMove)?,
        "adopt" => change(VolumeAction::Adopt { node: words[2].into(), generation: None })?,
        "reset" => change(VolumeAction::Reset)?,
        "dismiss" => change(VolumeAction::Dismiss)?,
        "rm-stale" => change(VolumeAction::RemoveStale)?,
        "volume" | "volume-empty" | "volume-rm" | "volume-lose" => {
            let disk = &mut world.machine(world.node_named(name)).disk;
            for volume in &words[2..] {
                match words[0] {
                    "volume" => disk.create(volume, [0].into()),
                    "volume-empty" => disk.create(volume, [].into()),
                    "volume-rm" => disk.remove(volume),
                    _ => drop(disk.lose(volume)),
                }
            }
            world.settle();
        }
        "disk-full" => world.machine(world.node_named(name)).disk.is_full = true,
        // The machine that was the last to lose its node joins again, with its disk.
        "rejoin" => {
            let removed = world.machines.keys().copied().find(|id| world.state.node(*id).is_none());
            let machine = world.unplug(removed.expect("a removed node")).expect("a machine");
            let id = world.join(name, Role::Worker, capacity(8)).map_err(|rejected| rejected.to_string())?;
            world.machine(id).disk = machine.disk;
            world.machine(id).disk.restart();
            world.settle();
        }
        "level" => *world = World::of_level(name.parse().expect("a level")),
        "upgrade" if name.is_empty() => {
            world.upgrade(level::LATEST);
            world.settle();
        }
        "upgrade" => {
            world.upgrade_worker(world.node_named(name));
            world.settle();
        }
        "backup" => world.backup = world.state.clone(),
        "restore" => {
            world.restore(&world.backup.clone());
            world.settle();
        }
        "stack" => {
            submit(world, Request::ApplySet(stack(words)).with_abandon_data(words.contains(&"abandon")))?
        }
        "stack-rm" => submit(world, Request::RemoveSet { owner: name.into() })?,
        "stack-rollback" => submit(world, Request::RollbackSet { owner: name.into(), to: None })?,
        "node-rm-keep" => {
            let request = Box::new(Request::RemoveNode { node: name.into(), force: true });
            submit(world, request.with_data_policy(DataPolicy::Keep))?;
        }
        "warnings" => {
            let service = world.state.service_by_name(name).ok_or("no such service")?.id;
            service_warnings(&world.state, service).iter().for_each(|warning| say!(out, "  {warning}"));
        }
        "missed" => {
            let spec = described(words, spec(name, 1, "demo"));
            volumes::missing_data_warnings(&world.state, &spec, None)
                .iter()
                .for_each(|line| say!(out, "  {line}"));
        }
        "volumes" => names(world, out),
        "copies" => copies(world, out),
        "losses" => losses(world, out),
        other => panic!("no such command: {other}"),
    }
    Ok(())
}

/// `stack OWNER [compose] ; SERVICE OPTION... ; SERVICE OPTION...`
pub fn stack(words: &[&str]) -> DeclaredSet {
    let mut parts = words.split(|word| *word == ";");
    let is_compose = parts.next().is_some_and(|head| head.contains(&"compose"));
    let service = |words: &[&str]| {
        let spec = described(&[&["service"], words].concat(), spec(words[0], 1, "demo"));
        DeclaredService { spec, fields: field_names().map(str::to_owned).collect(), networks: Vec::new() }
    };
    DeclaredSet {
        owner: words[1].into(),
        services: parts.map(service).collect(),
        prune: true,
        compose: is_compose.then(ComposeProject::default),
        ..DeclaredSet::default()
    }
}

fn names(world: &World, out: &mut String) {
    let mut output: Vec<_> = world.state.volumes().collect();
    output.sort_by_key(|(node, _)| &world.state.node(*node).expect("a member").hostname);
    for (node, names) in output {
        let names: Vec<&str> = names.iter().map(String::as_str).collect();
        say!(out, "  {}: {}", world.state.node(node).expect("a member").hostname, names.join(", "));
    }
}

fn copies(world: &World, out: &mut String) {
    let host = |node| world.state.node(node).map_or("a removed node", |node| node.hostname.as_str());
    for listed in volumes::list_volumes(&world.state) {
        let summary = listed.volume.as_ref().map_or("unknown".into(), |volume| {
            let place = volume.home.map_or(volume.state.to_string(), |home| format!("on {}", host(home)));
            let moving = volume.transfer.as_ref().map(|it| format!(", moving to {}", host(it.target)));
            format!("{}, {place}{}", volume.scope, moving.unwrap_or_default())
        });
        let copy = |(node, copy): &(_, VolumeCopy)| {
            let sealed = if copy.sealed_for == 0 { "" } else { " sealed" };
            format!("{} {:?}{sealed}", host(*node), copy.location).to_lowercase()
        };
        let mut copies: Vec<String> = listed.copies.iter().map(copy).collect();
        copies.sort();
        say!(out, "  {} ({summary}): {}", listed.name, copies.join(", "));
    }
}

fn losses(world: &mut World, out: &mut String) {
    out.push_str(if world.contents.losses.is_empty() { "  none\n" } else { "" });
    for loss in world.contents.losses.drain(..) {
        let reported = if loss.is_reported { ", which status reports" } else { "" };
        say!(out, "  a task started without {} rows of {}{reported}", loss.rows, loss.volume);
    }
}

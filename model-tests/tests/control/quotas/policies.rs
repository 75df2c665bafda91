//! Defaults and admission policies.

use super::*;

#[test]
fn defaults_reach_tasks_at_the_next_update_and_stay_out_of_the_spec() -> Outcome {
    let world = &mut cluster(&[]);
    create(world, web(1, |_| ()))?;
    let submitted = service(world).spec.task.clone();
    configure(world, |it| {
        it.policy.requires_limits = true;
        it.defaults.limits = Resources { nano_cpus: 500_000_000, memory_bytes: 64 * MIB };
        it.defaults.constraints = vec!["node.hostname==n1".parse().expect("a constraint")];
        it.defaults.timezone = "Asia/Tokyo".into();
    });
    let settings = |world: &World| {
        let specs = world.running().into_keys().filter_map(|id| Some(&world.state.task(id)?.spec));
        Vec::from_iter(specs.map(|it| {
            (
                it.resources.limits.memory_bytes / MIB,
                it.placement.constraints.len(),
                it.containers[0].env.len(),
            )
        }))
    };
    submit(world, &update(web(1, |_| ())))?;
    configure(world, |it| it.defaults.limits.memory_bytes = 32 * MIB);
    submit(world, &update(web(2, |_| ())))?;
    assert_eq!(settings(world), [(64, 1, 1); 2], "scaling keeps the defaults");
    let echoed = update(service(world).spec.clone());
    submit(world, &echoed)?;
    assert_eq!(settings(world), [(32, 1, 1); 2]);
    assert_eq!(service(world).spec.as_submitted().task, submitted);
    submit(world, &update(web(2, |task| task.resources.reservations.memory_bytes = 48 * MIB)))?;
    assert_eq!(settings(world), [(48, 1, 1); 2]);
    Ok(())
}

#[test]
fn a_violating_service_keeps_running_and_can_only_restart_or_shrink() -> Outcome {
    type Enable = fn(&mut Namespace);
    let rules: [(&str, Enable); 5] = [
        ("policy allow-registry", |it| it.policy.allowed_registries = vec!["registry.test".into()]),
        ("policy require-digest", |it| it.policy.requires_digest = true),
        ("policy require-limits", |it| it.policy.requires_limits = true),
        ("min-memory", |it| it.container_min.memory_bytes = 8 * MIB),
        ("max-cpu", |it| it.container_max.nano_cpus = 1_000_000_000),
    ];
    for (rule, enable) in rules {
        let world = &mut cluster(&[]);
        create(world, web(2, |task| task.containers[0].image_digest = Some(format!("sha256:{:064}", 0))))?;
        configure(world, enable);
        assert_problem(world, rule);
        assert_rejected(scale(world, 3), rule);
        assert_rejected(create_cron(world), rule);
        scale(world, 1)?;
        let mut restarted = service(world).spec.clone();
        Arc::make_mut(&mut restarted.task).force += 1;
        restarted.scheduling.get_or_insert_default().max_disrupted = 1;
        submit(world, &update(restarted))?;
        submit(world, &Request::RollbackService { service: "shop/web".into(), version: None, to: None })?;
        configure(world, |it| it.policy.only_warns = true);
        assert_eq!(scale(world, 3).is_ok(), rule.starts_with("policy"));
        assert!(service_warnings(&world.state, service(world).id).concat().contains(rule));
    }
    Ok(())
}

#[test]
fn scaling_down_is_allowed_if_the_client_adds_the_default_tag() -> Outcome {
    let world = &mut cluster(&[]);
    create(world, web(2, |_| ()))?;
    configure(world, |it| it.policy.requires_limits = true);
    let shrink = |image: &str| update(web(1, |task| task.containers[0].image = image.into()));
    assert_rejected(submit(world, &shrink("demo:2")), "require-limits");
    submit(world, &shrink("demo:latest"))
}

#[test]
fn a_change_outside_the_task_keeps_the_defaults() -> Outcome {
    let world = &mut cluster(&[("memory", 100 * MIB)]);
    configure(world, |it| it.defaults.limits.memory_bytes = 32 * MIB);
    create(world, web(2, |_| ()))?;
    let running = world.running();
    configure(world, |it| {
        it.defaults.limits.memory_bytes = 64 * MIB;
        it.defaults.timezone = "Asia/Tokyo".into();
    });
    let scheduling = Some(Scheduling { priority: 50, preempts: true, max_disrupted: 1 });
    submit(world, &update(ServiceSpec { scheduling, ..web(2, |_| ()) }))?;
    assert_eq!(world.running(), running);
    assert_rejected(submit(world, &update(web(2, |task| task.force = 1))), "changes the default limits");
    Ok(())
}

#[test]
fn policies_defaults_and_reservations_cover_every_container() -> Outcome {
    use rswarm_control::model::{ContainerRole, ContainerSpec};
    let world = &mut cluster(&[]);
    let group = |replicas| {
        web(replicas, |task| {
            task.resources.limits.memory_bytes = 16 * MIB;
            for (role, mib) in
                [(ContainerRole::Sidecar, 8), (ContainerRole::Init, 20), (ContainerRole::Main, 10)]
            {
                let mut container =
                    ContainerSpec { name: format!("c{mib}"), role, ..ContainerSpec::new("x") };
                container.resources.reservations.memory_bytes = mib * MIB;
                task.containers.push(container);
            }
        })
    };
    assert_eq!(group(1).task.total_reservations().memory_bytes, 28 * MIB);
    assert_eq!(rswarm_control::level::required_by_task(&group(1).task), 7);
    configure(world, |it| it.container_max.memory_bytes = 64 * MIB);
    assert!(create(world, group(1)).is_err(), "only the first container has a limit");
    configure(world, |it| it.defaults.limits.memory_bytes = 32 * MIB);
    create(world, group(1))?;
    submit(world, &update(group(2)))?;
    assert_eq!(service(world).spec.task.container_resources(1).0.memory_bytes, 32 * MIB);
    Ok(())
}

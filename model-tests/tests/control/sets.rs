//! Apply sets that are applied, rolled back and edited manually in any order. Applying the same set twice in a row
//! must change nothing the second time.

use proptest::prelude::*;
use proptest::test_runner::RngSeed;
use rswarm_control::PayloadId;
use rswarm_control::admission::{Rejection, Request, RequestResult, admit, find_release};
use rswarm_control::model::*;
use rswarm_model_tests::world::{World, capacity, spec};
use std::sync::Arc;

#[derive(Clone, Debug)]
enum Event {
    Apply(Form),
    Rollback(Option<u64>),
    Scale(u8, u32),
    Remove(u8),
    Settle,
}

/// The parts in which the sets differ.
#[derive(Clone, Debug)]
struct Form {
    services: Vec<bool>,
    image: u8,
    text: bool,
    has_config: bool,
    has_network: bool,
    fields: Vec<String>,
    prune: bool,
}

fn event() -> impl Strategy<Value = Event> {
    prop_oneof![
        5 => form().prop_map(Event::Apply),
        3 => prop::option::of(1..9u64).prop_map(Event::Rollback),
        2 => (0..3u8, 0..5u32).prop_map(|(service, replicas)| Event::Scale(service, replicas)),
        1 => (0..3u8).prop_map(Event::Remove),
        2 => Just(Event::Settle),
    ]
}

fn form() -> impl Strategy<Value = Form> {
    let fields = ["replicas", "env", "networks", "configs", "labels"].map(str::to_owned).to_vec();
    let fields = prop::sample::subsequence(fields, 0..=5);
    (prop::collection::vec(any::<bool>(), 3), 0..3u8, any::<[bool; 4]>(), fields).prop_map(
        |(services, image, [text, has_config, has_network, prune], fields)| Form {
            services,
            image,
            text,
            has_config,
            has_network,
            fields,
            prune,
        },
    )
}

fn set(form: &Form, texts: [PayloadId; 2]) -> DeclaredSet {
    let wanted = form.services.iter().enumerate().filter(|(_, wanted)| **wanted);
    let services = wanted.map(|(number, _)| {
        let mut spec = spec(&format!("shop_{number}"), 2, &format!("v{}", form.image));
        let container = &mut Arc::make_mut(&mut spec.task).containers[0];
        if form.has_config {
            let name = "shop_conf".into();
            let mode = FileReference::DEFAULT_MODE;
            container.options.configs.push(FileReference { name, mode, ..FileReference::default() });
        }
        let back =
            Joined { network: "shop_back".into(), aliases: [format!("alias{number}")].into(), address: None };
        let networks = form.has_network.then_some(back).into_iter().collect();
        DeclaredService { spec, fields: form.fields.iter().cloned().collect(), networks }
    });
    let payload = texts[usize::from(form.text)];
    let config = FileObjectSpec { name: "shop_conf".into(), payload, ..FileObjectSpec::default() };
    DeclaredSet {
        owner: "shop".into(),
        origin: String::new(),
        networks: form.has_network.then(|| NetworkSpec::new("shop_back")).into_iter().collect(),
        file_objects: form.has_config.then_some(config).into_iter().collect(),
        services: services.collect(),
        prune: form.prune,
        ..Default::default()
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 48, rng_seed: RngSeed::Fixed(271), failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn a_set_that_was_just_applied_changes_nothing(events in prop::collection::vec(event(), 1..20)) {
        let mut world = World::new();
        world.join("n1", Role::Worker, capacity(8)).expect("a token that is valid");
        world.settle();
        for event in events {
            let request = match event {
                Event::Apply(form) => {
                    let texts = ["one", "two"].map(|text| {
                        match world.submit(&Request::AddPayload(RedactedBytes(text.as_bytes().into()))) {
                            Ok(RequestResult::Payload(id)) => id,
                            other => panic!("{other:?}"),
                        }
                    });
                    Request::ApplySet(set(&form, texts))
                }
                Event::Rollback(to) => {
                    let Ok(release) = find_release(&world.state, "shop", to) else { continue };
                    Request::RollbackSet { owner: "shop".into(), to: Some(release.number) }
                }
                Event::Scale(service, replicas) => {
                    let _ = world.submit(&Request::ScaleService { service: format!("shop_{service}"), replicas });
                    continue;
                }
                Event::Remove(service) => {
                    let _ = world.submit(&Request::RemoveService { service: format!("shop_{service}") });
                    continue;
                }
                Event::Settle => {
                    world.settle();
                    continue;
                }
            };
            // A set may be rejected, for example if it omits a config that a service of the previous set still uses.
            if world.submit(&request).is_err() {
                continue;
            }
            let again = admit(&world.state, &request, world.now);
            // The release may have been the oldest, which the new one replaces.
            if !matches!(again, Err(Rejection::NotFound(_))) {
                prop_assert_eq!(again, Ok((Vec::new(), RequestResult::Done)));
            }
        }
    }
}

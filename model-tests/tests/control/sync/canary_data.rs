//! New secret data goes through the canary, and never reaches or restarts stable tasks without a promotion.

use super::*;
use rswarm_control::PayloadId;
use rswarm_control::admission::{RequestResult, admit_as};
use rswarm_control::report::problems::collect_problems;
use std::sync::Arc;

const SECRET: FileObjectKind = FileObjectKind::Secret;

impl Ops {
    fn with_key(services: &str) -> Self {
        let mut ops = Self::empty();
        ops.push_key(services, "a").assert("synced", "v1", "");
        ops
    }

    /// With a secret that a user has created.
    fn with_own_key(is_declared: bool, services: &str) -> Self {
        let mut ops = Self::empty();
        let key = ops.key("a");
        ops.submit(&Request::CreateFileObject(key.clone()));
        ops.push(&canary_shop(services, |set| mount(set, is_declared.then_some(key)))).run(10);
        ops
    }

    fn key(&mut self, data: &str) -> FileObjectSpec {
        // A sync can only deploy data that it has uploaded itself.
        let request = Request::AddPayload(RedactedBytes(data.as_bytes().into()));
        let added = admit_as(&self.world.state, &sync::caller(self.sync()), None, &request, self.world.now);
        let (changes, RequestResult::Payload(payload)) = added.unwrap() else { panic!("no payload") };
        if !changes.is_empty() {
            self.world.commit(changes).unwrap();
        }
        FileObjectSpec { kind: SECRET, name: "key".into(), payload, ..FileObjectSpec::default() }
    }

    fn push_key(&mut self, services: &str, data: &str) -> &mut Self {
        let key = self.key(data);
        self.push(&canary_shop(services, |set| mount(set, Some(key)))).run(30)
    }

    fn update_key(&mut self, data: &str) -> &mut Self {
        let payload = Some(self.key(data).payload);
        self.submit(&Request::UpdateFileObject {
            kind: SECRET,
            file_object: "key".into(),
            version: None,
            labels: None,
            payload,
        })
        .run(30)
    }

    /// The secret's current data, and that of each running task.
    fn data(&self) -> String {
        let state = &self.world.state;
        let text = |id: PayloadId| String::from_utf8_lossy(&state.payload(id).unwrap().bytes.0).into_owned();
        let mut tasks = Vec::from_iter(
            state.tasks().filter(|it| it.is_live()).flat_map(|it| it.spec.payload_ids()).map(text),
        );
        tasks.sort();
        format!(
            "{}: {}",
            text(state.file_object_by_name(SECRET, "key").unwrap().current_version().1.payload),
            tasks.concat()
        )
    }
}

fn mount(set: &mut DeclaredSet, declared: Option<FileObjectSpec>) {
    set.file_objects.extend(declared);
    for service in &mut set.services {
        let file = FileReference { name: "key".into(), ..FileReference::default() };
        Arc::make_mut(&mut service.spec.task).containers[0].options.secrets.push(file);
    }
}

#[test]
fn a_replaced_stable_task_keeps_its_data_until_the_promotion() {
    let mut ops = Ops::with_key("web=v1");
    assert_eq!(ops.push_key("web=v1", "b").crash(false).run(30).data(), "b: aab");
    assert_eq!(ops.promote().run(60).assert("synced", "v1", "").data(), "b: bb");
}

#[test]
fn every_way_back_restores_the_data_without_restarts() {
    let ways: [fn(&mut Ops) -> &mut Ops; 8] = [
        |ops| ops.crash(true),
        Ops::roll_back_web,
        Ops::roll_back,
        |ops| ops.push_key("web=v1", "a"),
        |ops| ops.update_key("a"),
        |ops| ops.push_key("web=broken", "c"),
        |ops| ops.update_key("c").crash(true),
        |ops| ops.submit(&Request::RollbackSet { owner: "shop".into(), to: None }),
    ];
    for (number, way) in ways.into_iter().enumerate() {
        let mut ops = Ops::with_key("web=v1");
        let stable = ops.world.running();
        assert_eq!(way(ops.push_key("web=v1", "b")).run(30).data(), "a: aa", "{number}");
        assert_eq!(ops.push_key("web=broken", "a").data(), "a: aa", "{number}");
        assert_eq!(ops.world.running(), stable, "{number}");
    }
}

#[test]
fn rejected_data_can_be_tried_again() {
    let mut ops = Ops::with_key("web=v1");
    ops.push_key("web=v1", "b").crash(true).run(30).assert("failed", "v1", "release 1 ");
    assert_eq!(ops.act(SyncAction::Retry).run(10).data(), "b: aab");
    assert_eq!(ops.promote().run(60).assert("synced", "v1", "").data(), "b: bb");
}

#[test]
fn an_automatic_rollback_does_not_promote_manual_data() {
    for (has_failed, services, data) in [
        (true, "web=broken", "a: aa"),
        (false, "web=broken", "b: aab"),
        (false, "web=v2 db=broken", "b: aab"),
    ] {
        let mut ops = Ops::with_key("web=v1");
        let stable = ops.world.running();
        ops.update_key("b");
        if has_failed {
            assert_eq!(ops.crash(true).run(30).data(), "a: aa");
        }
        assert_eq!(ops.push_key(services, "a").assert("failed", "v1", "release 1 ").data(), data);
        assert!(stable.keys().all(|it| ops.world.running().contains_key(it)));
    }
}

#[test]
fn a_rotation_during_a_failing_canary_is_kept_and_gets_its_own_canary() {
    for is_declared in [true, false] {
        let mut ops = Ops::with_own_key(is_declared, "web=v1 db=v1");
        let key = ops.key("a");
        ops.push(&canary_shop("web=v2 db=v1", |set| mount(set, is_declared.then_some(key)))).run(10);
        assert_eq!(
            ops.update_key("b").crash(true).run(60).assert("failed", "v1", "release 1 ").data(),
            "b: aabbb"
        );
        assert_eq!(ops.promote().run(60).data(), "b: bbbb");
    }
}

#[test]
fn stable_tasks_that_missed_a_rotation_are_reported_until_it_is_repeated() {
    let is_reported = |ops: &Ops| {
        collect_problems(&ops.world.state, ops.world.now)
            .iter()
            .any(|it| it.message.contains("still uses version 1"))
    };
    let mut ops = Ops::with_key("web=v1");
    ops.push_key("web=v2", "a").act(SyncAction::Pause(None));
    assert_eq!(ops.update_key("b").crash(true).run(30).data(), "b: aa");
    assert!(is_reported(&ops));
    assert_eq!(ops.update_key("b").promote().run(60).data(), "b: bb");
    assert!(!is_reported(&ops));
}

#[test]
fn a_rollback_keeps_the_rotation_of_an_external_secret() {
    let mut ops = Ops::with_own_key(false, "web=v1 db=v1");
    let running = ops.update_key("b").promote().run(60).world.running();
    ops.push(&canary_shop("web=v1 db=v1 new=broken", |set| mount(set, None))).run(60);
    assert_eq!(ops.assert("failed", "v1", "release 1 ").data(), "b: bbbb");
    assert_eq!(ops.world.running(), running);
}

#[test]
fn a_failed_commit_that_drops_a_secret_keeps_its_manual_value() {
    let shop = |services: &str, key: Option<FileObjectSpec>| {
        let mut set = set("shop", services);
        if key.is_some() {
            mount(&mut set, key);
        }
        for service in &mut set.services {
            service.fields = rswarm_control::admission::field_names().map(str::to_owned).collect();
            service.spec.endpoint.http.push("shop.test".parse().unwrap());
        }
        [StackSource::new("shop", set)]
    };
    // The second commit needs the route at once.
    for services in ["web=broken", "renamed=broken"] {
        let mut ops = Ops::empty();
        let key = ops.key("placeholder");
        ops.push(&shop("web=v1", Some(key))).run(10).update_key("b").push(&shop(services, None)).run(60);
        assert_eq!(ops.assert("failed", "v1", "release 1 ").data(), "b: bb");
        assert_eq!(
            ops.push(&shop("web=v2", None))
                .run(60)
                .assert("synced", "v2", "")
                .world
                .state
                .file_objects()
                .count(),
            0
        );
    }
}

#[test]
fn a_rollback_hands_back_what_the_failed_commit_adopted() {
    for prune in [true, false] {
        let mut ops = Ops::new(&[stack("shop", "web=v1")]);
        let settings = Box::new(SyncSpec { prune, ..ops.sync().spec.clone() });
        ops.act(SyncAction::Update { spec: settings, secrets: SyncSecrets::default() });
        let key = ops.key("a");
        let mut manual = set("shop", "db=v1");
        mount(&mut manual, None);
        ops.submit(&Request::CreateFileObject(key));
        ops.submit(&Request::CreateService { spec: manual.services.remove(0).spec, networks: Vec::new() })
            .run(10);
        let mut declared = set("shop", "db=broken");
        mount(&mut declared, Some(ops.key("placeholder")));
        declared.services.extend(set("shop", "web=v1").services);
        ops.push(&[StackSource::new("shop", declared)]).run(60).assert("failed", "v1", "release 1 ");
        // Reverting the commit prunes nothing either.
        ops.push(&[stack("shop", "web=v2")]).run(60).assert("synced", "v2", "");
        let db = ops.world.state.service_by_name("shop_db").unwrap();
        assert_eq!(
            (&*db.spec.task.containers[0].image, &db.declaration, &*ops.data()),
            ("v1", &None, "a: aa")
        );
    }
}

#[test]
fn a_failed_canary_keeps_an_earlier_rotation() {
    for is_declared in [true, false] {
        let mut ops = Ops::with_own_key(is_declared, "web=v1");
        let stable = ops.update_key("b").promote().run(60).world.running();
        let key = ops.key("c");
        ops.push(&canary_shop("web=broken", |set| mount(set, is_declared.then_some(key)))).run(30);
        assert_eq!(ops.assert("failed", "v1", "release 1 ").data(), "b: bb");
        assert_eq!(ops.world.running(), stable);
    }
}

#[test]
fn a_rollback_returns_to_the_standby_tasks() {
    for way in [Ops::roll_back as fn(&mut Ops) -> &mut Ops, Ops::roll_back_web] {
        let push = |ops: &mut Ops, data| {
            let key = ops.key(data);
            let stacks = canary_shop("web=v1", |set| {
                mount(set, Some(key));
                set_canary(set, BLUE_GREEN);
            });
            ops.push(&stacks).run(10).world.running()
        };
        let mut ops = Ops::empty();
        let blue = push(&mut ops, "a");
        push(&mut ops, "b");
        assert_eq!(way(ops.promote().run(30)).run(30).assert("held", "v1", "").world.running(), blue);
    }
}

#[test]
fn a_service_without_a_canary_is_reported_until_it_drops_rejected_data() {
    let is_reported = |ops: &Ops| {
        collect_problems(&ops.world.state, ops.world.now)
            .iter()
            .any(|it| it.message.contains("a canary rejected"))
    };
    let mut ops = Ops::with_key("web=v1 db=v1");
    assert_eq!(ops.update_key("b").crash(true).run(30).data(), "a: aabb");
    assert!(is_reported(&ops));
    assert_eq!(ops.update_key("a").data(), "a: aaaa");
    assert_eq!(ops.push_key("web=v1 db=v1", "c").crash(true).run(60).data(), "a: aaaa");
    assert!(!is_reported(&ops));
}

#[test]
fn a_rotation_after_rejected_data_outlives_the_next_commit() {
    let mut ops = Ops::with_key("web=v1");
    ops.push_key("web=v1", "b").crash(true).run(30).push_key("web=v1", "a").update_key("c").promote().run(60);
    assert_eq!(ops.push_key("web=v2", "a").promote().run(60).assert("synced", "v2", "").data(), "c: cc");
}

#[test]
fn a_release_whose_canary_got_a_new_secret_is_a_target_for_rollbacks() {
    let mut ops = Ops::with_key("web=v1");
    ops.push_key("web=v2", "a").update_key("b").promote().run(60).push_key("web=v3", "a").promote().run(60);
    assert_eq!(ops.roll_back().run(60).assert("held", "v2", "").data(), "b: bb");
}

#[test]
fn renaming_a_stack_with_a_manual_value_needs_confirmation() {
    let mut ops = Ops::with_key("web=v1");
    ops.update_key("b").promote().run(60).push(&[stack("store", "web=v1")]);
    assert!(ops.sync().confirmation.contains("set by hand for secret key"), "{}", ops.sync().confirmation);
}

#[test]
fn a_rollback_past_rejected_data_restores_that_of_its_commit() {
    let mut ops = Ops::with_key("web=v1");
    ops.push_key("web=v1", "b").crash(true).run(30);
    ops.push_key("web=v1", "c").promote().run(60);
    assert_eq!(ops.roll_back().run(60).data(), "a: aa");
}

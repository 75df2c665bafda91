//! Requests about autoscaled services.

use super::*;
use crate::testing::{port, testbed};

fn at_eight() -> Fixture {
    let mut it = Fixture::new(web(2), policy(2, 10, 0, 100));
    it.rps = 800;
    assert_eq!(it.run(30), [6, 8]);
    it
}

fn stack(policy: Option<AutoscalePolicy>, fields: &[&str]) -> Request {
    let fields = fields.iter().map(ToString::to_string).collect();
    let services = vec![DeclaredService { spec: web(2), fields, networks: Vec::new() }];
    let autoscale = policy.map(|it| ("web".to_owned(), it)).into_iter().collect();
    Request::ApplySet(DeclaredSet { owner: "shop".into(), services, autoscale, ..DeclaredSet::default() })
}

#[test]
fn updates_rollbacks_and_disabling_keep_the_count() {
    let mut it = at_eight();
    for replicas in [2, 8] {
        it.bed.update(web(replicas));
        assert_eq!((it.count(), it.service().revision), (8, 1));
    }
    it.bed.update(web(5));
    it.bed.submit(&Request::RollbackService { service: "web".into(), version: None, to: None }).unwrap();
    assert_eq!(it.count(), 5);
    it.bed.submit(&set_policy("web", None)).unwrap();
    assert_eq!((it.count(), &it.service().autoscale), (5, &None));
}

#[test]
fn a_manual_count_stays_for_a_window_or_suspends_the_policy() {
    let mut it = at_eight();
    it.bed.scale("web", 11);
    assert_eq!((it.run(700), it.running(), it.problems()), (vec![], 11, vec!["autoscale"]));
    it.bed.scale("web", 2);
    assert_eq!((it.run(295), it.run(30)), (vec![], vec![6, 8]));
    (0..60).for_each(|_| it.bed.scale("web", 3));
    assert_eq!(it.service().autoscale.as_ref().unwrap().decisions.len(), 50);
}

#[test]
fn a_stack_sets_restores_and_removes_a_policy() {
    for (fields, count_without_policy) in [(&["replicas"][..], 2), (&[][..], 6)] {
        let mut it = at_eight();
        it.bed.submit(&stack(None, fields)).unwrap();
        let [wide, narrow] = [20, 6].map(|max| stack(Some(policy(2, max, 0, 100)), fields));
        for _ in 0..2 {
            it.bed.submit(&wide).unwrap();
            assert_eq!((it.count(), it.bed.state.releases_of("shop").len()), (8, 2));
        }
        let (plan, _) = crate::report::dry_run::simulate(&it.bed.state, &narrow, it.bed.now).unwrap();
        let values = plan.changes[0].values.iter().map(|it| format!("{} {} {}", it.key, it.before, it.after));
        assert_eq!(Vec::from_iter(values), ["autoscaled replicas 8 6", "x-autoscale.max 20 6"]);
        it.bed.submit(&narrow).unwrap();
        it.bed.submit(&Request::RollbackSet { owner: "shop".into(), to: Some(2) }).unwrap();
        assert_eq!((it.count(), it.service().peak_mode().replicas()), (6, Some(20)));
        it.bed.submit(&stack(None, fields)).unwrap();
        assert_eq!((it.count(), &it.service().autoscale), (count_without_policy, &None));
    }
}

#[test]
fn conflicts_are_rejected_whether_the_policy_or_the_spec_comes_last() {
    let with_volume = |name: &str| {
        let mut mount = Mount::anonymous("/data");
        if let Mount::Volume { source, .. } = &mut mount {
            *source = name.into();
        }
        with_task(web(1), |task| task.containers[0].mounts.push(mount))
    };
    let mut published = web(1);
    published.endpoint.ports.push(port(Some(8080), 80, PortMode::Ingress));
    for (spec, policy, expected) in [
        (spec("web", 1), policy(0, 1, 0, 0), "requires an HTTP route"),
        (spec("web", 1), policy(1, 2, 0, 5), "requires an HTTP route"),
        (published, policy(0, 1, 0, 0), "published ports"),
        (ServiceSpec { mode: Mode::Global, ..web(1) }, policy(1, 2, 0, 0), "replicated"),
        (with_volume("data"), policy(1, 3, 0, 0), "writable volume data"),
        (with_volume("data"), policy(0, 1, 0, 0), "done"),
        (with_volume("data-{{.Task.Slot}}"), policy(1, 3, 0, 0), "done"),
    ] {
        let mut bed = testbed();
        bed.service(spec.clone());
        let first = bed.message(&set_policy("web", policy.clone()));
        let update = Request::UpdateService { service: "web".into(), version: None, spec, networks: vec![] };
        let second = Fixture::new(web(1), policy).bed.message(&update);
        assert!(first.contains(expected) && second.contains(expected), "{first}\n{second}");
    }
}

#[test]
fn an_older_worker_is_reported() {
    let mut it = at_eight();
    it.bed.alter(it.node, |node| node.description.level = 6);
    assert!(it.problems().contains(&"autoscale"));
    assert!(it.bed.message(&set_policy("web", policy(1, 2, 0, 0))).contains("upgrade it first"));
}

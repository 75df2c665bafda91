use super::*;
use crate::model::ContainerRole::{Init, Main, Sidecar};
use crate::model::{ContainerSpec, OnNodeLoss};

/// A group whose containers start and stop at once.
struct Node {
    group: Group,
    seen: Vec<Observation>,
    now: Timestamp,
    has_lease: bool,
}

fn exit(code: i32) -> Observation {
    Observation::Ended { exit_code: Some(code), error: String::new() }
}

impl Node {
    fn new(roles: &[ContainerRole], change: impl FnOnce(&mut TaskSpec)) -> Self {
        let containers = roles.iter().map(|role| ContainerSpec {
            role: *role,
            name: role.to_string(),
            ..ContainerSpec::new("x")
        });
        let mut spec = TaskSpec { containers: containers.collect(), ..TaskSpec::default() };
        spec.restart.in_place = true;
        change(&mut spec);
        let seen = vec![Observation::Prepared; roles.len()];
        Self {
            group: Group::new(spec, Progress::default()),
            seen,
            now: Timestamp(1_000_000),
            has_lease: true,
        }
    }

    /// Lets time pass, and returns the commands: `+1` for a start, `-1` for a stop.
    fn pass(&mut self, seconds: u64) -> String {
        self.now = self.now.after(Duration::from_secs(seconds));
        let mut log = String::new();
        for command in self.group.advance(&self.seen, self.now, self.has_lease) {
            match command {
                Command::Start(index) => {
                    self.seen[index] = Observation::Running { pid: 7 };
                    self.group.finish_start(index, None);
                    log += &format!("+{index}");
                }
                Command::Stop(index, _) => {
                    self.seen[index] = exit(0);
                    log += &format!("-{index}");
                }
            }
        }
        if log.is_empty() { log } else { log + &self.pass(0) }
    }

    fn exit(&mut self, index: usize, code: i32) -> String {
        self.seen[index] = exit(code);
        self.pass(0)
    }
}

#[test]
fn the_others_start_only_after_an_init_container_succeeds() {
    let mut node = Node::new(&[Main, Init, Sidecar], |_| ());
    assert_eq!(node.pass(0), "+1");
    for backoff in [5, 10] {
        assert_eq!([node.exit(1, 1), node.pass(backoff - 1), node.pass(1)], ["", "", "+1"]);
    }
    assert!(!node.group.progress.has_run);
    assert_eq!(node.exit(1, 0), "+2+0");
    assert!(node.group.progress.has_run);
}

#[test]
fn a_job_outlives_a_sidecar_and_completes_with_its_main_containers() {
    let mut node =
        Node::new(&[Main, Sidecar, Sidecar, Main], |it| it.restart.condition = RestartCondition::None);
    assert_eq!([node.pass(0), node.exit(1, 137), node.pass(5)], ["+1+2+0+3", "", "+1"]);
    assert_eq!([node.exit(0, 0), node.exit(3, 0)], ["", "-2-1"]);
    assert_eq!(node.group.result(), Some(exit(0)));
}

#[test]
fn without_restart_in_place_a_failure_stops_the_task() {
    let mut node = Node::new(&[Main, Sidecar, Init], |it| it.restart.in_place = false);
    assert_eq!([node.pass(0), node.exit(2, 3)], ["+1+2", "-1"]);
    let error = "container init: exited with code 3".into();
    assert_eq!(node.group.result(), Some(Observation::Ended { exit_code: Some(3), error }));
}

#[test]
fn five_minutes_of_failures_fail_the_task_only_if_managers_can_replace_it() {
    for has_lease in [true, false] {
        let mut node = Node { has_lease, ..Node::new(&[Main], |_| ()) };
        for _ in 0..6 {
            assert_eq!([node.pass(60), node.exit(0, 1)], ["+0", ""]);
        }
        assert_eq!(node.group.result(), has_lease.then(|| exit(1)));
    }
}

#[test]
fn a_fenced_container_restarts_only_with_a_lease() {
    let mut node = Node::new(&[Main], |it| it.on_node_loss = Some(OnNodeLoss::Fence));
    node.pass(0);
    node.has_lease = false;
    assert_eq!([node.exit(0, 1), node.pass(9)], ["", ""]);
    node.has_lease = true;
    assert_eq!(node.pass(0), "+0");
}

#[test]
fn an_unhealthy_container_restarts_even_if_it_exits_cleanly() {
    let mut node = Node::new(&[Main], |it| it.restart.condition = RestartCondition::OnFailure);
    node.pass(0);
    node.group.record_check(0, Observation::Unhealthy("503".into()), node.now);
    assert_eq!([node.pass(0), node.pass(5)], ["-0", "+0"]);
}

#[test]
fn a_new_daemon_continues_a_backoff_but_a_reboot_loses_the_task() {
    let mut node = Node::new(&[Main, Init], |_| ());
    assert_eq!([node.pass(0), node.exit(1, 0), node.exit(0, 1)], ["+1", "+0", ""]);
    node.group = Group::new(node.group.spec.clone(), node.group.progress.clone());
    assert_eq!([node.pass(4), node.pass(1), node.exit(0, 1)], ["", "+0", ""]);
    assert_eq!(node.group.progress.containers[0].restarts, 2);
    node.group = Group::orphaned(node.group.spec.clone());
    assert_eq!(node.pass(60), "");
    assert!(matches!(node.group.result(), Some(Observation::Lost(_))));
}

#[test]
fn a_stop_cancels_restarts_and_leaves_sidecars_for_last() {
    let mut node = Node::new(&[Main, Sidecar, Main], |_| ());
    node.pass(0);
    node.exit(2, 1);
    node.group.stop(node.now.after(Duration::from_secs(8)), Duration::from_secs(10));
    assert_eq!([node.pass(7), node.pass(1)], ["", "-0-1"]);
}

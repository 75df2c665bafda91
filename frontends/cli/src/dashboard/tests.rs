use super::*;
use crate::view_model::{Cluster, DisplayStatus, Event, Node, Problem, Service, Task};
use expect_test::expect;
use ratatui::Terminal;
use ratatui::backend::TestBackend;
use ratatui::buffer::Buffer;
use ratatui::crossterm::event::{KeyCode, KeyEvent, KeyModifiers};
use ratatui::style::{Color, Modifier};

const NOW: u64 = 1_795_216_027_000;

fn sample_snapshot() -> Snapshot {
    let task = |name: &str, node: &str, display_status, state: &str, message: &str| Task {
        name: name.into(),
        service: "s1".into(),
        node: node.into(),
        display_status,
        state: state.into(),
        message: message.into(),
        since_ms: NOW - 180_000,
        ..Task::default()
    };
    let service = |name: &str, display_status, running| Service {
        name: name.into(),
        image: "nginx".into(),
        display_status,
        running,
        desired: 3,
        ..Service::default()
    };
    let event = |action: &str| Event {
        at_ms: NOW - 180_000,
        kind: "container".into(),
        action: action.into(),
        id: "t1".into(),
        name: "web.1".into(),
        service: "s1".into(),
        node: "n1".into(),
        message: "exitCode=1, error=\x1b[2Jout of memory".into(),
    };
    Snapshot {
        cron_jobs: Default::default(),
        backups: Vec::new(),
        cluster: Cluster {
            node: "n1".into(),
            problems: 2,
            remedies: vec!["on two: rswarm start".into()],
            ..Cluster::default()
        },
        problems: vec![
            Problem {
                severity: "degraded".into(),
                of: "service".into(),
                name: "web".into(),
                id: "s1".into(),
                message: "2 of 3 tasks run".into(),
                since_ms: NOW - 180_000,
                ..Problem::default()
            },
            Problem {
                severity: "warning".into(),
                of: "cluster".into(),
                message: "one more lost manager stops all changes, because only two of three answer".into(),
                ..Problem::default()
            },
        ],
        nodes: [(
            "n1".to_owned(),
            Node { name: "one".into(), display_status: DisplayStatus::Good, ..Node::default() },
        )]
        .into(),
        services: [
            ("s1".to_owned(), service("web", DisplayStatus::Bad, 2)),
            ("s2".to_owned(), service("db", DisplayStatus::Good, 3)),
        ]
        .into(),
        tasks: [
            ("t1".to_owned(), task("web.1", "n1", DisplayStatus::Good, "running", "")),
            (
                "t2".to_owned(),
                task("web.2", "", DisplayStatus::Waiting, "pending", "no suitable\x1b[2J node"),
            ),
            (
                "t0".to_owned(),
                Task { is_past: true, ..task("web.1", "n1", DisplayStatus::Ended, "failed", "") },
            ),
        ]
        .into(),
        events: [((7, 0), event("create")), ((8, 0), event("die"))].into(),
    }
}

/// The dashboard after these keys, on a small screen.
fn render_after_keys(state: &mut State, keys: &[KeyCode]) -> (String, Action) {
    let snapshot = sample_snapshot();
    let size = (70, 8);
    let mut action = Action::None;
    for key in keys {
        let rows = state.rows(&snapshot, NOW);
        action = state.handle_key((*key).into(), &rows, (size.0, size.1 - FRAME_LINES));
    }
    let buffer = render(state, &snapshot, (size.0 as u16, size.1 as u16), true);
    let lines = buffer.content.chunks(size.0).map(|cells| cells.iter().map(|cell| cell.symbol()).collect());
    (lines.map(|line: String| format!("{}\n", line.trim_end())).collect(), action)
}

fn render(state: &State, snapshot: &Snapshot, (width, height): (u16, u16), colors: bool) -> Buffer {
    let mut terminal = Terminal::new(TestBackend::new(width, height)).expect("a terminal");
    let rows = state.rows(snapshot, NOW);
    let frame = terminal.draw(|frame| draw(frame, state, &rows, snapshot, NOW, colors));
    frame.expect("a frame").buffer.clone()
}

#[test]
fn the_selection_is_marked_with_or_without_colors() {
    for (colors, warning) in [(true, Color::Yellow), (false, Color::Reset)] {
        let buffer = render(&State::default(), &sample_snapshot(), (70, 8), colors);
        assert_eq!((buffer[(0, 3)].modifier, buffer[(0, 4)].fg), (Modifier::REVERSED, warning));
    }
}

#[test]
fn the_status_line_cannot_control_the_terminal() {
    let mut snapshot = sample_snapshot();
    snapshot.cluster.problem = "\x1b[2J\u{202e}".into();
    let buffer = render(&State::default(), &snapshot, (70, 8), true);
    let text: String = buffer.content.iter().map(|cell| cell.symbol()).collect();
    assert!(text.starts_with("✖ Cluster unavailable: \\u001b[2J\\u202e "), "{text}");
}

#[test]
fn the_first_screen_says_what_is_wrong_and_since_when() {
    let (text, _) = render_after_keys(&mut State::default(), &[]);
    assert!(
        text.starts_with("✖ 2 problems\n[1 problems] 2 services  3 tasks  4 nodes  5 events\n"),
        "{text}"
    );
    let row = text.lines().nth(3).expect("a row");
    for part in ["✖ web", "3 minutes", "2 of 3 tasks run"] {
        assert!(row.contains(part), "{part} is not in {row}");
    }
}

#[test]
fn tasks_show_why_they_wait_and_cannot_control_the_terminal() {
    let (text, _) = render_after_keys(&mut State::default(), &[KeyCode::Char('3')]);
    expect![[r#"
        ✖ 2 problems
         1 problems  2 services [3 tasks] 4 nodes  5 events
          TASK    STATE     NODE      SINCE       REASON
        ○ web.2   pending             3 minutes   no suitable [2J node
        ● web.1   running   one       3 minutes
        – web.1   failed    one       3 minutes

        Enter open   l logs   w why   / filter   ctrl-z problems only   ? keys
    "#]]
    .assert_eq(&text);
}

#[test]
fn keys_lead_from_a_problem_to_its_task_and_back() {
    let mut state = State::default();
    let (text, _) = render_after_keys(&mut state, &[KeyCode::Enter]);
    assert!(text.contains("[3 tasks]") && text.contains(" of web"), "{text}");
    let (text, action) = render_after_keys(&mut state, &[KeyCode::Down, KeyCode::Char('l')]);
    assert_eq!(action, Action::Follow("t1".into()));
    assert!(text.contains("Logs of web.1"), "{text}");
    let (_, action) = render_after_keys(&mut state, &[KeyCode::Esc]);
    assert_eq!(action, Action::Stop);
    let (_, action) = render_after_keys(&mut state, &[KeyCode::Char('w')]);
    assert_eq!(action, Action::Explain("task", "t1".into()), "the selection stays");
    let (text, _) = render_after_keys(&mut state, &[KeyCode::Esc, KeyCode::Esc, KeyCode::Esc]);
    assert!(text.contains("[1 problems]"), "{text}");
}

#[test]
fn rows_can_be_filtered_and_lists_selected_by_name() {
    let mut state = State::default();
    let typed = |text: &str| text.chars().map(KeyCode::Char).collect::<Vec<_>>();
    let (text, _) = render_after_keys(&mut state, &[typed(":serv"), vec![KeyCode::Enter]].concat());
    assert!(text.contains("[2 services]") && text.contains("● db"), "{text}");
    let (text, _) = render_after_keys(&mut state, &typed("/web"));
    assert!(text.contains("✖ web") && !text.contains("● db") && text.ends_with("/web\n"), "{text}");
    render_after_keys(&mut state, &[KeyCode::Esc]);
    state.handle_key(KeyEvent::new(KeyCode::Char('z'), KeyModifiers::CONTROL), &[], (70, 4));
    let (text, _) = render_after_keys(&mut state, &[]);
    assert!(text.contains("✖ web") && !text.contains("● db"), "{text}");
    assert_eq!(render_after_keys(&mut state, &[KeyCode::Char('q')]).1, Action::Quit);
}

#[test]
fn a_long_problem_is_shown_in_full_with_its_fix() {
    let (text, action) = render_after_keys(&mut State::default(), &[KeyCode::Down, KeyCode::Enter]);
    assert_eq!(action, Action::None);
    assert!(text.contains("because only two of three ans\nwer\n"), "{text}");
    let (text, _) = render_after_keys(&mut State::default(), &[KeyCode::Down, KeyCode::Enter, KeyCode::End]);
    assert!(text.contains("1. on two: rswarm start"), "{text}");
}

#[test]
fn the_last_event_comes_first_and_cannot_control_the_terminal() {
    let mut state = State::default();
    let (text, _) = render_after_keys(&mut state, &[KeyCode::Char('5')]);
    let events: Vec<&str> = text.lines().filter(|line| line.contains("container ")).collect();
    assert!(events[0].contains("3 minutes") && events[0].contains("container die"), "{text}");
    assert!(events[1].contains("container create"), "{text}");
    let (text, _) = render_after_keys(&mut state, &[KeyCode::Enter]);
    assert!(text.contains("\nexitCode=1\nerror=out of memory\n"), "{text}");
    let (_, action) = render_after_keys(&mut state, &[KeyCode::Esc, KeyCode::Char('l')]);
    assert_eq!(action, Action::Follow("t1".into()));
}

#[test]
fn one_key_shows_the_resource_usage_of_a_node() {
    let (text, action) = render_after_keys(&mut State::default(), &[KeyCode::Char('4'), KeyCode::Char('u')]);
    assert_eq!(action, Action::FetchUsage("node", "n1".into()));
    assert!(text.contains("Resource usage of one over the last hour"), "{text}");
}

#[test]
fn one_key_shows_the_logs_of_the_previous_failed_task() {
    let (text, action) =
        render_after_keys(&mut State::default(), &[KeyCode::Char('3'), KeyCode::Down, KeyCode::Char('p')]);
    assert_eq!(action, Action::Follow("t0".into()));
    assert!(text.contains("Logs of web.1 before it was replaced"), "{text}");
}

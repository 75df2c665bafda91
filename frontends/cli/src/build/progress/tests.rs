use super::*;
use expect_test::expect;
use std::os::unix::fs::MetadataExt as _;
use unicode_width::UnicodeWidthStr as _;

/// A build with a cached step, a finished one, and one that is still running.
fn display(mode: Progress) -> Display<Vec<u8>> {
    let mut display = Display::new(Vec::new(), mode);
    let step = |name: &str, state: State, reason: &str| pb::BuildStep {
        name: name.into(),
        state: state.into(),
        reason: reason.into(),
        elapsed_us: 120_000,
        ..Default::default()
    };
    let [first, second, third] = [(); 3].map(|()| display.step_added());
    display.step_changed(first, "web", step("load image a", State::Cached, ""));
    display.step_changed(second, "web", step("[2/3] RUN make", State::Running, "its files changed"));
    display.step_output(second, b"\x1b[1;31mcaf\xc3");
    display.step_changed(third, "", step("[3/3] RUN test\x07", State::Running, ""));
    display.step_output(second, b"\xa9\x1b[0m\r\n\r1%\r2%\nend");
    display.step_changed(second, "web", step("[2/3] RUN make", State::Done, "its files changed"));
    display
}

fn plain_log() -> String {
    let mut display = display(Progress::Plain);
    display.finish("FAILED");
    display.keep_log();
    String::from_utf8(display.out).unwrap()
}

#[test]
fn plain_progress_has_the_whole_log_as_text() {
    expect![[r"
        #1 [web] load image a
        #1 CACHED
        #2 [web 2/3] RUN make
        #2 (its files changed)
        #3 [3/3] RUN test\u0007
        #2 café
        #2 1%
        #2 2%
        #2 end
        #2 DONE 0.1s
        #3 CANCELED
    "]]
    .assert_eq(&plain_log());
}

#[test]
fn a_quiet_failure_keeps_the_log_in_a_private_file() {
    let mut display = display(Progress::Quiet);
    display.finish("FAILED");
    display.keep_log();
    let path = str::from_utf8(&display.out).unwrap().trim().strip_prefix("Full build log: ").unwrap();
    let file = std::fs::File::open(path).unwrap();
    std::fs::remove_file(path).unwrap();
    assert_eq!(file.metadata().unwrap().mode() & 0o077, 0);
    assert_eq!(io::read_to_string(file).unwrap(), plain_log());
}

#[test]
fn a_frame_fits_the_terminal_and_shows_the_latest_output() {
    let mut display = display(Progress::Tty);
    display.step_output(3, format!("{}\n", "日本\t".repeat(40)).repeat(20).as_bytes());
    display.step_output(3, b"latest");
    let mut screen = display.screen.unwrap();
    screen.use_colors = false;
    assert!(screen.erase().contains("=> CACHED"));
    for (rows, columns) in [(24, 80), (5, 20), (3, 1)] {
        let frame = screen.frame(&display.running, 3, (rows, columns));
        assert!(frame.lines().count() < rows && frame.lines().all(|line| line.width() < columns), "{frame}");
        assert_eq!(frame.contains("latest"), rows > 3, "{frame}");
        assert_eq!(screen.erase(), format!("\x1b[{}A\r\x1b[J", frame.lines().count()));
    }
}

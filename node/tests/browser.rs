//! Tests the web UI in Chromium against a real cluster.
//!
//! `RSWARM_PICTURES=DIRECTORY` saves a screenshot of each screen for the manual.

mod pictures;
mod sandbox;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use rswarm_bench::browser::{Browser, Key, missing};
use sandbox::{Node, Sandbox, Ui, cluster};
use serde_json::json;
use std::path::PathBuf;

/// The maximum number of Tab presses to reach a control.
const TAB_PRESSES_MAX: usize = 200;
/// Log output that would run a script if it were inserted as HTML.
const MARKUP: &str =
    "<script>document.title = 'taken'</script><img src=x onerror=\"document.title = 'taken'\">";
/// The title of the overview screen.
const OVERVIEW_TITLE: &str = r"\d+ problems?";
/// Whether the focus stays on a row that is moved within its list.
const KEEPS_FOCUS: &str = r"import('/draw.js').then(({ draw, h }) => {
    const list = document.body.appendChild(document.createElement('ul'));
    const show = (names) => draw(list, names.map((name) => h('li', { key: name }, h('button', {}, name))));
    show(['one', 'two', 'three']);
    list.children[1].firstChild.focus();
    show(['two', 'three', 'one']);
    const focused = document.activeElement.textContent;
    list.remove();
    return focused === 'two';
})";
/// Whether a partial sort returns a prefix of the fully sorted list.
const SORTS: &str = r"import('/part.js').then(({ first }) =>
    String(first([5, 3, 9, 1, 7, 3], 4, (a, b) => a - b)) === '1,3,3,5')";
/// Gives the page the output of a task that has written 200,000 lines.
const MANY_LINES: &str = r"
    const ask = window.fetch;
    window.fetch = async (to, options) => {
        if (!String(to).startsWith('/logs?')) return ask(to, options);
        const line = (_, at) => JSON.stringify([at + 1, 'web.1', 'id', 'out', `line ${at}`, false]) + '\n';
        const text = Array.from({ length: 200000 }, line).join('');
        return new Response(new ReadableStream({ start: (out) => out.enqueue(new TextEncoder().encode(text)) }));
    };
";

/// A browser that shows the web UI.
struct Visitor {
    browser: Browser,
    ui: Ui,
}

impl Visitor {
    /// Opens the web UI of a node's cluster.
    fn open(node: &Node<'_>) -> Self {
        let (ui, profile) = (node.ui(), node.sandbox.path("browser"));
        let browser = node.sandbox.netns.run(|| Browser::start(&profile)).expect("the namespace");
        let mut visitor = Self { browser: browser.expect("a browser"), ui };
        visitor.browser.open(&visitor.ui.address).expect("the page loads");
        visitor
    }

    /// Waits until an expression in the page is true.
    #[track_caller]
    fn until(&mut self, expression: &str) {
        if let Err(error) = self.browser.until(expression) {
            panic!("{error:#}");
        }
    }

    /// Presses Tab until the focused control matches the expression.
    #[track_caller]
    fn focus(&mut self, is_found: &str) {
        let is_found = format!("(({{ id, innerText }}) => {is_found})(document.activeElement)");
        let found = (0..TAB_PRESSES_MAX).find(|_| {
            self.browser.press(Key::Tab).expect("a key");
            self.browser.evaluate(&is_found).expect("there is a focus") == true
        });
        assert!(found.is_some(), "no control matches `{is_found}` after {TAB_PRESSES_MAX} Tab presses");
    }

    /// Activates the control with this text.
    #[track_caller]
    fn press(&mut self, text: &str) {
        self.focus(&format!("innerText === {}", json!(text)));
        self.browser.press(Key::Enter).expect("a key");
    }

    /// Activates the control with this text, and waits for the screen with this title.
    #[track_caller]
    fn navigate(&mut self, text: &str, title: &str) {
        self.press(text);
        self.wait_for_screen(title);
    }

    /// Fills a field in.
    #[track_caller]
    fn write(&mut self, id: &str, text: &str) {
        self.focus(&format!("id === {}", json!(id)));
        self.browser.write(text).expect("it takes text");
    }

    /// Waits for a screen whose title matches the expression, and checks the names of its controls.
    #[track_caller]
    fn wait_for_screen(&mut self, title: &str) {
        self.until(&format!("/^{title} · rswarm$/.test(document.title)"));
        let controls = self.browser.controls().expect("the page is presented to screen readers");
        assert!(controls.len() > 4, "{title}: {controls:?}");
        let nameless: Vec<_> = controls.iter().filter(|control| control.name.trim().is_empty()).collect();
        assert!(nameless.is_empty(), "{title}: {nameless:?}");
    }

    /// Waits until the line count on the log screen starts with this text.
    #[track_caller]
    fn wait_for_line_count(&mut self, message: &str) {
        self.until(&format!(
            "document.querySelector('form .soft')?.innerText.startsWith({})",
            json!(message)
        ));
    }

    /// If screenshots are enabled, waits until the expression `is_ready` is true and saves one.
    #[track_caller]
    fn save_screenshot(&mut self, name: &str, is_ready: &str) {
        let Some(directory) = std::env::var_os("RSWARM_PICTURES").map(PathBuf::from) else { return };
        self.until(is_ready);
        let screenshot =
            self.browser.call("Page.captureScreenshot", json!({ "format": "png" })).expect("a screenshot");
        let screenshot = BASE64.decode(screenshot["data"].as_str().expect("text")).expect("base64");
        std::fs::create_dir_all(&directory).expect("a directory");
        std::fs::write(directory.join(format!("{name}.png")), pictures::with_palette(&screenshot))
            .expect("a file");
    }
}

/// Creates a sandbox, or reports a skip and returns `None` without root or Chromium.
fn open_sandbox() -> Option<Sandbox> {
    if let Some(why) = missing() {
        rswarm_testing::skip_missing_program!("{why}");
        return None;
    }
    Sandbox::open()
}

#[test]
fn all_screens_work_by_keyboard_and_label_their_controls() {
    let Some(sandbox) = open_sandbox() else { return };
    let nodes = cluster(&sandbox, 1, 1);
    let node = &nodes[0];
    let create = |args: &[&str]| {
        let command = ["service", "create", "-d", "--name"];
        node.rswarm(&[&command[..], args].concat()).success();
    };
    create(&["web", "--replicas", "4", "-p", "8080:80", "rswarm/demo"]);
    create(&["api", "--replicas", "2", "rswarm/demo", "--print-every", "500ms"]);
    create(&["reports", "--reserve-memory", "1000g", "rswarm/demo"]);
    node.until("all others run", |node| {
        let listed = node.rswarm(&["service", "ls", "--format", "{{.Replicas}}"]).out;
        listed.lines().filter(|line| ["4/4", "2/2"].contains(line)).count() == 2
    });
    let mut page = Visitor::open(node);

    // The overview names the service with a pending task, and the reason.
    page.wait_for_screen(OVERVIEW_TITLE);
    let problem = "document.querySelector('.problems li').innerText";
    page.until(&format!("/reports.*insufficient memory/s.test({problem})"));
    page.save_screenshot("now", "document.querySelectorAll('.cells .good').length === 6");
    page.until(KEEPS_FOCUS);
    page.until(SORTS);

    page.navigate("Logs", "Logs");
    page.navigate("api", "Logs of api");
    page.press("Skip to content");
    page.until("document.activeElement.id === 'main' && location.hash.startsWith('#/logs/')");
    page.save_screenshot("logs", "document.querySelectorAll('.lines li').length > 25");
    page.navigate("Events", "Events");
    page.save_screenshot("events", "true");
    page.navigate("Deploy", "Deploy");
    page.write("name", "shop");
    page.write("text", "services:\n  web:\n    image: rswarm/demo\n    deploy:\n      replicas: 3\n");
    page.press("Show plan");
    page.until("document.querySelector('main').innerText.includes('Apply plan')");
    page.save_screenshot("deploy", "true");
    page.navigate("Overview", OVERVIEW_TITLE);
    page.browser.evaluate("scrollTo(0, 9999)").expect("it scrolls");
    page.navigate("web", "web");
    page.until("scrollY === 0");
    // Usage is sampled every ten seconds.
    let has_usage_chart = "document.querySelector('path')?.getAttribute('d').split('L').length > 4";
    page.save_screenshot("service", has_usage_chart);
    let hostname = node.rswarm(&["status", "--format", "{{.Hostname}}"]).success();
    page.navigate(hostname.trim(), hostname.trim());
    page.save_screenshot("node", has_usage_chart);
}

#[test]
fn output_of_a_task_is_shown_as_text() {
    let Some(sandbox) = open_sandbox() else { return };
    let nodes = cluster(&sandbox, 1, 0);
    let node = &nodes[0];
    // The demo app echoes the invalid value in its error message.
    let create = ["service", "create", "-d", "--name", "odd", "--restart-condition", "none"];
    node.rswarm(&[&create[..], &["rswarm/demo", "--port", MARKUP]].concat()).success();
    let mut page = Visitor::open(node);
    page.until("document.querySelector('main a')?.innerText.length > 0");
    page.navigate("Logs", "Logs");
    page.navigate("odd", "Logs of odd");
    page.until(&format!("document.querySelector('.lines').innerText.includes({})", json!(MARKUP)));
    page.until("document.querySelector('main script, main img') === null");
    page.wait_for_screen("Logs of odd");
}

#[test]
fn a_search_finds_lines_that_the_page_does_not_keep() {
    let Some(sandbox) = open_sandbox() else { return };
    let nodes = cluster(&sandbox, 1, 0);
    let mut page = Visitor::open(&nodes[0]);
    page.until("document.querySelector('main h1') !== null");
    page.browser.prepare(MANY_LINES).expect("it takes a script");
    let (server, _) = page.ui.address.split_once("/#").expect("a URL with a token");
    // The browser has a cookie by now.
    page.browser.open(&format!("{server}/?again#/logs/web")).expect("the page loads");
    page.wait_for_screen("Logs of web");
    page.wait_for_line_count("50,000 lines; 150,000 earlier lines are not shown");
    page.write("search", "/line 7$/");
    page.wait_for_line_count("0 of 50,000 lines");
    page.browser.press(Key::Enter).expect("a key");
    page.wait_for_line_count("1 of 200,000 lines");
    page.until("document.querySelector('.lines li').innerText.endsWith('line 7')");
}

//! The page of `rswarm ui` in Chromium, about a real cluster.
//!
//! `RSWARM_PICTURES=DIRECTORY` saves a picture of each screen for the manual.

mod pictures;
mod sandbox;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use rswarm_bench::browser::{Browser, Key, missing};
use sandbox::{Node, Sandbox, Ui, cluster};
use serde_json::json;
use std::path::PathBuf;

/// The most steps to a control.
const STEPS_MAX: usize = 200;
/// Output that would take the page over if it became a part of the document.
const MARKUP: &str =
    "<script>document.title = 'taken'</script><img src=x onerror=\"document.title = 'taken'\">";
/// The title of the first screen.
const NOW: &str = r"\d+ problems?";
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
/// Whether a part of a long list is that of the sorted list.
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

/// A browser that shows the page.
struct Visitor {
    browser: Browser,
    ui: Ui,
}

impl Visitor {
    /// Opens the page about a node's cluster.
    fn open(node: &Node<'_>) -> Self {
        let (ui, profile) = (node.ui(), node.sandbox.path("browser"));
        let browser = node.sandbox.netns.run(|| Browser::start(&profile)).expect("the namespace");
        let mut visitor = Self { browser: browser.expect("a browser"), ui };
        visitor.browser.open(&visitor.ui.address).expect("the page answers");
        visitor
    }

    /// Waits until an expression in the page is true.
    #[track_caller]
    fn until(&mut self, expression: &str) {
        if let Err(error) = self.browser.until(expression) {
            panic!("{error:#}");
        }
    }

    /// Presses Tab until the control that has the focus is the one for which the expression is true.
    #[track_caller]
    fn reach(&mut self, is_found: &str) {
        let is_found = format!("(({{ id, innerText }}) => {is_found})(document.activeElement)");
        let found = (0..STEPS_MAX).find(|_| {
            self.browser.press(Key::Tab).expect("a key");
            self.browser.evaluate(&is_found).expect("there is a focus") == true
        });
        assert!(found.is_some(), "`{is_found}` is not so within {STEPS_MAX} steps");
    }

    /// Uses the control with this text.
    #[track_caller]
    fn press(&mut self, text: &str) {
        self.reach(&format!("innerText === {}", json!(text)));
        self.browser.press(Key::Enter).expect("a key");
    }

    /// Uses the control with this text, and waits for the screen with this title.
    #[track_caller]
    fn enter(&mut self, text: &str, title: &str) {
        self.press(text);
        self.shows(title);
    }

    /// Fills a field in.
    #[track_caller]
    fn write(&mut self, id: &str, text: &str) {
        self.reach(&format!("id === {}", json!(id)));
        self.browser.write(text).expect("it takes text");
    }

    /// Waits for a screen whose title matches the expression, and checks the names of its controls.
    #[track_caller]
    fn shows(&mut self, title: &str) {
        self.until(&format!("/^{title} · rswarm$/.test(document.title)"));
        let controls = self.browser.controls().expect("the page is presented to screen readers");
        assert!(controls.len() > 4, "{title}: {controls:?}");
        let nameless: Vec<_> = controls.iter().filter(|control| control.name.trim().is_empty()).collect();
        assert!(nameless.is_empty(), "{title}: {nameless:?}");
    }

    /// Waits until the screen with output counts its lines with these words.
    #[track_caller]
    fn says(&mut self, message: &str) {
        self.until(&format!(
            "document.querySelector('form .soft')?.innerText.startsWith({})",
            json!(message)
        ));
    }

    /// Saves a picture, if pictures are wanted, once the page shows what is worth one.
    #[track_caller]
    fn save(&mut self, name: &str, worth: &str) {
        let Some(directory) = std::env::var_os("RSWARM_PICTURES").map(PathBuf::from) else { return };
        self.until(worth);
        let picture =
            self.browser.call("Page.captureScreenshot", json!({ "format": "png" })).expect("a picture");
        let picture = BASE64.decode(picture["data"].as_str().expect("text")).expect("base64");
        std::fs::create_dir_all(&directory).expect("a directory");
        std::fs::write(directory.join(format!("{name}.png")), pictures::with_palette(&picture))
            .expect("a file");
    }
}

/// A network for a cluster; `None` without root or Chromium, with the reason.
fn open_room() -> Option<Sandbox> {
    if let Some(why) = missing() {
        rswarm_testing::skip_optional!("{why}");
        return None;
    }
    Sandbox::open()
}

#[test]
fn all_screens_are_used_by_tab_and_enter_alone_and_name_their_controls() {
    let Some(sandbox) = open_room() else { return };
    let nodes = cluster(&sandbox, 1, 1);
    let node = &nodes[0];
    let create = |words: &[&str]| {
        let command = ["service", "create", "-d", "--name"];
        node.rswarm(&[&command[..], words].concat()).done();
    };
    create(&["web", "--replicas", "4", "-p", "8080:80", "rswarm/demo"]);
    create(&["api", "--replicas", "2", "rswarm/demo", "--print-every", "500ms"]);
    create(&["reports", "--reserve-memory", "1000g", "rswarm/demo"]);
    node.until("all others run", |node| {
        let listed = node.rswarm(&["service", "ls", "--format", "{{.Replicas}}"]).out;
        listed.lines().filter(|line| ["4/4", "2/2"].contains(line)).count() == 2
    });
    let mut page = Visitor::open(node);

    // The first screen names the service of which a task waits, and the reason.
    page.shows(NOW);
    let problem = "document.querySelector('.problems li').innerText";
    page.until(&format!("/reports.*insufficient memory/s.test({problem})"));
    page.save("now", "document.querySelectorAll('.cells .good').length === 6");
    page.until(KEEPS_FOCUS);
    page.until(SORTS);

    page.enter("Logs", "Logs");
    page.enter("api", "Logs of api");
    page.press("Skip to content");
    page.until("document.activeElement.id === 'main' && location.hash.startsWith('#/logs/')");
    page.save("logs", "document.querySelectorAll('.lines li').length > 25");
    page.enter("Events", "Events");
    page.save("events", "true");
    page.enter("Deploy", "Deploy");
    page.write("name", "shop");
    page.write("text", "services:\n  web:\n    image: rswarm/demo\n    deploy:\n      replicas: 3\n");
    page.press("Show plan");
    page.until("document.querySelector('main').innerText.includes('Apply plan')");
    page.save("deploy", "true");
    page.enter("Overview", NOW);
    page.browser.evaluate("scrollTo(0, 9999)").expect("it scrolls");
    page.enter("web", "web");
    page.until("scrollY === 0");
    // A use is measured every ten seconds.
    let used = "document.querySelector('path')?.getAttribute('d').split('L').length > 4";
    page.save("service", used);
    let hostname = node.rswarm(&["status", "--format", "{{.Hostname}}"]).done();
    page.enter(hostname.trim(), hostname.trim());
    page.save("node", used);
}

#[test]
fn output_of_a_task_is_shown_as_text() {
    let Some(sandbox) = open_room() else { return };
    let nodes = cluster(&sandbox, 1, 0);
    let node = &nodes[0];
    // The program repeats the wrong value when it refuses it.
    let create = ["service", "create", "-d", "--name", "odd", "--restart-condition", "none"];
    node.rswarm(&[&create[..], &["rswarm/demo", "--port", MARKUP]].concat()).done();
    let mut page = Visitor::open(node);
    page.until("document.querySelector('main a')?.innerText.length > 0");
    page.enter("Logs", "Logs");
    page.enter("odd", "Logs of odd");
    page.until(&format!("document.querySelector('.lines').innerText.includes({})", json!(MARKUP)));
    page.until("document.querySelector('main script, main img') === null");
    page.shows("Logs of odd");
}

#[test]
fn a_search_finds_lines_that_the_page_does_not_keep() {
    let Some(sandbox) = open_room() else { return };
    let nodes = cluster(&sandbox, 1, 0);
    let mut page = Visitor::open(&nodes[0]);
    page.until("document.querySelector('main h1') !== null");
    page.browser.prepare(MANY_LINES).expect("it takes a script");
    let (server, _) = page.ui.address.split_once("/#").expect("an address with a word");
    // The browser has a cookie by now.
    page.browser.open(&format!("{server}/?again#/logs/web")).expect("the page answers");
    page.shows("Logs of web");
    page.says("50,000 lines; 150,000 earlier lines are not shown");
    page.write("search", "/line 7$/");
    page.says("0 of 50,000 lines");
    page.browser.press(Key::Enter).expect("a key");
    page.says("1 of 200,000 lines");
    page.until("document.querySelector('.lines li').innerText.endsWith('line 7')");
}

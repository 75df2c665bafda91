//! The web UI's static files. They are embedded in the binary and served as written, with no build step and no
//! external resources.

use axum::Router;
use axum::routing::get;
use http::header::CONTENT_TYPE;

const HTML: &str = "text/html; charset=utf-8";
const CSS: &str = "text/css; charset=utf-8";
const SCRIPT: &str = "text/javascript; charset=utf-8";

/// The path of each file, with its type and its content.
const FILES: &[(&str, &str, &str)] = &[
    ("/", HTML, include_str!("page/index.html")),
    ("/components.css", CSS, include_str!("page/components.css")),
    ("/layout.css", CSS, include_str!("page/layout.css")),
    ("/style.css", CSS, include_str!("page/style.css")),
    ("/action.js", SCRIPT, include_str!("page/action.js")),
    ("/api.js", SCRIPT, include_str!("page/api.js")),
    ("/app.js", SCRIPT, include_str!("page/app.js")),
    ("/audit.js", SCRIPT, include_str!("page/audit.js")),
    ("/chart.js", SCRIPT, include_str!("page/chart.js")),
    ("/cluster.js", SCRIPT, include_str!("page/cluster.js")),
    ("/components.js", SCRIPT, include_str!("page/components.js")),
    ("/detail.js", SCRIPT, include_str!("page/detail.js")),
    ("/dialog.js", SCRIPT, include_str!("page/dialog.js")),
    ("/dom.js", SCRIPT, include_str!("page/dom.js")),
    ("/drafts.js", SCRIPT, include_str!("page/drafts.js")),
    ("/editor.js", SCRIPT, include_str!("page/editor.js")),
    ("/events.js", SCRIPT, include_str!("page/events.js")),
    ("/format.js", SCRIPT, include_str!("page/format.js")),
    ("/icons.js", SCRIPT, include_str!("page/icons.js")),
    ("/layout.js", SCRIPT, include_str!("page/layout.js")),
    ("/list.js", SCRIPT, include_str!("page/list.js")),
    ("/log-search.js", SCRIPT, include_str!("page/log-search.js")),
    ("/log-stream.js", SCRIPT, include_str!("page/log-stream.js")),
    ("/log-view.js", SCRIPT, include_str!("page/log-view.js")),
    ("/logs.js", SCRIPT, include_str!("page/logs.js")),
    ("/overview.js", SCRIPT, include_str!("page/overview.js")),
    ("/query.js", SCRIPT, include_str!("page/query.js")),
    ("/routes.js", SCRIPT, include_str!("page/routes.js")),
    ("/search.js", SCRIPT, include_str!("page/search.js")),
    ("/terminal.js", SCRIPT, include_str!("page/terminal.js")),
    ("/theme.js", SCRIPT, include_str!("page/theme.js")),
];

/// Builds a router that serves each embedded static file.
pub(super) fn router() -> Router {
    FILES.iter().fold(Router::new(), |router, &(path, kind, content)| {
        router.route(path, get(async move || ([(CONTENT_TYPE, kind)], content)))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The maximum number of bytes that a browser loads before it shows the first screen.
    const FIRST_SCREEN_BYTES_MAX: usize = 160 << 10;

    #[test]
    fn the_page_is_small() {
        let bytes: usize = FILES.iter().map(|(.., content)| content.len()).sum();
        assert!(bytes <= FIRST_SCREEN_BYTES_MAX, "the page has {bytes} bytes");
    }

    #[test]
    fn every_imported_file_is_served() {
        for (path, _, content) in FILES {
            let named = content.split(['"', '\'']).filter(|text| {
                let name = text.strip_prefix("./").or_else(|| text.strip_prefix('/'));
                name.is_some_and(|name| name.ends_with(".js") || name.ends_with(".css"))
            });
            for name in named {
                let name = name.trim_start_matches('.');
                assert!(FILES.iter().any(|(file_path, ..)| *file_path == name), "{path} needs {name}");
            }
        }
    }

    #[test]
    fn scripts_write_text_and_never_markup() {
        for (path, _, content) in FILES {
            for sink in
                ["innerHTML", "outerHTML", "insertAdjacentHTML", "document.write", "eval(", " style=\""]
            {
                assert!(
                    !content.contains(sink),
                    "{path} has {sink}, which output of containers could misuse"
                );
            }
        }
    }
}

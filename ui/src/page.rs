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
    ("/style.css", CSS, include_str!("page/style.css")),
    ("/app.js", SCRIPT, include_str!("page/app.js")),
    ("/board.js", SCRIPT, include_str!("page/board.js")),
    ("/chart.js", SCRIPT, include_str!("page/chart.js")),
    ("/deploy.js", SCRIPT, include_str!("page/deploy.js")),
    ("/draw.js", SCRIPT, include_str!("page/draw.js")),
    ("/events.js", SCRIPT, include_str!("page/events.js")),
    ("/logs.js", SCRIPT, include_str!("page/logs.js")),
    ("/now.js", SCRIPT, include_str!("page/now.js")),
    ("/object.js", SCRIPT, include_str!("page/object.js")),
    ("/part.js", SCRIPT, include_str!("page/part.js")),
    ("/schedules.js", SCRIPT, include_str!("page/schedules.js")),
    ("/words.js", SCRIPT, include_str!("page/words.js")),
];

/// A route for each file.
pub(super) fn router() -> Router {
    FILES.iter().fold(Router::new(), |router, &(path, kind, content)| {
        router.route(path, get(async move || ([(CONTENT_TYPE, kind)], content)))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The maximum number of bytes that a browser loads before it shows the first screen.
    const FIRST_SCREEN_BYTES_MAX: usize = 60 << 10;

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
            for way in
                ["innerHTML", "outerHTML", "insertAdjacentHTML", "document.write", "eval(", " style=\""]
            {
                assert!(!content.contains(way), "{path} has {way}, which output of containers could misuse");
            }
        }
    }
}

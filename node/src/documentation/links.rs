//! Checks the links between documentation pages, and that the table of contents lists every page.

use super::code;
use std::fs;

#[test]
fn links_lead_to_existing_pages_and_headings() {
    let mut broken = Vec::new();
    for (page, text) in code::pages() {
        let path = code::root().join(&page);
        for link in links(&text) {
            let (file, anchor) = link.split_once('#').unwrap_or((link, ""));
            let target = if file.is_empty() { path.clone() } else { path.with_file_name(file) };
            let has_anchor = || anchors(&fs::read_to_string(&target).expect("a page")).any(|it| it == anchor);
            // Links from `docs/` must stay within `docs/`, because only that directory is published on the site.
            let is_in_site = target.canonicalize().is_ok_and(|target| {
                page == "README.md"
                    || code::root().join("docs").canonicalize().is_ok_and(|docs| target.starts_with(docs))
            });
            if !is_in_site || !(anchor.is_empty() || has_anchor()) {
                broken.push(format!("{page}: {link}"));
            }
        }
    }
    assert!(broken.is_empty(), "\n{}", broken.join("\n"));
}

#[test]
fn the_table_of_contents_lists_every_page() {
    let summary = fs::read_to_string(code::root().join("docs/SUMMARY.md")).expect("the table of contents");
    // Exempt `scorecard.md`, which `rswarm drill` generates and which is not part of the repository.
    let listed: Vec<&str> = links(&summary).chain(["SUMMARY.md", "scorecard.md"]).collect();
    for (page, _) in code::pages() {
        let is_listed = page.strip_prefix("docs/").is_none_or(|page| listed.contains(&page));
        assert!(is_listed, "add {page} to docs/SUMMARY.md");
    }
}

/// The targets of a page's relative links.
fn links(page: &str) -> impl Iterator<Item = &str> {
    let targets = page.split("](").skip(1).filter_map(|rest| Some(rest.split_once(')')?.0));
    targets.filter(|target| !target.contains("://"))
}

/// The anchors that GitHub and mdBook give to a page's headings.
fn anchors(page: &str) -> impl Iterator<Item = String> {
    let prose = page.split("```").step_by(2).flat_map(str::lines);
    prose.filter(|line| line.starts_with('#')).map(|heading| {
        let slug = heading.trim_start_matches(['#', ' ']).to_lowercase().replace(' ', "-");
        slug.chars().filter(|c| c.is_alphanumeric() || "-_".contains(*c)).collect()
    })
}

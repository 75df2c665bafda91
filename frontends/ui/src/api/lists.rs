//! The handlers for paginated object lists, and for searching across all lists.

use super::document::{Listing, Row};
use super::kinds::Kind;
use super::listings::{TASK_COLUMNS, task_row};
use super::{Api, Result};
use crate::{reply, to_json};
use axum::extract::{Query, State};
use axum::response::Response;
use futures_util::future::join_all;
use rswarm_cli::output::natural_cmp;
use rswarm_cli::view_model::{Snapshot, Task};
use rswarm_control::model::namespace_of;
use serde::Deserialize;
use serde_json::{Value, json};
use std::sync::Arc;

const ROWS_DEFAULT: usize = 100;
const ROWS_MAX: usize = 500;
const RESULTS_MAX: usize = 30;

#[derive(Debug, Deserialize)]
pub(super) struct List {
    kind: Kind,
}

/// The rows of a list that a page shows.
#[derive(Debug, Deserialize)]
pub(super) struct Page {
    #[serde(default)]
    pub(super) namespace: String,
    #[serde(default)]
    q: String,
    #[serde(default)]
    offset: usize,
    limit: Option<usize>,
}

#[derive(Debug, Deserialize)]
pub(super) struct Search {
    q: String,
}

pub(super) async fn list(
    State(api): State<Arc<Api>>,
    Query(List { kind }): Query<List>,
    Query(page): Query<Page>,
) -> Result<Response> {
    api.caller().await?.require_in_scope(kind.permission())?;
    if kind == Kind::Task {
        let (_, snapshot) = api.live.snapshot().await?;
        return Ok(reply::json(to_json(&page.render_tasks(&snapshot))));
    }
    let listing = api.listing(kind).await?;
    let mut body = page.render(&listing);
    if kind == Kind::Build {
        let (_, snapshot) = api.live.snapshot().await?;
        body["note"] =
            format!("The cached build steps on {}. Each node has its own cache.", snapshot.cluster.node)
                .into();
    }
    if kind == Kind::Alert {
        let (firing, silences) = tokio::try_join!(api.firing_alerts(), api.silences())?;
        // The search filter and the pagination apply only to the list of receivers, not to these two tables.
        let unfiltered = Page { q: String::new(), offset: 0, limit: Some(ROWS_MAX), ..page };
        body["sections"] = json!([
            { "title": "Firing alerts", "table": unfiltered.render(&firing) },
            { "title": "Silences", "table": unfiltered.render(&silences) },
        ]);
    }
    Ok(reply::json(to_json(&body)))
}

impl Page {
    fn terms(&self) -> impl Iterator<Item = &str> {
        self.q.split_whitespace().take(8)
    }

    fn size(&self) -> usize {
        self.limit.unwrap_or(ROWS_DEFAULT).min(ROWS_MAX)
    }

    /// Builds only this page's rows, because tasks are numerous and change too often for a cached listing to last.
    fn render_tasks(&self, snapshot: &Snapshot) -> Value {
        let matches = |id: &str, task: &Task, term: &str| {
            [id, task.service.as_str(), task.node.as_str()].contains(&term)
                || [&task.name, &task.state, &task.message]
                    .iter()
                    .any(|text| contains_ignore_case(text, term))
                || snapshot.nodes.get(&task.node).is_some_and(|node| contains_ignore_case(&node.name, term))
        };
        let mut tasks = Vec::from_iter(snapshot.tasks.iter().filter(|(id, task)| {
            (self.namespace.is_empty() || namespace_of(&task.name) == self.namespace)
                && self.terms().all(|term| matches(id, task, term))
        }));
        let order = |(a_id, a): &(&String, &Task), (b_id, b): &(&String, &Task)| {
            let by_status = a.display_status.cmp(&b.display_status);
            by_status
                .then_with(|| natural_cmp(&a.name, &b.name))
                .then_with(|| a_id.as_str().cmp(b_id.as_str()))
        };
        let total = tasks.len();
        let end = self.offset.saturating_add(self.size());
        if end < total {
            tasks.select_nth_unstable_by(end, order);
            tasks.truncate(end);
        }
        tasks.sort_unstable_by(order);
        let rows = Vec::from_iter(tasks.iter().skip(self.offset).map(|(id, it)| task_row(snapshot, id, it)));
        json!({ "columns": TASK_COLUMNS, "rows": rows, "total": total, "actions": [] })
    }

    pub(super) fn render(&self, listing: &Listing) -> Value {
        let matches = |row: &&Row| {
            (self.namespace.is_empty() || row.namespace.is_empty() || row.namespace == self.namespace)
                && self.terms().all(|it| {
                    row.id == it || row.cells.iter().any(|cell| contains_ignore_case(&cell.text, it))
                })
        };
        let matching = Vec::from_iter(listing.rows.iter().filter(matches));
        let rows = Vec::from_iter(matching.iter().skip(self.offset).take(self.size()));
        json!({ "columns": listing.columns, "rows": rows, "total": matching.len(), "actions": [] })
    }
}

pub(super) async fn search(State(api): State<Arc<Api>>, Query(search): Query<Search>) -> Result<Response> {
    let kinds = Kind::visible_to(&api.caller().await?);
    let listings = join_all(kinds.clone().into_iter().map(|kind| api.listing(kind))).await;
    let query = search.q.trim();
    let mut results = Vec::new();
    for (kind, listing) in kinds.iter().zip(&listings) {
        let rows = listing.iter().flat_map(|it| &it.rows);
        results.extend(
            rows.filter(|row| row.id == query || contains_ignore_case(row.name(), query))
                .map(|row| (kind, row)),
        );
    }
    results.sort_by_key(|(_, row)| row.name() != query);
    results.dedup_by(|a, b| a.0 == b.0 && a.1.id == b.1.id);
    let results = results.iter().take(RESULTS_MAX);
    let results = results
        .map(|(kind, row)| json!({ "kind": kind, "id": row.id, "name": row.name(), "status": row.status }));
    Ok(reply::json(to_json(&Vec::from_iter(results))))
}

fn contains_ignore_case(text: &str, part: &str) -> bool {
    part.is_empty() || text.as_bytes().windows(part.len()).any(|it| it.eq_ignore_ascii_case(part.as_bytes()))
}

#[cfg(test)]
mod tests {
    use super::super::document::state;
    use super::*;

    #[test]
    fn a_page_of_tasks_equals_that_of_the_whole_listing() {
        use rswarm_cli::view_model::DisplayStatus::{Bad, Good};
        let task = |at: usize| {
            let name = format!("{}.{}", ["web", "shop/web"][at % 2], at % 11);
            (at.to_string(), Task { name, display_status: [Good, Good, Bad][at % 3], ..Task::default() })
        };
        let snapshot = Snapshot { tasks: (0..60).map(task).collect(), ..Snapshot::default() };
        let listing =
            Listing::new(&TASK_COLUMNS, snapshot.tasks.iter().map(|(id, it)| task_row(&snapshot, id, it)));
        for (namespace, offset) in
            [("", 0), ("", 25), ("shop", 5), ("shop", 20), ("default", 25), ("", usize::MAX)]
        {
            let page = Page { namespace: namespace.into(), q: String::new(), offset, limit: Some(10) };
            assert_eq!(page.render_tasks(&snapshot), page.render(&listing));
            let filtered = Page { q: "WEB .1".into(), ..page };
            assert_eq!(filtered.render_tasks(&snapshot), filtered.render(&listing));
        }
    }

    #[test]
    fn a_page_has_the_matching_objects_of_its_namespace_with_the_worst_first() {
        let rows = [
            ("shop/web10", "ok"),
            ("shop/web9", "ok"),
            ("shop/web11", "failed"),
            ("shop/db", "ok"),
            ("web", "ok"),
        ];
        let listing =
            Listing::new(&[], rows.map(|(name, it)| Row::object(Kind::Service, name, name, [state(it)])));
        let page = Page { namespace: "shop".into(), q: "WEB".into(), offset: 0, limit: Some(2) };
        let page = page.render(&listing);
        assert_eq!(
            [0, 1, 2].map(|it| page["rows"][it]["cells"][0]["text"].as_str()),
            [Some("shop/web11"), Some("shop/web9"), None]
        );
        assert_eq!(page["total"], 3);
    }
}

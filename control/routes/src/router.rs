//! Finds the route for a request.
//!
//! Among native routes, the most specific host wins, and then the longest path. Among routes from Traefik labels, the
//! highest priority wins, as in Traefik. If both kinds match, the more specific of the two winners applies. Ties go to
//! the route that restricts access, and then to the first in the list.
//!
//! rswarm 0.1.0 ranked label routes like native routes. That ranking applies until labels are re-enabled, except where
//! Traefik's ranking protects a request that would otherwise be served unprotected.

use crate::{EntryPoints, HostRule, Matcher, PathMatch, PathRule, Pattern, Request, Route, address};
use std::cmp::Reverse;
use std::collections::BTreeMap;

/// A routing table. Each route has an associated value, such as its service.
#[derive(Clone, Debug)]
pub struct Router<T> {
    native: HostIndex,
    labeled: HostIndex,
    values: Vec<T>,
}

/// Routes indexed by host. Each list is sorted by precedence.
#[derive(Clone, Debug, Default)]
struct HostIndex {
    names: BTreeMap<String, Vec<Entry>>,
    wildcards: BTreeMap<String, Vec<Entry>>,
    patterns: BTreeMap<String, (Pattern, Vec<Entry>)>,
    any_host: Vec<Entry>,
}

#[derive(Clone, Debug)]
struct Entry {
    /// The entry's precedence within the index; the lowest wins.
    rank: usize,
    specificity: Specificity,
    path: PathRule,
    condition: Option<Matcher>,
    entry_points: EntryPoints,
    restricts_access: bool,
    /// Whether the path is matched case-insensitively. Set for protected native routes, because some servers ignore the
    /// case of paths.
    ignores_case: bool,
    is_legacy: bool,
    route_index: usize,
}

/// The sort key of a route: its host kind, whether its path is a prefix, and the path length. Lower is more specific.
type Specificity = (u8, bool, Reverse<usize>);

impl<T> Default for Router<T> {
    fn default() -> Self {
        Self { native: HostIndex::default(), labeled: HostIndex::default(), values: Vec::new() }
    }
}

impl<T> Router<T> {
    /// Builds a router from these routes.
    pub fn new<'a>(routes: impl IntoIterator<Item = (&'a Route, T)>) -> Self {
        let (routes, values): (Vec<&Route>, Vec<T>) = routes.into_iter().unzip();
        let mut router = Self { values, ..Self::default() };
        let mut native = Vec::new();
        let mut labeled = Vec::new();
        for (route_index, route) in routes.iter().enumerate() {
            let entry = Entry::new(route, route_index);
            let specificity = specificity(route);
            let Some(label_router) = &route.router else {
                native.push(((specificity, Reverse(0)), entry));
                continue;
            };
            if label_router.is_legacy && label_router.condition.is_none() {
                let mut entry = entry.clone();
                if entry.path.kind == PathMatch::Prefix {
                    entry.path.kind = PathMatch::Segments;
                }
                native.push(((specificity, Reverse(label_router.priority)), entry));
            }
            labeled.push((
                (Reverse(label_router.effective_priority()), !entry.restricts_access, specificity),
                entry,
            ));
        }
        router.native.add_sorted(native, &routes);
        router.labeled.add_sorted(labeled, &routes);
        router
    }

    /// The value associated with the route that matches a request.
    pub fn find(&self, request: &Request<'_>) -> Option<&T> {
        Some(&self.values[self.find_entry(request)?.route_index])
    }

    /// Whether a task could interpret the request's path as a path that another route protects, as with
    /// `/admin%2Fusers` or `/x/..;/admin`. Such a request must be rejected.
    pub fn is_ambiguous(&self, request: &Request<'_>) -> bool {
        let Some(path) = address::lenient_path(request.path) else { return false };
        let (Some(strict), Some(lenient)) =
            (self.find_entry(request), self.find_entry(&Request { path: &path, ..*request }))
        else {
            return false;
        };
        lenient.restricts_access && lenient.route_index != strict.route_index
    }

    fn find_entry(&self, request: &Request<'_>) -> Option<&Entry> {
        let path = address::decode_for_matching(request.path);
        let request = Request { path: &path, ..*request };
        match (self.native.find(&request), self.labeled.find(&request)) {
            (former, Some(labeled)) if labeled.is_legacy && former.is_none_or(|it| it.is_legacy) => {
                former.map(|it| if labeled.restricts_access && !it.restricts_access { labeled } else { it })
            }
            (Some(native), Some(labeled)) if labeled.is_legacy && !labeled.restricts_access => Some(native),
            (Some(native), Some(labeled)) => Some(more_specific(native, labeled)),
            (native, labeled) => native.or(labeled),
        }
    }
}

fn specificity(route: &Route) -> Specificity {
    let host = match route.rule.host {
        HostRule::Name(_) => 0,
        HostRule::Wildcard(_) => 1,
        HostRule::Pattern(_) => 2,
        HostRule::Any => 3,
    };
    (host, route.rule.path.kind != PathMatch::Exact, Reverse(route.rule.path.path.len()))
}

fn more_specific<'a>(native: &'a Entry, labeled: &'a Entry) -> &'a Entry {
    // Let a protected label route with a condition win over an unprotected native route: a condition such as
    // `PathRegexp` may be narrower than any path.
    let protects_part = labeled.condition.is_some() && labeled.restricts_access && !native.restricts_access;
    if protects_part && labeled.specificity.0 == native.specificity.0 {
        return labeled;
    }
    std::cmp::min_by_key(native, labeled, |it| {
        (it.specificity, !it.restricts_access, it.condition.is_none(), it.route_index)
    })
}

impl Entry {
    fn new(route: &Route, route_index: usize) -> Self {
        let mut path = route.rule.path.decode_for_matching();
        let restricts_access = route.restricts_access();
        let ignores_case = restricts_access && route.router.is_none();
        if ignores_case {
            path.path = path.path.to_lowercase();
        }
        Self {
            rank: 0,
            specificity: specificity(route),
            path,
            condition: route.condition().cloned(),
            entry_points: route.entry_points,
            restricts_access,
            ignores_case,
            is_legacy: route.router.as_ref().is_some_and(|router| router.is_legacy),
            route_index,
        }
    }

    fn matches(&self, request: &Request<'_>) -> bool {
        let matches_path = if self.ignores_case {
            self.path.matches(&request.path.to_lowercase())
        } else {
            self.path.matches(request.path)
        };
        matches_path
            && self.entry_points.accept(request.is_tls)
            && self.condition.as_ref().is_none_or(|condition| condition.matches(request))
    }
}

impl HostIndex {
    /// Adds entries in the order of their keys.
    fn add_sorted<K: Ord + Copy>(&mut self, mut entries: Vec<(K, Entry)>, routes: &[&Route]) {
        entries.sort_by_key(|(key, _)| *key);
        for (rank, (_, entry)) in entries.into_iter().enumerate() {
            self.entries(&routes[entry.route_index].rule.host).push(Entry { rank, ..entry });
        }
    }

    fn entries(&mut self, host: &HostRule) -> &mut Vec<Entry> {
        match host {
            HostRule::Name(name) => self.names.entry(name.clone()).or_default(),
            HostRule::Wildcard(domain) => self.wildcards.entry(domain.clone()).or_default(),
            HostRule::Pattern(text) => {
                &mut self.patterns.entry(text.clone()).or_insert_with(|| (text.as_str().into(), Vec::new())).1
            }
            HostRule::Any => &mut self.any_host,
        }
    }

    fn find(&self, request: &Request<'_>) -> Option<&Entry> {
        let host = request.host;
        let wildcard = host.split_once('.').and_then(|(_, domain)| self.wildcards.get(domain));
        let patterns = self.patterns.values().filter(|(pattern, _)| pattern.is_match(host));
        let lists = self.names.get(host).into_iter().chain(wildcard).chain(patterns.map(|(_, list)| list));
        let matches = |entry: &&Entry| entry.matches(request);
        lists
            .chain([&self.any_host])
            .filter_map(|list| list.iter().find(matches))
            .min_by_key(|entry| entry.rank)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Rule;
    use proptest::prelude::*;
    use proptest::sample::select;

    fn route(text: &str) -> Route {
        Route::new(text.parse().expect(text), 80)
    }

    fn found<'a>(routes: &'a [Route], host: &str, path: &str) -> Option<&'a Route> {
        let router = Router::new(routes.iter().map(|route| (route, route)));
        router.find(&Request::get(false, host, path)).copied()
    }

    #[test]
    fn the_most_specific_route_wins() {
        let mut routes: Vec<Route> =
            ["*", "*.a.test", "b.a.test", "b.a.test/api", "*.a.test/only"].map(route).into();
        let host = HostRule::Pattern("^.+\\.a\\.test$".into());
        routes.push(Route::new(Rule { host, path: PathRule::default() }, 80));
        for (host, path, expected) in [
            ("b.a.test", "/api/x", Some("b.a.test/api")),
            ("b.a.test", "/apix", Some("b.a.test")),
            ("c.a.test", "/", Some("*.a.test")),
            ("c.a.test", "/only", Some("*.a.test/only")),
            ("d.c.a.test", "/", Some("(^.+\\.a\\.test$)")),
            ("a.test", "/", Some("*")),
        ] {
            let found = found(&routes, host, path).map(|route| route.rule.to_string());
            assert_eq!(found.as_deref(), expected, "{host}{path}");
        }
        assert_eq!(found(&routes[2..4], "c.a.test", "/"), None);
    }

    #[test]
    fn a_host_without_a_fitting_path_leaves_the_request_to_wider_rules() {
        let routes = ["b.a.test/api", "*.a.test"].map(route);
        assert_eq!(found(&routes, "b.a.test", "/x"), Some(&routes[1]));
    }

    #[test]
    fn a_route_applies_on_its_ports_only() {
        let only_tls = Route { entry_points: EntryPoints::Https, ..route("a.test") };
        let router = Router::new([(&only_tls, ())]);
        assert_eq!(
            [true, false].map(|tls| router.find(&Request::get(tls, "a.test", "/")).is_some()),
            [true, false]
        );
        let plain = Route { entry_points: EntryPoints::Http, ..only_tls.clone() };
        assert!(!plain.conflicts_with(&only_tls) && plain.conflicts_with(&route("a.test")));
    }

    #[test]
    fn no_spelling_of_a_protected_path_takes_the_open_route() {
        let protected = |text| Route { middlewares: vec![crate::Middleware::Respond(403)], ..route(text) };
        let routes = [route("a.test"), protected("a.test/admin"), protected("a.test/ü")];
        let router = Router::new(routes.iter().zip(0..));
        for (path, is_open) in [
            ("/admin%2Fusers", false),
            ("/x%2F..%2Fadmin", false),
            ("/x%5C..%5Cadmin", false),
            ("/admin;x=1/users", false),
            ("/x/..;/admin", false),
            ("/%C3%BC", false),
            ("/Admin/x", false),
            ("/group%2Fproject;v=1", true),
        ] {
            let request = Request::get(false, "a.test", path);
            assert_eq!(
                router.find(&request) == Some(&0) && !router.is_ambiguous(&request),
                is_open,
                "{path}"
            );
        }
    }

    /// A reference implementation without an index: it ranks all matching routes in the documented order.
    fn slowly<'a>(routes: &'a [Route], host: &str, path: &str) -> Option<&'a Route> {
        let fits = |route: &&Route| {
            let fits_host = match &route.rule.host {
                HostRule::Name(name) => name == host,
                HostRule::Wildcard(domain) => host
                    .strip_suffix(domain.as_str())
                    .and_then(|rest| rest.strip_suffix('.'))
                    .is_some_and(|label| !label.contains('.')),
                HostRule::Pattern(_) => false,
                HostRule::Any => true,
            };
            fits_host && route.rule.path.matches(path)
        };
        let kind = |route: &Route| match route.rule.host {
            HostRule::Name(_) => 0,
            HostRule::Wildcard(_) => 1,
            HostRule::Pattern(_) => 2,
            HostRule::Any => 3,
        };
        // On a tie, the first element wins.
        routes.iter().filter(fits).min_by_key(|route| (kind(route), Reverse(route.rule.path.path.len())))
    }

    proptest! {
        #[test]
        fn the_index_finds_the_same_route_as_a_linear_scan(
            routes in proptest::collection::vec(
                (select(vec!["*", "a.test", "b.a.test", "*.a.test", "*.test"]),
                 select(vec!["", "/x", "/x/y", "/xy"])),
                0..12,
            ),
            host in select(vec!["a.test", "b.a.test", "c.b.a.test", "test", "other"]),
            path in select(vec!["/", "/x", "/x/y/z", "/xy", "/xyz"]),
        ) {
            let routes: Vec<Route> = (1..)
                .zip(routes)
                .map(|(port, (host, path))| Route::new(format!("{host}{path}").parse().expect("a rule"), port))
                .collect();
            prop_assert_eq!(found(&routes, host, path), slowly(&routes, host, path));
        }
    }
}

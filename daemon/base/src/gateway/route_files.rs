//! Adds basic auth passwords and maintenance pages to the gateway's routing table. They arrive with the node's
//! assignment rather than with the overlay's endpoint table, because that table is cached on the node's disk.

use rswarm_control::dispatch::assignment::RouteFiles;
use rswarm_control::ids::PayloadId;
use rswarm_gateway::table::Service;
use rswarm_routes::{Middleware, htpasswd};
use std::collections::BTreeMap;

/// Caches password files and maintenance pages, because a file can disappear from the node's assignment before its
/// route disappears from the routing table.
#[derive(Default)]
pub(super) struct FileCache {
    passwords: BTreeMap<String, String>,
    pages: BTreeMap<String, String>,
}

impl FileCache {
    /// Fills in the middlewares of these services. A route whose passwords have not arrived is blocked.
    pub(super) fn fill_middlewares(
        &mut self,
        services: &mut [Service],
        files: &RouteFiles,
        read: &dyn Fn(PayloadId) -> Option<String>,
    ) {
        let mut previous = std::mem::take(self);
        let load = |name: &String,
                    ids: &BTreeMap<String, PayloadId>,
                    previous: &mut BTreeMap<_, _>,
                    now: &mut BTreeMap<String, String>| {
            if !now.contains_key(name) {
                let text = ids.get(name).and_then(|id| read(*id)).or_else(|| previous.remove(name))?;
                now.insert(name.clone(), text);
            }
            now.get(name).cloned()
        };
        let routes = services.iter_mut().flat_map(|service| &mut service.routes);
        for middleware in routes.flat_map(|route| &mut route.middlewares) {
            match middleware {
                Middleware::BasicAuth(auth) => {
                    let Some(name) = &auth.secret else { continue };
                    let file =
                        load(name, &files.password_files, &mut previous.passwords, &mut self.passwords);
                    match htpasswd::parse(&file.unwrap_or_default()) {
                        Ok(users) => auth.users = users,
                        Err(reason) => *middleware = Middleware::Blocked(format!("secret {name}: {reason}")),
                    }
                }
                Middleware::Maintenance(page) => {
                    let Some(name) = &page.config else { continue };
                    page.html = load(name, &files.maintenance_pages, &mut previous.pages, &mut self.pages)
                        .unwrap_or_default();
                }
                _ => {}
            }
        }
    }
}

//! Web console: static files in `console/`, part of the binary. All that they show comes from the HTTP API.
//!
//! **Deliberately missing.** A build step, and a framework.

use axum::Router;
use axum::http::header::{CACHE_CONTROL, CONTENT_SECURITY_POLICY, CONTENT_TYPE};
use axum::routing::get;

/// Path and content.
const FILES: &[(&str, &str)] = &[
    ("/", include_str!("console/index.html")),
    ("/console/web/chart.js", include_str!("../web/chart.js")),
    ("/console/web/charts.css", include_str!("../web/charts.css")),
    ("/console/web/elements.js", include_str!("../web/elements.js")),
    ("/console/web/marks.js", include_str!("../web/marks.js")),
    ("/console/web/page.css", include_str!("../web/page.css")),
    ("/console/web/scales.js", include_str!("../web/scales.js")),
    ("/console/web/theme.js", include_str!("../web/theme.js")),
    ("/console/web/units.js", include_str!("../web/units.js")),
    ("/console/activity.js", include_str!("console/activity.js")),
    ("/console/api.js", include_str!("console/api.js")),
    ("/console/console.css", include_str!("console/console.css")),
    ("/console/console.js", include_str!("console/console.js")),
    ("/console/faults.css", include_str!("console/faults.css")),
    ("/console/faults.js", include_str!("console/faults.js")),
    ("/console/faults/drawing.js", include_str!("console/faults/drawing.js")),
    ("/console/faults/lanes.js", include_str!("console/faults/lanes.js")),
    ("/console/faults/network.js", include_str!("console/faults/network.js")),
    ("/console/faults/race.js", include_str!("console/faults/race.js")),
    ("/console/faults/seats.js", include_str!("console/faults/seats.js")),
    ("/console/faults/sentence.js", include_str!("console/faults/sentence.js")),
    ("/console/faults/workload.js", include_str!("console/faults/workload.js")),
    ("/console/http.js", include_str!("console/http.js")),
    ("/console/keys.css", include_str!("console/keys.css")),
    ("/console/keys.js", include_str!("console/keys.js")),
    ("/console/keys/bytes.js", include_str!("console/keys/bytes.js")),
    ("/console/keys/commands.js", include_str!("console/keys/commands.js")),
    ("/console/keys/contents.js", include_str!("console/keys/contents.js")),
    ("/console/keys/drafts.js", include_str!("console/keys/drafts.js")),
    ("/console/keys/entries.js", include_str!("console/keys/entries.js")),
    ("/console/keys/form.js", include_str!("console/keys/form.js")),
    ("/console/keys/list.js", include_str!("console/keys/list.js")),
    ("/console/keys/opened.js", include_str!("console/keys/opened.js")),
    ("/console/keys/pager.js", include_str!("console/keys/pager.js")),
    ("/console/keys/panel.js", include_str!("console/keys/panel.js")),
    ("/console/keys/replicas.js", include_str!("console/keys/replicas.js")),
    ("/console/keys/store.js", include_str!("console/keys/store.js")),
    ("/console/keys/text.js", include_str!("console/keys/text.js")),
    ("/console/live.js", include_str!("console/live.js")),
    ("/console/overview.js", include_str!("console/overview.js")),
    ("/console/overview/load.js", include_str!("console/overview/load.js")),
    ("/console/overview/regions.js", include_str!("console/overview/regions.js")),
    ("/console/parts.js", include_str!("console/parts.js")),
    ("/console/ring.js", include_str!("console/ring.js")),
    ("/console/ring/wheel.js", include_str!("console/ring/wheel.js")),
    ("/console/safety.js", include_str!("console/safety.js")),
    ("/console/screen.js", include_str!("console/screen.js")),
];

/// Scripts and styles come from this node only, and no other page may frame this one.
const POLICY: &str = "default-src 'self'; style-src 'self' 'unsafe-inline'; img-src 'self' data:; object-src 'none'; \
                      base-uri 'none'; frame-ancestors 'none'";

pub(crate) fn routes() -> Router {
    FILES.iter().fold(Router::new(), |routes, &(path, content)| {
        let media_type = match path.rsplit_once('.') {
            Some((_, "js")) => "text/javascript; charset=utf-8",
            Some((_, "css")) => "text/css; charset=utf-8",
            _ => "text/html; charset=utf-8",
        };
        let headers = [(CONTENT_TYPE, media_type), (CONTENT_SECURITY_POLICY, POLICY), (CACHE_CONTROL, "no-cache")];
        routes.route(path, get((headers, content)))
    })
}

//! Origin check: no web site can use a visitor's browser to reach the node.
//!
//! **Rules.**
//! - A browser says in `Sec-Fetch-Site` and `Origin` whose page asks. Only the node's own may. A link to the console's
//!   first page is followed from anywhere.
//! - To a plain HTTP address beyond loopback, a browser sends a `GET` without either. It changes nothing, and every
//!   answer is marked so that the page learns nothing of it.
//! - A site can point its own name at the node (DNS rebinding), and is then the node's own to the browser. So `Host`
//!   must be an address, `localhost`, or a name from the configuration.

use std::net::IpAddr;

use axum::http::header::{HOST, ORIGIN};
use axum::http::{HeaderMap, HeaderName, HeaderValue, Request, StatusCode};
use quorate_config::Config;

use super::problem::Problem;
use super::request::header;

pub(super) fn check<B>(request: &Request<B>, config: &Config) -> Result<(), Problem> {
    let headers = request.headers();
    let host = headers.get(HOST).map(text);
    if host.is_some_and(|host| !is_known(without_port(host), config)) {
        let detail = "this node is not known under the name in Host; use its address, or add the name to http.hosts";
        return Err(Problem::new(StatusCode::FORBIDDEN, detail));
    }
    let is_own = |origin: &str| origin.split_once("://").is_some_and(|(_, named)| Some(named) == host);
    let is_foreign = header(headers, "sec-fetch-site").is_some_and(|site| site != "same-origin" && site != "none")
        || headers.get(ORIGIN).is_some_and(|origin| !is_own(text(origin)));
    if is_foreign && request.uri().path() != "/" {
        return Err(Problem::new(StatusCode::FORBIDDEN, "requests from the pages of other sites are refused"));
    }
    Ok(())
}

/// Forbids browsers to give an answer to the page of another site.
pub(super) fn mark(headers: &mut HeaderMap) {
    let policy = const { HeaderName::from_static("cross-origin-resource-policy") };
    headers.insert(policy, HeaderValue::from_static("same-origin"));
}

fn text(value: &HeaderValue) -> &str {
    value.to_str().unwrap_or("?")
}

fn without_port(host: &str) -> &str {
    let (name, end) = host.strip_prefix('[').map_or((host, ':'), |address| (address, ']'));
    name.split_once(end).map_or(name, |(name, _)| name)
}

fn is_known(name: &str, config: &Config) -> bool {
    let own = config.cluster.node(config.node.id).map(|node| &node.address);
    let addresses = config.http.listeners.iter().map(|listener| &listener.address).chain(own);
    let mut names = addresses.map(|address| address.host()).chain(config.http.hosts.iter().map(String::as_str));
    name.parse::<IpAddr>().is_ok() || name == "localhost" || names.any(|known| known.eq_ignore_ascii_case(name))
}

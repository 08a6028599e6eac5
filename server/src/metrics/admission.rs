//! Metrics of logins, rights and quotas.

use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;
use quorate_protocol::api::failure::{Limit, Reason};
use quorate_rpc::login::LoginRefusal;
use quorate_rpc::tls::TlsTrouble;

type Counters = Family<[(&'static str, &'static str); 1], Counter>;

const REASONS: [&str; 9] = [
    "no_tls",
    "foreign_certificate",
    "expired_certificate",
    "handshake",
    "no_login",
    "wrong_secret",
    "throttled",
    "revoked",
    "no_right",
];

const LIMITS: [&str; 4] = ["operations_per_second", "bytes_per_second", "keys", "bytes"];

/// Counts refused logins, missing rights and exceeded quotas.
#[derive(Debug, Default)]
pub(crate) struct AccessMetrics {
    logins: Counters,
    denied: Counter,
    over_quota: Counters,
}

impl AccessMetrics {
    pub(super) fn register(&self, registry: &mut Registry) {
        REASONS.into_iter().for_each(|reason| drop(self.logins.get_or_create(&[("reason", reason)])));
        LIMITS.into_iter().for_each(|limit| drop(self.over_quota.get_or_create(&[("limit", limit)])));
        registry.register("logins_refused", "Callers that were not let in", self.logins.clone());
        registry.register("requests_denied", "Requests refused because their user lacks a right", self.denied.clone());
        registry.register("over_quota", "Requests refused because a quota was reached", self.over_quota.clone());
    }

    pub(crate) fn login_refused(&self, refusal: LoginRefusal) {
        let [no_tls, foreign, expired, handshake, no_login, wrong, throttled, revoked, no_right] = REASONS;
        let reason = match refusal {
            LoginRefusal::NoTls => no_tls,
            LoginRefusal::Tls(TlsTrouble::Foreign) => foreign,
            LoginRefusal::Tls(TlsTrouble::Expired) => expired,
            LoginRefusal::Tls(_) => handshake,
            LoginRefusal::NoLogin => no_login,
            LoginRefusal::Wrong => wrong,
            LoginRefusal::Throttled { .. } => throttled,
            LoginRefusal::Revoked => revoked,
            LoginRefusal::NotThatNode | LoginRefusal::NoAdmin => no_right,
        };
        self.logins.get_or_create(&[("reason", reason)]).inc();
    }

    pub(crate) fn refused(&self, reason: &Reason) {
        let Reason::OverQuota { limit, .. } = reason else {
            self.denied.inc();
            return;
        };
        let [operations, bytes_per_second, keys, bytes] = LIMITS;
        let limit = match limit {
            Limit::OperationsPerSecond(_) => operations,
            Limit::BytesPerSecond(_) => bytes_per_second,
            Limit::Keys(_) => keys,
            Limit::Bytes(_) => bytes,
        };
        self.over_quota.get_or_create(&[("limit", limit)]).inc();
    }
}

/// Adds for how long the node's certificate is still valid. Only a node with TLS has this metric.
pub(super) fn register_validity(registry: &mut Registry, seconds: i64) {
    let gauge = Gauge::<i64>::default();
    gauge.set(seconds);
    registry.register(
        "certificate_valid_seconds",
        "Time until this node's certificate or its authority expires",
        gauge,
    );
}

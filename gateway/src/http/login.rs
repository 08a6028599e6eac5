//! HTTP authentication: by `Authorization`, Basic or Bearer, or else by the connection's certificate.

use std::sync::Arc;

use axum::http::header::AUTHORIZATION;
use axum::http::{HeaderMap, HeaderValue, StatusCode};
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use parking_lot::Mutex;
use quorate_client::{Client, Level};
use quorate_protocol::admission::users::Principal;
use quorate_rpc::login::{Login, LoginRefusal};
use quorate_server::ConnectionSlot;

use super::Gateway;
use super::problem::Problem;

/// The state that a request gets from its connection and its login.
pub(super) struct Caller {
    pub(super) gateway: Arc<Gateway>,
    /// The default level of the listener.
    pub(super) level: Option<Level>,
    pub(super) visit: Arc<ConnectionSlot>,
    pub(super) principal: Principal,
    /// A client with the rights of the caller's login.
    pub(super) client: Client,
}

/// The logins of one connection.
pub(super) struct Logins {
    /// The caller before any login.
    pub(super) anonymous: Arc<Caller>,
    certified: Principal,
    /// The last login, with its header. Most connections use only one.
    last: Mutex<Option<(Option<HeaderValue>, Arc<Caller>)>>,
}

impl Logins {
    pub(super) fn new(
        gateway: &Arc<Gateway>,
        level: Option<Level>,
        visit: Arc<ConnectionSlot>,
        certified: Principal,
    ) -> Self {
        let principal = if certified == Principal::Anybody { Principal::Anybody } else { Principal::Nobody };
        let anonymous =
            Caller { gateway: Arc::clone(gateway), level, visit, client: gateway.clients.of(&principal), principal };
        Self { anonymous: Arc::new(anonymous), certified, last: Mutex::default() }
    }

    /// The caller of a request, unless a secret must be checked first. Health probes need no login.
    pub(super) fn known(&self, path: &str, headers: &HeaderMap) -> Option<Arc<Caller>> {
        if self.certified == Principal::Anybody || matches!(path, "/healthz" | "/readyz") {
            return Some(Arc::clone(&self.anonymous));
        }
        let last = self.last.lock();
        let (header, caller) = last.as_ref()?;
        (header.as_ref() == headers.get(AUTHORIZATION) && caller.is_logged_in()).then(|| Arc::clone(caller))
    }

    pub(super) async fn log_in(&self, header: Option<HeaderValue>) -> Result<Arc<Caller>, Problem> {
        let Caller { gateway, level, visit, .. } = &*self.anonymous;
        let principal = gateway.node.log_in(&self.certified, header.as_ref().map(login).as_ref(), visit).await?;
        let client = gateway.clients.of(&principal);
        let caller = Arc::new(Caller {
            gateway: Arc::clone(gateway),
            level: *level,
            visit: Arc::clone(visit),
            principal,
            client,
        });
        *self.last.lock() = Some((header, Arc::clone(&caller)));
        Ok(caller)
    }
}

impl Caller {
    pub(super) fn is_logged_in(&self) -> bool {
        self.gateway.node.knows(&self.principal)
    }
}

/// Parses `Authorization`. A malformed header gives an empty user name and secret.
pub(super) fn login(header: &HeaderValue) -> Login {
    let (scheme, rest) = header.to_str().ok().and_then(|text| text.split_once(' ')).unwrap_or_default();
    if scheme.eq_ignore_ascii_case("bearer") {
        return Login::token(rest.trim());
    }
    let pair = BASE64_STANDARD.decode(rest.trim()).ok().filter(|_| scheme.eq_ignore_ascii_case("basic"));
    let pair = pair.and_then(|pair| String::from_utf8(pair).ok()).unwrap_or_default();
    let (user, secret) = pair.split_once(':').unwrap_or_default();
    Login::Secret { user: user.to_owned(), secret: secret.to_owned() }
}

impl From<LoginRefusal> for Problem {
    fn from(refusal: LoginRefusal) -> Self {
        let LoginRefusal::Throttled { retry_after_ms } = refusal else {
            return Self::new(StatusCode::UNAUTHORIZED, refusal);
        };
        let mut problem = Self::new(StatusCode::TOO_MANY_REQUESTS, refusal);
        problem.0.retry_after_ms = Some(retry_after_ms);
        problem
    }
}

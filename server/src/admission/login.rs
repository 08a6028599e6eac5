//! Authentication: the TLS handshake and the password check of a caller. The node computes one password hash at a time.
//! [`quorate_node::admission::auth`] has the rules.

use std::fs;
use std::sync::Arc;

use argon2::{Argon2, PasswordHash, PasswordVerifier};
use quorate_config::{Config, Secret};
use quorate_node::admission::auth::{Checked, claimed};
use quorate_protocol::admission::login::Denied;
use quorate_protocol::admission::users::{Principal, UserName};
use quorate_rpc::login::{Login, LoginRefusal};
use quorate_rpc::net::{Network, Stream};
use quorate_rpc::tls::{Accepted, FileError, Files, SECRET_FILE, Tls, TlsTrouble};

use crate::admission::connections::ConnectionSlot;
use crate::node::Server;

/// Most memory that the hash of a password may ask for, in KiB, and most passes. Ours take 19 MiB and two.
const HASH_KIB_MAX: u32 = 64 << 10;
const HASH_PASSES_MAX: u32 = 8;

/// Opens the certificates that a configuration names, if any, and takes the cluster's secret from beside them.
///
/// # Errors
/// A certificate, key or secret file cannot be used.
pub fn open_tls(config: &mut Config, network: Arc<dyn Network>) -> Result<Option<Arc<Tls>>, FileError> {
    let Some(directory) = &config.tls.directory else { return Ok(None) };
    let tls = Tls::open(Files::of_node(directory, config.node.id), network)?;
    if config.cluster.secret.is_none() {
        let path = directory.join(SECRET_FILE);
        let is_long = |text: &String| text.trim().len() >= 16;
        let short = || std::io::Error::other("it has fewer than 16 characters");
        let secret = fs::read_to_string(&path).and_then(|text| Some(text).filter(is_long).ok_or_else(short));
        let secret = secret.map_err(|error| FileError { path, problem: error.into() })?;
        config.cluster.secret = Some(Secret::from_text(secret.trim()));
    }
    Ok(Some(Arc::new(tls)))
}

impl Server {
    /// The time by which certificates expire, in seconds since 1970.
    pub(crate) fn now_s(&self) -> u64 {
        self.node.env.clock.wall_ms() / 1_000
    }

    /// Encrypts a connection if this node does. None if the handshake has failed.
    pub(crate) async fn encrypt(&self, stream: Stream, slot: &ConnectionSlot) -> Option<Accepted> {
        let Some(tls) = &self.tls else { return Some(Accepted::Encrypted(stream, Principal::Anybody)) };
        let accepted = Box::pin(tls.accept(stream)).await;
        let refusal = match &accepted {
            Ok(Accepted::Encrypted(..)) => None,
            Ok(Accepted::Plain(_)) => Some(LoginRefusal::NoTls),
            Err(error) => TlsTrouble::of(error).map(LoginRefusal::Tls),
        };
        refusal.map(|refusal| self.refuse_login(refusal, slot, None));
        accepted.ok()
    }

    /// Authenticates a caller by the certificate that it has `shown` and by its login. Both are optional.
    ///
    /// # Errors
    /// The node refuses the caller, and has counted that.
    pub(crate) async fn log_in(
        &self,
        shown: &Principal,
        login: Option<&Login>,
        slot: &ConnectionSlot,
    ) -> Result<Principal, LoginRefusal> {
        self.check_login(shown, login, slot).await.map_err(|denied| {
            self.refuse_login(denied.into(), slot, claimed(&self.node.layout(), shown, login).as_ref())
        })
    }

    /// Counts a refusal, and logs it at a limited rate.
    pub(crate) fn refuse_login(
        &self,
        refusal: LoginRefusal,
        slot: &ConnectionSlot,
        user: Option<&UserName>,
    ) -> LoginRefusal {
        self.metrics.access.login_refused(refusal);
        if let Some(untold) = self.refusals.admit() {
            let user = user.map(tracing::field::display);
            tracing::warn!(caller = %slot.caller(), user, %refusal, untold, "login refused");
        }
        refusal
    }

    async fn check_login(
        &self,
        shown: &Principal,
        login: Option<&Login>,
        slot: &ConnectionSlot,
    ) -> Result<Principal, Denied> {
        let mut guard = None;
        let guess = loop {
            let (layout, now) = (self.node.layout(), self.node.moment());
            let checked = self.node.logins().check(&layout, (shown, login), slot.network(), now)?;
            match checked {
                Checked::Is(principal) => return Ok(principal),
                Checked::Unverified(guess) if guard.is_some() => break guess,
                // Other logins may fail or succeed during the wait: check again.
                Checked::Unverified(_) => guard = Some(Arc::clone(&self.hashing).lock_owned().await),
            }
        };
        let (server, Some(Login::Secret { secret, .. })) = (self.node.env.server(), login.cloned()) else {
            unreachable!("only a secret is hashed")
        };
        // This runs even if the caller leaves: the guess counts, and the lock is held until the hash is done.
        let verified = tokio::task::spawn_blocking(move || {
            let (is_right, _guard) = (matches(&guess.hash, &secret), guard);
            server.node.logins().verified(&server.node.layout(), guess, is_right, server.node.now())
        });
        verified.await.unwrap_or(Err(Denied::Wrong))
    }
}

/// Whether a password has this hash. Takes some tens of milliseconds.
fn matches(hash: &str, password: &str) -> bool {
    let Ok(hash) = PasswordHash::new(hash) else { return false };
    let is_cheap = |cost: argon2::Params| cost.m_cost() <= HASH_KIB_MAX && cost.t_cost() <= HASH_PASSES_MAX;
    argon2::Params::try_from(&hash).is_ok_and(is_cheap)
        && Argon2::default().verify_password(password.as_bytes(), &hash).is_ok()
}

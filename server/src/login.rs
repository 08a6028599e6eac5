//! Who is at the other end of a connection.
//!
//! **Promise.** With TLS nobody is served who has not shown a certificate, a password or a token that counts. Guessing
//! is slow, and costs the node one thread at most. Each refusal is counted.
//!
//! **Rules.**
//! - *Upon a wrong secret*: count it for this user and this address. After [`FREE_FAILURES`], no secret of that user is
//!   looked at from there for a time that doubles up to [`BLOCK_MAX`]. The same wrong secret again is no new guess: a
//!   program with an old password does not lock out one with the new.
//! - *When [`GUESSERS_MAX`] have failed lately*: all further addresses count as one. None is forgotten early.
//! - *Upon a token*: it is too long to be guessed, so it always counts.
//! - *Upon the right password*: remember its keyed digest in memory. Only the first login pays for Argon2.

use std::collections::BTreeMap;
use std::fs;
use std::net::{IpAddr, Ipv6Addr};
use std::sync::Arc;
use std::time::Duration;

use argon2::{Argon2, PasswordHash, PasswordVerifier};
use parking_lot::Mutex;
use quorate_config::{Config, Secret};
use quorate_node::access::{Credential, Digest, Principal, UserName, digest};
use quorate_rpc::login::{Login, LoginRefusal, SECRET_BYTES_MAX};
use quorate_rpc::net::{Network, Stream};
use quorate_rpc::tls::{Accepted, FileError, Files, SECRET_FILE, Tls, TlsTrouble};
use tokio::sync::Semaphore;
use tokio::time::Instant;

use crate::connections::Visit;
use crate::node::Node;

/// Wrong secrets that cost no time: people mistype.
const FREE_FAILURES: u32 = 2;
const BLOCK_MIN: Duration = Duration::from_millis(500);
const BLOCK_MAX: Duration = Duration::from_secs(30);
/// Failures are forgotten after so long without one.
const FORGET_AFTER: Duration = Duration::from_secs(10 * 60);
/// Pairs of user and address whose failures are remembered.
const GUESSERS_MAX: usize = 4_096;
/// Most memory that the hash of a password may ask for, in KiB, and most passes. Ours take 19 MiB and two.
const HASH_KIB_MAX: u32 = 64 << 10;
const HASH_PASSES_MAX: u32 = 8;

/// What a node remembers of logins.
#[derive(Debug)]
pub(crate) struct Logins {
    /// Drawn at the start. Digests made with it are of no use elsewhere.
    key: [u8; 32],
    state: Mutex<State>,
    /// One password is hashed at a time.
    hashing: Arc<Semaphore>,
}

#[derive(Debug, Default)]
struct State {
    /// By user: the digest of the stored hash, and the keyed digest of the password that matches it.
    right: BTreeMap<UserName, (Digest, blake3::Hash)>,
    wrong: BTreeMap<Guesser, Failures>,
}

/// All names that are no user's count as one.
type Guesser = (IpAddr, Option<UserName>);

#[derive(Debug)]
struct Failures {
    count: u32,
    last: Instant,
    /// The keyed digest of the last wrong secret.
    secret: blake3::Hash,
    /// The digest of the stored hash that Argon2 found it not to match, if it came to that.
    hash: Option<Digest>,
}

impl Default for Logins {
    fn default() -> Self {
        Self { key: rand::random(), state: Mutex::default(), hashing: Arc::new(Semaphore::new(1)) }
    }
}

impl State {
    /// Whose failures those of this one count as.
    fn counted_as(&mut self, guesser: Guesser) -> Guesser {
        if self.wrong.len() >= GUESSERS_MAX {
            self.wrong.retain(|_, failures| failures.last.elapsed() < FORGET_AFTER);
        }
        let has_place = self.wrong.len() < GUESSERS_MAX || self.wrong.contains_key(&guesser);
        if has_place { guesser } else { (Ipv6Addr::UNSPECIFIED.into(), guesser.1) }
    }

    fn check(&self, guesser: &Guesser) -> Result<(), LoginRefusal> {
        let Some(failures) = self.wrong.get(guesser) else { return Ok(()) };
        let Some(doublings) = failures.count.checked_sub(FREE_FAILURES + 1) else { return Ok(()) };
        let left = (BLOCK_MIN * (1 << doublings.min(8))).min(BLOCK_MAX).saturating_sub(failures.last.elapsed());
        let retry_after_ms = u64::try_from(left.as_millis()).unwrap_or(u64::MAX);
        if retry_after_ms == 0 { Ok(()) } else { Err(LoginRefusal::Throttled { retry_after_ms }) }
    }

    fn fail(&mut self, guesser: Guesser, secret: blake3::Hash) -> LoginRefusal {
        let before = self.wrong.get(&guesser).filter(|failures| failures.last.elapsed() < FORGET_AFTER);
        if before.is_none_or(|failures| failures.secret != secret) {
            let count = before.map_or(0, |failures| failures.count) + 1;
            self.wrong.insert(guesser, Failures { count, last: Instant::now(), secret, hash: None });
        }
        LoginRefusal::Wrong
    }
}

/// Opens the certificates that a configuration names, if any, and takes the cluster's secret from beside them.
///
/// # Errors
/// A file cannot be used.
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

impl Node {
    /// The time by which certificates expire, in seconds since 1970.
    pub(crate) fn now_s(&self) -> u64 {
        self.clock.wall_ms() / 1_000
    }

    /// Encrypts a connection if this node does. None if the handshake has failed.
    pub(crate) async fn encrypt(&self, stream: Stream, visit: &Visit) -> Option<Accepted> {
        let Some(tls) = &self.tls else { return Some(Accepted::Encrypted(stream, Principal::Anybody)) };
        let accepted = Box::pin(tls.accept(stream)).await;
        let refusal = match &accepted {
            Ok(Accepted::Encrypted(..)) => None,
            Ok(Accepted::Plain(_)) => Some(LoginRefusal::NoTls),
            Err(error) => TlsTrouble::of(error).map(LoginRefusal::Tls),
        };
        refusal.map(|refusal| self.refuse_login(refusal, visit, None));
        accepted.ok()
    }

    /// Who a caller is that has `shown` a certificate, or none, and may name a login.
    ///
    /// # Errors
    /// It is not let in. That was counted.
    pub(crate) async fn log_in(
        &self,
        shown: &Principal,
        login: Option<&Login>,
        visit: &Visit,
    ) -> Result<Principal, LoginRefusal> {
        let counts = |principal: &Principal| {
            let logged_in = principal.logged_in(&self.placement.layout(), self.now_s()).is_ok();
            logged_in.then(|| principal.clone()).ok_or(LoginRefusal::Revoked)
        };
        let (principal, user) = match (shown, login) {
            (Principal::Anybody, _) => (Ok(Principal::Anybody), None),
            (Principal::Nobody, None) => (Err(LoginRefusal::NoLogin), None),
            (_, None) => (counts(shown), shown.user_name().cloned()),
            (Principal::Node(_), Some(Login::For(other))) => (counts(shown).and_then(|_| counts(other)), None),
            (_, Some(Login::For(_))) => (Err(LoginRefusal::NotThatNode), None),
            (_, Some(Login::Secret { user, secret })) => {
                // What is no user's name is not logged: it may be a password.
                let user = user.parse().ok().filter(|name| self.placement.layout().access().users.contains_key(name));
                (self.check_secret((visit.origin(), user.clone()), secret).await, user)
            }
        };
        principal.map_err(|refusal| self.refuse_login(refusal, visit, user.as_ref()))
    }

    /// Counts a refusal, and tells the log of some.
    pub(crate) fn refuse_login(&self, refusal: LoginRefusal, visit: &Visit, user: Option<&UserName>) -> LoginRefusal {
        self.metrics.access.login_refused(refusal);
        if let Some(untold) = self.refusals.turn() {
            let user = user.map(tracing::field::display);
            tracing::warn!(caller = %visit.caller(), user, %refusal, untold, "login refused");
        }
        refusal
    }

    async fn check_secret(&self, guesser: Guesser, secret: &str) -> Result<Principal, LoginRefusal> {
        let Logins { key, state, hashing } = &self.logins;
        let (keyed, mut turn) = (blake3::keyed_hash(key, secret.as_bytes()), None);
        let guesser = state.lock().counted_as(guesser);
        let (name, hash, turn) = loop {
            let (name, hash) = {
                let (layout, mut state) = (self.placement.layout(), state.lock());
                let known = guesser.1.clone().filter(|_| secret.len() <= SECRET_BYTES_MAX);
                let known = known.and_then(|name| Some((layout.access().users.get(&name)?, name)));
                if let Some((_, name)) = known.as_ref().filter(|(user, _)| user.tokens.contains(&digest(secret))) {
                    return Ok(Principal::User(name.clone(), Credential::Token(digest(secret))));
                }
                state.check(&guesser)?;
                let Some((user, name)) = known else { return Err(state.fail(guesser, keyed)) };
                let Some(hash) = user.password.clone() else { return Err(state.fail(guesser, keyed)) };
                match state.right.get(&name).filter(|(of, _)| *of == digest(&hash)) {
                    Some((of, right)) if *right == keyed => {
                        return Ok(Principal::User(name, Credential::Password(*of)));
                    }
                    Some(_) => return Err(state.fail(guesser, keyed)),
                    None if state.wrong.get(&guesser).is_some_and(|it| it.is_of(keyed, &hash)) => {
                        return Err(LoginRefusal::Wrong);
                    }
                    None => (name, hash),
                }
            };
            match turn {
                Some(turn) => break (name, hash, turn),
                // Others may have failed or succeeded meanwhile: look again.
                None => turn = Some(Arc::clone(hashing).acquire_owned().await.expect("it is never closed")),
            }
        };
        let (node, secret) = (self.shared(), secret.to_owned());
        // All of it also if the caller leaves: a guess counts, and the turn lasts as long as the work.
        let checked = tokio::task::spawn_blocking(move || {
            let (is_right, _turn) = (matches(&hash, &secret), turn);
            let mut state = node.logins.state.lock();
            if !is_right {
                let refusal = state.fail(guesser.clone(), keyed);
                state.wrong.get_mut(&guesser).into_iter().for_each(|failures| failures.hash = Some(digest(&hash)));
                return Err(refusal);
            }
            let layout = node.placement.layout();
            state.right.retain(|name, _| layout.access().users.contains_key(name));
            state.right.insert(name.clone(), (digest(&hash), keyed));
            Ok(Principal::User(name, Credential::Password(digest(&hash))))
        });
        checked.await.unwrap_or(Err(LoginRefusal::Wrong))
    }
}

impl Failures {
    /// Whether this very secret was found not to match this very hash.
    fn is_of(&self, secret: blake3::Hash, hash: &str) -> bool {
        self.secret == secret && self.hash == Some(digest(hash))
    }
}

/// Whether a password has this hash. Takes some tens of milliseconds.
fn matches(hash: &str, password: &str) -> bool {
    let Ok(hash) = PasswordHash::new(hash) else { return false };
    let is_cheap = |cost: argon2::Params| cost.m_cost() <= HASH_KIB_MAX && cost.t_cost() <= HASH_PASSES_MAX;
    argon2::Params::try_from(&hash).is_ok_and(is_cheap)
        && Argon2::default().verify_password(password.as_bytes(), &hash).is_ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn new_guesses_are_blocked_ever_longer_and_only_for_that_user_and_address() {
        let guesser = |address: u8, user: &str| (IpAddr::from([10, 0, 0, address]), user.parse().ok());
        let (mut state, mut waits) = (State::default(), Vec::new());
        for guess in [0, 0, 0, 0, 1, 2, 3, 4, 5, 6, 7, 8, 9] {
            state.fail(guesser(1, "kim"), blake3::hash(&[guess]));
            if let Err(LoginRefusal::Throttled { retry_after_ms }) = state.check(&guesser(1, "kim")) {
                assert!(state.check(&guesser(2, "kim")).and(state.check(&guesser(1, "lee"))).is_ok());
                tokio::time::advance(Duration::from_millis(retry_after_ms)).await;
                waits.push(retry_after_ms);
            }
            assert_eq!(state.check(&guesser(1, "kim")), Ok(()));
        }
        assert_eq!(waits, [500, 1_000, 2_000, 4_000, 8_000, 16_000, 30_000, 30_000]);
    }

    /// A full table once forgot each new guesser at once, and so never blocked it.
    #[tokio::test(start_paused = true)]
    async fn guessing_is_blocked_from_ever_new_addresses() {
        let mut state = State::default();
        let mut guess = |address: u32| {
            let guesser = state.counted_as((address.to_be_bytes().into(), "kim".parse().ok()));
            state.check(&guesser).map(|()| state.fail(guesser, blake3::hash(&address.to_be_bytes()))).is_ok()
        };
        assert_eq!((1..=5_000).filter(|address| guess(*address)).count(), GUESSERS_MAX + 3);
        tokio::time::advance(FORGET_AFTER).await;
        assert!((5_001..5_100).all(guess));
    }
}

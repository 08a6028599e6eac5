//! Authentication: identifies the caller of a connection, and throttles password guessing.
//!
//! **Promise.** With TLS the node serves only callers with a valid certificate, password or token. Guessing is slow.
//!
//! **Rules.**
//! - *Upon a wrong secret*: count it for this user and address. After `FREE_FAILURES`, block that pair for a time that
//!   doubles up to `BLOCK_MAX`. The same wrong secret again is no new guess: a program with an old password does not
//!   lock out one with the new.
//! - *When `GUESSERS_MAX` have failed lately*: all further addresses count as one. None is forgotten early.
//! - *Upon a valid token*: accept it even during a block. It is too long to guess.
//! - *Upon the right password*: remember its keyed digest in memory. Only the first login pays for Argon2.

use std::collections::BTreeMap;

use quorate_protocol::Tick;
use quorate_protocol::admission::login::{Denied, Login, SECRET_BYTES_MAX};
use quorate_protocol::admission::users::{Credential, Digest, Principal, UserName, digest, token};
use quorate_protocol::membership::layout::Layout;

use crate::admission::connections::Network;
use crate::membership::clock::Moment;

/// Wrong secrets that cost no time: people mistype.
const FREE_FAILURES: u32 = 2;
/// The shortest time for which a caller is blocked after failed logins, in microseconds.
const BLOCK_MIN: u64 = 500_000;
const BLOCK_MAX: u64 = 30_000_000;
/// Failed logins are forgotten after this many microseconds without a new failure.
const FORGET_AFTER: u64 = 10 * 60 * 1_000_000;
/// Pairs of user and address whose failures are remembered.
const GUESSERS_MAX: usize = 4_096;

/// A login that is not denied so far.
#[derive(Debug)]
pub enum Checked {
    /// The caller is this principal.
    Is(Principal),
    /// The server must hash the password, and pass the result to [`Logins::verified`].
    Unverified(Guess),
}

/// A password that may be right.
#[derive(Debug)]
pub struct Guess {
    /// The stored hash that the password has to match.
    pub hash: String,
    name: UserName,
    guesser: Guesser,
    keyed: blake3::Hash,
}

/// A node's memory of recent logins, both successful and failed.
#[derive(Debug)]
pub struct Logins {
    key: [u8; 32],
    /// The verified passwords, by user: the digest of the stored hash, and the keyed digest of the password that
    /// matches that hash.
    right: BTreeMap<UserName, (Digest, blake3::Hash)>,
    wrong: BTreeMap<Guesser, Failures>,
}

/// The source of login attempts: an address and a user. All unknown user names count as one.
type Guesser = (Network, Option<UserName>);

#[derive(Debug)]
struct Failures {
    count: u32,
    last: Tick,
    /// The keyed digest of the last wrong secret.
    secret: blake3::Hash,
    /// The digest of the stored hash that the password did not match, if Argon2 was run on the password.
    hash: Option<Digest>,
}

/// The user that a caller claims to be. An unknown name must not be logged: it may be a password.
#[must_use]
pub fn claimed(layout: &Layout, shown: &Principal, login: Option<&Login>) -> Option<UserName> {
    match login {
        None => shown.user_name().cloned(),
        Some(Login::For(_)) => None,
        Some(Login::Secret { user, .. }) => user.parse().ok().filter(|name| layout.access().users.contains_key(name)),
    }
}

impl Logins {
    /// Starts with no remembered logins. `key` is random, so that the digests in memory are of no use elsewhere.
    #[must_use]
    pub fn new(key: [u8; 32]) -> Self {
        Self { key, right: BTreeMap::new(), wrong: BTreeMap::new() }
    }

    /// Authenticates a caller by the certificate that it has `shown`, if any, and by its login.
    ///
    /// # Errors
    /// The caller is denied.
    pub fn check(
        &mut self,
        layout: &Layout,
        (shown, login): (&Principal, Option<&Login>),
        from: Network,
        now: Moment,
    ) -> Result<Checked, Denied> {
        let counts = |principal: &Principal| match principal.logged_in(layout, now.wall_ms() / 1_000) {
            Ok(_) => Ok(Checked::Is(principal.clone())),
            Err(_) => Err(Denied::Revoked),
        };
        match (shown, login) {
            (Principal::Anybody, _) => Ok(Checked::Is(Principal::Anybody)),
            (Principal::Nobody, None) => Err(Denied::NoLogin),
            (_, None) => counts(shown),
            (Principal::Node(_), Some(Login::For(other))) => counts(shown).and_then(|_| counts(other)),
            (_, Some(Login::For(_))) => Err(Denied::NotThatNode),
            (_, Some(Login::Secret { secret, .. })) => {
                let guesser = self.counted_as((from, claimed(layout, shown, login)), now.tick);
                self.check_secret(layout, guesser, secret, now)
            }
        }
    }

    /// Records the result of hashing a password.
    ///
    /// # Errors
    /// The password was wrong.
    pub fn verified(&mut self, layout: &Layout, guess: Guess, is_right: bool, now: Tick) -> Result<Principal, Denied> {
        let (hash, Guess { name, guesser, keyed, .. }) = (digest(&guess.hash), guess);
        if !is_right {
            self.fail(guesser.clone(), keyed, now);
            self.wrong.entry(guesser).and_modify(|failures| failures.hash = Some(hash));
            return Err(Denied::Wrong);
        }
        self.right.retain(|name, _| layout.access().users.contains_key(name));
        self.right.insert(name.clone(), (hash, keyed));
        Ok(Principal::User(name, Credential::Password(hash)))
    }

    fn check_secret(
        &mut self,
        layout: &Layout,
        guesser: Guesser,
        secret: &str,
        now: Moment,
    ) -> Result<Checked, Denied> {
        let (now, now_s) = (now.tick, now.wall_ms() / 1_000);
        // Other logins wait meanwhile, so hash only the start of an overlong secret.
        let keyed = blake3::keyed_hash(&self.key, &secret.as_bytes()[..secret.len().min(SECRET_BYTES_MAX + 1)]);
        let known = guesser.1.clone().filter(|_| secret.len() <= SECRET_BYTES_MAX);
        let known = known.and_then(|name| Some((layout.access().users.get(&name)?, name)));
        if let Some((user, name)) = &known
            && let Some(stored) = token::find(&user.tokens, secret, now_s)
        {
            return Ok(Checked::Is(Principal::User(name.clone(), Credential::Token(stored))));
        }
        self.may_guess(&guesser, now)?;
        let Some((hash, name)) = known.and_then(|(user, name)| Some((user.password.clone()?, name))) else {
            return Err(self.fail(guesser, keyed, now));
        };
        let was_hashed = |failures: &Failures| failures.secret == keyed && failures.hash == Some(digest(&hash));
        match self.right.get(&name).filter(|(of, _)| *of == digest(&hash)) {
            Some((of, right)) if *right == keyed => Ok(Checked::Is(Principal::User(name, Credential::Password(*of)))),
            Some(_) => Err(self.fail(guesser, keyed, now)),
            None if self.wrong.get(&guesser).is_some_and(was_hashed) => Err(Denied::Wrong),
            None => Ok(Checked::Unverified(Guess { hash, name, guesser, keyed })),
        }
    }

    /// The entry that counts this guesser's failures: a shared one if the table is full.
    fn counted_as(&mut self, guesser: Guesser, now: Tick) -> Guesser {
        if self.wrong.len() >= GUESSERS_MAX {
            self.wrong.retain(|_, failures| now.since(failures.last) < FORGET_AFTER);
        }
        let fits = self.wrong.len() < GUESSERS_MAX || self.wrong.contains_key(&guesser);
        if fits { guesser } else { (Network::default(), guesser.1) }
    }

    fn may_guess(&self, guesser: &Guesser, now: Tick) -> Result<(), Denied> {
        let Some(failures) = self.wrong.get(guesser) else { return Ok(()) };
        let Some(doublings) = failures.count.checked_sub(FREE_FAILURES + 1) else { return Ok(()) };
        let retry_after_ms = failures.last.after(BLOCK_MAX.min(BLOCK_MIN << doublings.min(8))).since(now) / 1_000;
        if retry_after_ms == 0 { Ok(()) } else { Err(Denied::Throttled { retry_after_ms }) }
    }

    fn fail(&mut self, guesser: Guesser, secret: blake3::Hash, now: Tick) -> Denied {
        let before = self.wrong.get(&guesser).filter(|failures| now.since(failures.last) < FORGET_AFTER);
        if before.is_none_or(|failures| failures.secret != secret) {
            let count = before.map_or(0, |failures| failures.count) + 1;
            self.wrong.insert(guesser, Failures { count, last: now, secret, hash: None });
        }
        Denied::Wrong
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn new_guesses_are_blocked_ever_longer_and_only_for_that_user_and_address() {
        let guesser = |address: u8, user: &str| (Network::of(u128::from(address) << 64), user.parse().ok());
        let (mut logins, mut waits, mut now) = (Logins::new([0; 32]), Vec::new(), Tick(0));
        for guess in [0, 0, 0, 0, 1, 2, 3, 4, 5, 6, 7, 8, 9] {
            logins.fail(guesser(1, "kim"), blake3::hash(&[guess]), now);
            if let Err(Denied::Throttled { retry_after_ms }) = logins.may_guess(&guesser(1, "kim"), now) {
                assert!([guesser(2, "kim"), guesser(1, "lee")].iter().all(|it| logins.may_guess(it, now).is_ok()));
                now = now.after(retry_after_ms * 1_000);
                waits.push(retry_after_ms);
            }
            assert_eq!(logins.may_guess(&guesser(1, "kim"), now), Ok(()));
        }
        assert_eq!(waits, [500, 1_000, 2_000, 4_000, 8_000, 16_000, 30_000, 30_000]);
    }

    /// A full table once forgot each new source of guesses at once, and so never blocked that source.
    #[test]
    fn guessing_is_blocked_from_ever_new_addresses() {
        let mut logins = Logins::new([0; 32]);
        let mut guess = |address: u32, now| {
            let (from, secret) = (Network::of(u128::from(address) << 64), blake3::hash(&address.to_be_bytes()));
            let guesser = logins.counted_as((from, "kim".parse().ok()), now);
            logins.may_guess(&guesser, now).map(|()| logins.fail(guesser, secret, now)).is_ok()
        };
        assert_eq!((1..=5_000).filter(|address| guess(*address, Tick(0))).count(), GUESSERS_MAX + 3);
        assert!((5_001..5_100).all(|address| guess(address, Tick(FORGET_AFTER))));
    }
}

//! Lease on the list of users: limits how long a node that is cut off accepts logins and grants rights.
//!
//! The users are part of the cluster layout, which a Paxos register holds. Each read of that register renews the lease.
//! The lease lasts for the *trust period*.
//!
//! **Promise.** A node grants a user's rights only if a majority has confirmed the node's layout within the trust
//! period. So a user who is removed while a node is cut off loses access to that node too, one period later at most.
//!
//! **Rules.**
//! - *Upon a read of the register that leaves this node with the newest layout*: the age of the list counts from that
//!   read.
//! - *As time passes*: the list ages by whichever clock has moved more. The monotonic clock stands still while the
//!   machine sleeps or the node is down, and the wall clock may be stepped. A step in either direction counts as time.
//! - *After half of the period*: read the register in every round. A node that reaches a majority so renews its lease
//!   at once after a long stop, and before a step of the clock takes effect.
//! - *Periodically*: store the age. *Upon a start*: go on from the stored age, or from zero if there is none.
//!
//! **Exempt** are the certificates of nodes and of `admin`, which an operator needs to end the outage, and the only
//! member of a cluster.

use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};

use quorate_protocol::Tick;
use quorate_protocol::admission::users::{Principal, UserName};
use quorate_protocol::api::failure::Reason;

use crate::env::{Disk, Tables, UsersAge, Write};
use crate::membership::clock::Moment;
use crate::task::lock;
use crate::{Env, Node};

/// The age is stored this often in a period, and at least once in [`STORE_EVERY_MAX`] microseconds. After a restart
/// the list may count as older by that much.
const STORES_PER_PERIOD: u64 = 16;
const STORE_EVERY_MAX: u64 = 60_000_000;

/// For how long a node still trusts its list of users.
#[derive(Debug)]
pub(crate) struct Trust {
    /// None on a node without users.
    lease: Option<Mutex<Lease>>,
    /// A tick before which the lease holds, so that requests need no lock.
    holds_until: AtomicU64,
}

/// The age of the list, and its limit. Times are in microseconds.
#[derive(Clone, Copy, Debug)]
struct Lease {
    period: u64,
    age: u64,
    /// The monotonic clock when the list had that age.
    tick: Tick,
    /// The wall clock when the list had that age, if it is known.
    wall_micros: Option<u64>,
    /// When this process last stored the age, and that age.
    stored: Option<(Tick, u64)>,
    is_reported_expired: bool,
}

impl Trust {
    /// The trust of a process that has started at `began`. Without a `period`, the node has no users.
    pub(crate) fn new(period: Option<u64>, stored: Option<UsersAge>, began: Tick) -> Self {
        Self { lease: period.map(|period| Lease::new(period, stored, began).into()), holds_until: 0.into() }
    }

    fn update<T>(&self, change: impl FnOnce(&mut Lease) -> T) -> Option<T> {
        let mut lease = lock(self.lease.as_ref()?);
        let result = change(&mut lease);
        let until = lease.period.checked_sub(lease.age).map_or(0, |left| lease.tick.0.saturating_add(left));
        self.holds_until.store(until, Ordering::Relaxed);
        Some(result)
    }

    /// Whether the list is at least as old as the period divided by `divisor`.
    fn has_spent(&self, now: Moment, divisor: u64) -> bool {
        self.lease.as_ref().map(lock).is_some_and(|lease| lease.age_at(now) >= lease.period / divisor)
    }
}

impl Lease {
    fn new(period: u64, stored: Option<UsersAge>, began: Tick) -> Self {
        let (age, wall_micros) = (stored.map_or(0, |it| it.micros), stored.map(|it| it.wall_micros));
        Self { period, age, tick: began, wall_micros, stored: None, is_reported_expired: false }
    }

    fn age_at(&self, now: Moment) -> u64 {
        let by_wall = self.wall_micros.map_or(0, |then| then.abs_diff(now.wall_micros));
        self.age.saturating_add(now.tick.since(self.tick).max(by_wall))
    }

    fn set_age(&mut self, age: u64, at: Moment) {
        (self.age, self.tick, self.wall_micros) = (age, at.tick, Some(at.wall_micros));
    }

    /// Counts the time that has passed. Returns the age if it is due to be stored: after a while, or after a renewal
    /// that a restart must not miss.
    fn count(&mut self, now: Moment) -> Option<UsersAge> {
        self.set_age(self.age_at(now), now);
        let step = STORE_EVERY_MAX.min(self.period / STORES_PER_PERIOD);
        let is_due = |(at, age): (Tick, u64)| now.tick.since(at) >= step || age.abs_diff(self.age) > step;
        self.stored.is_none_or(is_due).then_some(UsersAge { micros: self.age, wall_micros: now.wall_micros })
    }
}

impl<E: Env> Node<E> {
    /// Checks that this node may still judge the rights of `principal` by its list of users.
    ///
    /// # Errors
    /// The list has expired.
    #[inline]
    pub fn check_trust(&self, principal: &Principal) -> Result<(), Reason> {
        let is_trusted = principal.user_name().is_none()
            || self.now().0 < self.trust.holds_until.load(Ordering::Relaxed)
            || principal.has_admin_certificate()
            || !self.has_list_expired();
        if is_trusted { Ok(()) } else { Err(Reason::USERS_EXPIRED) }
    }

    /// Whether the list of users has expired, and has a login that is refused for that reason.
    pub fn refuses_users(&self) -> bool {
        self.has_list_expired()
            && self
                .layout()
                .access()
                .users
                .iter()
                .any(|(name, user)| *name != UserName::admin() || user.password.is_some() || !user.tokens.is_empty())
    }

    /// Changes the trust period. The new one counts from the last confirmation too.
    pub fn set_trust_period(&self, micros: u64) {
        self.trust.update(|lease| lease.period = micros);
    }

    /// Notes that the register held no newer layout than this node's at some time after `asked`.
    pub(crate) fn renew_trust(&self, asked: Moment) {
        self.trust.update(|lease| lease.set_age(0, asked));
    }

    /// Whether this node should read the register now, to renew its lease.
    pub(crate) fn is_trust_due(&self) -> bool {
        self.trust.has_spent(self.moment(), 2) && self.can_list_expire()
    }

    /// Counts the age of the list, stores it if that is due, and logs the begin and the end of an expiry.
    pub(crate) fn count_trust(&self) {
        let Some(due) = self.trust.update(|lease| lease.count(self.moment())) else { return };
        if let Some(age) = due
            && self.can_list_expire()
            && self.disk.access(|disk| disk.write(Write::UsersAge(age))).is_ok()
        {
            self.trust.update(|lease| lease.stored = Some((self.now(), age.micros)));
        }
        let is_expired = self.refuses_users();
        match self.trust.update(|lease| std::mem::replace(&mut lease.is_reported_expired, is_expired)) {
            Some(false) if is_expired => {
                tracing::warn!(
                    "no majority has confirmed the list of users within tls.trust_users_for: refusing users"
                );
            }
            Some(true) if !is_expired => tracing::info!("the list of users is trusted again"),
            _ => {}
        }
    }

    fn has_list_expired(&self) -> bool {
        self.trust.has_spent(self.moment(), 1) && self.can_list_expire()
    }

    fn can_list_expire(&self) -> bool {
        let layout = self.layout();
        layout.version().expires_user_lists() && layout.members().keys().any(|member| *member != self.me())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MINUTE: u64 = 60_000_000;
    const HOUR: u64 = 60 * MINUTE;

    /// The clocks, in minutes.
    fn at(tick: u64, wall: u64) -> Moment {
        Moment { tick: Tick(tick * MINUTE), wall_micros: wall * MINUTE }
    }

    /// A lease that was renewed at the start of its process, at the minute 1,000 of the wall clock.
    fn renewed() -> Lease {
        let mut lease = Lease::new(HOUR, None, Tick(0));
        lease.set_age(0, at(0, 1_000));
        lease
    }

    #[test]
    fn the_list_ages_by_the_clock_that_has_moved_more() {
        let minutes = |now| renewed().age_at(now) / MINUTE;
        assert_eq!(minutes(at(10, 1_010)), 10);
        assert_eq!(minutes(at(10, 1_000)), 10, "the wall clock was set back by the time that has passed");
        assert_eq!(minutes(at(10, 1_090)), 90, "the machine has slept");
        assert_eq!(minutes(at(10, 0)), 1_000, "the wall clock was reset");
    }

    #[test]
    fn a_restart_does_not_renew_the_lease() {
        let stored = renewed().count(at(40, 1_040));
        let minutes = |now| Lease::new(HOUR, stored, Tick(0)).age_at(now) / MINUTE;
        assert_eq!(minutes(at(0, 1_040)), 40);
        assert_eq!(minutes(at(1, 1_070)), 70, "the time of the stop counts");
        assert_eq!(minutes(at(0, 1_000)), 80, "the clock shows the time of the renewal again");
    }

    #[test]
    fn without_a_stored_age_the_lease_begins_with_the_process_and_is_stored_at_once() {
        let stored = Lease::new(HOUR, None, Tick(0)).count(at(1, 1_000));
        assert_eq!(stored, Some(UsersAge { micros: MINUTE, wall_micros: 1_000 * MINUTE }));
    }

    #[test]
    fn the_age_is_stored_each_minute_and_at_once_after_a_late_renewal() {
        let mut lease = Lease { stored: Some((Tick(0), 0)), ..renewed() };
        assert_eq!(lease.count(at(0, 1_000)), None);
        assert!(lease.count(at(1, 1_001)).is_some());
        lease.stored = Some((at(90, 0).tick, 90 * MINUTE));
        lease.set_age(0, at(90, 1_090));
        assert_eq!(lease.count(at(90, 1_090)).map(|age| age.micros), Some(0));
    }

    #[test]
    fn requests_skip_the_lock_only_while_the_lease_holds() {
        let trust = Trust::new(Some(HOUR), Some(UsersAge { micros: 0, wall_micros: 0 }), Tick(0));
        let until = |change: &dyn Fn(&mut Lease)| {
            trust.update(change);
            trust.holds_until.load(Ordering::Relaxed) / MINUTE
        };
        assert_eq!(until(&|lease| _ = lease.count(at(1, 41))), 20);
        assert_eq!(until(&|lease| _ = lease.count(at(2, 90))), 0);
        assert!(trust.has_spent(at(2, 90), 1));
        assert_eq!(until(&|lease| lease.period = 2 * HOUR), 32, "a longer period counts from the last renewal");
        assert!(!trust.has_spent(at(2, 90), 1) && trust.has_spent(at(2, 90), 2));
        assert_eq!(until(&|lease| lease.set_age(0, at(3, 91))), 123);
    }
}

//! Loopback ports for the nodes of one cluster.
//!
//! Free ports are taken from *below* the range from which the kernel serves outgoing connections: a node's port must
//! stay free while the node is down, and a reconnecting peer that is given that very port as its own would connect to
//! itself.
//!
//! Each port is held by a listener until just before the nodes are started. Other clusters must not take the port then,
//! or while its node is down. So a cluster also holds the UDP port of the same number, as a lock among processes.

use std::io;
use std::net::{Ipv4Addr, TcpListener, UdpSocket};

/// Which ports the nodes of a cluster listen on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Ports {
    /// This port and the following ones if all of them are free, otherwise any free ports.
    PreferredBase(u16),
    /// Any free ports.
    Free,
}

/// Lowest port that is ever taken unasked; below live too many well-known services.
const FREE_FIRST: u16 = 15_000;
/// The first port that Linux uses for outgoing connections by default.
const OUTGOING_FIRST: u16 = 32_768;
/// The file in which Linux gives the range of ports for outgoing connections.
const OUTGOING_RANGE: &str = "/proc/sys/net/ipv4/ip_local_port_range";

/// Ports that belong to one cluster until this is dropped.
#[derive(Debug, Default)]
pub(crate) struct Reservation {
    ports: Vec<u16>,
    listeners: Vec<TcpListener>,
    locks: Vec<UdpSocket>,
}

impl Reservation {
    /// Takes `count` ports and listens on them, so that nobody else gets them.
    pub(crate) fn take(wish: Ports, count: u16) -> io::Result<Self> {
        if let Ports::PreferredBase(base) = wish
            && let Some(end) = base.checked_add(count)
            && let Some(reservation) = Self::among(base..end, usize::from(count))
        {
            return Ok(reservation);
        }
        let end = outgoing_first();
        let free = end.saturating_sub(FREE_FIRST).max(1);
        let start = FREE_FIRST + rand::random_range(0..free);
        Self::among((start..end).chain(FREE_FIRST..start), usize::from(count))
            .ok_or_else(|| io::Error::new(io::ErrorKind::AddrInUse, "too few free loopback ports"))
    }

    /// Takes exactly these ports, where nodes listened before.
    pub(crate) fn again(ports: Vec<u16>) -> io::Result<Self> {
        let count = ports.len();
        let in_use = || io::Error::new(io::ErrorKind::AddrInUse, format!("its nodes need their old ports {ports:?}"));
        Self::among(ports.iter().copied(), count).ok_or_else(in_use)
    }

    /// The first `count` of the candidates that are free; none if there are fewer.
    fn among(candidates: impl Iterator<Item = u16>, count: usize) -> Option<Self> {
        let mut reservation = Self::default();
        for port in candidates {
            if reservation.ports.len() == count {
                break;
            }
            if let Ok(lock) = UdpSocket::bind((Ipv4Addr::LOCALHOST, port))
                && let Ok(listener) = TcpListener::bind((Ipv4Addr::LOCALHOST, port))
            {
                reservation.add(Self { ports: vec![port], listeners: vec![listener], locks: vec![lock] });
            }
        }
        (reservation.ports.len() == count).then_some(reservation)
    }

    /// Adds the ports of another reservation to this one.
    pub(crate) fn add(&mut self, mut others: Self) {
        self.ports.append(&mut others.ports);
        self.listeners.append(&mut others.listeners);
        self.locks.append(&mut others.locks);
    }

    /// The ports, in the order of the nodes.
    pub(crate) fn ports(&self) -> &[u16] {
        &self.ports
    }

    /// The port after the last one.
    pub(crate) fn next(&self) -> u16 {
        self.ports.iter().max().map_or(FREE_FIRST, |last| last.saturating_add(1))
    }

    /// Closes the listeners, because the nodes are about to listen on these ports.
    pub(crate) fn hand_over(&mut self) {
        self.listeners.clear();
    }
}

fn outgoing_first() -> u16 {
    let range = std::fs::read_to_string(OUTGOING_RANGE).ok();
    let first = range.and_then(|range| range.split_whitespace().next()?.parse().ok());
    first.filter(|first| *first > FREE_FIRST + 1000).unwrap_or(OUTGOING_FIRST)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn two_reservations_never_share_a_port_even_when_nobody_listens() {
        let mut first = Reservation::take(Ports::Free, 5).expect("free ports");
        first.hand_over();
        let base = first.ports()[0];
        let second = Reservation::take(Ports::PreferredBase(base), 5).expect("free ports");
        assert!(first.ports().iter().all(|port| !second.ports().contains(port)));
    }

    #[test]
    fn preferred_ports_are_taken_in_a_row_or_not_at_all() {
        let free = Reservation::take(Ports::Free, 1).expect("a free port");
        let base = free.ports()[0];
        // Nobody guarantees that the two ports above are free, but when they are, all three must be used.
        let with_busy_base = Reservation::take(Ports::PreferredBase(base), 3).expect("free ports");
        assert!(!with_busy_base.ports().contains(&base));
        drop((free, with_busy_base));
        let reservation = Reservation::take(Ports::PreferredBase(base), 1).expect("free ports");
        assert_eq!(reservation.ports(), [base]);
    }

    #[test]
    fn ports_stay_below_those_of_outgoing_connections() {
        let reservation = Reservation::take(Ports::Free, 3).expect("free ports");
        assert!(reservation.ports().iter().all(|port| *port >= FREE_FIRST && *port < outgoing_first()));
    }
}

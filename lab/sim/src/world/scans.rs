//! Runs the scanning clients beside a run's other clients, and passes their results to the checker.

use quorate_protocol::Tick;
use quorate_protocol::api::failure::Failure;
use quorate_ring::NodeId;

use super::{Event, World};
use crate::call::{Caller, Reply};
use crate::judge::Violation;
use crate::scan::{SCANNERS, Scanned, Scanner, judge};

/// Pause after a page that failed, in microseconds.
const RETRY_MICROS: u64 = 50_000;

/// Time within which a scan ends once nothing is wrong, in microseconds.
const LAST_SCAN_MICROS: u64 = 60_000_000;

/// All scanners, and the results of their scans.
#[derive(Debug, Default)]
pub(crate) struct Scans {
    scanners: Vec<Scanner>,
    done: Vec<Scanned>,
    /// The time after which no further scan begins.
    end: Tick,
}

impl World {
    /// Runs scans until `end`. A scan that is under way then still finishes.
    pub(crate) fn scan_until(&mut self, end: Tick) {
        let scanner = |number: usize| Scanner::new(self.options.random_of("scanner", number as u64), &self.options);
        self.scans = Scans { scanners: (0..SCANNERS).map(scanner).collect(), done: Vec::new(), end };
        for scanner in 0..SCANNERS {
            self.schedule(self.now, Event::Scan { scanner, asked: 0 });
        }
    }

    /// Sends a scanner's next request, because the last answer did not come or the pause is over.
    pub(super) fn scan_on(&mut self, scanner: usize, asked: u64) {
        let (now, micros_left) = (self.now, self.options.client.deadline_micros);
        let client = self.options.clients + 1;
        // If the node is not listening, ask another one at once.
        let up: Vec<NodeId> = self.up().collect();
        let nodes = if up.is_empty() { self.nodes.keys().copied().collect() } else { up };
        let machine = &mut self.scans.scanners[scanner];
        if !machine.is_waiting(asked) || !machine.is_at_work() && now > self.scans.end {
            return;
        }
        let ((request, asked), to) = (machine.ask(now, micros_left), machine.pick(&nodes));
        self.schedule(now.after(micros_left), Event::Scan { scanner, asked });
        self.ask((client, Caller::Scanner(scanner)), asked, to, request);
    }

    /// A page has come, or will not.
    pub(super) fn has_page(&mut self, (scanner, asked): (usize, u64), answer: Result<Reply, Failure>) {
        let machine = &mut self.scans.scanners[scanner];
        if !machine.is_waiting(asked) {
            return;
        }
        let asked = machine.answered();
        let taken = match answer {
            Ok(Reply::Scan(page)) => Some(machine.take(self.now, page)),
            Ok(Reply::Count(counted)) if counted.left.is_empty() => Some(machine.take_count(self.now, counted.keys)),
            _ => None,
        };
        let wait = match taken {
            Some(Some(scan)) => {
                self.scans.done.push(scan);
                machine.pause()
            }
            Some(None) => 0,
            None => RETRY_MICROS,
        };
        self.schedule(self.now.after(wait), Event::Scan { scanner, asked });
    }

    /// Gives scans that are under way the time to end.
    pub(crate) fn end_scans(&mut self) {
        let end = self.now.after(LAST_SCAN_MICROS);
        while self.scans.scanners.iter().any(Scanner::is_at_work) && self.now < end {
            self.run_until(self.now.after(LAST_SCAN_MICROS / 60));
        }
    }

    /// Checks the results of the scans and, if `can_end`, that all scans have reached their end.
    pub(crate) fn judge_scans(&self, can_end: bool) -> Vec<Violation> {
        let mut violations = judge(&self.recorder, &self.scans.done);
        if can_end && self.scans.scanners.iter().any(Scanner::is_at_work) {
            let words = "a scan has not come to its end although nothing is wrong any more";
            violations.push(Violation::new("scan-stuck", words));
        }
        violations
    }
}

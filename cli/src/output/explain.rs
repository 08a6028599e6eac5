//! `--explain`: a trace of one request, built from the coordinator's report on each replica.
//!
//! ```text
//! get "cart:7" at quorum, bucket default: answered after 1.2ms
//!   slot 1093, partition p17, home replicas n2 n3 n1 at ring epoch e1; n2 coordinated
//!   after  210us  n2 answered
//!   after  1.1ms  n3 answered; it was stale; it was sent what it lacked
//!                 n1 was not asked
//!   2 of 2 needed replicas had answered; they held 2 different states
//!   quorum: 2 of 3 home replicas answer: ..
//! ```
//!
//! Replicas appear in the order in which they answered or failed; the rest follow. The coordinator measures the times,
//! so they exclude the trip to and from the client. If nodes have regions, each node is named with its region, and
//! answers from outside the coordinator's region are marked.

use quorate_client::{Error, KeyText};
use quorate_protocol::api::failure::{After, Micros, Receipt, ReplicaReport, ReplicaStatus};
use quorate_protocol::membership::layout::Regions;
use quorate_protocol::{Access, Level};
use quorate_ring::{NodeId, Partitions, slot_of};

/// The request to explain.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Request<'a> {
    /// The name of the operation: `get`, `put`, `del`, `siblings`.
    pub(crate) operation: &'static str,
    pub(crate) access: Access,
    pub(crate) bucket: &'a str,
    pub(crate) key: &'a [u8],
    /// How the cluster groups slots into partitions.
    pub(crate) partitions: Partitions,
}

/// Explains a request that was answered.
pub(crate) fn answered(regions: &Regions, request: &Request<'_>, receipt: &Receipt) -> String {
    let Receipt { level, coordinator, epoch, replicas, micros, .. } = receipt;
    let mut lines = vec![
        format!("{} at {level}, bucket {}: answered {}", request.name(), request.bucket, After(*micros)),
        format!("{} at ring epoch {epoch}; {} coordinated", request.placement(replicas), named(regions, *coordinator)),
    ];
    lines.extend(parts(request.access, replicas, regions, Some(*coordinator)));
    lines.push(reached(request.access, receipt));
    if *level == Level::Linearizable {
        lines.push(decided(request.access, receipt));
    }
    if let Ok(homes) = u8::try_from(replicas.len()) {
        lines.push(format!("{level}: {}", level.describe(homes)));
    }
    lines.join("\n  ") + "\n"
}

/// Explains a request that failed. Its error gives the reason.
pub(crate) fn failed(regions: &Regions, request: &Request<'_>, level: Option<Level>, error: &Error) -> String {
    let coordinator = if let Error::Failed { coordinator, .. } = error { Some(*coordinator) } else { None };
    let replicas = error.replicas();
    let at_level = level.map_or_else(String::new, |level| format!(" at {level}"));
    let first = format!("{}{at_level}, bucket {}: failed, {}", request.name(), request.bucket, error.outcome());
    let mut lines = vec![first, request.placement(replicas)];
    lines.extend(parts(request.access, replicas, regions, coordinator));
    lines.join("\n  ") + "\n"
}

impl Request<'_> {
    fn name(&self) -> String {
        format!("{} {}", self.operation, KeyText(self.key))
    }

    fn placement(&self, replicas: &[ReplicaReport]) -> String {
        let slot = slot_of(self.key);
        let homes: String = replicas.iter().map(|report| format!(" {}", report.node)).collect();
        let homes = if homes.is_empty() { homes } else { format!(", home replicas{homes}") };
        format!("slot {slot}, partition {}{homes}", self.partitions.of(slot))
    }
}

/// Formats a node as `n4`, or with its region as `n4 in us`.
fn named(regions: &Regions, node: NodeId) -> String {
    regions.of(node).map_or_else(|| node.to_string(), |region| format!("{node} in {region}"))
}

/// A line for each replica. Those that answered or failed come first.
fn parts(access: Access, replicas: &[ReplicaReport], regions: &Regions, coordinator: Option<NodeId>) -> Vec<String> {
    let home = coordinator.and_then(|it| regions.of(it));
    let mut reports: Vec<&ReplicaReport> = replicas.iter().collect();
    reports.sort_by_key(|report| (!has_result(report), report.micros));
    let part = |report: &ReplicaReport| {
        let when = match report.micros {
            _ if !has_result(report) => String::new(),
            0 => After(0).to_string(),
            micros => format!("after {:>6}", Micros(micros).to_string()),
        };
        let ReplicaReport { node, status, stale, repaired, hinted, .. } = report;
        let name = named(regions, *node);
        let did = match (status, access) {
            (ReplicaStatus::NotAsked, _) => format!("{name} was not asked"),
            (ReplicaStatus::Waiting, _) => format!("{name} had not answered yet"),
            (ReplicaStatus::Answered, Access::Read) => format!("{name} answered"),
            (ReplicaStatus::Answered, Access::Write) => format!("{name} stored the write"),
            (ReplicaStatus::Down, _) => match coordinator {
                Some(coordinator) => format!("{coordinator} cannot reach {name}"),
                None => format!("{name} cannot be reached"),
            },
            (ReplicaStatus::TimedOut, _) => format!("{name} timed out"),
            (ReplicaStatus::Refused(refusal), _) => format!("{name} {refusal}"),
        };
        let is_far = home.zip(regions.of(*node)).is_some_and(|(home, region)| home != region);
        let marks = [
            (is_far && *status == ReplicaStatus::Answered, ", from another region"),
            (*stale, "; it was stale"),
            (*repaired, "; it was sent what it lacked"),
            (*hinted, &format!("; a hint is kept for {node}")),
        ];
        let marks: String = marks.into_iter().filter(|(is_so, _)| *is_so).map(|(_, text)| text).collect();
        format!("{when:12}  {did}{marks}")
    };
    reports.into_iter().map(part).collect()
}

/// Returns whether the replica answered or failed, so that the report has a time.
fn has_result(report: &ReplicaReport) -> bool {
    !matches!(report.status, ReplicaStatus::NotAsked | ReplicaStatus::Waiting)
}

fn reached(access: Access, receipt: &Receipt) -> String {
    if receipt.hint_only {
        return "no home replica holds the write yet: only a hint does".to_owned();
    }
    let (answered, needed) = (receipt.answered(), receipt.needed);
    let agreed = match (access, receipt.versions) {
        (Access::Write, _) | (Access::Read, 0) => String::new(),
        (Access::Read, 1) => "; all that answered agreed".to_owned(),
        (Access::Read, versions) => format!("; they held {versions} different states"),
    };
    if answered > usize::from(needed) {
        format!("{answered} replicas had answered, {needed} needed{agreed}")
    } else {
        format!("{answered} of {needed} needed replicas had answered{agreed}")
    }
}

/// How a linearizable request was decided.
fn decided(access: Access, receipt: &Receipt) -> String {
    let repaired = receipt.replicas.iter().any(|report| report.repaired);
    let words = match (access, receipt.rounds) {
        (Access::Read, 0) if repaired => "2 round trips: the newest state was brought to a majority before the answer",
        (Access::Read, 0) => "1 round trip: what was read is known to be decided",
        (Access::Write, 0) => "nothing had to be agreed on",
        (_, 1) => "agreed on in 1 round of consensus",
        (_, rounds) => {
            return format!("agreed on in round {rounds} of consensus; others came between the earlier ones");
        }
    };
    words.to_owned()
}

#[cfg(test)]
mod tests {
    use quorate_protocol::Outcome;
    use quorate_protocol::api::failure::{Failure, Reason};
    use quorate_protocol::replica::Refusal;
    use quorate_ring::{NodeId, RingEpoch};

    use super::*;
    use crate::error::tests::operation;

    fn request(operation: &'static str, access: Access) -> Request<'static> {
        Request { operation, access, bucket: "default", key: b"cart:7", partitions: Partitions::default() }
    }

    fn report(node: u64, status: ReplicaStatus, micros: u64) -> ReplicaReport {
        ReplicaReport { status, micros, ..ReplicaReport::not_asked(NodeId(node)) }
    }

    fn receipt(level: Level, replicas: Vec<ReplicaReport>) -> Receipt {
        Receipt {
            level,
            coordinator: NodeId(2),
            epoch: RingEpoch(1),
            needed: 2,
            replicas,
            versions: 1,
            micros: 1_200,
            hint_only: false,
            rounds: 0,
        }
    }

    #[test]
    fn a_read_that_repaired_tells_who_was_stale() {
        let stale = ReplicaReport { stale: true, repaired: true, ..report(3, ReplicaStatus::Answered, 1_100) };
        let replicas = vec![stale, report(2, ReplicaStatus::Answered, 210), ReplicaReport::not_asked(NodeId(1))];
        let receipt = Receipt { versions: 2, ..receipt(Level::Quorum, replicas) };
        insta::assert_snapshot!("quorum", answered(&Regions::default(), &request("get", Access::Read), &receipt));
    }

    #[test]
    fn a_write_below_its_homes_tells_of_hints_and_of_those_still_awaited() {
        let hinted = ReplicaReport { hinted: true, ..report(1, ReplicaStatus::Down, 0) };
        let replicas = vec![report(2, ReplicaStatus::Answered, 900), hinted, report(3, ReplicaStatus::Waiting, 0)];
        let receipt = Receipt { hint_only: false, needed: 1, ..receipt(Level::One, replicas) };
        insta::assert_snapshot!("one", answered(&Regions::default(), &request("put", Access::Write), &receipt));
    }

    #[test]
    fn a_failure_tells_who_has_it_and_who_did_not_answer() {
        let replicas = vec![
            report(2, ReplicaStatus::Answered, 900),
            report(3, ReplicaStatus::TimedOut, 500_000),
            report(1, ReplicaStatus::Refused(Refusal::DiskFull), 1_500),
        ];
        let outcome = Outcome::Unknown;
        let failure = Box::new(Failure { reason: Reason::TimedOut { needed: 2, answered: 1 }, outcome, replicas });
        let error = Error::Failed { operation: operation(), coordinator: NodeId(2), failure, outcome };
        let text = failed(&Regions::default(), &request("put", Access::Write), Some(Level::Quorum), &error);
        insta::assert_snapshot!(text, @r#"
        put "cart:7" at quorum, bucket default: failed, outcome unknown
          slot 9546, partition p149, home replicas n2 n3 n1
          after  900us  n2 stored the write
          after  1.5ms  n1 has no disk space left
          after  500ms  n3 timed out
        "#);
    }

    #[test]
    fn a_linearizable_request_tells_how_it_was_decided() {
        let last = |access, receipt: &Receipt| {
            let story = answered(&Regions::default(), &request("get", access), receipt);
            story.lines().rev().nth(1).map(|line| line.trim().to_owned()).unwrap_or_default()
        };
        let answered = vec![report(2, ReplicaStatus::Answered, 900), report(1, ReplicaStatus::Answered, 1_000)];
        let plain = receipt(Level::Linearizable, answered.clone());
        assert_eq!(last(Access::Read, &plain), "1 round trip: what was read is known to be decided");
        let mended =
            answered.into_iter().map(|report| ReplicaReport { repaired: report.node == NodeId(1), ..report }).collect();
        let text = last(Access::Read, &receipt(Level::Linearizable, mended));
        assert_eq!(text, "2 round trips: the newest state was brought to a majority before the answer");
        assert_eq!(last(Access::Write, &Receipt { rounds: 1, ..plain.clone() }), "agreed on in 1 round of consensus");
        let text = last(Access::Write, &Receipt { rounds: 3, ..plain });
        assert_eq!(text, "agreed on in round 3 of consensus; others came between the earlier ones");
    }

    #[test]
    fn answers_from_outside_the_region_of_the_coordinator_are_marked() {
        let nodes = [(1, "ap"), (2, "eu"), (3, "us")].map(|(id, name)| (NodeId(id), name.parse().expect("a region")));
        let regions = Regions { nodes: nodes.into(), ..Regions::default() };
        let replicas = vec![
            report(2, ReplicaStatus::Answered, 200),
            report(3, ReplicaStatus::Answered, 41_000),
            report(1, ReplicaStatus::Waiting, 0),
        ];
        let text = answered(&regions, &request("get", Access::Read), &receipt(Level::Quorum, replicas));
        for end in [
            "n2 in eu coordinated",
            "n2 in eu answered",
            "n3 in us answered, from another region",
            "n1 in ap had not answered yet",
        ] {
            assert!(text.lines().any(|line| line.ends_with(end)), "{end}: {text}");
        }
    }

    #[test]
    fn a_hint_is_not_called_a_replica() {
        let replicas = vec![ReplicaReport { hinted: true, ..report(1, ReplicaStatus::Down, 0) }];
        let receipt = Receipt { hint_only: true, ..receipt(Level::Any, replicas) };
        let story = answered(&Regions::default(), &request("put", Access::Write), &receipt);
        assert!(story.contains("no home replica holds the write yet: only a hint does"), "{story}");
    }
}

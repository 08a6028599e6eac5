//! Authorisation and quotas: passes each call of a client or a gateway through the node's [`guard`].

use quorate_node::service::guard::{self, Guard, Leaving, Need, NodeCall};
use quorate_protocol::api::failure::{Failure, Reason};
use quorate_protocol::client::idempotency::VISIBLE_PREFIX;
use quorate_protocol::membership::layout::Layout;
use quorate_rpc::kv::{KeyValueRequest as Call, KeyValueResponse as Response};
use quorate_rpc::tarpc::ServerError;

use super::KvService;
use super::unsent::Weighed;

type Answer = Result<Response, ServerError>;

fn need(request: &Call) -> Need<'_> {
    match request {
        Call::FeedDated { request, .. } => Need::read(request.bucket, &request.prefix),
        Call::Read { request } | Call::ReadBounded { request } => Need::read(request.bucket, &request.key),
        Call::Query { request } => Need::query(request),
        Call::Scan { request } | Call::ScanTo { request, .. } | Call::Count { request } => {
            Need::read(request.bucket, &request.range.prefix)
        }
        Call::Copy { bucket, key } => Need::read(*bucket, key),
        Call::Follow { request } => Need::follow(&request.followed),
        Call::Write { request } => Need::write(request),
        Call::Change { request } => Need::change(request),
        Call::Outcome { request } => Need::outcome(request),
        Call::Commit { request } => Need::commit(request),
        Call::Settle { request } => Need::settle(request),
        Call::Snapshot { .. } => Need::Node(NodeCall::Backup),
        Call::AuditRestore { .. } => Need::Node(NodeCall::Restore),
        Call::Confirm { request } => Need::Client(request.client),
        Call::Compare {} | Call::Scrub {} => Need::Node(NodeCall::Heal),
        Call::Usage {} | Call::Audit {} | Call::Diagnostics {} => Need::Node(NodeCall::Users),
        // The handlers of these four calls make further checks themselves.
        Call::WriteMany { .. } | Call::Command { .. } => Need::Node(NodeCall::Connect),
        Call::Layout {} | Call::ChangeLayout { .. } => Need::Node(NodeCall::Layout),
        Call::Activity {} | Call::Traced { .. } | Call::ClusterVersion {} => Need::Node(NodeCall::Status),
        Call::MoveProgress {} | Call::Regions {} | Call::Lag {} | Call::View {} | Call::Links {} => {
            Need::Node(NodeCall::Status)
        }
        Call::Topology {} | Call::Tick {} | Call::Doors {} | Call::Versions {} => Need::Node(NodeCall::Status),
        Call::RetiredNews {} | Call::RetiredFeed {} => Need::Node(NodeCall::Connect),
        Call::Status {} | Call::Metrics {} | Call::Partitions {} | Call::Time {} => Need::Node(NodeCall::Status),
    }
}

impl KvService {
    /// Whether there is nothing to check.
    pub(super) fn is_free(&self) -> bool {
        guard::is_free(&self.asker.principal, &self.server.node.placement.map().layout)
    }

    /// Serves a call if its caller has the right, once the caller's quotas admit the call.
    pub(super) async fn guarded(&self, request: Call) -> Answer {
        let node = &self.server.node;
        let guard = || Guard { node, principal: &self.asker.principal, now_s: self.server.now_s() };
        let payers = match guard().admit(need(&request)).await {
            Ok(payers) => payers,
            // Each transaction with an idempotency key looks for a visible receipt, also without the right to have one.
            Err(reason @ Reason::Denied { .. }) if reads_visible_receipt(&request) => return refusal(&request, reason),
            Err(reason) => return refusal(&request, self.refused(reason).await),
        };
        let followed = match &request {
            Call::Follow { request } => Some(request.followed.clone()),
            _ => None,
        };
        let answer = self.serve_call(request).await?;
        let leaving = match (&followed, &answer) {
            (Some(followed), _) => Leaving::News(followed),
            (_, Response::Scan(Ok(page)) | Response::ScanTo(Ok(page))) => {
                Leaving::Read(answer.bytes(), page.keys.len())
            }
            (_, Response::Count(Ok(counted))) => Leaving::Read(answer.bytes(), counted.keys_read as usize),
            (_, Response::FeedDated(Ok(Some((page, _))))) => Leaving::Read(answer.bytes(), page.events.len()),
            (
                _,
                Response::Read(Ok(_)) | Response::ReadBounded(Ok(_)) | Response::Query(Ok(_)) | Response::Copy(Ok(_)),
            ) => Leaving::Read(answer.bytes(), 0),
            _ => Leaving::Other(answer.bytes()),
        };
        let Err(reason) = guard().release(&payers, leaving).await else { return Ok(answer) };
        let refusal = withheld(answer);
        Ok(refusal(Failure::refused(self.refused(reason).await)))
    }

    /// Whether the caller may make a call by this layout.
    pub(crate) fn may(&self, layout: &Layout, call: NodeCall<'_>) -> Result<(), Reason> {
        call.check_at(&self.server.node, &self.asker.principal, layout, self.server.now_s())
    }

    /// Counts a refusal, and logs a denial now and then.
    pub(crate) fn note_refusal(&self, reason: &Reason) {
        self.server.metrics.access.refused(reason);
        if !matches!(reason, Reason::OverQuota { .. })
            && let Some(untold) = self.server.refusals.admit()
        {
            tracing::warn!(who = %self.asker.principal, %reason, untold, "request denied");
        }
    }

    /// Counts a refusal, and delays the refusal if its reason is a quota.
    pub(crate) async fn refused(&self, mut reason: Reason) -> Reason {
        self.note_refusal(&reason);
        if let Reason::OverQuota { retry_after_ms, .. } = &mut reason {
            guard::hold_back(&self.server.node, retry_after_ms, rand::random_range).await;
        }
        reason
    }
}

fn reads_visible_receipt(call: &Call) -> bool {
    matches!(call, Call::Read { request } if request.key.starts_with(VISIBLE_PREFIX))
}

/// Drops the answer to a read. Returns the function that builds a refusal of the same kind of request.
fn withheld(answer: Response) -> fn(Failure) -> Response {
    match answer {
        Response::Scan(_page) => |failure| Response::Scan(Err(failure)),
        Response::Count(_) => |failure| Response::Count(Err(failure)),
        Response::ScanTo(_) => |failure| Response::ScanTo(Err(failure)),
        Response::FeedDated(_) => |failure| Response::FeedDated(Err(failure)),
        Response::ReadBounded(_) => |failure| Response::ReadBounded(Err(failure)),
        Response::Query(_) => |failure| Response::Query(Err(failure)),
        Response::Copy(_) => |failure| Response::Copy(Err(failure)),
        Response::Follow(_) => |failure| Response::Follow(Err(failure)),
        _ => |failure| Response::Read(Err(failure)),
    }
}

/// The answer to a call that is not begun.
fn refusal(request: &Call, reason: Reason) -> Answer {
    let failure = Failure::refused(reason);
    Ok(match request {
        Call::Read { .. } => Response::Read(Err(failure)),
        Call::Write { request } => Response::Write(Err(failure.of(request.attempt))),
        Call::WriteMany { .. } => Response::WriteMany(Err(failure)),
        Call::Change { request } => Response::Change(Err(failure.of(request.attempt))),
        Call::Outcome { .. } => Response::Outcome(Err(failure)),
        Call::Commit { request } => Response::Commit(Err(failure.of(request.attempt))),
        Call::Settle { .. } => Response::Settle(Err(failure)),
        Call::FeedDated { .. } => Response::FeedDated(Err(failure)),
        Call::ReadBounded { .. } => Response::ReadBounded(Err(failure)),
        Call::Query { .. } => Response::Query(Err(failure)),
        Call::Scan { .. } => Response::Scan(Err(failure)),
        Call::Count { .. } => Response::Count(Err(failure)),
        Call::ScanTo { .. } => Response::ScanTo(Err(failure)),
        Call::Activity {} => Response::Activity(Err(failure)),
        Call::Follow { .. } => Response::Follow(Err(failure)),
        Call::Copy { .. } => Response::Copy(Err(failure)),
        Call::Command { .. } => Response::Command(Err(failure)),
        Call::Usage {} => Response::Usage(Err(failure)),
        Call::Audit {} => Response::Audit(Err(failure)),
        Call::Diagnostics {} => Response::Diagnostics(Err(failure)),
        _ => return Err(quorate_rpc::kv::refusal(&failure.reason)),
    })
}

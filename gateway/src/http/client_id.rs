//! Client ids: what a client library needs to make its own operation ids. The node keeps no state for it.

use std::time::Duration;

use axum::Json;
use quorate_client::ClientId;
use quorate_protocol::client::deadlines::DEFAULT_MICROS;
use serde::Serialize;
use utoipa::ToSchema;

use super::problem::Problem;
use super::request::ApiRequest;

#[derive(Serialize, ToSchema)]
pub(super) struct NewClient {
    /// The first part of an operation id. Only this user may use it, at any node.
    client: String,
    /// This node's clock, in milliseconds since 1970.
    now_ms: u64,
    /// The first part of `Quorate-Delivery`. Only this process of this node runs a request with this ticket.
    #[schema(value_type = Option<String>, nullable = false)]
    ticket: String,
    /// The deadline of a request that names none, in milliseconds. It grows with the round trip between the nodes.
    #[schema(value_type = Option<u64>, nullable = false)]
    deadline_ms: u128,
}

/// Get a client id
///
/// With it, a client makes operation ids for `Idempotency-Key`: `CLIENT.SLOT.SEQUENCE.TIME`. A slot is a number below
/// 65535, and has one operation at a time. The sequence number grows with each operation of the client. The time, in
/// milliseconds, grows with each operation of the slot. A slot is not used again after an unknown outcome.
///
/// Any `PUT`, `DELETE` or `POST` takes the header `Quorate-Delivery: TICKET.SLOT.SEQUENCE`. Of all copies of such a
/// request at most one runs, at the node that gave the ticket. Any other node answers 410. A slot is a number below
/// 65536, and has one request at a time. The sequence number grows with each request of the slot.
#[utoipa::path(post, path = "/v1/clients", tag = "Keys",
    responses((status = 200, description = "A new id.", body = NewClient)))]
pub(super) async fn new_client(request: ApiRequest) -> Result<Json<NewClient>, Problem> {
    request.head.takes(&[])?;
    let random = ClientId(rand::random());
    let client = request.caller.principal.user_name().map_or(random, |user| user.client(random));
    let (now_ms, ticket) = (request.gateway().node.now_ms(), request.gateway().deliveries.ticket().to_string());
    let deadline_ms = request.gateway().node.stretched(Duration::from_micros(DEFAULT_MICROS)).as_millis();
    Ok(Json(NewClient { client: client.to_string(), now_ms, ticket, deadline_ms }))
}

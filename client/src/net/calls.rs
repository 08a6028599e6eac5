//! Call transport: over a connection, or straight to the node in this process.

use std::sync::Arc;
use std::time::Duration;

use futures::TryFutureExt;
use futures::future::Either;
use quorate_rpc::kv::{KeyValueRequest, KeyValueResponse, Local};
use quorate_rpc::trace::TraceParent;
use tarpc::client::stub::Stub;
use tarpc::client::{Channel, RpcError};
use tarpc::context::Context;

use crate::net::link::call_context;

/// The transport of calls: a connection to a remote node, or the node in this process.
#[derive(Clone, Debug)]
pub(crate) enum Calls {
    Remote(Channel<KeyValueRequest, KeyValueResponse>),
    Local(Arc<dyn Local>),
}

impl Calls {
    /// Makes a call that may take `left`.
    pub(crate) fn send(
        &self,
        left: Duration,
        request: KeyValueRequest,
    ) -> impl Future<Output = Result<KeyValueResponse, RpcError>> + Send {
        match self {
            Self::Remote(channel) => Either::Left(Box::pin(channel.call(call_context(left), traced(request)))),
            Self::Local(node) => Either::Right(node.call(request).map_err(RpcError::Server)),
        }
    }
}

impl Stub for Calls {
    type Req = KeyValueRequest;
    type Resp = KeyValueResponse;

    async fn call(&self, context: Context, request: KeyValueRequest) -> Result<KeyValueResponse, RpcError> {
        match self {
            Self::Remote(channel) => channel.call(context, traced(request)).await,
            Self::Local(node) => node.call(request).await.map_err(RpcError::Server),
        }
    }
}

fn traced(request: KeyValueRequest) -> KeyValueRequest {
    TraceParent::current().into_iter().fold(request, KeyValueRequest::traced)
}

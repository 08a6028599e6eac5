//! Withdrawals: changes that take a login or a right from a user, and so must be in force on every member.
//!
//! **Promise.** The command succeeds only if each member that is not given up has confirmed the change.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use futures::future::join_all;
use quorate_client::{Client, Error, LinkError, Reason};
use quorate_config::Tls;
use quorate_protocol::admission::users::UserName;
use quorate_protocol::membership::layout::{Layout, LayoutChange, LayoutRefusal};
use quorate_ring::NodeId;
use quorate_rpc::hello::{HelloError, HelloRefusal};
use quorate_rpc::login::LoginRefusal;
use tokio::time::{Instant, sleep};

use crate::error::CliError;
use crate::error::exit::Exit;
use crate::membership::layout::{self, LayoutError};
use crate::output::json;

/// How long the command waits for the members. A member that runs learns of a change by itself within this time.
const CONFIRM_WITHIN: Duration = Duration::from_secs(5);
const POLL_EVERY: Duration = Duration::from_millis(100);

#[derive(Debug, thiserror::Error)]
#[error("the change is made, but is not confirmed by {nodes}, which may admit {name} as before {until}")]
struct Unconfirmed {
    nodes: String,
    name: UserName,
    until: Until,
}

/// The time until which a member that is cut off may go by its old list of users.
#[derive(Debug, thiserror::Error)]
enum Until {
    #[error("until it is back; lists of users expire only after `quorate upgrade finalize`")]
    Back,
    #[error("until {}, or longer if its tls.trust_users_for is above {}", time(*.0), humantime::format_duration(*.1))]
    Expiry(SystemTime, Duration),
    #[error("until {}, and with a certificate until it is back", time(*.0))]
    BackOrExpiry(SystemTime),
}

fn time(at: SystemTime) -> impl std::fmt::Display {
    // The text has whole seconds, and must not be early.
    humantime::format_rfc3339_seconds(at + Duration::from_secs(1))
}

/// Makes a change that takes something from the user `name`, and waits for all members. Returns the layout after it.
///
/// # Errors
/// As [`layout::change`]. Exit 6 if the change is made, and a member has not confirmed it.
pub(super) async fn make(
    (client, before): (&Client, &Layout),
    name: &UserName,
    wanted: impl Fn(&Layout) -> Result<LayoutChange, LayoutRefusal>,
) -> Result<Arc<Layout>, CliError> {
    confirmed((client, before), name, layout::change(client, None, wanted)).await
}

/// Awaits `change`, which returns a layout that has the withdrawal, and then waits for all members.
///
/// # Errors
/// The errors of `change`. Exit 6 if a member has not confirmed the layout.
pub(super) async fn confirmed(
    (client, before): (&Client, &Layout),
    name: &UserName,
    change: impl Future<Output = Result<Arc<Layout>, LayoutError>>,
) -> Result<Arc<Layout>, CliError> {
    // The change may end this command's own login, so ask first.
    let periods = join_all(awaited(before).map(async |node| Some((node, trust_period(client, node).await?)))).await;
    let (admitting, periods): (BTreeSet<_>, Vec<_>) = periods.into_iter().flatten().unzip();
    let after = change.await?;
    let (made_at, deadline) = (client.now(), Instant::now() + CONFIRM_WITHIN);
    let if_silent =
        async |node| (!confirms(client, node, &after, admitting.contains(&node), deadline).await).then_some(node);
    let silent = Vec::from_iter(join_all(awaited(&after).map(if_silent)).await.into_iter().flatten());
    if silent.is_empty() {
        return Ok(after);
    }
    let period = periods.into_iter().flatten().max().unwrap_or(Tls::TRUST_USERS_FOR);
    let until = match after.version().expires_user_lists() {
        false => Until::Back,
        true if *name == UserName::admin() => Until::BackOrExpiry(made_at + period),
        true => Until::Expiry(made_at + period, period),
    };
    let nodes = json::nodes(silent).join(", ");
    Err(CliError::new(Exit::Unavailable, Unconfirmed { nodes, name: name.clone(), until }))
}

fn awaited(layout: &Layout) -> impl Iterator<Item = NodeId> {
    layout.members().keys().copied().filter(|node| !layout.is_given_up(*node))
}

/// Asks a node for its `tls.trust_users_for`, which earlier releases lack. None unless the node admits this command.
async fn trust_period(client: &Client, node: NodeId) -> Option<Option<Duration>> {
    let told = client.diagnostics_of(node).await.ok()?.ok()?;
    Some(Tls::trust_users_for_in(&told.reloaded.unwrap_or(told.settings)))
}

/// Waits until a node goes by `layout`. If the node `has_admitted` this command before and now refuses its login, the
/// change has ended that login there.
async fn confirms(client: &Client, node: NodeId, layout: &Layout, has_admitted: bool, deadline: Instant) -> bool {
    loop {
        match client.layout_of(node).await {
            Ok(Some(known)) if known.epoch() >= layout.epoch() => return true,
            Err(error) if has_admitted && is_login_refused(&error) => return true,
            _ if Instant::now() >= deadline => return false,
            _ => sleep(POLL_EVERY).await,
        }
    }
}

fn is_login_refused(error: &Error) -> bool {
    let is_refusal = |it: &LinkError| {
        matches!(
            it,
            LinkError::Hello(HelloError::Refused(HelloRefusal::Login(LoginRefusal::Wrong | LoginRefusal::Revoked)))
        )
    };
    match error {
        Error::Unreachable { nodes, .. } => nodes.iter().any(|node| is_refusal(&node.error)),
        _ => error.reason() == Some(&Reason::NotLoggedIn),
    }
}

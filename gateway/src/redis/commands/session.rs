//! Redis session: the state of a connection, and the commands that change it.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use quorate_client::Level;
use quorate_protocol::admission::users::Principal;
use quorate_rpc::login::{Login, LoginRefusal};
use quorate_server::ConnectionSlot;

use super::about::REDIS_VERSION;
use super::transaction::Transaction;
use crate::failure::Kind::NotLoggedIn;
use crate::redis::engine::peers::Message;
use crate::redis::engine::peers::connections::{Details, Filter, Listed};
use crate::redis::engine::peers::subscriber::Subscriber;
use crate::redis::engine::{Caller, Gateway, Workspace};
use crate::redis::resp::{Answer, Error, OK, Reply, SYNTAX, integer, option, shown};

/// The longest name of a connection.
const NAME_BYTES_MAX: usize = 1_024;

const WRONGPASS: Error = Error::verbatim("WRONGPASS invalid username-password pair or user is disabled.");

pub(crate) struct Session {
    /// Follows from `db`, the levels and the transaction.
    pub(crate) caller: Arc<Caller>,
    /// The index of the session's bucket in `redis.buckets`.
    pub(crate) db: usize,
    /// The level that the connection or its listener names.
    pub(crate) level: Option<Level>,
    pub(crate) listener_level: Option<Level>,
    pub(crate) transaction: Transaction,
    pub(crate) is_resp3: bool,
    /// Whether the session has ended, so that the connection reads no more commands.
    pub(crate) is_over: bool,
    /// The principal of the client's certificate.
    shown: Principal,
    /// The logged-in principal; at first that of the certificate.
    pub(crate) principal: Principal,
    pub(crate) listed: Arc<Listed>,
    /// The connection's subscriptions. `None` before its first command about subscriptions.
    pub(crate) subscriber: Option<Subscriber>,
}

impl Session {
    pub(crate) fn new(
        gateway: &Arc<Gateway>,
        level: Option<Level>,
        slot: Arc<ConnectionSlot>,
        shown: Principal,
    ) -> Self {
        let principal = if gateway.node.knows(&shown) { shown.clone() } else { Principal::Nobody };
        let listed = Listed::new(gateway, slot.caller());
        listed.details.lock().user = principal.user_name().cloned();
        let in_force = level.or_else(|| gateway.default_level(0));
        Self {
            caller: Caller::new(
                gateway,
                gateway.client_for((&principal, 0), in_force),
                (&principal, 0),
                in_force,
                slot,
            ),
            shown,
            principal,
            db: 0,
            level,
            listener_level: level,
            transaction: Transaction::default(),
            is_resp3: false,
            is_over: false,
            listed,
            subscriber: None,
        }
    }

    /// The level of the next command; that of the bucket if absent.
    fn level_in_force(&self) -> Option<Level> {
        let named = self.transaction.is_watching().then_some(Level::Linearizable).or(self.level);
        named.or_else(|| self.caller.gateway.default_level(self.db))
    }

    /// Whether `caller` must be renewed, because the upgrade was finalised or the bucket has got another level.
    pub(crate) fn has_outdated_level(&self) -> bool {
        self.caller.level != self.level_in_force()
    }

    /// Rebuilds `caller` after a change of login, bucket or level.
    pub(crate) fn renew_caller(&mut self) {
        let level = self.level_in_force();
        let Caller { gateway, slot, .. } = &*self.caller;
        let client = gateway.client_for((&self.principal, self.db), level);
        self.caller = Caller::new(gateway, client, (&self.principal, self.db), level, Arc::clone(slot));
        let mut details = self.listed.details.lock();
        (details.db, details.user) = (self.db, self.principal.user_name().cloned());
    }

    /// Whether the connection is in RESP2's subscribed mode, where a client could not tell most replies from messages.
    pub(crate) fn only_listens(&self) -> bool {
        !self.is_resp3 && self.subscriber.as_ref().is_some_and(Subscriber::is_subscribed)
    }

    /// Whether the connection has a login that is still valid.
    pub(crate) fn is_logged_in(&self) -> bool {
        self.caller.gateway.node.knows(&self.principal)
    }

    /// The answer to a command that needs a login.
    pub(crate) async fn not_logged_in(&self) -> Error {
        let shown = if self.principal == Principal::Nobody { &self.shown } else { &Principal::Nobody };
        match self.caller.gateway.node.log_in(shown, None, &self.caller.slot).await {
            Err(refusal @ LoginRefusal::Revoked) => Error::Gateway(NotLoggedIn, format!("{refusal}").into()),
            _ => Error::new(NotLoggedIn, "Authentication required."),
        }
    }

    fn protocol(&self) -> u8 {
        2 + u8::from(self.is_resp3)
    }
}

pub(crate) fn ping(args: &[Bytes]) -> Answer {
    match args {
        [] => Ok(Reply::Status("PONG")),
        [text] => Ok(Reply::Bulk(text.clone())),
        _ => Err(Error::Arity("ping")),
    }
}

/// A secret alone is a token, or the password of the user `default`.
pub(crate) async fn auth(session: &mut Session, args: &[Bytes]) -> Answer {
    if session.shown == Principal::Anybody {
        return auth_without_users(args);
    }
    let (node, text) = (&session.caller.gateway.node, |word: &Bytes| String::from_utf8_lossy(word).into_owned());
    let login = match args {
        [secret] if Login::is_token(&text(secret)) => Login::token(&text(secret)),
        [secret] => Login::Secret { user: "default".to_owned(), secret: text(secret) },
        [user, secret] => Login::Secret { user: text(user), secret: text(secret) },
        _ => return Err(SYNTAX),
    };
    session.principal = match node.log_in(&session.shown, Some(&login), &session.caller.slot).await {
        Ok(principal) => principal,
        Err(LoginRefusal::Wrong) => return Err(WRONGPASS),
        Err(refusal) => return Err(Error::Verbatim(format!("WRONGPASS {refusal}").into())),
    };
    session.renew_caller();
    Ok(OK)
}

/// Answers `AUTH` as a Redis without passwords does.
fn auth_without_users(args: &[Bytes]) -> Answer {
    match args {
        [_] => Err(Error::invalid(
            "AUTH <password> called without any password configured for the default user. Are you sure your \
             configuration is correct?",
        )),
        [user, _] if user == "default" => Ok(OK),
        [_, _] => Err(WRONGPASS),
        _ => Err(SYNTAX),
    }
}

pub(crate) async fn hello(session: &mut Session, args: &[Bytes]) -> Answer {
    let is_resp3 = match args.first().map(|version| integer(version)) {
        None => session.is_resp3,
        Some(Ok(version @ (2 | 3))) => version == 3,
        Some(Ok(_)) => return Err(Error::verbatim("NOPROTO unsupported protocol version")),
        Some(Err(_)) => return Err(Error::invalid("Protocol version is not an integer or out of range")),
    };
    let mut options = args.get(1..).unwrap_or_default();
    while let [name, rest @ ..] = options {
        options = match (option(name).as_str(), rest) {
            ("auth", [_, _, behind @ ..]) => auth(session, &rest[..2]).await.map(|_| behind)?,
            ("setname", [_, behind @ ..]) => set_name(session, rest).map(|_| behind)?,
            _ => return Err(format!("Syntax error in HELLO option '{}'", shown(name)).into()),
        };
    }
    if !session.is_logged_in() {
        return Err(session.not_logged_in().await);
    }
    session.is_resp3 = is_resp3;
    session.listed.details.lock().is_resp3 = is_resp3;
    Ok(Reply::Map(vec![
        ("server", Reply::bulk("quorate")),
        ("version", Reply::bulk(REDIS_VERSION)),
        ("proto", Reply::count(session.protocol())),
        ("id", Reply::Integer(session.listed.id)),
        ("mode", Reply::bulk("standalone")),
        ("role", Reply::bulk("master")),
        ("modules", Reply::Array(Vec::new())),
    ]))
}

pub(crate) async fn select(session: &mut Session, args: &[Bytes]) -> Answer {
    session.db = session.caller.open(&args[0]).await?;
    session.renew_caller();
    Ok(OK)
}

pub(crate) fn select_within(space: &mut Workspace, args: &[Bytes]) -> Answer {
    space.db = space.open(&args[0])?;
    Ok(OK)
}

pub(crate) fn quit(session: &mut Session, _: &[Bytes]) -> Answer {
    session.is_over = true;
    Ok(OK)
}

pub(crate) fn reset(session: &mut Session, _: &[Bytes]) -> Answer {
    let new = Session::new(
        &session.caller.gateway,
        session.listener_level,
        Arc::clone(&session.caller.slot),
        session.shown.clone(),
    );
    *session = Session { listed: Arc::clone(&session.listed), ..new };
    let mut details = session.listed.details.lock();
    let (old, user) = (std::mem::take(&mut *details), session.principal.user_name().cloned());
    *details = Details { name: String::new(), user, db: 0, is_resp3: false, subscriptions: [0; 3], ..old };
    Ok(Reply::Status("RESET"))
}

pub(crate) fn set_name(session: &mut Session, args: &[Bytes]) -> Answer {
    session.listed.details.lock().name = checked_name("Client names", &args[0])?;
    Ok(OK)
}

pub(crate) fn set_info(session: &mut Session, args: &[Bytes]) -> Answer {
    let mut details = session.listed.details.lock();
    let field = match option(&args[0]).as_str() {
        "lib-name" => &mut details.library,
        "lib-ver" => &mut details.library_version,
        _ => return Err(format!("Unrecognized option '{}'", shown(&args[0])).into()),
    };
    *field = checked_name(&shown(&args[0]), &args[1])?;
    Ok(OK)
}

fn checked_name(what: &str, name: &[u8]) -> Result<String, Error> {
    if !name.iter().all(u8::is_ascii_graphic) {
        return Err(format!("{what} cannot contain spaces, newlines or special characters.").into());
    }
    if name.len() > NAME_BYTES_MAX {
        return Err(format!("a client name has at most {NAME_BYTES_MAX} bytes").into());
    }
    Ok(String::from_utf8_lossy(name).into_owned())
}

pub(crate) fn name(session: &mut Session, _: &[Bytes]) -> Answer {
    let name = &session.listed.details.lock().name;
    Ok(if name.is_empty() { Reply::Nil } else { Reply::bulk(name) })
}

pub(crate) fn id(session: &mut Session, _: &[Bytes]) -> Answer {
    Ok(Reply::Integer(session.listed.id))
}

pub(crate) fn info(session: &mut Session, _: &[Bytes]) -> Answer {
    Ok(Reply::Text(session.listed.line()))
}

pub(crate) async fn list(session: &mut Session, args: &[Bytes]) -> Answer {
    let filter = match (args.first().map(|word| option(word)).as_deref(), args) {
        (None, _) => Filter::All,
        (Some("type"), [_, kind]) => match option(kind).as_str() {
            "normal" => Filter::Subscribed(false),
            "pubsub" => Filter::Subscribed(true),
            "master" | "replica" | "slave" => Filter::Ids(BTreeSet::new()),
            _ => return Err(format!("Unknown client type '{}'", shown(kind)).into()),
        },
        (Some("id"), [_, _, ..]) => {
            let ids: Result<_, _> = args[1..].iter().map(|id| integer(id)).collect();
            Filter::Ids(ids.or(Err(Error::invalid("Invalid client ID")))?)
        }
        _ => return Err(SYNTAX),
    };
    let lines =
        session.caller.gateway.ask_all::<String>(&Message::Connections(session.principal.clone(), filter)).await?;
    Ok(Reply::Text(lines.into_iter().flatten().collect()))
}

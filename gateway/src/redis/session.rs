//! Redis session: the state of a connection, and the commands that change it.

use std::sync::Arc;

use bytes::Bytes;
use quorate_client::{Level, Reason, ScopedLevel};
use quorate_protocol::BucketName;
use quorate_protocol::admission::users::{Principal, Right};
use quorate_rpc::login::{Login, LoginRefusal};
use quorate_server::ConnectionSlot;

use super::Gateway;
use super::about::REDIS_VERSION;
use super::channels::Subscriber;
use super::connections::{Details, Listed};
use super::keys::Keys;
use super::redirect::Routing;
use super::reply::{Answer, Error, OK, Reply, SYNTAX, integer, option, shown};
use super::transaction::Transaction;
use super::workspace::Workspace;
use crate::failure::Kind::NotLoggedIn;

/// The longest name of a connection.
const NAME_BYTES_MAX: usize = 1_024;

const WRONGPASS: Error = Error::verbatim("WRONGPASS invalid username-password pair or user is disabled.");

pub(super) struct Session {
    /// Follows from `db`, the levels and the transaction.
    pub(super) keys: Arc<Keys>,
    /// The index of its bucket in `redis.buckets`.
    pub(super) db: usize,
    pub(super) level: Option<ScopedLevel>,
    pub(super) listener_level: Option<ScopedLevel>,
    pub(super) transaction: Transaction,
    pub(super) routing: Routing,
    pub(super) is_resp3: bool,
    /// Nothing more is read.
    pub(super) is_over: bool,
    /// The principal of the client's certificate.
    shown: Principal,
    /// The logged-in principal; at first that of the certificate.
    pub(super) principal: Principal,
    pub(super) listed: Arc<Listed>,
    /// None before its first command about subscriptions.
    pub(super) subscriber: Option<Subscriber>,
}

impl Session {
    pub(super) fn new(
        gateway: &Arc<Gateway>,
        level: Option<ScopedLevel>,
        visit: Arc<ConnectionSlot>,
        shown: Principal,
    ) -> Self {
        let principal = if gateway.node.knows(&shown) { shown.clone() } else { Principal::Nobody };
        let listed = Listed::new(gateway, visit.caller());
        listed.details.lock().user = principal.user_name().cloned();
        Self {
            keys: keys(gateway, (&principal, 0), level, visit),
            shown,
            principal,
            db: 0,
            level,
            listener_level: level,
            transaction: Transaction::default(),
            routing: Routing::default(),
            is_resp3: false,
            is_over: false,
            listed,
            subscriber: None,
        }
    }

    /// Rebuilds `keys` after a change of login, bucket or level.
    pub(super) fn renew_keys(&mut self) {
        let level = self.transaction.is_watching().then_some(Level::Linearizable.into()).or(self.level);
        self.keys = keys(&self.keys.gateway, (&self.principal, self.db), level, Arc::clone(&self.keys.visit));
        let mut details = self.listed.details.lock();
        (details.db, details.user) = (self.db, self.principal.user_name().cloned());
    }

    /// Whether it is in RESP2's subscribed mode, where a client could not tell most replies from messages.
    pub(super) fn only_listens(&self) -> bool {
        !self.is_resp3 && self.subscriber.as_ref().is_some_and(Subscriber::is_subscribed)
    }

    /// Whether the connection has a login that is still valid.
    pub(super) fn is_logged_in(&self) -> bool {
        self.keys.gateway.node.knows(&self.principal)
    }

    /// The answer to a command that needs a login.
    pub(super) async fn not_logged_in(&self) -> Error {
        let shown = if self.principal == Principal::Nobody { &self.shown } else { &Principal::Nobody };
        match self.keys.gateway.node.log_in(shown, None, &self.keys.visit).await {
            Err(refusal @ LoginRefusal::Revoked) => Error::Gateway(NotLoggedIn, format!("{refusal}").into()),
            _ => Error::new(NotLoggedIn, "Authentication required."),
        }
    }

    fn protocol(&self) -> u8 {
        2 + u8::from(self.is_resp3)
    }
}

impl Gateway {
    /// An argument that has to be an index of `redis.buckets`.
    pub(super) fn database(&self, word: &[u8]) -> Result<usize, Error> {
        let db = usize::try_from(integer(word)?).ok().filter(|db| *db < self.node.config().redis.buckets.len());
        db.ok_or(Error::invalid("DB index is out of range"))
    }

    /// Checks a right where no request to the node does so.
    pub(super) fn allows(&self, who: &Principal, need: (Right, Option<&BucketName>, &[u8])) -> Result<(), Reason> {
        if *who == Principal::Anybody { Ok(()) } else { who.may(&self.node.layout(), self.node.now_ms() / 1_000, need) }
    }
}

fn keys(
    gateway: &Arc<Gateway>,
    (principal, db): (&Principal, usize),
    level: Option<ScopedLevel>,
    visit: Arc<ConnectionSlot>,
) -> Arc<Keys> {
    let client = gateway.clients.of(principal);
    let bucket = client.bucket(gateway.node.config().redis.buckets[db].as_str());
    let bucket = level.into_iter().fold(bucket, quorate_client::Bucket::at);
    Arc::new(Keys {
        gateway: Arc::clone(gateway),
        level,
        client: client.id(),
        login: client,
        queue: Default::default(),
        db,
        principal: principal.clone(),
        bucket,
        visit,
    })
}

pub(super) fn ping(args: &[Bytes]) -> Answer {
    match args {
        [] => Ok(Reply::Status("PONG")),
        [text] => Ok(Reply::Bulk(text.clone())),
        _ => Err(Error::Arity("ping")),
    }
}

/// A secret alone is a token, or the password of the user `default`.
pub(super) async fn auth(session: &mut Session, args: &[Bytes]) -> Answer {
    if session.shown == Principal::Anybody {
        return auth_without_users(args);
    }
    let (node, text) = (&session.keys.gateway.node, |word: &Bytes| String::from_utf8_lossy(word).into_owned());
    let login = match args {
        [secret] if Login::is_token(&text(secret)) => Login::token(&text(secret)),
        [secret] => Login::Secret { user: "default".to_owned(), secret: text(secret) },
        [user, secret] => Login::Secret { user: text(user), secret: text(secret) },
        _ => return Err(SYNTAX),
    };
    session.principal = match node.log_in(&session.shown, Some(&login), &session.keys.visit).await {
        Ok(principal) => principal,
        Err(LoginRefusal::Wrong) => return Err(WRONGPASS),
        Err(refusal) => return Err(Error::Verbatim(format!("WRONGPASS {refusal}").into())),
    };
    session.renew_keys();
    Ok(OK)
}

/// As a Redis without passwords.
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

pub(super) async fn hello(session: &mut Session, args: &[Bytes]) -> Answer {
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

pub(super) async fn select(session: &mut Session, args: &[Bytes]) -> Answer {
    session.db = session.keys.open(&args[0]).await?;
    session.renew_keys();
    Ok(OK)
}

pub(super) fn select_within(space: &mut Workspace, args: &[Bytes]) -> Answer {
    space.db = space.open(&args[0])?;
    Ok(OK)
}

pub(super) fn quit(session: &mut Session, _: &[Bytes]) -> Answer {
    session.is_over = true;
    Ok(OK)
}

pub(super) fn reset(session: &mut Session, _: &[Bytes]) -> Answer {
    let new = Session::new(
        &session.keys.gateway,
        session.listener_level,
        Arc::clone(&session.keys.visit),
        session.shown.clone(),
    );
    *session = Session { listed: Arc::clone(&session.listed), ..new };
    let mut details = session.listed.details.lock();
    let (old, user) = (std::mem::take(&mut *details), session.principal.user_name().cloned());
    *details = Details { name: String::new(), user, db: 0, is_resp3: false, subscriptions: [0; 3], ..old };
    Ok(Reply::Status("RESET"))
}

pub(super) fn set_name(session: &mut Session, args: &[Bytes]) -> Answer {
    session.listed.details.lock().name = checked_name("Client names", &args[0])?;
    Ok(OK)
}

pub(super) fn set_info(session: &mut Session, args: &[Bytes]) -> Answer {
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

pub(super) fn name(session: &mut Session, _: &[Bytes]) -> Answer {
    let name = &session.listed.details.lock().name;
    Ok(if name.is_empty() { Reply::Nil } else { Reply::bulk(name) })
}

pub(super) fn id(session: &mut Session, _: &[Bytes]) -> Answer {
    Ok(Reply::Integer(session.listed.id))
}

pub(super) fn info(session: &mut Session, _: &[Bytes]) -> Answer {
    Ok(Reply::Text(session.listed.line()))
}

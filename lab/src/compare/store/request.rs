//! Parses `--store` of `quorate compare`, as in `quorate,valkey:replica+wait`.
//!
//! Each item is `NAME[:MODE+..]`. The last item may end in `=ADDRESS,..`, to name a store that is already running.

use std::fmt;

use percent_encoding::percent_decode_str;

use super::InvalidStore;

/// One item of `--store`.
#[derive(Clone, Debug)]
pub enum Choice {
    /// Quorate itself.
    Quorate,
    /// Another store.
    Other(StoreRequest),
}

/// Another store that somebody asked for.
#[derive(Clone, Debug)]
pub struct StoreRequest {
    /// The store's name, as the user wrote it.
    pub name: String,
    /// The modes to compare. An empty list means all modes of the store.
    pub(super) modes: Vec<String>,
    pub(super) kind: Kind,
}

/// A store without endpoints is to be started.
#[derive(Clone, Debug)]
pub(super) enum Kind {
    Valkey(Vec<Endpoint>),
    Etcd(Vec<Endpoint>),
    Adapter(String),
}

/// The address of a store's node, written `[SCHEME://][[USER:]PASSWORD@]HOST:PORT[/PATH]`.
#[derive(Clone, Debug, Default)]
pub(super) struct Endpoint {
    pub(super) address: String,
    pub(super) login: Option<Login>,
    /// The number of a database, or the name under which Sentinels know a primary.
    pub(super) path: String,
}

#[derive(Clone)]
pub(super) struct Login {
    /// The user's name, which is empty for the default user.
    pub(super) user: String,
    pub(super) password: String,
}

impl fmt::Debug for Login {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Login").field("user", &self.user).finish_non_exhaustive()
    }
}

impl Choice {
    /// Reads the value of one `--store`.
    pub fn list(text: &str) -> Result<Vec<Self>, InvalidStore> {
        let (names, place) = text.split_once('=').map_or((text, None), |(names, place)| (names, Some(place)));
        if names.contains('@') || names.contains("://") {
            return Err(InvalidStore::Unnamed);
        }
        let last = names.matches(',').count();
        names.split(',').enumerate().map(|(at, item)| Self::read(item.trim(), place.filter(|_| at == last))).collect()
    }

    fn read(item: &str, place: Option<&str>) -> Result<Self, InvalidStore> {
        let mut words = item.split([':', '+']).map(str::to_owned);
        let (name, modes) = (words.next().unwrap_or_default(), Vec::from_iter(words));
        let endpoints = |schemes| place.map_or(Ok(Vec::new()), |place| Endpoint::list(place, schemes));
        let kind = match name.as_str() {
            "quorate" if modes.is_empty() && place.is_none() => return Ok(Self::Quorate),
            "quorate" => return Err(InvalidStore::Quorate),
            "valkey" | "redis" => Kind::Valkey(endpoints(&["redis", "valkey"])?),
            "etcd" => Kind::Etcd(endpoints(&["http"])?),
            "adapter" => Kind::Adapter(place.filter(|it| !it.is_empty()).ok_or(InvalidStore::NoCommand)?.to_owned()),
            _ => return Err(InvalidStore::Name { name }),
        };
        Ok(Self::Other(StoreRequest { name, modes, kind }))
    }
}

impl Endpoint {
    pub(super) fn local(port: u16) -> Self {
        Self { address: format!("127.0.0.1:{port}"), ..Self::default() }
    }

    fn list(text: &str, schemes: &[&'static str]) -> Result<Vec<Self>, InvalidStore> {
        text.split(',').map(|one| Self::read(one.trim(), schemes)).collect::<Result<_, _>>().map_err(|error| {
            // A comma may have split a password, so nothing before the last `@` is quoted.
            match (error, text.rsplit_once('@')) {
                (InvalidStore::Address { scheme, .. }, Some((_, rest))) => {
                    InvalidStore::Address { address: format!("..@{rest}"), scheme }
                }
                (error, _) => error,
            }
        })
    }

    fn read(text: &str, schemes: &[&'static str]) -> Result<Self, InvalidStore> {
        let (scheme, rest) = text.split_once("://").unwrap_or((schemes[0], text));
        if scheme.strip_suffix('s').is_some_and(|plain| schemes.contains(&plain)) {
            return Err(InvalidStore::Tls);
        }
        let (login, rest) = rest.rsplit_once('@').unwrap_or(("", rest));
        let (address, path) = rest.split_once('/').unwrap_or((rest, ""));
        let is_whole = |(host, port): (&str, &str)| !host.is_empty() && port.parse::<u16>().is_ok();
        if !schemes.contains(&scheme) || !address.rsplit_once(':').is_some_and(is_whole) {
            return Err(InvalidStore::Address { address: text.to_owned(), scheme: schemes[0] });
        }
        let decoded = |text| percent_decode_str(text).decode_utf8_lossy().into_owned();
        let (user, password) = login.split_once(':').unwrap_or(("", login));
        let login = (!login.is_empty()).then(|| Login { user: decoded(user), password: decoded(password) });
        Ok(Self { address: address.to_owned(), login, path: path.to_owned() })
    }
}

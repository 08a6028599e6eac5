//! `[redis]` and `[http]`: the settings of the gateways, which serve Redis clients and HTTP clients.

use std::fmt;
use std::str::FromStr;

use quorate_protocol::{BucketName, Level};

use crate::address::Address;
use crate::error::Problem;
use crate::reader::{Decoder, Subtable, TableReader};

/// The number of databases that a Redis server has by default.
const DATABASES: usize = 16;

/// The gateway for Redis clients. Section `[redis]`.
#[derive(Clone, Debug, PartialEq)]
pub struct Redis {
    /// `redis.address` at `redis.level`, and the further ones of `redis.listeners`. Default: none.
    pub listeners: Vec<Listener>,
    /// `redis.buckets`: the buckets that `SELECT 0`, `SELECT 1` and so on choose.
    pub buckets: Vec<BucketName>,
    /// `redis.redeliver`: the lists whose entries `BLPOP` and `BRPOP` deliver at least once.
    pub redeliver: Vec<String>,
    /// `redis.eventual_deletes`: whether deletes and expiry do without consensus at `local_quorum` and weak levels.
    pub eventual_deletes: bool,
    /// `redis.flush_needs_admin`: whether a flush takes the right `admin` over its bucket, and not only `write`.
    pub flush_needs_admin: bool,
}

/// The door for HTTP, with the console. Section `[http]`.
#[derive(Clone, Debug, PartialEq)]
pub struct Http {
    /// `http.address` at `http.level`, and the further ones of `http.listeners`. Default: none.
    pub listeners: Vec<Listener>,
    /// `http.hosts`: further names under which this node is called. Addresses, `localhost` and the names in its own
    /// addresses are always accepted. Other names are refused, because any web site can point its name at this node.
    pub hosts: Vec<String>,
}

/// An address to listen on, written `LEVEL=HOST:PORT`.
#[derive(Clone, Debug, PartialEq)]
pub struct Listener {
    /// Host and port. Port 0 lets the system choose.
    pub address: Address,
    /// The level of requests that name no level. If absent, the level of the request's bucket applies, but Redis
    /// commands are linearizable unless that level is below `quorum`.
    pub level: Option<Level>,
}

impl Redis {
    pub(crate) fn read(decoder: &mut Decoder, subtable: Subtable) -> Self {
        let mut table = decoder.table("redis", "[redis]", subtable);
        let listeners = listeners(&mut table, "linearizable, or that of a bucket below quorum");
        let further = (1..DATABASES).map(|db| format!("redis-{db}").parse().expect("it is a name"));
        let buckets =
            table.key("buckets").or(Vec::from_iter([BucketName::default_bucket()].into_iter().chain(further)));
        let redeliver = table
            .key("redeliver")
            .check(|all: &Vec<String>| all.iter().try_for_each(|it| names_list(it)))
            .or_unset("no lists")
            .unwrap_or_default();
        let eventual_deletes = table.key("eventual_deletes").or(false);
        let flush_needs_admin = table.key("flush_needs_admin").or(false);
        table.finish();
        Self { listeners, buckets, redeliver, eventual_deletes, flush_needs_admin }
    }
}

impl Http {
    pub(crate) fn read(decoder: &mut Decoder, subtable: Subtable) -> Self {
        let mut table = decoder.table("http", "[http]", subtable);
        let listeners = listeners(&mut table, "that of each bucket");
        let hosts = table.key("hosts").or_unset("no further names").unwrap_or_default();
        table.finish();
        Self { listeners, hosts }
    }
}

fn listeners(table: &mut TableReader<'_>, default_level: &'static str) -> Vec<Listener> {
    let address = table.key("address").or_unset("not served");
    let level = table.key("level").check(|level| can_read(Some(*level))).or_unset(default_level);
    let all_can_read = |all: &Vec<Listener>| all.iter().try_for_each(|listener| can_read(listener.level));
    let further = table.key("listeners").check(all_can_read).or_unset("no further ones").unwrap_or_default();
    address.map(|address| Listener { address, level }).into_iter().chain(further).collect()
}

/// A mistyped name would protect no list, and nobody would notice. The key of the pending entries is longer.
fn names_list(name: &str) -> Result<(), Problem> {
    let is_name = (1..=1_000).contains(&name.len()) && name.trim_matches(['*', '[', ']', ' ']) == name;
    is_name.then_some(()).ok_or_else(|| Problem::NoListName { name: name.to_owned() })
}

/// Refuses `any`: every read that names no level of its own would fail.
fn can_read(level: Option<Level>) -> Result<(), Problem> {
    if level == Some(Level::Any) { Err(Problem::WriteOnlyListener) } else { Ok(()) }
}

impl FromStr for Listener {
    type Err = ();

    fn from_str(text: &str) -> Result<Self, ()> {
        let (level, address) = text.split_once('=').ok_or(())?;
        Ok(Self { address: address.parse().map_err(drop)?, level: Some(level.parse().map_err(drop)?) })
    }
}

impl fmt::Display for Listener {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.level.map_or(Ok(()), |level| write!(f, "{level}="))?;
        self.address.fmt(f)
    }
}

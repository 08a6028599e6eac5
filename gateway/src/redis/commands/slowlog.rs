//! `SLOWLOG`, and the entries of Redis commands in the node's slow log. Of the arguments only the first key is kept.

use std::time::Duration;

use bytes::Bytes;
use quorate_protocol::admission::users::Right;
use quorate_protocol::api::failure::Micros;
use quorate_protocol::limits::KEY_BYTES_MAX;
use quorate_rpc::activity::{ShownKey, SlowRequest};
use tokio::time::Instant;

use super::dispatch::one_key::{Method, OnKeys};
use super::session::Session;
use super::table::{Command, Run};
use crate::failure::Kind;
use crate::redis::engine::Caller;
use crate::redis::resp::{Answer, Error, OK, Reply, integer};

/// The number of digits of a script's SHA-1 that the slow log shows.
const DIGITS_SHOWN: usize = 12;

/// How often the steps of a transaction or script were run, and for how long.
pub(crate) type Runs = (u32, Duration);

impl Caller {
    /// Logs a command that has ended, if it was slow.
    #[inline]
    pub(crate) fn ended(
        &self,
        (command, begun): (&Command, Instant),
        args: &[Bytes],
        answer: &Answer,
        runs: Option<Runs>,
    ) {
        let took = begun.elapsed();
        if took >= self.gateway.node.slow_after() {
            self.log_slow((command, took), args, answer, runs);
        }
    }

    #[cold]
    fn log_slow(&self, (command, took): (&Command, Duration), args: &[Bytes], answer: &Answer, runs: Option<Runs>) {
        let (shown, mut request) =
            (|time: Duration| Micros(time.as_micros() as u64), command.name.to_uppercase().replace('|', " "));
        if command.is_script() {
            let is_digest =
                command.name.starts_with("evalsha") && args[0].len() == 40 && args[0].iter().all(u8::is_ascii_hexdigit);
            request.push(' ');
            let digest = if is_digest { args[0].escape_ascii().to_string() } else { quorate_lua::sha1_hex(&args[0]) };
            request += &digest[..DIGITS_SHOWN];
        }
        let key = command.keys(args).first().map(|key| Bytes::copy_from_slice(&key[..key.len().min(KEY_BYTES_MAX)]));
        let level = self.base_level().map(|level| self.bucket.scoped(level).to_string()).unwrap_or_default();
        let is_linearizable = match command.run {
            Run::Keys(OnKeys { method: Method::Add(_), .. }) => !self.merges_counts(),
            Run::Keys(OnKeys { method: Method::Append | Method::Search | Method::Rewrite, .. }) => true,
            _ => runs.is_some() || command.name == "exec",
        };
        self.gateway.node.log_slow(SlowRequest {
            id: 0,
            at_ms: 0,
            micros: shown(took).0,
            request,
            key: ShownKey { bucket: self.gateway.buckets()[self.db].clone(), name: Some(key.unwrap_or_default()) },
            user: self.principal.user_name().map(ToString::to_string),
            from: Some(self.slot.caller().to_string()),
            level: if is_linearizable { "linearizable".into() } else { level },
            outcome: answer
                .as_ref()
                .map_or_else(|it| if it.is_unknown() { "unknown" } else { "error" }, |_| "ok")
                .into(),
            phases: match runs {
                Some((count, ran)) => format!(
                    "computing {}; runs: {count}; queue, reads and commit {}",
                    shown(ran),
                    shown(took.saturating_sub(ran))
                ),
                None if matches!(command.name, "auth" | "hello") => "checking the password".into(),
                None => "its requests, and waits for transactions on its keys".into(),
            },
            trace: None,
        });
    }
}

pub(super) fn get(Session { caller, .. }: &mut Session, args: &[Bytes]) -> Answer {
    let count = match args {
        [] => 10,
        [count] => integer(count)
            .ok()
            .filter(|it| *it >= -1)
            .ok_or(Error::invalid("count should be greater than or equal to -1"))?,
        _ => return Err(Error::Arity("slowlog|get")),
    };
    let entry = |it: SlowRequest| {
        let key = it.key.name.filter(|key| !key.is_empty()).map(Reply::Bulk);
        let words = Reply::Array(it.request.split(' ').map(Reply::bulk).chain(key).collect());
        let [from, user] = [it.from, it.user].map(|text| Reply::bulk(text.unwrap_or_default()));
        Reply::Array(vec![
            Reply::count(it.id),
            Reply::count(it.at_ms / 1_000),
            Reply::count(it.micros),
            words,
            from,
            user,
        ])
    };
    Ok(Reply::Array(
        caller.gateway.node.slow_log(&caller.principal).into_iter().take(count as usize).map(entry).collect(),
    ))
}

pub(super) fn len(Session { caller, .. }: &mut Session, _: &[Bytes]) -> Answer {
    Ok(Reply::count(caller.gateway.node.slow_log(&caller.principal).len()))
}

pub(super) fn reset(Session { caller, .. }: &mut Session, _: &[Bytes]) -> Answer {
    let allowed = caller.gateway.allows(&caller.principal, (Right::Admin, None, b""));
    allowed.map_err(|reason| Error::Gateway(Kind::Denied, format!("{reason}; not applied").into()))?;
    caller.gateway.node.reset_slow_log();
    Ok(OK)
}

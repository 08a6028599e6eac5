//! The tokens of a user: `quorate user token`, `quorate user tokens`, and `quorate user revoke --only`.

use std::time::{Duration, UNIX_EPOCH};

use quorate_client::Client;
use quorate_protocol::admission::users::{AccessChange, Digest, TOKENS_MAX, UserName, token};
use quorate_protocol::membership::layout::{Layout, LayoutChange};
use serde_json::json;

use super::user::{find, random_digits};
use super::withdrawal;
use crate::args::globals::Output;
use crate::error::CliError;
use crate::membership::layout;
use crate::output::{self, Columns};

/// The word for `--only` that names a user's oldest token.
const OLDEST: &str = "oldest";

#[derive(Debug, thiserror::Error)]
enum TokenError {
    #[error(
        "a user may have {TOKENS_MAX} tokens at most. `quorate user tokens {0}` lists those of {0}, and `quorate user \
         revoke {0} --only ID` ends one"
    )]
    TooMany(UserName),
    #[error("{0} has no such token, so nothing was changed; `quorate user tokens {0}` lists the ids")]
    Unknown(UserName),
}

/// Parses the lifetime of a token.
pub(super) fn lifetime(text: &str) -> Result<Duration, &'static str> {
    let time = humantime::parse_duration(text).ok().filter(|it| (1..=100 * 366 * 24 * 3_600).contains(&it.as_secs()));
    time.ok_or("give a time from 1s to 100 years, such as 12h or 90d")
}

pub(super) fn now_s(client: &Client) -> u64 {
    client.now().duration_since(UNIX_EPOCH).unwrap_or_default().as_secs()
}

fn expiry(stored: &Digest) -> Option<String> {
    token::expires_s(stored)
        .map(|at| humantime::format_rfc3339_seconds(UNIX_EPOCH + Duration::from_secs(at)).to_string())
}

/// Makes a token, and forgets the user's expired ones.
pub(super) async fn make(
    (client, before): (&Client, &Layout),
    name: &UserName,
    lifetime: Option<Duration>,
    output: Output,
) -> Result<(), CliError> {
    let (secret, now_s) = (format!("{name}.{}", random_digits()), now_s(client));
    let stored = token::stored(&secret, lifetime.map(|it| now_s + it.as_secs()));
    let is_kept = |known: &Digest| *known != stored && !token::has_expired(known, now_s);
    if find(before, name).map_err(CliError::usage)?.tokens.into_iter().filter(is_kept).count() >= TOKENS_MAX {
        return Err(CliError::usage(TokenError::TooMany(name.clone())));
    }
    let change = |layout: &Layout| {
        let mut user = find(layout, name)?;
        user.tokens.retain(is_kept);
        user.tokens.push(stored);
        Ok(LayoutChange::Access(AccessChange::SetUser(name.clone(), user)))
    };
    layout::change(client, None, change).await?;
    if output == Output::Json {
        let (id, expires) = (token::id(&stored), expiry(&stored));
        return output::print_json(&json!({ "outcome": "ok", "token": secret, "id": id, "expires": expires }));
    }
    output::print(secret)
}

/// Lists a user's tokens, the oldest first.
pub(super) fn list(client: &Client, layout: &Layout, name: &UserName, output: Output) -> Result<(), CliError> {
    let (tokens, now_s) = (find(layout, name).map_err(CliError::usage)?.tokens, now_s(client));
    if output == Output::Json {
        let fields =
            |it| json!({ "id": token::id(it), "expires": expiry(it), "expired": token::has_expired(it, now_s) });
        return output::print_json(&json!({ "outcome": "ok", "tokens": Vec::from_iter(tokens.iter().map(fields)) }));
    }
    let mut table = Columns::new(&["id", "expires", "state"]);
    for stored in &tokens {
        let state = if token::has_expired(stored, now_s) { "expired" } else { "valid" };
        table.row([token::id(stored), expiry(stored).unwrap_or("never".to_owned()), state.to_owned()]);
    }
    output::print(table)
}

/// Finds the token that `--only` names.
pub(super) fn named(layout: &Layout, name: &UserName, id: &str) -> Result<Digest, CliError> {
    let mut tokens = find(layout, name).map_err(CliError::usage)?.tokens.into_iter();
    let is_token = |it: &Digest| token::stored(id, token::expires_s(it)) == *it;
    let found = tokens.find(|it| id == OLDEST || token::id(it).eq_ignore_ascii_case(id) || is_token(it));
    found.ok_or_else(|| CliError::usage(TokenError::Unknown(name.clone())))
}

/// Ends one token, and lists the others.
pub(super) async fn end(
    (client, before): (&Client, &Layout),
    name: &UserName,
    ended: Digest,
    output: Output,
) -> Result<(), CliError> {
    let change = |layout: &Layout| {
        let mut user = find(layout, name)?;
        user.tokens.retain(|known| *known != ended);
        Ok(LayoutChange::Access(AccessChange::SetUser(name.clone(), user)))
    };
    let after = withdrawal::make((client, before), name, change).await?;
    output::note(format_args!("the token {} of {name} has ended", token::id(&ended)));
    list(client, &after, name, output)
}

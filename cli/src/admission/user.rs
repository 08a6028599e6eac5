//! `quorate user`: users and their rights. This command hashes passwords, so a node sees one only at login.

use std::io::{self, IsTerminal};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use argon2::{Argon2, PasswordHasher};
use clap::{Args, Subcommand};
use quorate_client::Client;
use quorate_protocol::admission::users::token::{has_expired, id as token_id};
use quorate_protocol::admission::users::{AccessChange, AccessRefusal, Grant, User, UserName};
use quorate_protocol::membership::layout::{Layout, LayoutChange};
use quorate_rpc::login::SECRET_BYTES_MAX;
use serde_json::json;

use super::quota::{Limits, shown};
use super::{token, withdrawal};
use crate::args::globals::{Globals, Output, operator};
use crate::error::CliError;
use crate::error::exit::Exit;
use crate::membership::layout;
use crate::membership::layout::newest;
use crate::output::{self, Columns};

const PASSWORD_BYTES_MIN: usize = 8;

/// Manage users and their rights.
///
/// Needs a cluster with TLS, and the right admin:*.
///
/// When the command returns, the change is in force on all nodes that are up, also for connections that are open.
/// A change that takes away a login or a right waits for every member. If one does not confirm it, the change stays
/// made, and the command ends with 6. Repeat `remove` or `revoke` until it ends with 0.
#[derive(Clone, Debug, Args)]
pub(crate) struct UserCommand {
    #[command(subcommand)]
    action: Action,
}

#[derive(Clone, Debug, Subcommand)]
enum Action {
    /// Shows all users.
    List,
    /// Makes a user. It logs in with a password, a token, or a certificate of `quorate cert NAME`.
    Add(Wanted),
    /// Changes a user. Settings that you omit do not change.
    Set(Wanted),
    /// Prints a new token of a user, for HTTP's Bearer, Redis's AUTH or `QUORATE_TOKEN`. It is shown this once.
    ///
    /// To replace a token without downtime: make a new one, hand it out, then `quorate user revoke NAME --only oldest`.
    Token {
        name: UserName,
        /// The token ends after this time, such as 90d [default: never]
        #[arg(long, value_name = "TIME", value_parser = token::lifetime)]
        expires_in: Option<Duration>,
    },
    /// Lists a user's tokens, the oldest first, with their ids and expiries.
    Tokens { name: UserName },
    /// Revokes all tokens and certificates issued to a user so far, or one token.
    Revoke {
        name: UserName,
        /// Ends only the token with this id, as `quorate user tokens` shows it. ID may also be the token
        /// itself, or `oldest`.
        #[arg(long, value_name = "ID")]
        only: Option<String>,
        /// Say what would be lost, and change nothing.
        #[arg(long)]
        dry_run: bool,
    },
    /// Removes a user.
    Remove {
        name: UserName,
        /// Say what would be lost, and change nothing.
        #[arg(long)]
        dry_run: bool,
    },
}

#[derive(Clone, Debug, Args)]
struct Wanted {
    /// Its name: 1 to 64 of a-z 0-9 _ - . @
    name: UserName,
    /// Gives a right: read:BUCKET, write:BUCKET or admin:BUCKET, with * for all buckets. With a prefix, as in
    /// write:default/cart: it is for those keys only. Each right includes the lesser ones. backup:* allows
    /// only to make backups. May be repeated.
    #[arg(long, value_name = "RIGHT")]
    allow: Vec<Grant>,
    /// Takes back a right, written as it was given. May be repeated.
    #[arg(long, value_name = "RIGHT")]
    disallow: Vec<Grant>,
    /// Asks for a new password, or reads it from stdin.
    #[arg(long)]
    password: bool,
    /// Remove the user's password.
    #[arg(long, conflicts_with = "password")]
    no_password: bool,
    #[command(flatten)]
    limits: Limits,
}

#[derive(Debug, thiserror::Error)]
enum UserError {
    #[error("users need TLS, and this command has not logged in: without TLS whoever connects may do anything")]
    NoTls,
    #[error("users are shown and changed only with the right admin:*")]
    NoAdmin,
    #[error("a password has {PASSWORD_BYTES_MIN} to {SECRET_BYTES_MAX} bytes")]
    Length,
    #[error("the two passwords differ")]
    Mistyped,
    #[error("cannot read the password")]
    Unread(#[from] io::Error),
    #[error("{0} was not given the right {1}; `quorate user list` shows its rights")]
    NotGiven(UserName, Grant),
}

/// Runs the command.
///
/// # Errors
/// Exit 2 for a refused change, 6 if no node answers or a member has not confirmed a withdrawal, 10 without the right.
pub(crate) async fn run(command: UserCommand, globals: &Globals) -> Result<Exit, CliError> {
    let client = operator(globals).await?;
    let (_, before) = newest(&client).await?;
    if !globals.has_tls() {
        return Err(CliError::usage(UserError::NoTls));
    }
    if before.access().users.is_empty() {
        return Err(CliError::new(Exit::Denied, UserError::NoAdmin));
    }
    match command.action {
        Action::List => print(&client, &before, None, globals.output),
        Action::Add(wanted) if before.access().users.contains_key(&wanted.name) => {
            Err(CliError::usage(AccessRefusal::Exists(wanted.name)))
        }
        Action::Add(wanted) => set(&client, &before, &wanted, Some(User::default()), globals.output).await,
        Action::Set(wanted) => set(&client, &before, &wanted, None, globals.output).await,
        Action::Token { name, expires_in } => token::make((&client, &before), &name, expires_in, globals.output).await,
        Action::Tokens { name } => token::list(&client, &before, &name, globals.output),
        Action::Revoke { name, only: Some(id), dry_run } => {
            let ended = token::named(&before, &name, &id)?;
            if dry_run {
                return output::dry_run(&format!("this ends the token {} of {name}", token_id(&ended)), globals.output);
            }
            token::end((&client, &before), &name, ended, globals.output).await
        }
        Action::Revoke { name, dry_run: true, .. } => {
            before.changed(&LayoutChange::Access(AccessChange::Revoke(name.clone(), 0))).map_err(CliError::usage)?;
            return output::dry_run(&format!("this ends all tokens and certificates of {name}"), globals.output);
        }
        Action::Remove { name, dry_run } if was_removed(&before, &name) => {
            if dry_run {
                return output::dry_run(&format!("{name} is removed already"), globals.output);
            }
            withdrawal::confirmed((&client, &before), &name, async { Ok(before.clone()) }).await?;
            print(&client, &before, None, globals.output)
        }
        Action::Remove { name, dry_run: true } => {
            before
                .changed(&LayoutChange::Access(AccessChange::RemoveUser(name.clone(), 0)))
                .map_err(CliError::usage)?;
            return output::dry_run(&format!("this removes {name}, with its rights and logins"), globals.output);
        }
        Action::Revoke { name, .. } => {
            end((&client, &before), &name, |at_s| AccessChange::Revoke(name.clone(), at_s), globals.output).await
        }
        Action::Remove { name, .. } => {
            end((&client, &before), &name, |at_s| AccessChange::RemoveUser(name.clone(), at_s), globals.output).await
        }
    }?;
    Ok(Exit::Ok)
}

fn was_removed(layout: &Layout, name: &UserName) -> bool {
    layout.access().revoked.contains_key(name) && !layout.access().users.contains_key(name)
}

pub(super) fn find(layout: &Layout, name: &UserName) -> Result<User, AccessRefusal> {
    layout.access().users.get(name).cloned().ok_or_else(|| AccessRefusal::NoUser(name.clone()))
}

/// Changes a user, or a `new` one.
async fn set(
    client: &Client,
    before: &Layout,
    wanted: &Wanted,
    new: Option<User>,
    output: Output,
) -> Result<(), CliError> {
    let known = |layout: &Layout| new.clone().map_or_else(|| find(layout, &wanted.name), Ok);
    let User { grants, password, .. } = known(before).map_err(CliError::usage)?;
    if let Some(grant) = wanted.disallow.iter().find(|grant| !grants.contains(grant)) {
        return Err(CliError::usage(UserError::NotGiven(wanted.name.clone(), grant.clone())));
    }
    let hash = wanted.password.then(new_password).transpose().map_err(CliError::usage)?;
    let change = |layout: &Layout| {
        let mut user = known(layout)?;
        user.grants.retain(|grant| !wanted.disallow.contains(grant) && !wanted.allow.contains(grant));
        user.grants.extend(wanted.allow.iter().cloned());
        user.password = hash.clone().or(user.password).filter(|_| !wanted.no_password);
        user.quota = wanted.limits.over(user.quota);
        Ok(LayoutChange::Access(AccessChange::SetUser(wanted.name.clone(), user)))
    };
    let withdraws = !wanted.disallow.is_empty() || (password.is_some() && (wanted.password || wanted.no_password));
    let after = match withdraws {
        true => withdrawal::make((client, before), &wanted.name, change).await?,
        false => layout::change(client, None, change).await?,
    };
    print(client, &after, Some(&wanted.name), output)
}

/// Reads a password, and returns its hash.
fn new_password() -> Result<String, UserError> {
    let password = if io::stdin().is_terminal() {
        let password = rpassword::prompt_password("new password: ")?;
        (rpassword::prompt_password("once more: ")? == password).then_some(password).ok_or(UserError::Mistyped)?
    } else {
        crate::input::lines(io::stdin(), 64 << 10)?.next().transpose()?.unwrap_or_default()
    };
    if !(PASSWORD_BYTES_MIN..=SECRET_BYTES_MAX).contains(&password.len()) {
        return Err(UserError::Length);
    }
    Ok(Argon2::default().hash_password(password.as_bytes()).expect("the system has randomness").to_string())
}

/// Returns 256 random bits as hexadecimal digits.
pub(super) fn random_digits() -> String {
    blake3::Hash::from_bytes(rand::random()).to_string()
}

/// Makes a change that revokes the certificates issued up to now.
async fn end(
    (client, before): (&Client, &Layout),
    name: &UserName,
    change: impl Fn(u64) -> AccessChange,
    output: Output,
) -> Result<(), CliError> {
    // A slow clock here must not spare a certificate.
    let now = || client.now().max(SystemTime::now()).duration_since(UNIX_EPOCH).unwrap_or_default();
    let at_s = now().as_secs();
    let layout = withdrawal::make((client, before), name, |_| Ok(LayoutChange::Access(change(at_s)))).await?;
    // Certificates are dated in whole seconds. One that is issued right after this command must be valid.
    tokio::time::sleep(Duration::from_secs(at_s + 1).saturating_sub(now())).await;
    print(client, &layout, None, output)
}

fn print(client: &Client, layout: &Layout, only: Option<&UserName>, output: Output) -> Result<(), CliError> {
    let now_s = token::now_s(client);
    let users = layout.access().users.iter().filter(|(name, _)| only.is_none_or(|only| only == *name));
    let valid = |tokens: &[_]| tokens.iter().filter(|it| !has_expired(it, now_s)).count();
    if output == Output::Json {
        let fields = |(name, user): (&UserName, &User)| {
            json!({
                "name": name, "rights": user.grants, "password": user.password.is_some(), "tokens": valid(&user.tokens),
                "operations_per_second": user.quota.rates.operations, "bytes_per_second": user.quota.rates.bytes,
                "keys_max": user.quota.keys, "bytes_max": user.quota.bytes,
            })
        };
        return output::print_json(&json!({ "outcome": "ok", "users": users.map(fields).collect::<Vec<_>>() }));
    }
    let mut table = Columns::new(&["user", "password", "#tokens", "#operations/s", "#bytes/s", "rights"]);
    for (name, User { grants, password, tokens, quota }) in users {
        let password = if password.is_some() { "yes" } else { "no" }.to_owned();
        let grants = grants.iter().map(Grant::to_string).collect::<Vec<_>>().join(" ");
        table.row([
            name.to_string(),
            password,
            valid(tokens).to_string(),
            shown(quota.rates.operations),
            shown(quota.rates.bytes),
            grants,
        ]);
    }
    output::print(table)
}

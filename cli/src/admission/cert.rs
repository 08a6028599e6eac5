//! `quorate cert`: a cluster's authority and secret, and certificates for its nodes and users.
//!
//! **Promise.** The authority and the secret are made once and never replaced. Every file appears whole or not at all,
//! and only its owner can read a key.

use std::fs::{self, DirBuilder, Permissions};
use std::io::Write;
use std::os::unix::fs::{DirBuilderExt, MetadataExt, PermissionsExt, fchown};
use std::path::{Path, PathBuf};

use clap::Args;
use quorate_protocol::admission::users::{InvalidUserName, UserName};
use quorate_ring::NodeId;
use quorate_rpc::tls::{AUTHORITY_FILE, AUTHORITY_NAME, BACKDATED_S, SECRET_FILE};
use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    KeyUsagePurpose,
};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use serde_json::json;
use time::{Duration, OffsetDateTime};

use crate::args::globals::{Globals, Output};
use crate::error::CliError;
use crate::error::exit::Exit;
use crate::output;

const AUTHORITY_KEY_FILE: &str = "authority.key";
const AUTHORITY_LIFE: Duration = Duration::days(20 * 365);

/// Make TLS certificates.
///
/// The first run also makes a certificate authority, a cluster secret and admin.pem.
///
/// A node needs authority.pem, secret and its own file in its tls.directory. A user needs authority.pem, and its own
/// file unless it has a password. Keep authority.key away from both: whoever has it can make any certificate.
///
/// To renew a certificate, name it again and copy the new file over the old one. Nodes use it within a second.
#[derive(Clone, Debug, Args)]
pub(crate) struct CertCommand {
    /// A node with every host name or IP address that it is reached at, as in n1=10.0.0.1,kv1.example.org; or a user's
    /// name.
    #[arg(value_name = "NODE=HOST,..|USER", value_parser = holder)]
    holders: Vec<Holder>,

    /// The directory of the certificates.
    #[arg(long, value_name = "DIRECTORY", default_value = "tls")]
    directory: PathBuf,

    /// For how long the certificates are valid.
    #[arg(long, value_name = "COUNT", default_value_t = 365, value_parser = clap::value_parser!(u16).range(..=7_300))]
    days: u16,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Holder {
    Node(NodeId, Vec<String>),
    User(UserName),
}

#[derive(Debug, thiserror::Error)]
enum CertError {
    #[error("write a node with its hosts and without a port, as in n1=10.0.0.1,kv1.example.org")]
    NoNode,
    #[error(transparent)]
    NoUser(#[from] InvalidUserName),
    #[error("a user called authority cannot have a certificate: its file would be that of the authority")]
    NameTaken,
    #[error("{0} has an authority, and not its {AUTHORITY_KEY_FILE}: run the command where that is kept")]
    NoKey(PathBuf),
    #[error("in {0}, {AUTHORITY_KEY_FILE} is the key of no authority in {AUTHORITY_FILE}; nothing was made")]
    OtherKey(PathBuf),
    #[error("no certificate can be made")]
    Failed(#[from] rcgen::Error),
}

fn holder(text: &str) -> Result<Holder, CertError> {
    let Some((node, hosts)) = text.split_once('=') else {
        return match text {
            "authority" => Err(CertError::NameTaken),
            _ if text.starts_with('n') && text.parse::<NodeId>().is_ok() => Err(CertError::NoNode),
            _ => Ok(Holder::User(text.parse()?)),
        };
    };
    let hosts: Vec<String> = hosts.split(',').map(|host| host.trim_matches(['[', ']']).to_owned()).collect();
    let is_host = |host: &String| rustls::pki_types::ServerName::try_from(host.as_str()).is_ok();
    let node = node.parse().ok().filter(|_| hosts.iter().all(is_host));
    Ok(Holder::Node(node.ok_or(CertError::NoNode)?, hosts))
}

/// Runs the command.
///
/// # Errors
/// Exit 2 if a file cannot be read or written.
pub(crate) fn run(command: &CertCommand, globals: &Globals) -> Result<Exit, CliError> {
    let (directory, mut holders, mut made) = (&command.directory, command.holders.clone(), Vec::new());
    let created = DirBuilder::new().recursive(true).mode(0o755).create(directory);
    created.map_err(|source| CliError::Unwritable { path: directory.clone(), source })?;
    let mut write = |name: &str, text: &str, purpose: &str| {
        let path = directory.join(name);
        let mode = if name == AUTHORITY_FILE { 0o644 } else { 0o600 };
        replace(&path, text, mode).map_err(|source| CliError::Unwritable { path: path.clone(), source })?;
        made.push((path, purpose.to_owned()));
        Ok::<(), CliError>(())
    };
    if !directory.join(AUTHORITY_FILE).exists() {
        let (key, certificate) = new_authority().map_err(CliError::failure)?;
        write(AUTHORITY_KEY_FILE, &key, "makes certificates: keep it away from nodes and users")?;
        write(SECRET_FILE, &format!("{}\n", super::user::random_digits()), "for every node")?;
        write(AUTHORITY_FILE, &certificate, "for every node and every client")?;
        holders.retain(|holder| *holder != Holder::User(UserName::admin()));
        holders.insert(0, Holder::User(UserName::admin()));
    }
    let issuer = authority(directory)?;
    for holder in holders {
        let text = issue(&holder, Duration::days(command.days.into()), &issuer).map_err(CliError::failure)?;
        match holder {
            Holder::Node(node, hosts) => {
                write(&format!("{node}.pem"), &text, &format!("for {node}, at {}", hosts.join(", ")))?
            }
            Holder::User(name) => write(&format!("{name}.pem"), &text, &format!("logs in as the user {name}"))?,
        }
    }
    if globals.output == Output::Json {
        let files: Vec<_> = made.iter().map(|(path, _)| path.to_string_lossy()).collect();
        output::print_json(&json!({ "outcome": "ok", "files": files }))?;
    } else if made.is_empty() {
        output::note("nothing was made: there is an authority already, and no node or user was named");
    } else {
        let mut table = output::Columns::new(&["made", "what it is"]);
        made.into_iter().for_each(|(path, purpose)| table.row([path.display().to_string(), purpose]));
        output::print(table)?;
    }
    Ok(Exit::Ok)
}

/// The parameters that all certificates share.
fn named(name: &str, life: Duration, hosts: Vec<String>) -> Result<CertificateParams, rcgen::Error> {
    let (mut params, now) = (CertificateParams::new(hosts)?, OffsetDateTime::now_utc());
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, name);
    (params.not_before, params.not_after) = (now - std::time::Duration::from_secs(BACKDATED_S), now + life);
    Ok(params)
}

/// Makes an authority. Returns its key and its certificate.
fn new_authority() -> Result<(String, String), CertError> {
    // Two authorities are trusted side by side while one replaces the other.
    let name = format!("{AUTHORITY_NAME} {:08x}", rand::random::<u32>());
    let (key, mut params) = (KeyPair::generate()?, named(&name, AUTHORITY_LIFE, Vec::new())?);
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign];
    Ok((key.serialize_pem(), params.self_signed(&key)?.pem()))
}

/// Loads the authority whose key is in the directory. Its file has several while one replaces another.
fn authority(directory: &Path) -> Result<Issuer<'static, KeyPair>, CliError> {
    if !directory.join(AUTHORITY_KEY_FILE).exists() {
        return Err(CliError::usage(CertError::NoKey(directory.to_owned())));
    }
    let read = |name| {
        let path = directory.join(name);
        quorate_rpc::tls::read_pem(&path).map_err(|source| CliError::Unreadable { path, source })
    };
    let (key, certificate) = (read(AUTHORITY_KEY_FILE)?, read(AUTHORITY_FILE)?);
    let failed = |error| CliError::usage(CertError::Failed(error));
    let key = KeyPair::from_pem(&key).map_err(failed)?;
    let has_key = |it: &CertificateDer<'_>| {
        let parsed = x509_parser::parse_x509_certificate(it);
        parsed.is_ok_and(|(_, it)| it.public_key().subject_public_key.data == key.public_key_raw())
    };
    let own = CertificateDer::pem_slice_iter(certificate.as_bytes()).map_while(Result::ok).find(has_key);
    let own = own.ok_or_else(|| CliError::usage(CertError::OtherKey(directory.to_owned())))?;
    Issuer::from_ca_cert_der(&own, key).map_err(failed)
}

/// A new key and its certificate, as one text.
fn issue(holder: &Holder, life: Duration, issuer: &Issuer<'_, KeyPair>) -> Result<String, CertError> {
    let (mut params, serves) = match holder {
        Holder::Node(node, hosts) => (named(&format!("node:{node}"), life, hosts.clone())?, true),
        Holder::User(name) => (named(&format!("user:{name}"), life, Vec::new())?, false),
    };
    params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
    params.extended_key_usages.extend(serves.then_some(ExtendedKeyUsagePurpose::ServerAuth));
    (params.is_ca, params.key_usages) = (IsCa::ExplicitNoCa, vec![KeyUsagePurpose::DigitalSignature]);
    params.use_authority_key_identifier_extension = true;
    let key = KeyPair::generate()?;
    Ok(key.serialize_pem() + &params.signed_by(&key, issuer)?.pem())
}

/// Writes a file atomically. It keeps the owner and the mode of the file that it replaces.
fn replace(path: &Path, text: &str, mode: u32) -> std::io::Result<()> {
    let mut file = tempfile::NamedTempFile::new_in(path.parent().expect("it is in a directory"))?;
    let before = fs::metadata(path).ok();
    if let Some(before) = &before {
        let _only_root_may_give_files_away = fchown(&file, Some(before.uid()), Some(before.gid()));
    }
    file.as_file().set_permissions(before.map_or(Permissions::from_mode(mode), |before| before.permissions()))?;
    file.write_all(text.as_bytes())?;
    file.as_file().sync_all()?;
    Ok(file.persist(path).map(drop)?)
}

//! TLS 1.3 under every connection of a cluster that has certificates.
//!
//! **Promise.** A caller talks only to the holder of a certificate that the cluster's authority has issued for that
//! host. A listener knows whose certificate a caller holds, if any. Files that are replaced count for new connections
//! within a second; if they cannot be used, the earlier ones stay in force.
//!
//! The common name of a certificate says whose it is: `node:n1` or `user:kim`. Only those of nodes may serve.
//!
//! **Deliberately missing.** Earlier versions of TLS, and resumed sessions: each connection is checked anew.

use std::fs::File;
use std::io::Read;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};
use std::{fmt, io};

use futures::future::BoxFuture;
use quorate_protocol::admission::users::{Credential, Principal};
use quorate_ring::NodeId;
use rustls::crypto::CryptoProvider;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use rustls::server::{NoServerSessionStorage, ParsedCertificate, WebPkiClientVerifier};
use rustls::{
    AlertDescription, CertificateError, ClientConfig, ConfigBuilder, ConfigSide, RootCertStore, ServerConfig,
    WantsVerifier, WantsVersions,
};
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio_rustls::{TlsAcceptor, TlsConnector};
use x509_parser::parse_x509_certificate;

use crate::net::{Listener, Network, Stream};
use crate::tls_trouble::HANDSHAKE;
pub use crate::tls_trouble::TlsTrouble;

/// The file with the authority's certificate, in a directory of `quorate cert`.
pub const AUTHORITY_FILE: &str = "authority.pem";

/// The file with the cluster's secret there.
pub const SECRET_FILE: &str = "secret";

/// The beginning of the name of an authority that `quorate cert` has made.
pub const AUTHORITY_NAME: &str = "Quorate authority";

/// How many seconds before its issue a certificate of `quorate cert` becomes valid, because clocks differ.
pub const BACKDATED_S: u64 = 60;

/// How often files are read again at most.
const LOOK_EVERY: Duration = Duration::from_secs(1);

/// The most bytes of a file of keys or certificates: enough for all the authorities that a system trusts.
const PEM_BYTES_MAX: u64 = 16 << 20;

/// The paths of the certificate files.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Files {
    /// The certificate of the authority; several while it is replaced.
    pub authority: PathBuf,
    /// The file with this side's own key and certificate.
    pub certificate: Option<PathBuf>,
    /// The node whose certificate that must be. Only a node accepts connections.
    pub node: Option<NodeId>,
}

/// A network on which every connection is encrypted.
pub struct Tls {
    files: Files,
    network: Arc<dyn Network>,
    state: Mutex<State>,
}

struct State {
    looked: Instant,
    /// The contents of the files when they were last read. `None` if they could not be read.
    texts: Option<Texts>,
    loaded: Loaded,
}

/// The contents of the authority's file, and of the file with this side's own certificate.
type Texts = (Vec<u8>, Option<Vec<u8>>);

#[derive(Clone)]
struct Loaded {
    client: Arc<ClientConfig>,
    server: Option<Arc<ServerConfig>>,
    /// When the first certificate of this side's chain expires, with its authority, in seconds since 1970.
    expires_s: u64,
}

/// A file cannot be used.
#[derive(Debug, thiserror::Error)]
#[error("cannot use {}: {problem}", path.display())]
pub struct FileError {
    /// The file.
    pub path: PathBuf,
    /// The problem with the file.
    pub problem: FileProblem,
}

/// A problem with a file of certificates or keys.
#[derive(Debug, thiserror::Error)]
#[expect(missing_docs, reason = "the messages say it")]
pub enum FileProblem {
    #[error(transparent)]
    Unreadable(#[from] io::Error),
    #[error("it has no certificate in PEM; `quorate cert` makes one")]
    NoCertificate,
    #[error("it has no private key in PEM; key and certificate belong into one file")]
    NoKey,
    #[error("it is not the certificate of {0}; `quorate cert {0}=HOST` makes that")]
    NotOfNode(NodeId),
    #[error("it has expired, or is not valid yet; `quorate cert` makes a new one")]
    Expired,
    #[error("the authority in {AUTHORITY_FILE} has not issued it")]
    Foreign,
    #[error(transparent)]
    Invalid(#[from] rustls::Error),
}

/// A connection that was accepted.
pub enum Accepted {
    /// The connection is encrypted. The caller has shown a certificate, or is [`Principal::Nobody`].
    Encrypted(Stream, Principal),
    /// The caller does not speak TLS. No bytes of the stream were consumed.
    Plain(Stream),
}

impl Tls {
    /// Reads the files.
    ///
    /// # Errors
    /// One of the files cannot be used.
    pub fn open(files: Files, network: Arc<dyn Network>) -> Result<Self, FileError> {
        let texts = files.read()?;
        let state = State { looked: Instant::now(), loaded: files.load(&texts)?, texts: Some(texts) };
        Ok(Self { files, network, state: Mutex::new(state) })
    }

    /// Returns when this side's own certificate or an authority above it expires, in seconds since 1970.
    pub fn expires_s(&self) -> u64 {
        self.current().expires_s
    }

    fn current(&self) -> Loaded {
        let mut state = self.state.lock().expect("nobody panics while it reads certificates");
        if state.looked.elapsed() >= LOOK_EVERY {
            state.looked = Instant::now();
            let read = self.files.read();
            let is_new = read.as_ref().ok() != state.texts.as_ref();
            state.texts = read.as_ref().ok().cloned();
            if is_new {
                match read.and_then(|texts| self.files.load(&texts)) {
                    Ok(loaded) => {
                        tracing::info!(expires_s = loaded.expires_s, "new certificates are in force");
                        state.loaded = loaded;
                    }
                    Err(error) => tracing::warn!(%error, "the earlier certificates stay in force"),
                }
            }
        }
        state.loaded.clone()
    }

    /// Takes part in a caller's handshake. How long that may take is the caller's to limit.
    ///
    /// # Errors
    /// The handshake failed; [`TlsTrouble::of`] says why.
    ///
    /// # Panics
    /// If the certificate files are not those of a node.
    pub async fn accept(&self, stream: Stream) -> io::Result<Accepted> {
        // Larger reads pass this buffer by.
        let mut stream = BufReader::with_capacity(1, stream);
        if *stream.fill_buf().await?.first().ok_or(io::ErrorKind::UnexpectedEof)? != HANDSHAKE {
            return Ok(Accepted::Plain(Box::new(stream)));
        }
        let stream = TlsAcceptor::from(self.current().server.expect("only nodes accept")).accept(stream).await?;
        let shown = stream.get_ref().1.peer_certificates().and_then(<[_]>::first);
        let principal = shown.and_then(holder).unwrap_or(Principal::Nobody);
        Ok(Accepted::Encrypted(Box::new(stream), principal))
    }
}

impl Network for Tls {
    fn connect<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Stream>> {
        Box::pin(async move {
            let host = address.rsplit_once(':').map_or(address, |(host, _port)| host).trim_matches(['[', ']']);
            let name = ServerName::try_from(host.to_owned()).map_err(io::Error::other)?;
            let stream = self.network.connect(address).await?;
            let stream = TlsConnector::from(self.current().client).connect(name, stream).await;
            let stream = stream.map_err(|error| TlsTrouble::of(&error).map_or(error, io::Error::other))?;
            Ok(Box::new(stream) as Stream)
        })
    }

    fn renewed(&self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            let in_force = self.current().client;
            while Arc::ptr_eq(&in_force, &self.current().client) {
                // waits for: new files, of which nothing tells
                tokio::time::sleep(LOOK_EVERY).await;
            }
        })
    }

    /// Listens at `address`. Accepted connections are not encrypted before [`Tls::accept`], because a slow handshake
    /// must hold up no other connection.
    fn listen<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Listener>>> {
        self.network.listen(address)
    }
}

impl fmt::Debug for Tls {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.files.fmt(f)
    }
}

impl Files {
    /// Returns the TLS files of a node, in a directory that `quorate cert` has made.
    #[must_use]
    pub fn of_node(directory: &Path, node: NodeId) -> Self {
        let certificate = Some(directory.join(format!("{node}.pem")));
        Self { authority: directory.join(AUTHORITY_FILE), certificate, node: Some(node) }
    }

    /// Checks the files. Returns a function that says whether the certificate names a host.
    ///
    /// # Errors
    /// One of the files cannot be used.
    pub fn host_check(&self) -> Result<impl Fn(&str) -> bool + use<>, FileError> {
        let texts = self.read()?;
        self.load(&texts)?;
        let own = texts.1.and_then(|text| CertificateDer::from_pem_slice(&text).ok());
        Ok(move |host: &str| {
            let parsed = own.as_ref().and_then(|own| ParsedCertificate::try_from(own).ok());
            let both = parsed.zip(ServerName::try_from(host).ok());
            both.is_some_and(|(own, host)| rustls::client::verify_server_name(&own, &host).is_ok())
        })
    }

    fn read(&self) -> Result<Texts, FileError> {
        let read = |path: &PathBuf| read_pem(path).map(Vec::from).map_err(|error| FileError::of(path, error.into()));
        Ok((read(&self.authority)?, self.certificate.as_ref().map(read).transpose()?))
    }

    fn load(&self, (authority, own): &Texts) -> Result<Loaded, FileError> {
        let (roots, expires_s) = authorities(authority).map_err(|problem| FileError::of(&self.authority, problem))?;
        let client = only_tls13(ClientConfig::builder_with_provider);
        let client = client.with_root_certificates(Arc::clone(&roots));
        let Some((path, own)) = self.certificate.as_ref().zip(own.as_ref()) else {
            return Ok(Loaded { client: Arc::new(client.with_no_client_auth()), server: None, expires_s });
        };
        let with_own = || {
            let chain = certificates(own)?;
            let key = PrivateKeyDer::from_pem_slice(own).or(Err(FileProblem::NoKey))?;
            let expires_s = expires_s.min(chain_expires_s(&chain, &certificates(authority)?)?);
            let server = self.node.map(|node| server(node, roots, chain.clone(), key.clone_key())).transpose()?;
            Ok(Loaded { client: Arc::new(client.with_client_auth_cert(chain, key)?), server, expires_s })
        };
        with_own().map_err(|problem| FileError::of(path, problem))
    }
}

impl FileError {
    fn of(path: &Path, problem: FileProblem) -> Self {
        Self { path: path.to_owned(), problem }
    }
}

impl From<&rustls::Error> for TlsTrouble {
    fn from(error: &rustls::Error) -> Self {
        use CertificateError as Bad;
        match error {
            rustls::Error::InvalidCertificate(bad) => match bad {
                Bad::Expired | Bad::ExpiredContext { .. } | Bad::NotValidYet | Bad::NotValidYetContext { .. } => {
                    Self::Expired
                }
                Bad::NotValidForName | Bad::NotValidForNameContext { .. } => Self::OtherHost,
                _ => Self::Foreign,
            },
            rustls::Error::AlertReceived(AlertDescription::CertificateExpired) => Self::OursExpired,
            rustls::Error::AlertReceived(
                AlertDescription::UnknownCA | AlertDescription::BadCertificate | AlertDescription::DecryptError,
            ) => Self::OursForeign,
            _ => Self::Handshake,
        }
    }
}

/// Reads a file of keys or certificates: UTF-8, or UTF-16 with a byte-order mark. Comments may have any encoding.
///
/// # Errors
/// The file cannot be read, or is too large.
pub fn read_pem(path: &Path) -> io::Result<String> {
    let mut bytes = Vec::new();
    if File::open(path)?.take(PEM_BYTES_MAX + 1).read_to_end(&mut bytes)? as u64 > PEM_BYTES_MAX {
        return Err(io::Error::other(format!("it is larger than the limit of {} MiB", PEM_BYTES_MAX >> 20)));
    }
    Ok(encoding_rs::UTF_8.decode(&bytes).0.replace("\r\n", "\n").replace('\r', "\n"))
}

/// The cryptography of all TLS in this program.
#[must_use]
#[expect(deprecated, reason = "ring has no post-quantum key exchange; the other provider takes minutes to compile")]
pub fn provider() -> CryptoProvider {
    rustls::crypto::ring::default_provider()
}

fn only_tls13<S: ConfigSide>(
    begin: fn(Arc<CryptoProvider>) -> ConfigBuilder<S, WantsVersions>,
) -> ConfigBuilder<S, WantsVerifier> {
    begin(Arc::new(provider())).with_protocol_versions(&[&rustls::version::TLS13]).expect("ring has TLS 1.3")
}

/// Parses all certificates of a file, which must have at least one.
fn certificates(text: &[u8]) -> Result<Vec<CertificateDer<'static>>, FileProblem> {
    let all = CertificateDer::pem_slice_iter(text).collect::<Result<Vec<_>, _>>();
    all.ok().filter(|all| !all.is_empty()).ok_or(FileProblem::NoCertificate)
}

/// The authorities of a file, and when the last of them expires.
fn authorities(text: &[u8]) -> Result<(Arc<RootCertStore>, u64), FileProblem> {
    let (mut roots, mut expires_s) = (RootCertStore::empty(), 0);
    for certificate in certificates(text)? {
        expires_s = expires_s.max(validity(&certificate).ok_or(FileProblem::NoCertificate)?.1);
        roots.add(certificate)?;
    }
    Ok((Arc::new(roots), expires_s))
}

/// Returns when a chain stops being valid: when one of its certificates expires, or the authority that has issued it.
fn chain_expires_s(chain: &[CertificateDer<'_>], authorities: &[CertificateDer<'_>]) -> Result<u64, FileProblem> {
    let issuer = |it| Some(parse_x509_certificate(it).ok()?.1.tbs_certificate.issuer.as_raw().to_vec());
    let top = chain.last().and_then(|it| issuer(it));
    let has_issued = |it: &&CertificateDer<'_>| {
        parse_x509_certificate(it).is_ok_and(|(_, parsed)| Some(parsed.subject.as_raw()) == top.as_deref())
    };
    let root = authorities.iter().filter(has_issued).filter_map(validity).map(|(_, until)| until).max();
    let ends = chain.iter().map(|it| Some(validity(it)?.1)).chain(root.map(Some));
    ends.min().flatten().ok_or(FileProblem::NoCertificate)
}

/// Builds the configuration with which a node accepts connections. The node's own certificate is checked as others will
/// check it.
fn server(
    node: NodeId,
    roots: Arc<RootCertStore>,
    chain: Vec<CertificateDer<'static>>,
    key: PrivateKeyDer<'static>,
) -> Result<Arc<ServerConfig>, FileProblem> {
    if holder(&chain[0]) != Some(Principal::Node(node)) {
        return Err(FileProblem::NotOfNode(node));
    }
    let verifier = WebPkiClientVerifier::builder_with_provider(roots, Arc::new(provider()))
        .allow_unauthenticated()
        .build()
        .or(Err(FileProblem::Foreign))?;
    if let Err(error) = verifier.verify_client_cert(&chain[0], &chain[1..], UnixTime::now()) {
        return Err(if TlsTrouble::from(&error) == TlsTrouble::Expired {
            FileProblem::Expired
        } else {
            FileProblem::Foreign
        });
    }
    let config = only_tls13(ServerConfig::builder_with_provider);
    let mut config = config.with_client_cert_verifier(verifier).with_single_cert(chain, key)?;
    (config.session_storage, config.send_tls13_tickets) = (Arc::new(NoServerSessionStorage {}), 0);
    Ok(Arc::new(config))
}

/// Returns when a certificate was issued and when it expires, in seconds since 1970. Other authorities date their
/// certificates back by anything from nothing to an hour, so the start date must do: a revocation then spares none.
fn validity(certificate: &CertificateDer<'_>) -> Option<(u64, u64)> {
    let (_, parsed) = parse_x509_certificate(certificate).ok()?;
    let [from, until] = [parsed.validity.not_before, parsed.validity.not_after].map(|at| at.timestamp().try_into());
    let is_ours = parsed.issuer.iter_common_name().any(|it| it.as_str().is_ok_and(|it| it.starts_with(AUTHORITY_NAME)));
    Some((from.unwrap_or(0) + if is_ours { BACKDATED_S } else { 0 }, until.unwrap_or(0)))
}

/// Returns the holder of a certificate, according to the certificate's common name.
fn holder(certificate: &CertificateDer<'_>) -> Option<Principal> {
    let (_, parsed) = parse_x509_certificate(certificate).ok()?;
    let (issued_s, expires_s) = validity(certificate)?;
    match parsed.subject.iter_common_name().next()?.as_str().ok()?.split_once(':')? {
        ("node", node) => Some(Principal::Node(node.parse().ok()?)),
        ("user", name) => Some(Principal::User(name.parse().ok()?, Credential::Certificate { issued_s, expires_s })),
        _ => None,
    }
}

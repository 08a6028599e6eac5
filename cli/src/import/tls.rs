//! TLS to the source of an import.
//!
//! Many Redis servers have a certificate that the rules of the web refuse: self-signed as an authority, of version 1,
//! or without the server's name. Such a certificate can be pinned: it is accepted if it is itself in the trusted file.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use clap::Args;
use rustls::client::WebPkiServerVerifier;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::{WebPkiSupportedAlgorithms, verify_tls13_signature_with_raw_key};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{CertificateError, ClientConfig, DigitallySignedStruct, Error, RootCertStore, SignatureScheme};
use x509_parser::x509::SubjectPublicKeyInfo;

use crate::error::CliError;
use crate::output;

const SYSTEM_AUTHORITIES: &str = "/etc/ssl/certs/ca-certificates.crt";

#[derive(Clone, Debug, Default, PartialEq, Eq, Args)]
pub(super) struct SourceTls {
    /// The authorities of a source with TLS, or its own certificate, as PEM [default: `SSL_CERT_FILE`, or those of the
    /// system].
    #[arg(long, value_name = "FILE")]
    source_authority: Option<PathBuf>,

    /// A client certificate for the source, as PEM.
    #[arg(long, value_name = "FILE")]
    source_certificate: Option<PathBuf>,

    /// The key of that certificate [default: in the same file].
    #[arg(long, value_name = "FILE", requires = "source_certificate")]
    source_key: Option<PathBuf>,

    /// Accept any certificate of the source. Whoever intercepts the connection gets its password and data.
    #[arg(long, conflicts_with = "source_authority")]
    source_insecure: bool,
}

#[derive(Debug)]
struct Verifier {
    pinned: Vec<CertificateDer<'static>>,
    /// The verifier that checks the certificate against the authorities. `None` with `--source-insecure`.
    by_authority: Option<Arc<WebPkiServerVerifier>>,
    algorithms: WebPkiSupportedAlgorithms,
}

impl SourceTls {
    pub(super) fn config(&self) -> Result<Arc<ClientConfig>, CliError> {
        let provider = Arc::new(quorate_rpc::tls::provider());
        let (pinned, by_authority) = if self.source_insecure {
            output::note("warning: the source's certificate is not verified");
            (Vec::new(), None)
        } else {
            let named = || std::env::var_os("SSL_CERT_FILE").filter(|it| !it.is_empty()).map(PathBuf::from);
            let path = self.source_authority.clone().or_else(named).unwrap_or_else(|| SYSTEM_AUTHORITIES.into());
            let (trusted, mut roots) = (read(&path, "certificate")?, RootCertStore::empty());
            roots.add_parsable_certificates(trusted.clone());
            let verifier = WebPkiServerVerifier::builder_with_provider(roots.into(), Arc::clone(&provider)).build();
            (trusted, Some(verifier.map_err(CliError::usage)?))
        };
        let verifier = Verifier { pinned, by_authority, algorithms: provider.signature_verification_algorithms };
        let builder = ClientConfig::builder_with_provider(Arc::clone(&provider)).with_safe_default_protocol_versions();
        let builder =
            builder.map_err(CliError::failure)?.dangerous().with_custom_certificate_verifier(Arc::new(verifier));
        let Some(certificate) = &self.source_certificate else { return Ok(builder.with_no_client_auth().into()) };
        let key: PrivateKeyDer<'_> = read(self.source_key.as_ref().unwrap_or(certificate), "private key")?.remove(0);
        let key = provider.key_provider.load_private_key(key).map_err(CliError::usage)?;
        // `with_client_auth_cert` would refuse a certificate of version 1.
        let shown = SingleCertAndKey::from(CertifiedKey::new(read(certificate, "certificate")?, key));
        Ok(builder.with_client_cert_resolver(Arc::new(shown)).into())
    }
}

/// Reads the objects of a PEM file, and fails if there is none.
fn read<T: PemObject>(path: &Path, what: &str) -> Result<Vec<T>, CliError> {
    let read = quorate_rpc::tls::read_pem(path).and_then(|pem| {
        let all = Vec::from_iter(T::pem_slice_iter(pem.as_bytes()).map_while(Result::ok));
        if all.is_empty() { Err(io::Error::other(format!("it holds no {what} in PEM"))) } else { Ok(all) }
    });
    read.map_err(|source| CliError::Unreadable { path: path.to_owned(), source })
}

/// Returns advice for the user after a failed TLS handshake.
pub(super) fn advice(failure: &io::Error) -> &'static str {
    match failure.get_ref().and_then(|cause| cause.downcast_ref()) {
        Some(Error::InvalidCertificate(CertificateError::UnknownIssuer)) => {
            "Give --source-authority the certificate of its authority, or the server's own"
        }
        Some(Error::InvalidCertificate(_)) => {
            "To trust it as it is, give --source-authority the server's own certificate; --source-insecure accepts any"
        }
        Some(Error::AlertReceived(_)) | None => {
            "It may demand a client certificate that it trusts: see --source-certificate"
        }
        _ => "If this port has no TLS, write redis://",
    }
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        shown: &CertificateDer<'_>,
        chain: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        match self.by_authority.as_ref().filter(|_| !self.pinned.contains(shown)) {
            Some(verifier) => verifier.verify_server_cert(shown, chain, name, ocsp, now),
            None => Ok(ServerCertVerified::assertion()),
        }
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        shown: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let key = public_key(shown)?.subject_public_key.data;
        let mut fitting = self.algorithms.mapping.iter().filter(|it| it.0 == signed.scheme).flat_map(|it| it.1);
        let is_valid = fitting.any(|it| it.verify_signature(&key, message, signed.signature()).is_ok());
        Ok(is_valid.then(HandshakeSignatureValid::assertion).ok_or(CertificateError::BadSignature)?)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        shown: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature_with_raw_key(message, &public_key(shown)?.raw.into(), signed, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}

/// Rustls itself reads only certificates of version 3.
fn public_key(certificate: &[u8]) -> Result<SubjectPublicKeyInfo<'_>, CertificateError> {
    let (_, parsed) = x509_parser::parse_x509_certificate(certificate).or(Err(CertificateError::BadEncoding))?;
    Ok(parsed.tbs_certificate.subject_pki)
}

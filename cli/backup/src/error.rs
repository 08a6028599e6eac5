//! Errors of reading and writing the files of backups.

/// Why a place with backups cannot be read or written.
#[derive(Debug, thiserror::Error)]
#[expect(missing_docs, reason = "each variant has its message")]
pub enum ArchiveError {
    #[error("{0} is no directory and no s3://BUCKET/PREFIX")]
    NoPlace(String),
    #[error("the place of the backups cannot be used")]
    Store(#[from] object_store::Error),
    #[error("this machine has no root certificates: install ca-certificates, or name a file of them in SSL_CERT_FILE")]
    NoRootCertificates,
    #[error("there is no such backup; `quorate backup list` shows those that there are")]
    NoBackup,
    #[error(
        "{file} is {what}: this backup cannot be restored; `quorate backup list` shows the others, and --backup \
         chooses one"
    )]
    Damaged { file: String, what: &'static str },
    #[error("{file} has backup format {found}, and this version reads formats up to {}", crate::FORMAT)]
    OtherFormat { file: String, found: u32 },
    #[error("somebody else has made backup {0} meanwhile; this one is given up")]
    Overtaken(u32),
    #[error("that cluster has made the newest backup, {0}, so it is not retired; nothing was deleted")]
    NotRetired(u32),
    #[error("{file} is {what}: a restore does not need it, but no later backup can build on it")]
    DamagedIndex { file: String, what: &'static str },
    #[error("{0} is encrypted: name the file with its key in --identity; nothing was written")]
    Encrypted(String),
    #[error("{0} is encrypted with another key than those of --identity; nothing was written")]
    WrongKey(String),
    #[error("{0} is for another key than that of --identity; give a new public key a new place")]
    OtherPublicKey(String),
    #[error(
        "the file of --identity must hold lines that begin with AGE-SECRET-KEY-1; `quorate backup keygen` makes one"
    )]
    NoIdentity,
    #[error(
        "line {line} of the file of --identity {problem}; a key is a line that begins with AGE-SECRET-KEY-1, or with \
         age1 if it is public"
    )]
    BadKey { line: usize, problem: &'static str },
    #[error("the variable {name} must be {wanted}")]
    S3Setting { name: String, wanted: &'static str },
    #[error("the name of an S3 bucket has only letters, digits and -_. and the login goes into AWS_ACCESS_KEY_ID")]
    S3Bucket,
    #[error("--replace first copies the keys to a temporary file, and cannot: set TMPDIR to a directory with room")]
    Spool(#[source] std::io::Error),
}

impl ArchiveError {
    /// Returns the error's message for a warning, without the advice on what to restore.
    pub fn briefly(&self) -> String {
        if let Self::Damaged { file, what } = self { format!("{file} is {what}") } else { self.to_string() }
    }
}

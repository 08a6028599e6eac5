//! Encryption: each page, pack and manifest is encrypted in the format of [age](https://age-encryption.org/v1).

#![expect(deprecated, reason = "backup format 3 has X25519 keys, and the last release reads no others")]

use std::io::{self, Read, Seek, SeekFrom, Write};
use std::ops::Range;
use std::str::FromStr;

use age::secrecy::ExposeSecret;
use age::x25519::{Identity, Recipient};
use age::{DecryptError, Decryptor, Encryptor};
use bytes::Bytes;

use crate::ArchiveError;

/// The first bytes of an encrypted file. No plain page begins with these bytes, because it would have 760 MB.
pub(crate) const MAGIC: &[u8] = b"age-encryption.org/";

/// age encrypts in chunks of this size, and adds a tag to each.
pub(crate) const CHUNK_BYTES: u64 = 64 << 10;
const TAG_BYTES: u64 = 16;

/// More than the header of a file with two recipients.
const HEADER_BYTES_MAX: u64 = 1 << 10;

/// The prefixes of the kinds of keys that backups do not use, and the warning for a line that has such a key.
const OTHER_KINDS: [&str; 2] = ["AGE-SECRET-KEY-PQ-", "AGE-PLUGIN-"];
pub(crate) const OTHER_KIND: &str = "has a post-quantum key or that of a plugin, which backups do not use";

const BESIDE_PUBLIC: &str = "has a second key, but a public key must be the only key of its file";

/// The keys of an identity file. The first encrypts, and all decrypt. Without any, backups are plain.
#[derive(Clone, Default)]
pub struct Identities {
    keys: Vec<Identity>,
    /// The public key of a file that has no secret key. `keys` then has a throwaway key, which encrypts too, so that a
    /// backup can read back what it has written.
    public: Option<Recipient>,
    /// The lines with kinds of keys that `age` has, and backups do not use.
    pub(crate) skipped: Vec<usize>,
}

impl FromStr for Identities {
    type Err = ArchiveError;

    fn from_str(text: &str) -> Result<Self, ArchiveError> {
        let mut all = Self::default();
        let lines = (1..).zip(text.lines().map(str::trim));
        for (line, text) in lines.filter(|(_, text)| !text.is_empty() && !text.starts_with('#')) {
            let bad = |problem| Err(ArchiveError::BadKey { line, problem });
            match text.parse() {
                Ok(_) if all.public.is_some() => return bad(BESIDE_PUBLIC),
                Ok(key) => all.keys.push(key),
                Err(_) if OTHER_KINDS.iter().any(|kind| text.starts_with(kind)) => all.skipped.push(line),
                Err(_) if text.starts_with("AGE-SECRET-KEY-") => return bad("has a key that is cut short or mistyped"),
                Err(_) if text.starts_with("age1") && all.public.is_none() && all.keys.is_empty() => {
                    let Ok(public) = text.parse() else {
                        return bad("has a public key that is mistyped, or not X25519");
                    };
                    all.public = Some(public);
                }
                Err(_) if text.starts_with("age1") => return bad(BESIDE_PUBLIC),
                Err(_) => return bad("is no key and no comment"),
            }
        }
        all.keys.extend(all.public.is_some().then(Identity::generate));
        match all.skipped.first() {
            _ if !all.keys.is_empty() => Ok(all),
            Some(&line) => Err(ArchiveError::BadKey { line, problem: OTHER_KIND }),
            None => Err(ArchiveError::NoIdentity),
        }
    }
}

impl Identities {
    /// The text of an identity file with a new key.
    #[must_use]
    pub fn generate() -> String {
        let key = Identity::generate();
        format!("{}\n# public key: {}\n", key.to_string().expose_secret(), key.to_public())
    }

    /// Whether the file has only a public key, which reads no earlier backup.
    #[must_use]
    pub fn is_write_only(&self) -> bool {
        self.public.is_some()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.keys.is_empty()
    }

    /// The public key with which new files are encrypted.
    #[must_use]
    pub fn recipient(&self) -> Option<String> {
        self.public.clone().or_else(|| self.keys.first().map(Identity::to_public)).map(|key| key.to_string())
    }

    pub(crate) fn fingerprint(&self) -> Option<String> {
        self.recipient().map(|key| crate::manifest::hash(key.as_bytes()))
    }

    pub(crate) fn encrypt(&self, plain: Vec<u8>) -> Bytes {
        let Some(own) = self.keys.first().map(Identity::to_public) else { return plain.into() };
        let recipients = self.public.iter().chain([&own]).map(|key| key as &dyn age::Recipient);
        let encryptor = Encryptor::with_recipients(recipients).expect("X25519 keys go together");
        let written = encryptor.wrap_output(Vec::new()).and_then(|mut file| file.write_all(&plain).and(file.finish()));
        written.expect("it writes to memory").into()
    }

    pub(crate) fn decrypt(&self, file: &str, bytes: &[u8]) -> Result<Bytes, ArchiveError> {
        let (mut plain, file) = (Vec::new(), file.to_owned());
        match self.open(bytes).and_then(|mut reader| Ok(reader.read_to_end(&mut plain)?)) {
            Ok(_) => Ok(plain.into()),
            Err(DecryptError::NoMatchingKeys) if self.keys.is_empty() => Err(ArchiveError::Encrypted(file)),
            Err(DecryptError::NoMatchingKeys) => Err(ArchiveError::WrongKey(file)),
            Err(_) => Err(ArchiveError::Damaged { file, what: "damaged" }),
        }
    }

    /// Decrypts one chunk from the [`ranges`] of its file, each with its offset. Returns `None` if the ranges are
    /// damaged.
    pub(crate) fn decrypt_chunk(&self, chunk: u64, pieces: Vec<(u64, Bytes)>) -> Option<Bytes> {
        let (mut reader, mut plain) = (self.open(Sparse { pieces, at: 0 }).ok()?, Vec::new());
        // A seek to the very start of a chunk would read the end of the file.
        if let Some(before) = (chunk * CHUNK_BYTES).checked_sub(1) {
            reader.seek(SeekFrom::Start(before)).and_then(|_| reader.read_exact(&mut [0])).ok()?;
        }
        reader.take(CHUNK_BYTES).read_to_end(&mut plain).ok().map(|_| plain.into())
    }

    fn open<R: Read>(&self, file: R) -> Result<age::stream::StreamReader<R>, DecryptError> {
        Decryptor::new(file)?.decrypt(self.keys.iter().map(|key| key as &dyn age::Identity))
    }
}

/// Returns the byte ranges of a file that [`Identities::decrypt_chunk`] needs for one chunk.
pub(crate) fn ranges(chunk: u64, file_bytes: u64) -> impl Iterator<Item = Range<u64>> {
    let [start, end] = [chunk.saturating_sub(1), chunk + 1].map(|it| it * (CHUNK_BYTES + TAG_BYTES));
    (start > 0).then_some(0..HEADER_BYTES_MAX).into_iter().chain(Some(start..file_bytes.min(end + HEADER_BYTES_MAX)))
}

/// A file of which only some pieces are in memory. It seems to end where a piece does.
struct Sparse {
    pieces: Vec<(u64, Bytes)>,
    at: u64,
}

impl Read for Sparse {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let rest = self.pieces.iter().find_map(|(start, bytes)| bytes.get(self.at.checked_sub(*start)? as usize..));
        rest.unwrap_or_default().read(buffer).inspect(|count| self.at += *count as u64)
    }
}

impl Seek for Sparse {
    fn seek(&mut self, to: SeekFrom) -> io::Result<u64> {
        self.at = match to {
            SeekFrom::Start(at) => at,
            SeekFrom::Current(by) => self.at.saturating_add_signed(by),
            SeekFrom::End(_) => return Err(io::ErrorKind::Unsupported.into()),
        };
        Ok(self.at)
    }
}

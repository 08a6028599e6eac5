//! The spool: a local copy of the pages that a restore needs, made before the restore deletes anything.

use std::collections::BTreeMap;
use std::io::{self, Read, Seek, SeekFrom, Write};

use bytes::Bytes;
use tempfile::SpooledTempFile;

/// Beyond this size the copy moves from memory to a temporary file, which has no name and ends with the process.
const MEMORY_BYTES_MAX: usize = 64 << 20;

pub(crate) struct Spool {
    file: SpooledTempFile,
    /// The offset and the length of each page, by the name of its file.
    pages: BTreeMap<String, (u64, usize)>,
}

impl Spool {
    pub(crate) fn new() -> Self {
        Self { file: SpooledTempFile::new(MEMORY_BYTES_MAX), pages: BTreeMap::new() }
    }

    pub(crate) fn write(&mut self, name: String, bytes: &[u8]) -> io::Result<()> {
        let offset = self.file.seek(SeekFrom::End(0))?;
        self.file.write_all(bytes)?;
        self.pages.insert(name, (offset, bytes.len()));
        Ok(())
    }

    pub(crate) fn read(&mut self, name: &str) -> io::Result<Option<Bytes>> {
        let Some(&(offset, length)) = self.pages.get(name) else { return Ok(None) };
        let mut bytes = vec![0; length];
        self.file.seek(SeekFrom::Start(offset))?;
        self.file.read_exact(&mut bytes)?;
        Ok(Some(bytes.into()))
    }
}

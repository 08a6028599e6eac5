//! One page of a tree. Its bytes are the same in memory, on disk and on the wire.
//!
//! ```text
//! | tree | level | cell | cell | ..          cell: | key length | value length | key | value |
//! ```
//!
//! Lengths are varints, and cells are sorted by key. The cells of level 0 are rows. Any other cell links to a child:
//! its key is the child's last key, and its value the child's id and [summary](super::Summary).

use std::fmt;
use std::hash::{Hash, Hasher};

use bytes::Bytes;
use serde::{Deserialize, Serialize, Serializer};

pub(super) const HEADER_BYTES: usize = 2;

/// The first half of the BLAKE3 hash of a page.
#[derive(Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(from = "[u8; 16]", into = "[u8; 16]")]
pub struct PageId(pub u128);

impl PageId {
    /// The length of a page id, in bytes.
    pub const BYTES: usize = 16;

    fn of(page: &[u8]) -> Self {
        Self::from(*blake3::hash(page).as_bytes().first_chunk().expect("a digest has 32 bytes"))
    }
}

impl From<[u8; 16]> for PageId {
    fn from(bytes: [u8; 16]) -> Self {
        Self(u128::from_be_bytes(bytes))
    }
}

impl From<PageId> for [u8; 16] {
    fn from(id: PageId) -> Self {
        id.0.to_be_bytes()
    }
}

impl fmt::Debug for PageId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:08x}", self.0 >> 96)
    }
}

/// A page with at least one cell.
#[derive(Eq, Deserialize)]
#[serde(try_from = "Bytes")]
pub struct Page {
    id: PageId,
    bytes: Bytes,
    /// The offsets of each cell: where the key begins, where the value begins, and where the value ends.
    cells: Vec<[u32; 3]>,
}

/// The bytes do not form a valid page.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("not a page")]
pub struct NoPage;

impl TryFrom<Bytes> for Page {
    type Error = NoPage;

    fn try_from(bytes: Bytes) -> Result<Self, NoPage> {
        let (&[_, level], mut rest) = bytes.split_first_chunk::<HEADER_BYTES>().ok_or(NoPage)?;
        let (length, mut cells) = (u32::try_from(bytes.len()).or(Err(NoPage))?, Vec::with_capacity(16));
        while cells.is_empty() || !rest.is_empty() {
            let ((key, value), behind) = postcard::take_from_bytes::<(u32, u32)>(rest).or(Err(NoPage))?;
            let has_id = level == 0 || value as usize >= PageId::BYTES;
            rest = behind.get(key as usize + value as usize..).filter(|_| has_id).ok_or(NoPage)?;
            let start = length - behind.len() as u32;
            cells.push([start, start + key, start + key + value]);
        }
        Ok(Self { id: PageId::of(&bytes), bytes, cells })
    }
}

/// Appends a cell to the bytes of a page.
pub(super) fn push_cell(page: &mut Vec<u8>, key: &[u8], value: &[u8]) {
    let mut lengths = [0; 20];
    page.extend_from_slice(postcard::to_slice(&(key.len(), value.len()), &mut lengths).expect("two varints fit"));
    page.extend_from_slice(key);
    page.extend_from_slice(value);
}

impl Page {
    /// Returns the page's id, which is computed from the page's bytes. So a damaged page is never taken for the one
    /// that was asked for.
    #[must_use]
    pub fn id(&self) -> PageId {
        self.id
    }

    /// Returns the page's bytes, as they are stored.
    #[must_use]
    pub fn bytes(&self) -> &Bytes {
        &self.bytes
    }

    /// Returns about how much memory the page takes, including its entry in a map.
    #[must_use]
    pub fn memory(&self) -> usize {
        self.bytes.len() + self.cells.capacity() * size_of::<[u32; 3]>() + 192
    }

    /// Returns the page's height above the rows.
    #[must_use]
    pub fn level(&self) -> u8 {
        self.bytes[1]
    }

    /// Returns the number of the key's tree to which the page belongs.
    pub(super) fn tree(&self) -> u8 {
        self.bytes[0]
    }

    pub(super) fn len(&self) -> usize {
        self.cells.len()
    }

    pub(super) fn key(&self, index: usize) -> &[u8] {
        let [key, value, _] = self.cells[index];
        &self.bytes[key as usize..value as usize]
    }

    pub(super) fn last_key(&self) -> &[u8] {
        self.key(self.len() - 1)
    }

    pub(super) fn value(&self, index: usize) -> &[u8] {
        let [_, value, end] = self.cells[index];
        &self.bytes[value as usize..end as usize]
    }

    /// The first cell whose key is not below `key`, or the number of cells.
    pub(super) fn seek(&self, key: &[u8]) -> usize {
        self.cells.partition_point(|[start, end, _]| self.bytes[*start as usize..*end as usize] < *key)
    }

    /// Returns the index of the cell with this key.
    pub(super) fn find(&self, key: &[u8]) -> Option<usize> {
        Some(self.seek(key)).filter(|index| *index < self.len() && self.key(*index) == key)
    }
}

impl PartialEq for Page {
    fn eq(&self, other: &Self) -> bool {
        self.id == other.id
    }
}

impl Hash for Page {
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        self.id.hash(hasher);
    }
}

impl Serialize for Page {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.bytes.serialize(serializer)
    }
}

impl fmt::Debug for Page {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Page({:?}, level {})", self.id, self.level())
    }
}

//! Collection scans: `HSCAN`, `SSCAN` and `ZSCAN`.
//!
//! **Promise.** An entry that is there from the first call to the last is returned, perhaps more than once.
//!
//! A scan goes in the order of names. The cursor stands for the next entry, whose name the gateway remembers. Any other
//! node searches for that entry near its former rank. If the entry is not there, the scan begins again.

use std::ops::Bound;

use bytes::Bytes;
use quorate_client::{Bucket, Kind};
use quorate_protocol::api::collection::query::{Found, Query, Select, Step, cursor};
use quorate_protocol::limits::KEY_BYTES_MAX;

use super::sorted::score_of;
use super::streams::unless_stream;
use crate::redis::commands::scan;
use crate::redis::engine::{Caller, Cell, trial};
use crate::redis::resp::{Answer, Error, Reply, SYNTAX, float, glob, integer, option};

/// The maximum number of entries for which a whole collection is one page, as in Redis.
const SMALL_ENTRIES_MAX: u64 = 128;

/// Most entries of a page.
const COUNT_MAX: u64 = 4_096;

/// The limit on a pattern's length times the size of the names that it filters.
const MATCH_WORK_MAX: usize = 32 << 20;

pub(crate) struct Scan<'a> {
    kind: Kind,
    cursor: u64,
    /// `COUNT` and `MATCH`. Redis checks them only if the key exists.
    options: Result<(u64, Option<&'a Bytes>), Error>,
}

/// The reply for one page, and the next cursor with the entry name that the cursor stands for.
type Page = (Reply, Option<(u64, Bytes)>);

impl<'a> Scan<'a> {
    pub(crate) fn new(kind: Kind, args: &'a [Bytes]) -> Result<Self, Error> {
        let options = args[1..].chunks(2).try_fold((10, None), |(count, pattern), pair| {
            match (option(&pair[0]).as_str(), pair) {
                ("match", [_, pattern]) => Ok((count, Some(pattern))),
                ("count", [_, count]) if integer(count)? > 0 => {
                    Ok((integer(count)?.unsigned_abs().min(COUNT_MAX), pattern))
                }
                _ => Err(SYNTAX),
            }
        });
        Ok(Self { kind, cursor: scan::cursor(&args[0])?, options })
    }

    pub(crate) fn of(self, cell: &mut Cell) -> Answer {
        Ok(self.page(&unless_stream(cell.query_some(self.query(None))?)?)?.0)
    }

    /// Reads a page, from a name on if that is known. Also returns how many values the key has.
    pub(crate) async fn send(&self, bucket: &Bucket, key: &[u8], from: Option<Bytes>) -> Result<(Page, usize), Error> {
        let (read, mut answers) = trial::send(bucket, key, vec![Step::Query(self.query(from))]).await?;
        let found = trial::found(answers.swap_remove(0)).map_err(Error::from)?;
        Ok((self.page(&unless_stream(found)?)?, read.siblings().len()))
    }

    /// Returns the query for one page. The query reads one entry more than the page has, to find the next cursor.
    fn query(&self, from: Option<Bytes>) -> Query {
        let count = self.options.as_ref().map_or(0, |(count, _)| *count);
        let (select, count) = match from {
            Some(name) => (Select::Names(Bound::Included(name), Bound::Unbounded), count),
            None => (Select::Cursor(self.cursor), count.max(SMALL_ENTRIES_MAX)),
        };
        Query { count: count + 1, ..Query::new(self.kind, select) }
    }

    fn page(&self, found: &Found) -> Result<Page, Error> {
        let (count, pattern) = if found.len == 0 { (0, None) } else { self.options.clone()? };
        let mut entries: Vec<_> = found.words.chunks(self.kind.width()).collect();
        let (read, is_small) = (entries.len() as u64, found.len <= SMALL_ENTRIES_MAX);
        let is_last = found.ranks.start + read >= found.ranks.end && (is_small || read <= count);
        let shown = if is_last { read } else { count.min(read.saturating_sub(1)) };
        let next = entries.get(shown as usize).map(|it| (cursor(found.ranks.start + shown, &it[0]), it[0].clone()));
        entries.truncate(shown as usize);
        if let Some(pattern) = pattern {
            if pattern.len() * entries.iter().map(|entry| entry[0].len() + 1).sum::<usize>() > MATCH_WORK_MAX {
                return Err(Error::invalid("the pattern is too long for so large a page: lower COUNT"));
            }
            entries.retain(|entry| glob::matches(pattern, &entry[0]));
        }
        if is_small && self.kind == Kind::SortedSet {
            entries.sort_by(|one, other| score_of(one).total_cmp(&score_of(other)));
        }
        let words = entries.into_iter().flat_map(|entry| match self.kind {
            Kind::SortedSet => vec![entry[0].clone(), float::printed(score_of(entry)).into()],
            _ => entry.to_vec(),
        });
        let cursor = Reply::bulk(next.as_ref().map_or(0, |(cursor, _)| *cursor));
        Ok((Reply::Array(vec![cursor, Reply::Array(words.map(Reply::Bulk).collect())]), next))
    }
}

impl Caller {
    pub(crate) async fn scan_entries(&self, kind: Kind, key: &Bytes, args: &[Bytes]) -> Answer {
        let (scan, names) = (Scan::new(kind, args)?, &self.gateway.entry_cursors);
        let id = |cursor| (self.bucket.name().to_owned(), blake3::hash(key), cursor);
        let ((reply, next), siblings) = scan.send(&self.bucket, key, names.get(&id(scan.cursor))).await?;
        self.check_siblings(self.db, siblings)?;
        if let Some((cursor, name)) = next.filter(|(_, name)| name.len() <= KEY_BYTES_MAX) {
            names.insert(id(cursor), Bytes::copy_from_slice(&name), 1);
        }
        Ok(reply)
    }
}

//! Random entries: `SRANDMEMBER`, `HRANDFIELD` and `ZRANDMEMBER`.

use bytes::Bytes;
use quorate_client::Kind;
use quorate_protocol::api::collection::query::Query;
use rand::rngs::StdRng;
use rand::seq::index::sample;
use rand::{RngExt, SeedableRng};

use super::collections::bulks;
use super::sorted::with_scores;
use super::streams::unless_stream;
use crate::redis::engine::Cell;
use crate::redis::resp::{Answer, Error, REPLY_BYTES_MAX, Reply, SYNTAX, TOO_LONG, WORD_BYTES, integer, option};

/// Reading one entry by its rank costs as much as reading this number of consecutive entries.
const LOOKUP_ENTRIES: usize = 8;

pub(crate) fn entries(cell: &mut Cell, kind: Kind, args: &[Bytes]) -> Answer {
    if kind == Kind::Set && args.len() > 1 {
        return Err(SYNTAX);
    }
    let Some(count) = args.first().map(|count| integer(count)).transpose()? else {
        return Ok(Reply::value(draw(cell, kind, 1)?.into_iter().next()));
    };
    if count == i64::MIN {
        return Err(format!("value is out of range, value must between -{0} and {0}", i64::MAX).into());
    } else if args.len() == 2 && count.abs() > i64::MAX / 2 {
        return Err(Error::invalid("value is out of range"));
    }
    match (kind, &args[1..]) {
        (_, []) => Ok(Reply::Array(bulks(draw(cell, kind, count)?.into_iter().step_by(kind.width())))),
        (Kind::Hash, [with]) if option(with) == "withvalues" => Ok(Reply::Pairs(bulks(draw(cell, kind, count)?))),
        (Kind::SortedSet, [with]) if option(with) == "withscores" => {
            Ok(Reply::Pairs(with_scores(draw(cell, kind, count)?.chunks(2))))
        }
        _ => Err(SYNTAX),
    }
}

/// Draws `count` distinct entries at random, and returns their words. With a negative count, entries may repeat.
fn draw(cell: &mut Cell, kind: Kind, count: i64) -> Result<Vec<Bytes>, Error> {
    let len = unless_stream(cell.query(Query::all(kind).counting())?)?.len as usize;
    let (mut random, wanted) = (StdRng::seed_from_u64(rand::random()), count.unsigned_abs() as usize);
    let ranks = match count {
        _ if len == 0 => Vec::new(),
        0.. if wanted >= len => return cell.words(Query::all(kind)),
        _ if wanted > REPLY_BYTES_MAX / WORD_BYTES => return Err(TOO_LONG),
        0.. => sample(&mut random, len, wanted).into_vec(),
        _ => (0..wanted).map(|_| random.random_range(0..len)).collect(),
    };
    let reads_all = !cell.is_paged() || ranks.len() * LOOKUP_ENTRIES > len;
    let (all, mut words, mut bytes) = (reads_all.then(|| cell.words(Query::all(kind))).transpose()?, Vec::new(), 0);
    for rank in ranks {
        let entry = match &all {
            Some(all) => all.chunks(kind.width()).nth(rank).unwrap_or_default().to_vec(),
            None => cell.words(Query { skip: rank as u64, count: 1, ..Query::all(kind) })?,
        };
        bytes += entry.iter().map(Bytes::len).sum::<usize>();
        if bytes > REPLY_BYTES_MAX {
            return Err(TOO_LONG);
        }
        words.extend(entry);
    }
    Ok(words)
}

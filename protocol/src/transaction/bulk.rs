//! Bulk transactions: transactions that are too large for the ordinary commit protocol. They have more keys than a vote
//! can list, more commands than a Paxos round can carry, or key ranges.
//!
//! Only a gateway in the node's process can ask for one. `quorate_node::transaction::bulk` commits it.

use std::sync::Arc;

use bytes::Bytes;
use serde::Serializer;
use serde::ser::Error;

use super::listing::Listing;
use super::votes::KeyName;
use crate::api::collection::{Command, Kind};
use crate::limits::{COLLECTION_BYTES_MAX, COMMAND_ENTRIES_MAX, COMMANDS_MAX};
use crate::paxos::Token;
use crate::{Options, Siblings};

/// Most entries of a piece. Each may rewrite two paths of pages.
pub const PIECE_ENTRIES_MAX: usize = 2 * COMMAND_ENTRIES_MAX;

/// The parts of a bulk transaction beside its keys.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Bulk {
    /// Key listings that must still hold for the transaction to commit, except for changes to the transaction's own
    /// keys.
    pub listings: Vec<Arc<Listing>>,
    /// Further keys, as the client names them, that must still have these tokens for the transaction to commit. These
    /// keys do not vote.
    pub reads: Vec<(KeyName, Token)>,
    /// Keys, as the client names them, that become a copy of their source before their commands are applied.
    pub copies: Vec<(KeyName, Source)>,
    /// Whether the transaction only joins commands that can also run one by one. The primary key then votes before the
    /// others, and a late vote ends the transaction as [settled](crate::api::failure::Reason::Settled). So a key
    /// without a majority does not keep the other keys held.
    pub is_separable: bool,
}

/// A collection to copy. The transaction must check the token of this version: its vote then keeps the pages.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Source {
    /// The source's key, in its keyspace.
    pub key: KeyName,
    /// The kind of the source's collection.
    pub kind: Kind,
    /// The version of the collection to copy.
    pub version: Siblings,
}

impl Bulk {
    /// Takes no byte on the wire, and fails rather than drop a check.
    pub(crate) fn never_sent<S: Serializer>(bulk: &Option<Arc<Self>>, serializer: S) -> Result<S::Ok, S::Error> {
        match bulk {
            None => serializer.serialize_unit(),
            Some(_) => Err(S::Error::custom("a bulk transaction needs a node in the same process")),
        }
    }
}

/// Splits the commands on one key into *pieces*, each of which one Paxos round applies.
pub fn pieces(mut commands: &[Command], options: Options) -> impl Iterator<Item = &[Command]> {
    let commands_max = if options.awkward.tiny_pages { 1 } else { COMMANDS_MAX };
    std::iter::from_fn(move || {
        let (mut entries, mut bytes) = (0, 0);
        let fitting = commands.iter().take(commands_max).take_while(|command| {
            entries += command.entries();
            bytes += command.values().iter().map(Bytes::len).sum::<usize>();
            entries <= PIECE_ENTRIES_MAX && bytes <= COLLECTION_BYTES_MAX
        });
        let count = fitting.count().max(1);
        commands.split_off(..count)
    })
}

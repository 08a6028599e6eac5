//! Protocol limits: the sizes that the protocol itself promises to keep to, with their motives. They are facts, not
//! settings: every node and client of a cluster must agree on them.

/// Longest key, in bytes. Keys live in every index block and every hint; a kilobyte is already generous.
pub const KEY_BYTES_MAX: usize = 1024;

/// Longest value, in bytes. A value travels whole, several times, through one connection; larger ones belong in pieces.
pub const VALUE_BYTES_MAX: usize = 1024 * 1024;

/// Most live versions of a key that a bucket may be configured to keep.
pub const SIBLINGS_MAX: usize = 128;

/// The most entries (actors and exceptions) in the context of a write. The context travels with the write, is stored
/// with the write and is sealed for the client. An ordinary context has one entry per coordinator. A context grows by
/// one entry with each write that is made beside a version its client never read, and shrinks again when the client
/// reads. The limit is about a hundred kilobytes, beyond which the write is refused.
pub const CONTEXT_LEN_MAX: usize = 4096;

/// The longest time that a value can be told to live, in milliseconds: a hundred years.
pub const TTL_MS_MAX: u64 = 100 * 365 * 24 * 60 * 60 * 1_000;

/// The most bytes of a key's Paxos state: the key's versions, their context, and what the key remembers of clients. The
/// same limit holds for a key's eventual versions at the coordinator that adds one. The limit fits 16 values of the
/// largest size, the default limit of siblings, with their context.
pub const STATE_BYTES_MAX: usize = 17 * 1024 * 1024;

/// Largest frame, in bytes.
pub const FRAME_BYTES_MAX: usize = 36 * 1024 * 1024;

/// The most bytes of a request or an answer in one frame. The rest of the frame is for what is not counted: names,
/// deadlines, receipts.
pub const ANSWER_BYTES_MAX: usize = FRAME_BYTES_MAX - 1024 * 1024;

const _: () =
    assert!(STATE_BYTES_MAX >= 16 * (VALUE_BYTES_MAX + KEY_BYTES_MAX), "siblings of the largest size fit into a state");
const _: () = assert!(
    ANSWER_BYTES_MAX >= 2 * STATE_BYTES_MAX,
    "a promise carries a chain's state and the eventual versions beside it"
);

/// The most keys of a transaction. Each key keeps the names of all keys until the outcome is known.
pub const TRANSACTION_KEYS_MAX: usize = 1_024;

/// The most bytes of a transaction's key names together.
pub const TRANSACTION_NAMES_BYTES_MAX: usize = 128 * 1024;

/// Most keys of a [bulk transaction](crate::transaction::bulk): as many as the longest Redis command can name.
pub const BULK_KEYS_MAX: usize = 131_072;

/// The most bytes of a bulk transaction's key names together. The state of the transaction's primary key holds them
/// all.
pub const BULK_NAMES_BYTES_MAX: usize = 16 << 20;

/// The most keys of a transaction that is not *large*.
pub const SMALL_TRANSACTION_KEYS_MAX: usize = 128;

/// The most bytes of the values in a transaction. One key gets at most [`VALUE_BYTES_MAX`] of these bytes.
pub const TRANSACTION_VALUES_BYTES_MAX: usize = 16 * VALUE_BYTES_MAX;

/// The most values in a transaction, counting the names of entries too. Even an empty value takes memory. Protocol 18
/// allows as many.
pub const TRANSACTION_WORDS_MAX: usize = SMALL_TRANSACTION_KEYS_MAX * (2 * OPERATION_ENTRIES_MAX + 1);

/// Most bytes of the values that a transaction reads.
pub const TRANSACTION_READ_BYTES_MAX: usize = 4 * VALUE_BYTES_MAX;

/// The most bytes of a collection that is one value. The size counts
/// its names and values, and [`ENTRY_BYTES`](crate::api::collection::ENTRY_BYTES) for each entry.
pub const COLLECTION_BYTES_MAX: usize = VALUE_BYTES_MAX;

/// Most entries of a collection in pages. A garbage collection holds the ids of all its pages in memory.
pub const PAGED_ENTRIES_MAX: u64 = 32_000_000;

/// The most bytes of a paged collection.
pub const PAGED_BYTES_MAX: u64 = 4 << 30;

/// The most bytes of a paged collection's mergeable counts, with the notes of removed counts. A delete sends a note for
/// each count.
pub const PAGED_COUNTS_BYTES_MAX: u64 = 2 << 20;

/// Most bytes of the pages that one operation writes. They travel with its Paxos state.
pub const PAGES_WRITTEN_BYTES_MAX: usize = 12 << 20;

/// Most names that one query looks up.
pub const QUERY_NAMES_MAX: usize = 65_536;

/// Most queries and commands of one request.
pub const STEPS_MAX: usize = 4_096;

/// Most entries that the commands of one operation name.
pub const OPERATION_ENTRIES_MAX: usize = 10_000;

/// Most entries that one command names.
pub const COMMAND_ENTRIES_MAX: usize = 1_000;

/// Most words of a Redis command outside the Redis port: a name, a key, options, and entries of two words.
pub const COMMAND_WORDS_MAX: usize = 2 * COMMAND_ENTRIES_MAX + 8;

/// Most commands of one operation. Each may look at the whole collection.
pub const COMMANDS_MAX: usize = 64;

/// How far from zero the count of one node may be.
pub const COUNT_MAX: u64 = 1 << 59;

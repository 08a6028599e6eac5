//! The short answer to each story's question. The page gives this answer first, so that a phone shows it at once.

use quorate_lab::story::Story;

pub(super) fn of(story: Story) -> &'static str {
    match story {
        Story::StaleRead => {
            "Yes, at `one`, where the read may ask a replica that the write has not reached. At `quorum`, the read and \
             the write always have a replica in common."
        }
        Story::QuorumIsNotEnough => {
            "No. While a write is under way, one read can see the new value, and a later read the old value. Quorate's \
             `quorum` prevents that: a read repairs a majority before it answers."
        }
        Story::BlindWrite => {
            "Not at `r2w2`, where a put replaces only what its coordinator holds. At `quorum` a put reads a majority \
             first, and so replaces every write that was acknowledged before."
        }
        Story::LostUpdate => {
            "Yes. Two clients read the same number, and the second write replaces the first. Compare-and-set at \
             `linearizable` prevents that."
        }
        Story::Siblings => {
            "The store keeps both carts, as siblings. The next reader gets both, merges them, and writes one cart back."
        }
        Story::UnknownOutcome => {
            "Yes, if the retry has the same operation id: the write is then applied once. Under a new id, the write \
             may be applied twice."
        }
        Story::PausedClient => {
            "A fencing token. The token grows with each holder of the lock, and the store refuses a write whose token \
             is lower than one that the key has seen."
        }
        Story::Partition => {
            "`one` answers on both sides, which may then disagree. `quorum` and `linearizable` answer only on the side \
             of the majority. `all` answers on neither side."
        }
        Story::TwoPhaseCommit => {
            "In Quorate, the node of the next reader does, because the votes alone decide the outcome. In a classical \
             two-phase commit, the keys stay locked until the coordinator is back."
        }
        Story::Distance => {
            "`local_quorum` never waits for another region. `quorum` and `linearizable` wait for a round trip to a \
             second region, on every read and every write."
        }
        Story::RegionCutOff => {
            "Data that can be merged later, such as a cart at `local_quorum`. A lock needs a majority of all copies, \
             so the region refuses to grant one."
        }
        Story::Album => {
            "Yes, at `one`: an album can name a photo that the replica lacks. The writer prevents that by publishing \
             its session first. With writes and reads at `quorum`, the cause always comes first."
        }
        Story::BoundedStaleness => {
            "Yes, at `within:2s`. A replica answers alone while it is at most two seconds behind. After that the read \
             needs a majority, or is refused."
        }
        Story::LastWriteWins => {
            "No. Wall clocks and Lamport timestamps both drop an acknowledged write without an error. Version vectors \
             show which writes are concurrent, so the store keeps those."
        }
    }
}

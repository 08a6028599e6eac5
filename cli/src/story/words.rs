//! The explanations beside a story's drawings: what happened, why, what helps, and where to read more.
//!
//! They are printed only below a run that had the expected result.

use quorate_checker::Overall;
use quorate_checker::measure::report::{self, PromiseVerdict};
use quorate_lab::story::Story;
use textwrap::{WordSeparator, WordSplitter, WrapAlgorithm};

use crate::output::Count;

/// What is said of a story.
#[derive(Clone, Copy, Debug)]
pub(super) struct Words {
    /// What the schedule does, before it is seen.
    pub(super) scene: &'static str,
    /// What was seen, why, and which level helps.
    pub(super) moral: &'static str,
    /// Where to read on.
    pub(super) read_on: &'static str,
}

const QUORUM_IS_NOT_ENOUGH: Words = Words {
    scene: "x is 1 everywhere. W has read that and replaces it with 2 through n1, whose message to n2 is lost \
        and whose message to n3 is late. A reads through n1; when A has its answer, B reads through n2. The quorum \
        in the name of this story is the textbook's, R + W > N. Quorate calls that level r2w2.",
    moral: "The textbook's quorum, r2w2, is not enough: A read 2 and B, later, read 1, because a write that is under \
        way has reached only some replicas. Quorate's level `quorum` is enough here, because it adds a synchronous \
        read repair: A's read waited until a majority had 2, so B's majority could not miss it. At `linearizable` \
        nobody reads 2 before the write is decided, and everybody does afterwards. Even `quorum` cannot make a read \
        and a write one step: two clients can read the same number, both write, and lose an update. `quorate story \
        lost-update` shows that, and how cas at `linearizable` prevents it.",
    read_on: "DDIA chapter 9, figure 9-6 (second edition: chapter 10, figure 10-6)",
};

const TWO_PHASE_COMMIT: Words = Words {
    scene: "Two accounts have 100 each. A moves 10 from one to the other, through n1. Both keys vote yes, and \
        n1 is killed before it hears that. B then reads both accounts. C and D do the same with a classical \
        two-phase commit, which is simulated in this process; its coordinator dies at the same moment.",
    moral: "In the classical protocol only the coordinator knows the outcome, so a participant that has voted \
        yes keeps its lock, and D waits for as long as the coordinator is gone. In Quorate the coordinator \
        decides nothing: a transaction is committed exactly if all its keys have voted yes, and a majority of \
        its key's replicas has each vote. B's read waited a moment, then its node asked both keys for their \
        votes, found two times yes, and finished the transfer. A key that has not voted yet votes no when it \
        is asked, so the question always has an answer.",
    read_on: "DDIA chapter 9, \"atomic commit and two-phase commit\"; docs/manual/transactions.md",
};

const BLIND_WRITE: Words = Words {
    scene: "x is 0 everywhere, and messages from n1 to n3 are lost. A replaces 0 by 1 through n1. When that is done, B \
        puts 2 through n3, blindly: without the context of a read. R reads. Then A and B replace what R has read by 3 \
        and 4, at the same time, and R reads again.",
    moral: "At r2w2 a blind write replaces only what its coordinator holds: n3 had missed 1, so 1 stayed beside 2. At \
        quorum n3 first read a majority, learnt of 1 from n2, and replaced it. So operations that do not overlap \
        behave as on a map. Writes with a context that overlap still become siblings, so quorum is not linearizable. \
        linearizable puts those in one order too, and keeps the last.",
    read_on: "DDIA chapter 9, \"linearizability and quorums\"; docs/manual/levels.md",
};

const PARTITION: Words = Words {
    scene: "n1 is cut off from n2 and n3, and the nodes have noticed. A asks n1, alone; B asks n2, which \
        reaches n3. At the end all see each other again and C reads from everybody.",
    moral: "One side of a partition cannot know what the other does, so a level either refuses there or risks \
        to disagree: that is the whole of CAP. one serves both sides, and afterwards there are two values to \
        merge. The levels that need a majority serve the majority's side and refuse on the other, saying that \
        nothing was applied; all refuses everywhere. linearizable costs no more availability than quorum.",
    read_on: "DDIA chapter 9, \"the CAP theorem\"; Gilbert and Lynch (2002)",
};

const DISTANCE: Words = Words {
    scene: "n1, n2 and n3 are in three regions. A, beside n1, writes x and reads it three times. The round trip \
        between the regions grows from 20 ms to 80 ms and 200 ms.",
    moral: "local_quorum waits only for its own region, so distance costs it nothing; the other regions get the \
        write half a round trip later, and are stale until then. quorum and linearizable need a second region: \
        with three copies, one round trip for a read or a write. A write takes two with more copies, or beside other \
        writers. This price is paid on every operation, also when nothing is broken. To avoid it, keep a majority of \
        the copies in the region of the clients.",
    read_on: "DDIA chapter 9, \"linearizability and network delays\"; docs/manual/regions.md",
};

const ALBUM: Words = Words {
    scene: "Messages from n1 to n3 are lost. A stores the photo cat through n1, and then names it in the album \
        through n2. B asks n3 for the album, and then for the photo. At one, A adds dog too, but publishes its \
        session before it writes the album.",
    moral: "At one, B saw an effect before its cause: the album had reached n3, and the photo had not. A session \
        alone does not help, because it protects only its own client. session.publish() brought the second photo to \
        every replica first; the writer paid, and B still read one copy. quorum is causal by itself: all that a \
        client has written or read is on a majority before it goes on.",
    read_on: "DDIA chapter 9, \"ordering and causality\"; docs/manual/levels.md",
};

const BOUNDED_STALENESS: Words = Words {
    scene: "n1 is in eu, n2 in us and n3 in ap. R in ap reads a price. Then ap is cut off, and W in eu raises the \
        price at quorum. R reads at once, again after more than two seconds, and when the link is back.",
    moral: "Both levels answered from n3 alone, without crossing an ocean. At one, n3 shows the old price for as long \
        as the cut lasts, and R cannot tell. At within:2s, n3 knew when it had last synced with a majority. It \
        answered while that was under two seconds ago; then it tried quorum, and refused. W never waited for ap.",
    read_on: "DDIA chapter 5, \"problems with replication lag\"; docs/manual/levels.md",
};

const REGION_CUT_OFF: Words = Words {
    scene: "n1 is in eu, n2 in us and n3 in ap, which is cut off. A in eu and B in ap add to one cart, and each \
        asks for a free lock. A releases it at once. When the link is back, C merges the carts at each_quorum, and \
        B asks again.",
    moral: "A cart at local_quorum needs only its own region, so both sides went on. Neither write had seen the \
        other: the store kept both, and C merged them (a set or a hash merges by itself). Two holders of a lock \
        cannot be merged, so a lock needs a majority of all copies. eu and us had one; ap could not know that the \
        lock was free, and refused. Choose the level for each kind of data, by whether it can be merged.",
    read_on: "DDIA chapter 9, \"the cost of linearizability\"; docs/manual/regions.md",
};

const LAST_WRITE_WINS: Words = Words {
    scene: "The clock of n1 is 5 s ahead. A writes a through n1. B and C both read it, and replace it with b and c. \
        Quorate orders writes by version vectors; the story works out what the highest wall-clock time and the \
        highest Lamport timestamp would keep of the same writes.",
    moral: "By wall clocks the first write is the last: a wins, and two acknowledged writes are lost without an \
        error. Lamport timestamps follow causality, so b and c beat the a that they had seen. But they also order \
        writes that are concurrent: c wins by the name of its node, and b is lost. Version vectors show that b and c \
        each include a, and that neither includes the other. So the store drops a and keeps both, whatever the clocks \
        say.",
    read_on: "DDIA chapter 8, \"timestamps for ordering events\", and chapter 9, \"Lamport timestamps\"",
};

/// The words of a story.
pub(super) fn words(story: Story) -> Words {
    match story {
        Story::StaleRead => Words {
            scene: "x is 1 everywhere, and what n1 says to the other nodes arrives late. W writes 2 through n1; once W \
                is told that it is done, R reads through n3.",
            moral: "At one the write was done when n1 had it, and the read when n3 had answered from its own copy: \
                nothing made the two meet, so R was shown 1 after 2 had been acknowledged. At quorum the \
                acknowledgement waits for a second replica and the read for a second answer; of three replicas two and \
                two have one in common, and it knows the write. That is what X + Y > N buys, and the wait is its \
                price: W waited twice, since a blind write also reads first (`quorate story blind-write`).",
            read_on: "DDIA chapter 5, \"quorums for reading and writing\"; how far behind `one` is: PBS (Bailis, 2012)",
        },
        Story::QuorumIsNotEnough => QUORUM_IS_NOT_ENOUGH,
        Story::LostUpdate => Words {
            scene: "10 are in stock. A and B both read that. A sells one and writes 9; B sells two, and writes what is \
                left of the 10 that it has read. 7 should be left.",
            moral: "At quorum every read was fresh and every write replaced the one before, as in a map, and \
                still A's sale is gone: B computed from a number that had been replaced meanwhile, and no level of \
                plain reads and writes can know that. With cas B says what it has read; the store compares, tells B \
                what is there now, and B sells its two out of 9. (Had B given the context of its read with its write, \
                both numbers would have been kept as siblings: `quorate story siblings`. To count, there is `incr`.)",
            read_on: "DDIA chapter 7, \"preventing lost updates\"",
        },
        Story::Siblings => Words {
            scene: "The cart holds milk. A and B both read it; A adds eggs, B adds bread, and each writes the whole \
                cart with the context of its read. C reads, merges, and writes with the context of what it was shown.",
            moral: "B's write had not seen A's, so it could not replace it: the store kept both and showed both to C, \
                and neither clock nor chance threw one away. C's write had seen both, so it replaced both, and no \
                other value that C was not shown. This works at every level and on both sides of a partition; what it \
                asks of the program is that it can merge. Where it cannot, use cas.",
            read_on: "Dynamo (2007), section 4.4; DDIA chapter 5, \"detecting concurrent writes\", figure 5-13",
        },
        Story::UnknownOutcome => Words {
            scene: "10 visits are counted. A adds one through n1. n2 and n3 accept the new number, which decides it, \
                but their answers to n1 are late; n1 is killed before it hears them.",
            moral: "A was told neither yes nor no but that the outcome is unknown, with the name of the operation: the \
                only honest answer, since nobody was left who knew. Asked by that name, the others found that it had \
                been applied. The retry under the same name was not applied again: it was answered as the first time \
                would have been, and B counts 11, not 12. A retry under a new name would have counted twice.",
            read_on: "DDIA chapter 8, \"unreliable networks\", and chapter 12, \"the end-to-end argument\"; `quorate \
                outcome --help`",
        },
        Story::TwoPhaseCommit => TWO_PHASE_COMMIT,
        Story::PausedClient => Words {
            scene: "A takes a lock for 300 ms and is paused, as by a garbage collector. The lease ends, B takes the \
                lock and writes the file. Then A goes on, still believing that it holds the lock, and writes. The \
                second time each write comes with the fencing token of its lock.",
            moral: "The lock worked both times: it never had two holders. It could not stop A, since nothing can tell \
                a paused client that time has passed, and at any level A's late write would have gone through: it is \
                late, not stale. What stops it is the token, which grows with every holder: the file had been written \
                with B's, and A's is lower. The store checks the token and writes in one step.",
            read_on: "DDIA chapter 8, figures 8-4 and 8-5 (\"fencing tokens\")",
        },
        Story::BlindWrite => BLIND_WRITE,
        Story::Partition => PARTITION,
        Story::Distance => DISTANCE,
        Story::Album => ALBUM,
        Story::BoundedStaleness => BOUNDED_STALENESS,
        Story::RegionCutOff => REGION_CUT_OFF,
        Story::LastWriteWins => LAST_WRITE_WINS,
    }
}

/// The question that a story answers. It is the title of the story's page.
pub(super) fn question(story: Story) -> &'static str {
    match story {
        Story::StaleRead => "Can a read miss a write that was already acknowledged?",
        Story::QuorumIsNotEnough => "Is the textbook's quorum enough to keep reads from going back?",
        Story::BlindWrite => "Does a put always replace the value that was there before?",
        Story::LostUpdate => "Can an update be lost although every read is fresh?",
        Story::Siblings => "What happens when two clients change the same cart at once?",
        Story::UnknownOutcome => "Is it safe to retry a write whose answer never came?",
        Story::PausedClient => "What stops a client that does not know that its lock has expired?",
        Story::Partition => "Which levels still answer when the network splits?",
        Story::TwoPhaseCommit => "Who finishes a transaction whose coordinator has died?",
        Story::Distance => "What does each level cost when the replicas are far apart?",
        Story::RegionCutOff => "What still works in a region that is cut off?",
        Story::Album => "Can a reader see an effect before its cause?",
        Story::BoundedStaleness => "Can a read be local, and still never be very old?",
        Story::LastWriteWins => "Can timestamps tell which write to keep?",
    }
}

/// What a level of the stories does, in a sentence. Each story has three replicas.
pub(super) fn meaning(level: &str) -> Option<&'static str> {
    Some(match level {
        "one" => "A read or a write waits for one of the three replicas.",
        "within:2s" => "One replica answers a read alone if it is at most two seconds behind.",
        "local_quorum" => "A read or a write waits for a majority of the replicas in the client's region.",
        "r2w2" => "The textbook's quorum: a read or a write waits for two of the three replicas.",
        "quorum" => "Two of the three replicas. A read repairs them before it answers, and a put reads them first.",
        "all" => "A read or a write waits for all three replicas.",
        "linearizable" => "Two of the three replicas agree on one order of all operations, by Paxos.",
        _ => return None,
    })
}

/// What the checker says of a run, in a line or two.
pub(super) fn verdict(level: &report::Level) -> String {
    let linearizable = match (level.linearizability.verdict, &level.linearizability.words) {
        (Overall::Linearizable | Overall::Undecided, _) if !level.promise.is_linearizable() => {
            format!("{} is not linearizable, though this run does not show it", level.name)
        }
        (Overall::Linearizable, _) => "linearizable".to_owned(),
        (Overall::Undecided, _) => "linearizable or not, nobody knows".to_owned(),
        (Overall::Violation, None) => "NOT linearizable".to_owned(),
        (Overall::Violation, Some(words)) => format!("NOT linearizable: {words}"),
    };
    let counted = [
        (level.lost_updates.count, Count(level.lost_updates.count, "update"), "LOST"),
        (level.failed_to_replace.count, Count(level.failed_to_replace.count, "write"), "FAILED to replace"),
        (level.siblings.made, Count(level.siblings.made, "value"), "kept beside another"),
    ];
    let counted = counted
        .iter()
        .filter(|(count, ..)| *count > 0)
        .map(|(_, count, what)| format!("; {count} {what}"))
        .collect::<String>();
    let promise = match level.promise.verdict {
        PromiseVerdict::Kept => "kept".to_owned(),
        PromiseVerdict::Violation => format!("BROKEN: {}", level.promise.words.join("; ")),
        PromiseVerdict::Undecided => "undecided".to_owned(),
        PromiseVerdict::Empty => "nothing to judge".to_owned(),
    };
    format!("checked: {linearizable}{counted}. What {} promises: {promise}.", level.name)
}

/// Text in lines of at most so many columns, each after an indent.
pub(super) fn wrapped(text: &str, width: usize, indent: &str) -> String {
    let options = textwrap::Options::new(width).initial_indent(indent).subsequent_indent(indent).break_words(false);
    let options = options.word_separator(WordSeparator::AsciiSpace).word_splitter(WordSplitter::NoHyphenation);
    textwrap::fill(&Vec::from_iter(text.split_whitespace()).join(" "), options.wrap_algorithm(WrapAlgorithm::FirstFit))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_is_broken_between_words() {
        assert_eq!(wrapped("one two  three\nfour", 9, "  "), "  one two\n  three\n  four");
        assert_eq!(wrapped("alonglongword", 5, ""), "alonglongword");
    }

    #[test]
    fn every_level_of_a_story_is_explained() {
        for level in Story::ALL.into_iter().flat_map(Story::levels) {
            assert!(meaning(&level.to_string()).is_some(), "{level}");
        }
    }

    #[test]
    fn every_story_says_in_few_sentences_what_was_seen() {
        for story in Story::ALL {
            let Words { scene, moral, read_on } = words(story);
            let sentences = moral.matches(". ").count() + 1;
            assert!(
                (2..=5).contains(&sentences) && !scene.is_empty() && read_on.contains("DDIA"),
                "{story:?}: {sentences}"
            );
        }
    }
}

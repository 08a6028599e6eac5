//! Planted bugs: `--bug` makes a real node break a rule, to prove that the checkers notice.
//!
//! **Promise.** Only a binary built with the feature `planted-bugs` has the option; any other binary rejects it as
//! unknown. A node that was started with `--bug` says so in its log and its status.
//!
//! - *Upon a bug in protocol code that nodes run*: the node has the bug, in all that it coordinates and stores.
//! - *Upon any other bug of the catalogue*: refuse it by name. Those are bugs of clients.

use clap::Args;
use quorate_protocol::Defect;

/// Which rule to break.
#[derive(Clone, Debug, Default, Args)]
pub(crate) struct Planted {
    /// Break this rule on purpose; `docs/internals/bug-catalogue.md` lists them.
    #[cfg(feature = "planted-bugs")]
    #[arg(long, value_name = "NAME", value_parser = of_node)]
    bug: Option<Defect>,
}

impl Planted {
    /// The rule to break, if any. Never one in a binary without the feature.
    pub(crate) fn bug(&self) -> Option<Defect> {
        #[cfg(feature = "planted-bugs")]
        return self.bug;
        #[cfg(not(feature = "planted-bugs"))]
        return None;
    }
}

#[cfg(feature = "planted-bugs")]
fn of_node(name: &str) -> Result<Defect, quorate_protocol::defect::NotOfNodes> {
    Defect::of_nodes(name)
}

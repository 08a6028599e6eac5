//! The commands of scripts.

use super::Command;

pub(super) const SCRIPTING: &[Command] = &[];

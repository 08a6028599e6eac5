//! The rights that a command needs. They are checked before any part of it runs, also within `MULTI` and scripts.
//!
//! The node checks each request again, and so also the keys that no argument names.

use bytes::Bytes;
use quorate_protocol::admission::users::Principal;
use quorate_protocol::admission::users::Right::{Admin, Read, Write};

use crate::redis::commands::table::Command;
use crate::redis::engine::Caller;
use crate::redis::resp::Error;

impl Caller {
    pub(crate) fn check_rights(&self, db: usize, command: &Command, args: &[Bytes]) -> Result<(), Error> {
        if self.principal == Principal::Anybody || command.needs_no_login() {
            return Ok(());
        }
        self.gateway.node.check_trust(&self.principal).map_err(|reason| self.denied(&reason))?;
        if command.is_script() {
            return Ok(());
        }
        let flush = if self.gateway.node.config().redis.flush_needs_admin { Admin } else { Write };
        match command.name {
            "flushall" => self.gateway.databases().into_iter().try_for_each(|db| self.require(flush, db, b"")),
            "flushdb" | "script|flush" => self.require(flush, db, b""),
            "publish" | "spublish" => self.require(Write, db, &args[0]),
            // `COPY` checks its target itself, because the target may be in another database.
            "copy" => self.require(Read, db, &args[0]),
            name => command.keys(args).into_iter().enumerate().try_for_each(|(index, key)| {
                let is_source = !command.writes() || (index > 0 && name.ends_with("store"));
                self.require(if is_source { Read } else { Write }, db, key)
            }),
        }
    }
}

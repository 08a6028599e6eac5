//! Admission control: connection slots, file descriptors, logins and the audit log.

pub(crate) mod audit;
pub(crate) mod connections;
pub(crate) mod descriptors;
pub(crate) mod login;

//! Admission commands: `quorate cert`, `user`, `quota` and `audit`.

mod audit;
mod cert;
mod quota;
mod token;
mod user;
mod withdrawal;

pub(crate) use audit::{AuditCommand, run as audit};
pub(crate) use cert::{CertCommand, run as cert};
pub(crate) use quota::{QuotaCommand, run as quota};
pub(crate) use user::{UserCommand, run as user};

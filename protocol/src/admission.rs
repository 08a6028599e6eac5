//! Admission control: users, their rights and logins, and quotas.

pub mod login;
pub mod quota;
pub mod users;

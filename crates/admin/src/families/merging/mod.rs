//! The commands and replies that exist only in multi-leader and leaderless modes.

pub(super) mod conflict;
pub(super) mod hints;
pub(super) mod home;
pub(super) mod member;
pub(super) mod slot_layout;

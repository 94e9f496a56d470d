//! Reports a follower that lacks an entry which it has acknowledged. Raft sends the entry again, so
//! nothing else would show that its disk loses data.

use derive_new::new;
use openraft::raft::{AppendError, AppendResult};

use crate::raft::{LogId, TypeConfig};

/// What one follower has acknowledged to this leader.
#[derive(new)]
pub(super) struct Acknowledged {
    member: String,
    #[new(default)]
    last: Option<LogId>,
    #[new(default)]
    reported: Option<LogId>,
}

impl Acknowledged {
    /// Takes the follower's next response into account.
    pub(super) fn check(&mut self, response: &AppendResult<TypeConfig>) {
        match response {
            Ok(matched) => self.last = *matched,
            Err(AppendError::Conflict { log_id, .. }) if Some(*log_id) <= self.last => {
                self.last = None;
                if self.reported.replace(*log_id) == Some(*log_id) {
                    return;
                }
                tracing::warn!(
                    member = %self.member,
                    index = log_id.index,
                    "a member has lost an entry that it had acknowledged, and gets it again; check its disk"
                );
            }
            Err(_) => {}
        }
    }
}

//! Reports which writes a connection has read and not finished; see `server::departed`.

use std::sync::Arc;

use derive_new::new;

use super::Socket;
use crate::admission::limits::CLOSE_SEARCH_BYTES;
use crate::server::departed::{DepartedClients, KeySet, PendingWrites};

/// What a connection is doing. Unknown writes hold up all others once the client has closed, so they
/// may stay unknown only while the connection is sure to look soon.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Activity {
    /// It reads or plans requests, so any write may follow.
    Planning,
    /// It executes a step, and reads to the end of the input after a close.
    Watching,
    /// It may wait for any time without looking at its input, so that is parsed beforehand.
    Waiting,
}

#[derive(new)]
pub(super) struct WriteReport {
    pub(super) departed: Arc<DepartedClients>,
    #[new(value = "Activity::Planning")]
    activity: Activity,
    #[new(value = "true")]
    is_rest_unknown: bool,
    /// The keys of the unparsed input when it was last looked at. New input resets it.
    #[new(default)]
    pub(super) input_keys: Option<KeySet>,
    #[new(default)]
    has_planned_writes: bool,
    #[new(default)]
    has_unplanned_request: bool,
}

impl Socket {
    /// Returns the previous activity.
    #[inline]
    pub(crate) fn set_activity(&mut self, activity: Activity) -> Activity {
        let previous = std::mem::replace(&mut self.report.activity, activity);
        self.report_rest();
        previous
    }

    /// Records whether a request has left the input, and is not in the batch yet.
    pub(crate) fn set_has_unplanned_request(&mut self, has_one: bool) {
        self.report.has_unplanned_request = has_one;
    }

    /// Records that the batch has writes.
    pub(crate) fn begin_writes(&mut self) {
        self.report.has_planned_writes = true;
    }

    /// Records that the batch has no further write.
    #[inline]
    pub(crate) fn end_writes(&mut self) {
        if std::mem::take(&mut self.report.has_planned_writes) {
            self.report
                .departed
                .update(&self.entry, PendingWrites::end_batch);
        }
    }

    /// Whether a write has been read, and has not finished.
    pub(crate) fn has_pending_writes(&mut self) -> bool {
        self.report.has_planned_writes
            || self.report.has_unplanned_request
            || !self.input_keys().is_empty()
    }

    /// Reports that the socket takes no replies. The result is for [`Self::end_blocked_send`].
    pub(super) fn begin_blocked_send(&mut self) -> Activity {
        self.report
            .departed
            .update(&self.entry, |writes| writes.is_send_blocked = true);
        if self.report.has_planned_writes {
            return self.report.activity;
        }
        self.set_activity(Activity::Watching)
    }

    pub(super) fn end_blocked_send(&mut self, previous: Activity) {
        self.set_activity(previous);
        self.report
            .departed
            .update(&self.entry, |writes| writes.is_send_blocked = false);
    }

    pub(super) fn report_rest(&mut self) {
        let is_known = match self.report.activity {
            Activity::Planning => false,
            _ if self.report.has_unplanned_request => false,
            Activity::Watching => self.has_input_ended,
            Activity::Waiting => self.has_input_ended || !self.has_read_ahead(),
        };
        if is_known || !self.report.is_rest_unknown {
            let rest = if is_known {
                self.input_keys()
            } else {
                KeySet::ALL
            };
            self.report.is_rest_unknown = !is_known;
            self.report
                .departed
                .update(&self.entry, |writes| writes.rest = rest);
        }
    }

    fn input_keys(&mut self) -> KeySet {
        match self.unprocessed_bytes() {
            0 => return KeySet::default(),
            bytes if bytes > CLOSE_SEARCH_BYTES && self.has_read_ahead() => return KeySet::ALL,
            _ => {}
        }
        let parse = || {
            if self.read_ahead.is_empty() {
                return KeySet::of_input(&self.input);
            }
            let mut input = self.input.to_vec();
            for chunk in &self.read_ahead {
                input.extend_from_slice(chunk);
            }
            KeySet::of_input(&input)
        };
        self.report.input_keys.get_or_insert_with(parse).clone()
    }
}

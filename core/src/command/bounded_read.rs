//! Reads that apply executes only while their work is small. The outcome is replicated behaviour.

use super::{Call, too_long};
use crate::keyspace::Txn;
use crate::resp::Reply;
use crate::work::{self, LOGGED_READ_WORK};

/// The work so far of one read, or of a transaction without writes.
#[derive(Default)]
pub struct BoundedRead {
    units: u64,
}

impl BoundedRead {
    /// Runs the next command by `execute`. Returns `None` if the work exceeds [`LOGGED_READ_WORK`].
    pub fn run<E>(
        &mut self,
        call: &Call<'_>,
        txn: &mut Txn<'_>,
        execute: impl FnOnce(&Call<'_>, &mut Txn<'_>) -> Result<Reply, E>,
    ) -> Result<Option<Reply>, E> {
        let left = LOGGED_READ_WORK - self.units;
        let call = Call {
            room: left as usize,
            ..*call
        };
        let measured = work::stopping_above(left, || txn.uncharged(|txn| execute(&call, txn)));
        if let Ok((reply, units)) = measured {
            let reply = reply?;
            // Short replies count no work of their own, but a transaction can have many.
            let units = units.max(reply.bytes() as u64);
            if units <= left && !(reply.is_error() && reply == too_long()) {
                self.units += units;
                txn.spend(units);
                return Ok(Some(reply));
            }
        }
        // Members may have stopped at different points, so all charge the limit.
        txn.spend(left);
        Ok(None)
    }
}

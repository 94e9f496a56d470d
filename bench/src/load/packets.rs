//! Sends prepared packets on a schedule, however many of them still wait for their replies.

use std::rc::Rc;

use anyhow::Result;

use super::driver::{self, Caller, Schedule};
use super::multiplexed::{Multiplexed, Packet};
use crate::sample::Load;

/// `packet` makes the call with an index, before the clock starts. The connections take turns.
pub(crate) fn run(
    port: u16,
    connections: u32,
    schedule: Schedule,
    packet: impl Fn(u64) -> Packet,
) -> Result<Load> {
    driver::runtime()?.block_on(async {
        let sender = PacketSender {
            packets: (0..schedule.calls()).map(packet).collect(),
            connections: Multiplexed::connect(port, connections).await?.into(),
        };
        driver::drive(vec![sender; schedule.calls() as usize], schedule).await
    })
}

#[derive(Clone)]
struct PacketSender {
    packets: Rc<[Packet]>,
    connections: Rc<[Multiplexed]>,
}

impl Caller for PacketSender {
    async fn call(&mut self, index: u64) -> Result<()> {
        let index = index as usize;
        let connection = &self.connections[index % self.connections.len()];
        connection.call(&self.packets[index]).await.map(drop)
    }
}

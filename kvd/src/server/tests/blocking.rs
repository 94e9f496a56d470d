//! Blocking commands that a move interrupts.

use kvd_core::command::slots::misplaced;
use tokio::time::sleep;

use super::*;

#[tokio::test(start_paused = true)]
async fn a_command_that_blocks_again_keeps_its_deadline() {
    let world = World::new();
    world.fake.state().fast = true;
    let (mut client, began) = (world.client(), Instant::now());
    client.0.write_all(b"BLPOP queue 10\r\n").await.unwrap();
    sleep(Duration::from_secs(5)).await;
    world.fake.state().refusal = Some(misplaced());
    sleep(Duration::from_secs(2)).await;
    world.fake.state().refusal = None;
    let mut reply = [0; 5];
    client.0.read_exact(&mut reply).await.unwrap();
    assert_eq!((&reply, began.elapsed().as_secs()), (b"*-1\r\n", 10));
}
